"""The planning stage: compiles a query unless its compilation is cached, and plans it."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from accel_dask.errors import (
    AccelError,
    GatherLimit,
    InvalidQuery,
    InvariantViolated,
    NotResident,
    QueryCancelled,
    QueryError,
    ScanLimit,
    UnsupportedQuery,
)
from accel_dask.model.routing import RoutingTable
from accel_dask.query_planner.compiled import CompiledQuery
from accel_dask.query_planner.filters import Split
from accel_dask.query_planner.pipeline import (
    compiled,
    compiled_tile,
    divided,
    plan_query,
    result_lineage,
    shards_to_read,
)
from accel_dask.query_planner.plan import PlanContext, QueryPlan
from accel_dask.sql.bind.lineage import Lineage
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.cache import StatementCache
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.tree import ParsedQuery
from flightsql_gateway.observability.heat import HeatCounter
from flightsql_gateway.pipeline.record import QueryRecord
from flightsql_gateway.pipeline.requests.compile_locks import CompileLock, CompileLocks
from flightsql_gateway.pipeline.requests.limits import lowered
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.running import RunningQuery
from flightsql_gateway.routing.cache import RoutingCache
from flightsql_gateway.routing.pins import check_wanted, seen_by
from flightsql_gateway.tenant_state import TenantLocal

_NO_LIMITS: Final[Mapping[str, Any]] = {
    f"max_{name}": 2**62
    for name in ("scan_rows", "scan_bytes", "cold_scan_bytes", "gather_rows", "gather_bytes")
}


def _never() -> bool:
    return False


def _without_limits(context: PlanContext) -> PlanContext:
    return replace(context, quota=replace(context.quota, **_NO_LIMITS))


def no_catalog_plan() -> UnsupportedQuery:
    """Return the error for a request for the plan of a catalog query."""
    return UnsupportedQuery(
        "A query on a system catalog, such as information_schema, has no query plan. Run the "
        "query instead of requesting its plan."
    )


class Planner:
    """Plans queries on the current routing table. Thread-safe."""

    def __init__(
        self,
        routing: RoutingCache,
        heat: HeatCounter,
        compile_locks: CompileLocks,
        caches: TenantLocal[StatementCache],
    ) -> None:
        self.routing: Final = routing
        self._heat = heat
        self._compile_locks = compile_locks
        self.caches: Final = caches

    def plan_before_admission(self, running: RunningQuery) -> QueryPlan | None:
        """Plan the query before it waits for a slot, so that an invalid query fails immediately.

        Return None if the query is valid but no executor is available yet. In that case, the query
        is planned later.

        Raises:
            QueryError, NotResident: If waiting cannot make the query succeed.
        """
        query, record, is_cancelled = running.query, running.record, running.raise_if_ended
        if running.plan is not None:
            record.plan = running.plan
            return running.plan
        try:
            return self.plan(query, record, running.table, is_cancelled=is_cancelled)
        except QueryCancelled, QueryError:
            raise
        except AccelError as error:
            started = time.monotonic()
            self.check(query, is_cancelled)
            record.plan_ms += (time.monotonic() - started) * 1000
            if not self.routing.current().datasets_of(query.principal.tenant):
                raise NotResident(
                    f"Tenant {query.principal.tenant} has no data yet. Create a dataset and "
                    "publish it. Until then, only constant queries such as SELECT 1 are supported."
                ) from error
            return None

    def plan(
        self,
        query: Query,
        record: QueryRecord | None = None,
        table: RoutingTable | None = None,
        avoid: frozenset[str] = frozenset(),
        is_cancelled: Callable[[], bool] = _never,
    ) -> QueryPlan:
        """Return the plan of `query`, and pin its epochs in the query's transaction.

        Args:
            query: The query to plan.
            record: The record to update, if the query is going to run.
            table: The routing table to use instead of the current one.
            avoid: The addresses of executors to leave out if possible.
            is_cancelled: Returns True to abort the wait for permission to compile the query.

        Raises:
            AccelError: If the query cannot be planned, a pinned epoch is unavailable, or the
                parameter values do not fit the query.
        """
        started = time.monotonic()
        tenant, transaction = query.principal.tenant, query.transaction
        table, wanted = seen_by(
            table or self.routing.current(), tenant, query.options.pins, transaction
        )
        context = self._authorized_context(query, table, avoid)
        if query.is_unbound:
            context = _without_limits(context)
        try:
            plan = plan_query(
                query.statement(), context, self.caches[tenant], self.lock(query, is_cancelled)
            )
        except ScanLimit as error:
            self._heat.refused(error.reads)
            raise
        except GatherLimit as error:
            raise self.with_remedy(error, query, is_cancelled) from None
        if record is not None:
            record.plan_ms += (time.monotonic() - started) * 1000
            record.plan = plan
        if query.is_protected and query.verify is not None:
            query.verify(plan.routes)  # Otherwise an error could quote a new, hidden column.
        if wanted:
            check_wanted(plan, wanted)
        if transaction is not None and not transaction.pin(plan, table, apart=wanted):
            return self.plan(query, record, None, avoid, is_cancelled)
        if record and not query.describe_only and len(plan.parameters) != query.parameter_count:
            raise InvalidQuery(
                f"The query has {len(plan.parameters)} parameters, but {query.parameter_count} "
                "values were given. Pass one value for each parameter."
            ).public()
        return plan

    def plan_without_limits(self, query: Query, is_cancelled: Callable[[], bool]) -> QueryPlan:
        """Return the plan that `query` would have if it could scan and gather any amount of data.

        The plan is only for EXPLAIN, and must not be run.

        Raises:
            AccelError: If the query cannot be planned.
        """
        context = self._pinned_context(query)
        lifted = _without_limits(context)
        cache, lock = self.caches[context.tenant], self.lock(query, is_cancelled)
        return replace(plan_query(query.statement(), lifted, cache, lock), limits=context.quota)

    def with_remedy(
        self, error: GatherLimit, query: Query, is_cancelled: Callable[[], bool]
    ) -> GatherLimit:
        """Add to `error` what `query` transfers and how to avoid that, and return the error."""
        if not error.has_remedy:
            context, lock = self._pinned_context(query), self.lock(query, is_cancelled)
            found, routes = compiled(query.statement(), context, self.caches[context.tenant], lock)
            advice = found.advice(routes, context, lock)
            is_known = advice.operation and not error.has_reason
            operation = f" The executors send {advice.operation}." if is_known else ""
            error.args, error.has_remedy = (f"{error}{operation} {advice.remedy}",), True
        return error

    def plan_aside(
        self, query: Query, table: RoutingTable, avoid: frozenset[str] = frozenset()
    ) -> QueryPlan:
        """Plan a background query with the routing table `table`, and count no shard reads.

        Raises:
            AccelError: If the query cannot be planned.
        """
        context = self._authorized_context(query, table, avoid)
        # Do not take the tenant's compile lock, because that would block client statements.
        return plan_query(query.statement(), context, self.caches[context.tenant])

    def check(self, query: Query, is_cancelled: Callable[[], bool] = _never) -> CompiledQuery:
        """Validate and compile `query`, whether or not an executor is available to run it.

        Raises:
            QueryError: If the gate rejects the query, or it names an unknown table.
            NotResident: If one of its datasets has never been loaded.
        """
        context = self._pinned_context(query)
        cache, lock = self.caches[context.tenant], self.lock(query, is_cancelled)
        return compiled(query.statement(), context, cache, lock)[0]

    def tile(self, query: Query, is_cancelled: Callable[[], bool]) -> CompiledQuery:
        """Return a compilation with the result columns of `query`; see `check`."""
        context = self._pinned_context(query)
        cache, lock = self.caches[context.tenant], self.lock(query, is_cancelled)
        tile, routes = compiled_tile(query.statement(), context, cache, lock)
        if query.verify is not None:
            query.verify(routes)
        return tile

    def split(
        self,
        query: Query,
        statement: Statement,
        table: RoutingTable,
        is_cancelled: Callable[[], bool],
    ) -> Split | None:
        """Divide the `statement` of `query` into a tile and its filters, if that is possible."""
        if not statement.conjuncts.spans:
            return None
        context, lock = self._authorized_context(query, table), self.lock(query, is_cancelled)
        try:
            return divided(statement, context, self.caches[context.tenant], lock)
        except NotResident:
            return None

    def statement(
        self, query: Query, is_cancelled: Callable[[], bool], statement: Statement | None = None
    ) -> ParsedQuery:
        """Return the validated tree of `query`, or of the `statement` that it explains.

        Unlike a compiled statement, the tree has all its literals.

        Raises:
            QueryError: If the gate rejects the query.
        """
        context = self._context(query)
        with self.lock(query, is_cancelled):
            return (statement or query.statement()).parsed(context.tenant, context.quota)

    def shards(self, query: Query, is_cancelled: Callable[[], bool]) -> tuple[Scan, ...]:
        """Return the shards that `query` reads, grouped by dataset.

        Raises:
            AccelError: If the query cannot be planned.
        """
        tenant = query.principal.tenant
        table, _ = seen_by(self.routing.current(), tenant, query.options.pins, None)
        context = replace(self._authorized_context(query, table), only=None)
        return shards_to_read(
            query.statement(), context, self.caches[tenant], self.lock(query, is_cancelled)
        )

    def lineage(
        self, query: Query, table: RoutingTable, is_cancelled: Callable[[], bool]
    ) -> Lineage:
        """Return the lineage of `query`: the source columns behind each result column.

        The routing table `table` must contain only what the user is allowed to see. The lineage is
        empty for statements that are not planned, such as SHOW.
        """
        try:
            with self.lock(query, is_cancelled):
                return result_lineage(query.statement(), self._context(query, table))
        except QueryError, NotResident:
            return Lineage()

    def cached_bytes(self) -> int:
        """Return the estimated size of all tenants' statement caches, without taking a lock."""
        return sum(cache.entries.used_bytes for _, cache in self.caches.items())

    def lock(self, query: Query, is_cancelled: Callable[[], bool]) -> CompileLock:
        """Return the lock that limits how much the tenant of `query` compiles at once."""
        tenant, user = query.principal.tenant, query.principal.user
        return self._compile_locks.of(tenant, is_cancelled, len(query.sql), user, query.compilation)

    def _pinned_context(self, query: Query) -> PlanContext:
        tenant, pins = query.principal.tenant, query.options.pins
        table, _ = seen_by(self.routing.current(), tenant, pins, query.transaction)
        return self._authorized_context(query, table)

    def _authorized_context(
        self, query: Query, table: RoutingTable | None = None, avoid: frozenset[str] = frozenset()
    ) -> PlanContext:
        if query.principal.is_restricted and query.authorization is None:
            if query.catalog is not None:
                raise no_catalog_plan()
            raise InvariantViolated(
                "A restricted user's query reached the planner without being authorized. This "
                "is a bug."
            )
        return self._context(query, table, avoid)

    def _context(
        self, query: Query, table: RoutingTable | None = None, avoid: frozenset[str] = frozenset()
    ) -> PlanContext:
        table = table or self.routing.current()
        tenant, limits = query.principal.tenant, query.options.limits
        return PlanContext(
            tenant=tenant,
            routing=table,
            quota=lowered(table.quota_of(tenant), limits),
            requested_limits=limits,
            use_rollups=query.options.use_rollups,
            avoid=avoid,
            only=query.options.shard,
            has_definitions=query.is_rewritten,
        )
