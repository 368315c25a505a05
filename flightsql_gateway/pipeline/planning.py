"""Plans statements, the large ones one at a time."""

from __future__ import annotations

import threading
import time
from collections.abc import Hashable
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import replace
from typing import Final

from accel_dask.errors import InvalidQuery, NotResident, QueryError, ResourceExhausted, ScanLimit
from accel_dask.model.principal import Principal
from accel_dask.model.routing import RoutingTable
from accel_dask.query_planner.bind.lineage import Lineage
from accel_dask.query_planner.cache.plans import PlanCache
from accel_dask.query_planner.pipeline import plan_query, result_lineage, shards_to_read
from accel_dask.query_planner.plan import ParsedQuery, PlanContext, QueryPlan, Scan
from accel_dask.sql_text.cache import CacheBudget
from flightsql_gateway.observability.heat import HeatCounter
from flightsql_gateway.pipeline.record import QueryRecord
from flightsql_gateway.pipeline.requests.limits import AskedLimits, lowered
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.routing.cache import RoutingCache
from flightsql_gateway.routing.pins import check_wanted, seen_by

_LARGE_TEXT: Final = 8 * 1024
"""Characters of a statement whose parsing takes long enough to be felt by other queries."""
_MAX_LARGE: Final = 20
"""Few of those are kept: they cost memory."""
_AT_ONCE: Final = nullcontext()


class Planner:
    """Plans on the newest routing table. Safe to use from several threads."""

    def __init__(self, routing: RoutingCache, heat: HeatCounter) -> None:
        self._heat = heat
        self.routing: Final = routing
        self._plans = PlanCache()
        self._large_plans = PlanCache(CacheBudget(_MAX_LARGE))
        self._parsing_large = threading.Lock()

    def plan(
        self,
        query: Query,
        record: QueryRecord | None = None,
        table: RoutingTable | None = None,
        avoid: frozenset[str] = frozenset(),
    ) -> QueryPlan:
        """The plan of `query`, on `table` if one is given. A query with a `record` is to be run.

        Raises:
            AccelError: it has no plan, or none with its pins and parameters.
        """
        started = time.monotonic()
        transaction = query.transaction
        table, wanted = seen_by(
            table or self.routing.current(), query.principal.tenant, query.options.pins, transaction
        )
        context = self._context(query.principal, query.options.limits, table)
        with self._turn_to_parse(query.sql, context):
            plan = self._plan(query, context, avoid)
        if record is not None:
            record.plan_ms += (time.monotonic() - started) * 1000
            record.plan = plan
        check_wanted(plan, wanted)
        if transaction is not None and not transaction.pin(plan, table, apart=wanted):
            return self.plan(query, record, None, avoid)
        if record and not query.describe_only and len(plan.parameters) != query.parameter_count:
            raise InvalidQuery(
                f"the query has {len(plan.parameters)} parameters; "
                f"{query.parameter_count} were given"
            )
        return plan

    def _plan(self, query: Query, context: PlanContext, avoid: frozenset[str]) -> QueryPlan:
        try:
            if avoid or query.options.shard is not None:
                narrowed = replace(context, avoid=avoid, only=query.options.shard)
                return plan_query(query.sql, narrowed)
            return self._cache(query.sql).plan(query.sql, context)
        except ScanLimit as error:
            self._heat.refused(error.reads)
            raise

    def check(self, sql: str, principal: Principal) -> None:
        """Check what holds whichever executors there are.

        Raises:
            QueryError: the gate refuses it, or it names an unknown table.
            NotResident: a dataset of it has never been loaded.
        """
        context = self._context(principal)
        with self._turn_to_parse(sql, context):
            self._cache(sql).check(sql, context)

    def statement(self, query: Query) -> ParsedQuery:
        """Return the gated statement of `query`; see `PlanCache.statement`."""
        context = self._context(query.principal, query.options.limits)
        with self._turn_to_parse(query.sql, context):
            return self._cache(query.sql).statement(query.sql, context)

    def form_key(self, query: Query) -> Hashable:
        """As `PlanCache.form_key`, of a query that has a plan."""
        context = self._context(query.principal, query.options.limits)
        return self._cache(query.sql).form_key(query.sql, context)

    def shards(self, sql: str, principal: Principal, table: RoutingTable) -> tuple[Scan, ...]:
        """What of each dataset `sql` reads.

        Raises:
            AccelError: it cannot be planned.
        """
        context = self._context(principal, table=table)
        with self._turn_to_parse(sql, context):
            return shards_to_read(sql, context)

    def lineage(self, query: Query) -> Lineage:
        """Return where the result columns of `query` come from; nothing for a statement that is
        not planned here, such as SHOW or one for a fallback engine."""
        table, _ = seen_by(self.routing.current(), query.principal.tenant, query.options.pins, None)
        context = self._context(query.principal, table=table)
        try:
            with self._turn_to_parse(query.sql, context):
                return result_lineage(query.sql, context)
        except (QueryError, NotResident):
            return Lineage()

    def _cache(self, sql: str) -> PlanCache:
        return self._plans if len(sql) <= _LARGE_TEXT else self._large_plans

    def _context(
        self, principal: Principal, limits: AskedLimits = (), table: RoutingTable | None = None
    ) -> PlanContext:
        table = table or self.routing.current()
        quota = lowered(table.quota_of(principal.tenant), limits)
        return PlanContext(tenant=principal.tenant, routing=table, quota=quota, asked=limits)

    def _turn_to_parse(self, sql: str, context: PlanContext) -> AbstractContextManager[object]:
        """Held while `sql` is parsed, which holds the interpreter.

        Raises:
            ResourceExhausted: other large statements took all of its time.
        """
        if len(sql) <= _LARGE_TEXT:
            return _AT_ONCE
        seconds = context.quota.deadline_ms / 1000
        if not self._parsing_large.acquire(timeout=seconds):
            raise ResourceExhausted(
                f"statements of more than {_LARGE_TEXT:,} characters are parsed one at a time, and "
                f"others took all of this one's {seconds:g} s; retry after 1000 ms"
            )
        turn = ExitStack()
        turn.callback(self._parsing_large.release)
        return turn
