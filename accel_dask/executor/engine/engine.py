"""A tenant's DuckDB instance. Its shard files are read-only, and its settings are locked."""

from __future__ import annotations

import logging
import pkgutil
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import duckdb

from accel_dask.errors import AccelError, MemoryLimit, ShardDamaged, ValidationFailed
from accel_dask.executor.engine.batches import SentSchemas
from accel_dask.executor.engine.connections import ConnectionPool
from accel_dask.executor.engine.cpu_time import CpuMeter
from accel_dask.executor.engine.errors import clean_text, kind_of, may_be_broken, translate
from accel_dask.executor.engine.generic_plans import GenericPlans
from accel_dask.executor.engine.running import RunningQuery
from accel_dask.executor.engine.threads import EngineThreads, share_cpu
from accel_dask.executor.engine.watchdog import Watchdog
from accel_dask.executor.engine.workers import Workers
from accel_dask.executor.engine.zone_offsets import ZoneOffsets
from accel_dask.executor.parts.inputs import Peers
from accel_dask.executor.spec import ExecutorSpec
from accel_dask.model.ids import ShardId
from accel_dask.model.names import quoted, quoted_text
from accel_dask.model.serving.ticket import Ticket, shard_database, shard_relation
from accel_dask.model.tenant import MIB

log = logging.getLogger(__name__)

# SETTINGS are applied before the shards are attached, and LOCK afterward. The order matters,
# because some settings cannot be changed once external access is disabled.
SETTINGS: Final = (
    "autoinstall_known_extensions=false",
    "autoload_known_extensions=false",
    "allow_community_extensions=false",
    "allow_persistent_secrets=false",
    "python_enable_replacements=false",
    "temp_directory=''",
    "allocator_background_threads=true",
    "TimeZone='UTC'",
)
LOCK: Final = (
    "enable_external_access=false",
    # The executor changes these settings to profile a query and to speed up small ones. Tenants
    # cannot change them, because tenants may only run SELECT.
    "allowed_configs=['enable_profiling', 'tracked_metrics', 'enable_optimizer', 'threads']",
    "lock_configuration=true",
)


class Engine:
    """An in-memory DuckDB instance with an executor's shard files attached. Thread-safe."""

    def __init__(
        self,
        spec: ExecutorSpec,
        on_stuck: Callable[[str], None],
        *,
        die_frozen: bool = False,
    ) -> None:
        """Attach the shards and lock the settings. See `Watchdog` for `on_stuck` and `die_frozen`.

        Raises:
            ShardDamaged: If a shard file is missing or cannot be attached.
        """
        self.spec = spec
        self._database = duckdb.connect(
            ":memory:",
            config={
                "threads": str(spec.quota.threads),
                "async_threads": "1",
                "memory_limit": f"{max(spec.quota.executor_memory_bytes // MIB, 1)}MiB",
            },
        )
        for setting in SETTINGS:
            self._database.execute(f"SET GLOBAL {setting}")
        self.shard_ids: tuple[ShardId, ...] = tuple(sorted({a.shard_id for a in spec.attachments}))
        self._attach_all()
        for setting in LOCK:
            self._database.execute(f"SET GLOBAL {setting}")
        self._cursor_lock = threading.Lock()
        self._hook = pkgutil.resolve_name(spec.statement_hook) if spec.statement_hook else None
        quota = spec.quota
        count, reserve = quota.concurrency, quota.reserve_concurrency
        self.threads = EngineThreads(spec.tenant, "queries", count, quota.queue_length, reserve)
        # Parts (partial results for other executors) run in a separate thread pool. With a single
        # pool, two executors could deadlock, each using all of its threads to wait for parts from
        # the other.
        self.part_threads = EngineThreads(spec.tenant, "query parts", count, None, reserve)
        self.peers = Peers(spec.tenant, quota, spec.secrets.decoded_keys())
        self.connections = ConnectionPool(self.cursor)
        self.workers = Workers(self.cursor, quota.threads)
        self.generic_plans = GenericPlans(self.cursor, quota.executor_memory_bytes)
        self.zone_offsets = ZoneOffsets(self.cursor)
        self.sent_schemas = SentSchemas()
        self.cpu = CpuMeter()
        self.watchdog = Watchdog(
            spec.stuck_seconds,
            on_stuck,
            cpu=self.cpu,
            die_frozen=die_frozen,
            on_tick=self._on_tick,
        )
        self._on_stuck = on_stuck

    def _on_tick(self) -> None:
        share_cpu((self.threads, self.part_threads))
        self.generic_plans.interrupt_slow()

    def _attach_all(self) -> None:
        for shard_id in self.shard_ids:
            self._attach(shard_id)

    def _attach(self, shard_id: ShardId) -> None:
        file = Path(self.spec.shard_dir) / f"{shard_id}.duckdb"
        try:
            self._database.execute(
                f"ATTACH {quoted_text(str(file))} AS {quoted(shard_database(shard_id))} (READ_ONLY)"
            )
        except duckdb.Error as error:
            raise self._damaged(shard_id, error) from error

    def prepare(
        self,
        ticket: Ticket,
        cursor: duckdb.DuckDBPyConnection,  # noqa: ARG002
        check_stopped: Callable[[], None],  # noqa: ARG002
    ) -> None:
        """Prepare `cursor` to run the query in `ticket`.

        Shard files need no preparation. `ColdEngine` overrides this method to create its views.
        """
        if self._hook is not None:
            self._hook(ticket.sql)

    def verify(self, ticket: Ticket) -> None:
        """Check that the data did not change during the query.

        This does nothing here, because shard files are immutable. `ColdEngine` overrides it.
        """

    def ended(self, ticket: Ticket, error: BaseException | None) -> None:
        """Record the end of a query. `error` is None on success. Subclasses override this."""

    def rehearse(self) -> int:
        """Scan every attached table once, as a query would, and return the total row count.

        Raises:
            ShardDamaged: If a shard's table is missing or cannot be read.
        """
        rows = 0
        for shard_id in self.shard_ids:
            with self.cursor() as cursor:
                try:
                    relation = cursor.sql(f"FROM {shard_relation(shard_id)}")
                    column = quoted(str(relation.columns[0]))
                    row = cursor.execute(
                        f"SELECT count(*), count({column}) "  # noqa: S608 - internal names
                        f"FROM {shard_relation(shard_id)}"
                    ).fetchone()
                except duckdb.Error as error:
                    raise self._damaged(shard_id, error) from error
                if row is None:
                    raise ValidationFailed(f"Shard {shard_id} returned no row count.")
                rows += int(row[0])
        return rows

    def _damaged(self, shard_id: ShardId, error: duckdb.Error) -> ShardDamaged:
        owners = sorted({f"{a.dataset}@{a.epoch}" for a in self.spec.attachments
                         if a.shard_id == shard_id})  # fmt: skip
        log.error("Could not read shard %s of tenant %s: %s", shard_id, self.spec.tenant, error)
        return ShardDamaged(
            f"Shard {shard_id} of tenant {self.spec.tenant} ({', '.join(owners)}) cannot be "
            f"read: {clean_text(kind_of(error)[1])}"
        )

    def cursor(self) -> duckdb.DuckDBPyConnection:
        """Return a new connection, which has no macros, variables or other state."""
        with self._cursor_lock:
            return self._database.cursor()

    def run(
        self,
        ticket: Ticket,
        is_cancelled: Callable[[], bool] = lambda: False,
        started_at: float | None = None,
    ) -> RunningQuery:
        """Start the query in `ticket`, and return a `RunningQuery` once the first batch is ready.

        The caller must close the query or read it to the end. While the query is open, another
        thread polls `is_cancelled`.

        Raises:
            QueryError: If the query is invalid or exceeds a limit.
            ResourceExhausted: If no thread is available.
            QueryCancelled: If the query was canceled.
            ExecutorUnavailable: If the query needs another executor, which is unavailable.
            StaleEpoch: If another executor no longer serves an epoch that the query reads.
        """
        started_at = time.monotonic() if started_at is None else started_at
        query = RunningQuery(self, ticket, started_at, is_cancelled)
        try:
            query.start()
        except BaseException:
            query.close()
            raise
        return query

    def translate(self, error: BaseException) -> AccelError:
        """Convert a DuckDB error to an `AccelError`. Exit the executor if DuckDB is broken."""
        if may_be_broken(error) and not self._is_healthy():
            self._on_stuck(f"the DuckDB instance of tenant {self.spec.tenant} is broken: {error}")
        translated = translate(error, self.spec.tenant, self.spec.quota)
        if isinstance(translated, MemoryLimit):
            self.generic_plans.clear()
        return translated

    def _is_healthy(self) -> bool:
        try:
            with self.cursor() as cursor:
                return cursor.execute("SELECT 1").fetchone() == (1,)
        except duckdb.Error:
            log.exception(
                "The DuckDB instance of tenant %s failed its health check", self.spec.tenant
            )
            return False

    def close(self) -> None:
        self.watchdog.close()
        self.threads.close()
        self.part_threads.close()
        self.peers.close()
        self.connections.close()
        self.generic_plans.clear()
        self._database.close()
