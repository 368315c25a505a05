"""Runs queries on fallback engines within the tenant's fallback limits.

Each tenant has limits on slots, time, rows and bytes. Each fallback engine has a limit on
connections. If identical queries run at the same time, the fallback engine runs only one of them.
The client receives either exactly the result that DuckDB would return, or an error.
"""

from __future__ import annotations

import logging
import threading
import time
from dataclasses import replace
from typing import Final, NamedTuple

import pyarrow as pa

from accel_dask.connectors.olap.streams import EngineStream, RunLimits
from accel_dask.errors import (
    AccelError,
    ConfigError,
    DeadlineExceeded,
    FallbackForbidden,
    NotPortable,
    QueryCancelled,
    ResourceExhausted,
)
from accel_dask.model.fair_slots import Capacity
from accel_dask.model.ids import TenantId
from accel_dask.model.routing import RoutingTable
from accel_dask.model.serving.measured import Measured
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.plan import (
    Fragment,
    FragmentKind,
    QueryPlan,
    UsedDataset,
    Verdict,
)
from accel_dask.query_planner.repeatable import why_not_repeatable
from flightsql_gateway.observability.receipts import FallbackNote
from flightsql_gateway.pipeline.fallback.engines import EngineKey, Engines, TenantEngine
from flightsql_gateway.pipeline.fallback.request import FallbackRequest
from flightsql_gateway.pipeline.fallback.slots import EngineSlots
from flightsql_gateway.pipeline.fallback.source_query import SharedReader, SourceQuery
from flightsql_gateway.pipeline.fallback.target import Target, target_of
from flightsql_gateway.pipeline.requests.cancellation import CancelScope
from flightsql_gateway.pipeline.requests.limits import lowered_at_engine
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

log = logging.getLogger(__name__)

_LATE_SECONDS: Final = 0.25


class PlannedFallback(NamedTuple):
    """A query that is ready to be sent to its fallback engine."""

    query: Query
    target: Target
    quota: Quota
    """The tenant's quota, with any lower fallback limits that the client requested."""
    plan: QueryPlan
    note: FallbackNote


def plan_fallback(request: FallbackRequest, table: RoutingTable, quota: Quota) -> PlannedFallback:
    """Choose the fallback engine for `request`, and write the query in that engine's SQL.

    Raises:
        FallbackForbidden: If the request forbids fallbacks.
        FallbackError: If the fallback engine cannot or must not run the query.
    """
    query, reason, error = request.query, request.reason, request.error
    if not query.options.may_fall_back:
        raise _forbidden(error)
    if query.authorization is not None and query.authorization.has_barrier:
        raise NotPortable(
            "The query cannot use a fallback engine, because it has a condition that can fail "
            "with an error, such as a cast. The engine might evaluate that condition on rows that "
            "a policy hides, and the error could reveal their values."
        )
    quota = lowered_at_engine(quota, query.options.limits)
    target = target_of(request, table)
    because = "" if error is None else f"{error.code}: {error}"
    note = FallbackNote(reason, because, target.description, target.is_pinned)
    return PlannedFallback(query, target, quota, _plan_of(request, target, quota, note), note)


class FallbackStream:
    """The result stream of a fallback engine; see `record.BatchStream`."""

    executor: Final = None
    retries: Final = 0
    measured: Measured | None = None

    def __init__(
        self, plan: QueryPlan, schema: pa.Schema, note: FallbackNote, reader: SharedReader | None
    ) -> None:
        """Create the stream. `reader` is None if only the schema was requested."""
        self.plan: Final = plan
        self.schema: Final = schema
        self.note: Final = note
        self._reader = reader
        self._first: pa.RecordBatch | None = None

    def wait_first(self) -> None:
        """Wait for the first batch.

        Raises:
            AccelError: If the query fails before it returns a batch.
        """
        self._first = self.read()

    def read(self) -> pa.RecordBatch | None:
        batch, self._first = self._first, None
        if batch is None and self._reader is not None:
            batch = self._reader.read()
        if batch is None:
            self.close()
        return batch

    def cancel(self) -> None:
        reader = self._reader
        if reader is not None:
            reader.cancel()

    def close(self) -> None:
        reader, self._reader = self._reader, None
        if reader is not None:
            reader.close()


class Fallback:
    """A gateway's fallback engines and each tenant's fallback state. Thread-safe."""

    def __init__(self, tenants: TenantStates | None = None) -> None:
        self.pool: Final = Engines()
        self._tenants = TenantLocal(
            tenants, lambda tenant: TenantFallback(tenant, self.pool), TenantFallback.close
        )

    def of(self, tenant: TenantId) -> TenantFallback:
        """Return the state of `tenant`, creating it on first use."""
        return self._tenants[tenant]

    def engines(self) -> tuple[TenantEngine, ...]:
        """Return every tenant's handles. A tenant has one handle per fallback engine in use."""
        return self.pool.engines()

    def close(self) -> None:
        self.pool.close()


class TenantFallback:
    """One tenant's use of fallback engines: slots, running queries and circuit breakers.

    This class is thread-safe.
    """

    def __init__(self, tenant: TenantId, pool: Engines) -> None:
        self._tenant = tenant
        self._pool = pool
        self._lock = threading.Lock()
        self._engines: dict[EngineKey, TenantEngine] = {}
        self._slots = EngineSlots()
        self._running: dict[tuple[object, ...], SourceQuery] = {}
        self.source_queries = 0
        """The number of queries that have been started on fallback engines."""

    def start(self, planned: PlannedFallback, scope: CancelScope) -> FallbackStream:
        """Run the query on its fallback engine, and return once the first batch has arrived.

        Raises:
            FallbackError: If the fallback engine cannot run the query.
            ResourceExhausted: If all of the tenant's fallback slots are in use.
            LimitExceeded: If the result exceeds the tenant's fallback limits.
            DeadlineExceeded, QueryCancelled: If the request timed out or was canceled.
        """
        query, target, quota, plan, note = planned
        if query.describe_only:
            return FallbackStream(plan, target.schema, note, None)
        reader = self._join(target, quota, query.principal.user)
        stream = FallbackStream(plan, target.schema, note, reader)
        scope.on_end(stream.cancel)
        try:
            scope.check()
            stream.wait_first()
        except AccelError:
            stream.close()
            scope.on_end(None)
            scope.check()
            raise
        return stream

    def _join(self, target: Target, quota: Quota, user: str) -> SharedReader:
        """Return a reader for the result of the query `target`.

        If an identical query is already running, share its result. Otherwise start the query.
        """
        key = (*target.key, quota.fallback_max_rows, quota.fallback_max_bytes)
        engine = self._engine((target.settings, target.dialect))
        with self._lock:
            running = self._running.get(key)
            reader = running.join() if running is not None else None
            if reader is not None:
                return reader
            source = self._running[key] = self._create_query(key, engine, target, quota, user)
            reader = source.join()
            self.source_queries += 1
        assert reader is not None
        source.begin()
        return reader

    def _engine(self, key: EngineKey) -> TenantEngine:
        with self._lock:
            if key not in self._engines:
                self._engines[key] = self._pool.acquire(self._tenant, key)
            return self._engines[key]

    def _create_query(
        self, key: tuple[object, ...], engine: TenantEngine, target: Target, quota: Quota, user: str
    ) -> SourceQuery:
        # The query has its own deadline, because readers with later deadlines may join it.
        ends_at = time.monotonic() + quota.fallback_deadline_ms / 1000
        source: SourceQuery
        entered: float | None = None

        def start() -> EngineStream:
            nonlocal entered
            limit = quota.fallback_concurrency
            has_slot = self._slots.acquire(
                source,
                Capacity(limit, min(quota.reserve_concurrency, limit)),
                min(ends_at, time.monotonic() + quota.queue_wait_ms / 1000),
                source.check_wanted,
                user,
            )
            if not has_slot:
                raise ResourceExhausted(
                    f"Tenant {target.tenant} is at its limit of {quota.fallback_concurrency} "
                    "concurrent fallback queries. No query finished within "
                    f"{quota.queue_wait_ms} ms. Raise fallback_concurrency, or retry after "
                    f"{quota.queue_wait_ms} ms."
                )
            left = max(ends_at - time.monotonic(), 0.001)
            entered = engine.enter(left)
            limits = RunLimits(
                seconds=left,
                max_rows=quota.fallback_max_rows,
                max_bytes=quota.fallback_max_bytes,
                promised_rows=target.query.max_rows,
            )
            return engine.run(target, limits)

        def on_end(error: AccelError | None) -> None:
            with self._lock:
                if self._running.get(key) is source:
                    del self._running[key]
            if entered is not None:
                engine.leave(entered, _breaker_error(error, ends_at))
            self._slots.release(source)
            if error is not None:
                log.info(
                    "A fallback query of tenant %s at %s failed: %s",
                    target.tenant,
                    target.settings,
                    error,
                )

        source = SourceQuery(start, on_end, ends_at)
        return source

    def close(self) -> None:
        """Release the tenant's fallback engines. Call this when the tenant is deleted."""
        with self._lock:
            engines, self._engines = list(self._engines.values()), {}
        self._pool.release(engines)


def _forbidden(memory: AccelError | None) -> FallbackForbidden:
    """Return the error to raise when a query needs a fallback engine and the client forbids it."""
    if memory is None:
        return FallbackForbidden(
            "The dataset's policy sends all queries to its fallback engine, but the request "
            "forbids fallbacks. Allow fallbacks in the request, or change the policy."
        )
    return FallbackForbidden(
        "The query cannot run in memory, and the request forbids fallbacks. The in-memory "
        f"attempt failed with {memory.code}: {memory}"
    )


def _breaker_error(error: AccelError | None, ends_at: float) -> AccelError | None:
    """Return the error to record in the circuit breaker.

    A client often cancels its query just before the deadline `ends_at`. Such a cancellation is
    recorded as a timeout. Otherwise, the breaker would not notice a slow engine.
    """
    if isinstance(error, QueryCancelled) and time.monotonic() >= ends_at - _LATE_SECONDS:
        return DeadlineExceeded(
            "The fallback engine did not respond within the tenant's fallback_deadline_ms."
        )
    return error


def combine_errors(memory: AccelError | None, engine: BaseException) -> BaseException:
    """Return the error for a query that failed both in memory and on its fallback engine.

    `memory` and `engine` are the errors of these two attempts.
    """
    if memory is None or isinstance(engine, FallbackForbidden):
        return engine
    if isinstance(engine, NotPortable | ConfigError):
        return type(memory)(f"{memory} The fallback was not attempted: {engine}")
    if isinstance(engine, AccelError):
        return type(engine)(f"{engine} The in-memory attempt had failed: {memory}")
    return engine


def _plan_of(
    request: FallbackRequest, target: Target, quota: Quota, note: FallbackNote
) -> QueryPlan:
    """Return a `QueryPlan` for a fallback query. Receipts and protocol servers use this plan."""
    query, parts = request.query, target.query
    types = (column.type for route, _, _ in target.tables for column in route.columns)
    because = f", because {note.because}" if note.because else ""
    return QueryPlan(
        tenant=target.tenant,
        sql=query.sql,
        datasets=tuple(
            UsedDataset(
                dataset_id=route.dataset_id,
                epoch=route.epoch,
                snapshot_id=route.snapshot_id if table.snapshot is not None else None,
                shards=0,
                total_shards=0,
            )
            for route, table, _ in target.tables
        ),
        fragments=(Fragment(kind=FragmentKind.OLAP, sql=target.sql, tokens=(), candidates=()),),
        limits=replace(
            quota,
            deadline_ms=quota.fallback_deadline_ms,
            max_result_rows=quota.fallback_max_rows,
            max_result_bytes=quota.fallback_max_bytes,
        ),
        parameters=("",) * parts.parameters,
        verdict=Verdict(
            shape="fallback",
            scan_rows=None,
            scan_bytes=0,
            result_rows=parts.max_rows,
            reason="the fallback engine does not report how much it reads",
            clause="fallback",
        ),
        reasons=(f"fallback ({note.reason}) to {note.engine}{because}",),
        routes=(),
        not_repeatable=why_not_repeatable(request.statement, lambda test: any(map(test, types)))
        or ("" if target.is_pinned else "the fallback engine is not pinned to a snapshot"),
    )
