"""Runs statements on the system tables, such as `system.queries`.

The gateway reads the log or the tenant's state, and removes all rows and values that are hidden
from the user. The statement then runs on the remaining rows, in a new database in the catalog
process. That process cannot read files.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from contextlib import suppress
from functools import partial
from typing import Final

import pyarrow as pa

from accel_dask.errors import (
    AccelError,
    ByteLimit,
    PermissionDenied,
    SourceUnavailable,
    UnsupportedQuery,
)
from accel_dask.executor.catalog.messages import CatalogRequest
from accel_dask.model.principal import Principal
from accel_dask.model.system_tables import (
    AUDIT,
    MARGIN_MS,
    SCHEMA,
    STATE_TABLES,
    SYSTEM_TABLES,
    Selection,
)
from accel_dask.model.tenant import MIB
from accel_dask.query_log.files import Partition, partition_of
from accel_dask.query_log.reader import selected_schema, visible_rows
from flightsql_gateway.observability.query_log.log import QueryLog, user_id_of
from flightsql_gateway.pipeline.catalog.processes import CatalogResult, Catalogs
from flightsql_gateway.pipeline.catalog.state_tables import state_rows
from flightsql_gateway.pipeline.requests.cancellation import CancelScope
from flightsql_gateway.pipeline.requests.query import Query

log = logging.getLogger(__name__)

MAX_BYTES: Final = 64 * MIB
"""The maximum amount of log data that one statement can read, in bytes of Arrow data."""
_MAX_READERS: Final = 4
_WAIT_SECONDS: Final = 0.05
_IPC: Final = pa.ipc.IpcWriteOptions(compression="zstd", use_threads=False)


class SystemTables:
    """Runs statements on the system tables, one at a time per tenant. Thread-safe."""

    def __init__(
        self,
        query_log: QueryLog,
        catalogs: Catalogs,
        flush: Callable[[], None],
        is_cut_off: Callable[[], bool],
    ) -> None:
        """Create the stage.

        `flush` must pass the pending receipts to `query_log`. `is_cut_off` is a function that
        returns whether the metastore is unreachable.
        """
        self._log = query_log
        self._catalogs = catalogs
        self._flush = flush
        self._is_cut_off = is_cut_off
        self._changed = threading.Condition()
        self._reading: set[str] = set()

    def execute(self, query: Query, scope: CancelScope) -> CatalogResult:
        """Run a query on its `system_tables`.

        Raises:
            PermissionDenied: If a user who is not an administrator reads one of `STATE_TABLES`.
            UnsupportedQuery: If the statement reads the log, and the gateway has none.
            ByteLimit: If the statement needs more than `MAX_BYTES` of the log.
            SourceUnavailable: If the log cannot be read.
            AccelError: See `Catalogs.execute`.
        """
        principal, tenant = query.principal, query.principal.tenant
        of_state = [STATE_TABLES[name] for name in query.system_tables if name in STATE_TABLES]
        of_log = tuple(name for name in query.system_tables if name not in STATE_TABLES)
        if of_state and not principal.is_admin:
            raise PermissionDenied(
                f"User {principal.user} cannot read {SCHEMA}.{of_state[0].name}, because it "
                "requires the role admin. Ask an administrator to run the query."
            )
        if of_log and self._log.sink is None:
            raise UnsupportedQuery(
                f"{SCHEMA}.{of_log[0]} is not available, because this gateway writes no "
                "query log. An operator can enable it with the setting query_log.log_dir."
            )
        view = self._log.view()
        partition, user_id = partition_of(view, tenant), user_id_of(view, tenant, principal.user)
        state = {}
        for table in of_state:
            found = state_rows(table, view, tenant, time.time_ns())
            state[table.name] = _stream(found.schema, [found])

        def run(rows: dict[str, bytes]) -> CatalogResult:
            request = CatalogRequest(
                sql=query.sql,
                parameters=query.parameters,
                describe_only=query.describe_only,
                system_rows=state | rows,
            )
            return CatalogResult.of(self._catalogs.send(tenant, request, scope))

        is_deleted = partition == Partition(tenant)
        if not of_log or query.describe_only or is_deleted:
            schemas = {name: selected_schema(Selection(table=name)) for name in of_log}
            return run({name: _stream(schema, []) for name, schema in schemas.items()})
        survey = CatalogRequest(sql=query.sql, survey=of_log, system_rows={})
        while True:
            minute = _minute()
            selections = self._catalogs.send(tenant, survey, scope).selections
            read = partial(self._read, partition, principal, user_id, selections)
            result = run(self._in_thread(tenant, scope, read))
            if minute == _minute():
                return result
            # A bound such as `current_date` may have jumped since the period was selected.
            later = zip(
                selections, self._catalogs.send(tenant, survey, scope).selections, strict=True
            )
            if all(new.last_ms <= old.last_ms + MARGIN_MS for old, new in later):
                return result

    def _in_thread(
        self,
        tenant: str,
        scope: CancelScope,
        read: Callable[[Callable[[], None]], dict[str, bytes]],
    ) -> dict[str, bytes]:
        """Call `read` on another thread, so that the query can time out if `read` hangs."""
        with self._changed:
            while tenant in self._reading or len(self._reading) >= _MAX_READERS:
                self._changed.wait(min(scope.remaining(), _WAIT_SECONDS))
            self._reading.add(tenant)
        result, is_abandoned = Future[dict[str, bytes]](), threading.Event()

        def check() -> None:
            if is_abandoned.is_set():
                raise _Abandoned

        def run() -> None:
            try:
                result.set_result(read(check))
            except Exception as error:  # noqa: BLE001 - the waiting thread raises it
                result.set_exception(error)
            finally:
                self._release(tenant)

        try:
            threading.Thread(target=run, name="query-log-reader", daemon=True).start()
        except RuntimeError:
            self._release(tenant)
            raise
        try:
            while not result.done():
                wait([result], min(scope.remaining(), _WAIT_SECONDS))
        finally:
            is_abandoned.set()
        return result.result()

    def _release(self, tenant: str) -> None:
        with self._changed:
            self._reading.remove(tenant)
            self._changed.notify_all()

    def _read(
        self,
        partition: Partition,
        principal: Principal,
        user_id: str,
        selections: Sequence[Selection],
        check: Callable[[], None],
    ) -> dict[str, bytes]:
        """Read the selected log rows as one Arrow IPC stream per table. Omit hidden rows."""
        sink = self._log.sink
        assert sink is not None
        self._flush()
        # The log stays readable while it cannot be written. The status reports that failure.
        with suppress(OSError, AccelError):
            self._log.flush(partition)
            reads_audit = any(one.table == AUDIT.name for one in selections)
            if reads_audit and principal.is_admin and not self._is_cut_off():
                self._log.move_admin_events()
        streams, size = {}, 0
        for selection in selections:
            parts = []
            try:
                for part in visible_rows(sink, partition, principal, user_id, selection, check):
                    parts.append(part)
                    if (size := size + part.nbytes) > MAX_BYTES:
                        break
            except (OSError, AccelError) as error:
                log.warning("Cannot read the log of tenant %s: %s", principal.tenant, error)
                raise SourceUnavailable(
                    f"{SCHEMA}.{selection.table} cannot be read at the moment. Retry later. The "
                    "gateway's log has the cause."
                ) from error
            if size > MAX_BYTES:
                raise ByteLimit(_too_large(selection))
            streams[selection.table] = _stream(selected_schema(selection), parts)
        return streams


class _Abandoned(Exception):
    """Raised to stop reading the log when the query has timed out or been canceled."""


def _minute() -> int:
    return int(time.time() // 60)


def _stream(schema: pa.Schema, parts: list[pa.Table]) -> bytes:
    written = pa.BufferOutputStream()
    with pa.ipc.new_stream(written, schema, options=_IPC) as writer:
        for part in parts:
            writer.write_table(part)
    return bytes(written.getvalue())


def _too_large(selection: Selection) -> str:
    column = SYSTEM_TABLES[selection.table].time_column
    by_time = f". You can also compare {column} with a constant" if column else ""
    return (
        f"The statement needs more than {MAX_BYTES // MIB} MiB of {SCHEMA}.{selection.table}. "
        "Select fewer columns or a shorter period. To select a period, add a condition such as "
        f"day = current_date to a SELECT that reads only this table{by_time}."
    )
