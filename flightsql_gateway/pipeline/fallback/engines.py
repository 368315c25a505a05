"""Manages a gateway's connections to fallback engines.

Each fallback engine is opened once, and the column types of its tables are cached. Each tenant has
its own handle on the engine, with its own circuit breaker and metrics.
"""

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
from accel_dask.sql.fallback.engine_types import check_columns
from flightsql_gateway.pipeline.fallback.breaker import Breaker
from flightsql_gateway.pipeline.fallback.engine_metrics import EngineCounts, EngineMetrics
from flightsql_gateway.pipeline.fallback.target import Target

log = logging.getLogger(__name__)

_COLUMNS_SECONDS: Final = 60.0
_MAX_TABLES: Final = 1000
_ENGINE_FAILURES: Final = (EngineUnavailable, EngineDisagrees, DeadlineExceeded)
"""The errors that count as failures of the fallback engine rather than of the query."""

EngineKey = tuple[EngineSettings, str]


class Engine:
    """One fallback engine and its connections. All tenants share this object."""

    def __init__(self, settings: EngineSettings, dialect: str, opened: OlapEngine) -> None:
        self._opened: Final = opened
        self.settings: Final = settings
        self.dialect: Final = dialect
        self._columns: OrderedDict[str, tuple[float, tuple[tuple[str, str], ...]]] = OrderedDict()

    def run(self, target: Target, limits: RunLimits) -> EngineStream:
        """Check the column types of the query's tables, and start it on the fallback engine.

        Raises:
            EngineDisagrees: If the columns do not match those of the dataset.
            EngineUnavailable, EngineFailed, DeadlineExceeded: If the query could not be started.
        """
        self._check_tables(target)
        return self._opened.run(target.sql, target.schema, limits)

    def close(self) -> None:
        self._opened.close()

    def _check_tables(self, target: Target) -> None:
        """Check that each table in the fallback engine has the same columns as its dataset.

        Raises:
            EngineDisagrees: If a column is missing or has an incompatible type.
            EngineUnavailable, EngineFailed: If the columns could not be listed.
        """
        for route, table, quoted in target.tables:
            now = time.monotonic()
            cached = self._columns.get(quoted)
            if cached is None or now - cached[0] > _COLUMNS_SECONDS:
                cached = (now, self._opened.columns(table.name, quoted))
                self._columns[quoted] = cached
                while len(self._columns) > _MAX_TABLES:
                    self._columns.popitem(last=False)
            for scan in target.query.scans:
                if scan.dataset != route.dataset_id:
                    continue
                try:
                    check_columns(
                        scan, cached[1], self.dialect, quoted,
                        by_arrow=self._opened.describes_by_arrow,
                        is_pinned=table.snapshot is not None, renamed=dict(table.renamed),
                    )  # fmt: skip
                except EngineDisagrees:
                    # Drop the cached columns, so that a corrected table is noticed immediately.
                    self._columns.pop(quoted, None)
                    raise


class TenantEngine:
    """One tenant's handle on a shared fallback engine.

    Each handle has its own circuit breaker, so one tenant's failures do not affect other tenants.
    """

    def __init__(self, tenant: TenantId, engine: Engine) -> None:
        self.tenant: Final = tenant
        self.engine: Final = engine
        self._lock = threading.Lock()
        self._breaker = Breaker()
        self._metrics = EngineMetrics()

    def enter(self, seconds: float) -> float:
        """Record the start of a query, and return the start time to pass to `leave`.

        Raises:
            EngineUnavailable: If the circuit breaker is open.
        """
        now = time.monotonic()
        with self._lock:
            breaker = self._breaker
            if breaker.is_open(now):
                self._metrics.refused()
                raise EngineUnavailable(
                    f"Queries of tenant {self.tenant} to the fallback engine "
                    f"{self.engine.settings} are suspended, because the engine has failed "
                    f"{breaker.failures} times in a row. The circuit breaker is open; retry after "
                    f"{round(breaker.retry_after(now) * 1000)} ms. The last failure was: "
                    f"{breaker.because}"
                )
            self._breaker = breaker.began(now, seconds)
        return self._metrics.began()

    def run(self, target: Target, limits: RunLimits) -> EngineStream:
        """Run a query with `Engine.run`. Call this between `enter` and `leave`."""
        return self.engine.run(target, limits)

    def leave(self, began: float, error: AccelError | None) -> None:
        """Record the outcome of a query in the metrics and the circuit breaker."""
        self._metrics.ended(began, error)
        with self._lock:
            previous = self._breaker
            if error is None:
                self._breaker = previous.succeeded()
            elif isinstance(error, _ENGINE_FAILURES):
                self._breaker = previous.failed(time.monotonic(), str(error)[:300])
            else:
                self._breaker = previous.inconclusive()
            now = self._breaker
        if now.rest_until is not None and now.rest_until != previous.rest_until:
            log.warning(
                "The circuit breaker of %s is open for %.1f s for tenant %s: %s",
                self.engine.settings, now.rest_seconds, self.tenant, error,
            )  # fmt: skip

    def counts(self) -> EngineCounts:
        return self._metrics.counts()

    @property
    def name(self) -> str:
        """The display name of the fallback engine."""
        return f"{self.engine.settings}, {self.engine.dialect}"

    @property
    def state(self) -> str:
        """The state of the circuit breaker."""
        return self._breaker.state(time.monotonic())

    def load(self) -> EngineLoad:
        """Return the metrics that the cluster status shows for this tenant and fallback engine."""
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
        """Return a new handle on a fallback engine for `tenant`. Open the engine if necessary.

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
