"""Says what an answer will look like, and whether there can be one, before it is asked for."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import replace

import pyarrow as pa

from accel_dask.errors import LimitExceeded, NotResident, RoutingError, UnsupportedQuery
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.sql_text.cache import BoundedCache, CacheBudget
from flightsql_gateway.pipeline.catalog.recognize import flavor_of
from flightsql_gateway.pipeline.fallback.request import fallback_request
from flightsql_gateway.pipeline.local import evaluate_locally, explained
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.result import QueryResult
from flightsql_gateway.tenant_state import TenantLocal, TenantStates


class Descriptions:
    """Describes the answers that `run` gives. Safe to use from several threads."""

    def __init__(
        self,
        planner: Planner,
        run: Callable[[Query, Callable[[], bool]], QueryResult],
        tenants: TenantStates,
        budget: CacheBudget,
    ) -> None:
        self._planner = planner
        self._run = run
        self._schemas = TenantLocal(tenants, lambda _: BoundedCache[Hashable, pa.Schema](budget))

    def check(self, query: Query, is_cancelled: Callable[[], bool]) -> QueryPlan | None:
        """Check what can be checked without running it: its plan, if it has one now.

        Raises:
            QueryError: the gate refuses it, or it names an unknown table.
            NotResident: a dataset of it has never been loaded.
        """
        table = self._planner.routing.current()
        if flavor_of(query) is not None:
            return None
        statement = explained(query.sql)
        if statement is not None:
            query = replace(query, sql=statement)
        try:
            return self._planner.plan(query, is_cancelled=is_cancelled)
        except (RoutingError, LimitExceeded, UnsupportedQuery):
            pass  # an engine may answer it, or an executor that is to come
        try:
            self._planner.check(query, is_cancelled)
        except NotResident as error:
            if statement is not None or not fallback_request(
                query, table, error, self._planner.statement
            ):
                raise
        return None

    def describe(
        self, query: Query, is_cancelled: Callable[[], bool]
    ) -> tuple[QueryPlan, pa.Schema]:
        """The plan of `query` and the schema of its answer. Without parameters it is described
        with NULL for each; then an executor is asked once per form of statement and epoch.

        Raises:
            AccelError: as `Pipeline.run`.
        """
        quota = self._planner.routing.current().quota_of(query.principal.tenant)
        local = evaluate_locally(query, quota, self._planner)
        if local is not None:
            return local.plan, local.schema
        plan = self.check(query, is_cancelled)
        is_kept = plan is not None and not query.parameters
        if plan is not None and is_kept:
            schema = self._schemas[plan.tenant].get(self._schema_key(query, plan))
            if schema is not None:
                return plan, schema
        with self._run(replace(query, describe_only=True), is_cancelled) as answer:
            for _ in answer.batches():
                pass
        if is_kept:
            key = self._schema_key(query, answer.plan)
            self._schemas[answer.plan.tenant].put(key, answer.schema, len(query.sql))
        return answer.plan, answer.schema

    def _schema_key(self, query: Query, plan: QueryPlan) -> Hashable:
        read = tuple((used.dataset_id, used.epoch, used.snapshot_id) for used in plan.datasets)
        return self._planner.form_key(query), read
