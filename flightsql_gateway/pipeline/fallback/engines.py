"""The engines of one gateway: opened once each, with what they said of their tables; and each
tenant's way to one, with a breaker and figures of its own."""

from __future__ import annotations

import logging
import threading
import time
from collections import OrderedDict
from collections.abc import Collection
from typing import Final

from accel_dask.connectors.olap.dbapi import OlapEngine
from accel_dask.connectors.olap.registry import open_engine
from accel_dask.connectors.olap.settings import EngineSettings
from accel_dask.connectors.olap.streams import EngineStream, RunLimits
from accel_dask.errors import (
    AccelError,
    DeadlineExceeded,
    EngineDisagrees,
    EngineUnavailable,
)
from accel_dask.model.ids import TenantId
from accel_dask.model.member import EngineLoad
from accel_dask.query_planner.fallback_sql.engine_types import check_columns
from flightsql_gateway.pipeline.fallback.breaker import Breaker
from flightsql_gateway.pipeline.fallback.engine_metrics import EngineCounts, EngineFigures
from flightsql_gateway.pipeline.fallback.target import Target

log = logging.getLogger(__name__)

_COLUMNS_SECONDS: Final = 60.0
_MAX_TABLES: Final = 1000
_BLAMED: Final = (EngineUnavailable, EngineDisagrees, DeadlineExceeded)
"""What speaks against the engine, rather than against a query."""

EngineKey = tuple[EngineSettings, str]


class Engine:
    """One engine and its connections, which tenants share."""

    def __init__(self, settings: EngineSettings, dialect: str, opened: OlapEngine) -> None:
        self._opened: Final = opened
        self.settings: Final = settings
        self.dialect: Final = dialect
        self._columns: OrderedDict[str, tuple[float, tuple[tuple[str, str], ...]]] = OrderedDict()

    def run(self, target: Target, limits: RunLimits) -> EngineStream:
        """Start the target's query, once the engine's tables were found to be what memory holds.

        Raises:
            EngineDisagrees: they are not.
            EngineUnavailable, EngineFailed, DeadlineExceeded: it did not start.
        """
        self._check_tables(target)
        return self._opened.run(target.sql, target.schema, limits)

    def close(self) -> None:
        self._opened.close()

    def _check_tables(self, target: Target) -> None:
        """Check that the engine's tables are what memory holds, as far as types tell.

        Raises:
            EngineDisagrees: they are not.
            EngineUnavailable, EngineFailed: it did not say.
        """
        for route, table, quoted in target.tables:
            now = time.monotonic()
            kept = self._columns.get(quoted)
            if kept is None or now - kept[0] > _COLUMNS_SECONDS:
                kept = (now, self._opened.columns(table.name, quoted))
                self._columns[quoted] = kept
                while len(self._columns) > _MAX_TABLES:
                    self._columns.popitem(last=False)
            for scan in target.query.scans:
                if scan.dataset != route.dataset_id:
                    continue
                try:
                    check_columns(
                        scan, kept[1], self.dialect, quoted,
                        by_arrow=self._opened.describes_by_arrow,
                        is_pinned=table.snapshot is not None, renamed=dict(table.renamed),
                    )  # fmt: skip
                except EngineDisagrees:
                    self._columns.pop(quoted, None)  # whoever corrects it need not wait
                    raise


class TenantEngine:
    """One tenant's way to one engine: what its queries meet there closes it to nobody else."""

    def __init__(self, tenant: TenantId, engine: Engine) -> None:
        self.tenant: Final = tenant
        self.engine: Final = engine
        self._lock = threading.Lock()
        self._breaker = Breaker()
        self._figures = EngineFigures()

    def enter(self, seconds: float) -> float:
        """Note that a query begins; what `leave` wants.

        Raises:
            EngineUnavailable: the engine's circuit breaker is open.
        """
        now = time.monotonic()
        with self._lock:
            breaker = self._breaker
            if breaker.is_open(now):
                self._figures.refused()
                raise EngineUnavailable(
                    f"{self.engine.settings} has failed {breaker.failures} times in a row for "
                    f"tenant {self.tenant}, and its circuit breaker is open; retry after "
                    f"{round(breaker.retry_after(now) * 1000)} ms. The last failure: "
                    f"{breaker.because}"
                )
            self._breaker = breaker.began(now, seconds)
        return self._figures.began()

    def run(self, target: Target, limits: RunLimits) -> EngineStream:
        """Run a query as `Engine.run`; between `enter` and `leave`."""
        return self.engine.run(target, limits)

    def leave(self, began: float, error: AccelError | None) -> None:
        """Note how it ended."""
        self._figures.ended(began, error)
        with self._lock:
            was = self._breaker
            if error is None:
                self._breaker = was.succeeded()
            elif isinstance(error, _BLAMED):
                self._breaker = was.failed(time.monotonic(), str(error)[:300])
            else:
                self._breaker = was.gave_no_sign()
            now = self._breaker
        if now.rest_until is not None and now.rest_until != was.rest_until:
            log.warning(
                "the circuit breaker of %s is open for %.1f s, tenant %s: %s",
                self.engine.settings, now.rest_seconds, self.tenant, error,
            )  # fmt: skip

    def counts(self) -> EngineCounts:
        return self._figures.counts()

    @property
    def name(self) -> str:
        """Name of the engine, for people."""
        return f"{self.engine.settings}, {self.engine.dialect}"

    @property
    def state(self) -> str:
        """State of the engine's circuit breaker."""
        return self._breaker.state(time.monotonic())

    def load(self) -> EngineLoad:
        """For operators."""
        counts, breaker = self.counts(), self._breaker
        return EngineLoad(
            tenant=self.tenant,
            engine=self.name,
            queries=counts.queries,
            failed=counts.failed,
            refused=counts.refused,
            running=counts.running,
            breaker=breaker.state(time.monotonic()),
            because=breaker.because,
            p50_ms=counts.p50_ms,
            p99_ms=counts.p99_ms,
        )


class Engines:
    """The gateway's open fallback engines, which tenants share. This class is thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._engines: dict[EngineKey, Engine] = {}
        self._users: list[TenantEngine] = []

    def acquire(self, tenant: TenantId, key: EngineKey) -> TenantEngine:
        """Return a new handle on a fallback engine for `tenant`, opening the engine if necessary.

        Raises:
            ConfigError: If the driver package is not installed.
        """
        with self._lock:
            if key not in self._engines:
                self._engines[key] = Engine(*key, open_engine(*key))
            self._users.append(TenantEngine(tenant, self._engines[key]))
            return self._users[-1]

    def release(self, handles: Collection[TenantEngine]) -> None:
        """Release `handles`, and close the fallback engines that are no longer in use."""
        with self._lock:
            self._users = [user for user in self._users if user not in handles]
            used = {(user.engine.settings, user.engine.dialect) for user in self._users}
            unused = [self._engines.pop(key) for key in self._engines.keys() - used]
        for engine in unused:
            engine.close()

    def engines(self) -> tuple[TenantEngine, ...]:
        """Return the handles of all tenants."""
        with self._lock:
            return tuple(self._users)

    def close(self) -> None:
        self.release(self.engines())
