"""Validates a query and determines the schema of its result without computing any rows."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from functools import partial

import pyarrow as pa
from msgspec import structs

from accel_dask.errors import LimitExceeded, NotResident, RoutingError, UnsupportedQuery
from accel_dask.query_planner.plan import QueryPlan
from flightsql_gateway.pipeline.catalog.recognize import flavor_of
from flightsql_gateway.pipeline.fallback.request import fallback_request
from flightsql_gateway.pipeline.local import evaluate_locally, explained
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.result import QueryResult
from flightsql_gateway.pipeline.result_cache.stage import ResultCache
from flightsql_gateway.pipeline.rollup_advice import RollupAdvice


class Descriptions:
    """Validates queries and determines the schemas of their results. Thread-safe."""

    def __init__(
        self,
        planner: Planner,
        results: ResultCache,
        advice: RollupAdvice,
        run: Callable[[Query, Callable[[], bool]], QueryResult],
    ) -> None:
        self._planner = planner
        self._results = results
        self._advice = advice
        self._run = run

    def check(self, query: Query, is_cancelled: Callable[[], bool]) -> QueryPlan | None:
        """Validate `query` without running it, and return its plan.

        Return None if the query is valid but has no plan, for example because it reads the catalog
        or needs a fallback engine.

        Raises:
            QueryError: If the gate rejects the query, or the query names an unknown table.
            NotResident: If one of the query's datasets has never been loaded.
        """
        table = self._planner.routing.current()
        if flavor_of(query) is not None:
            return None
        if query.principal.is_restricted and query.authorization is None:
            return None  # It is a constant statement, which the gateway evaluates itself.
        statement = explained(query.sql)
        if statement is not None:
            query = structs.replace(query, sql=statement)
        try:
            return self._planner.plan(query, is_cancelled=is_cancelled)
        except (RoutingError, LimitExceeded, UnsupportedQuery):
            pass  # The query may still run on a fallback engine or a starting executor.
        try:
            self._planner.check(query, is_cancelled)
        except NotResident as error:
            if statement is not None or not fallback_request(
                query, table, error, partial(self._planner.statement, is_cancelled=is_cancelled)
            ):
                raise
        return None

    def describe(
        self, query: Query, is_cancelled: Callable[[], bool]
    ) -> tuple[QueryPlan, pa.Schema]:
        """Return the plan of `query` and the schema of its result.

        If the query has no parameter values, each parameter is taken to be NULL. In that case, the
        schema is cached. Two queries share a cached schema if they read the same epochs and differ
        only in their literals.

        Raises:
            AccelError: In the same cases as `Pipeline.run`.
        """
        quota = self._planner.routing.current().quota_of(query.principal.tenant)
        local = evaluate_locally(
            query, quota, self._planner, self._results, self._advice, is_cancelled
        )
        if local is not None:
            return local.plan, local.schema
        plan = self.check(query, is_cancelled)
        cache = self._planner.caches[query.principal.tenant]
        fingerprint = query.statement().fingerprint
        is_cacheable = plan is not None and not query.parameters
        if plan is not None and is_cacheable:
            schema = cache.get(pa.Schema, _data_of(query, plan), fingerprint)
            if schema is not None:
                return plan, schema
        with self._run(structs.replace(query, describe_only=True), is_cancelled) as result:
            for _ in result.batches():
                pass
        if is_cacheable:
            fixed = self._planner.check(query, is_cancelled).names.parsed.fixed
            cache.put(
                result.schema, _data_of(query, result.plan), fingerprint, fixed, len(query.sql)
            )
        return result.plan, result.schema


def _data_of(query: Query, plan: QueryPlan) -> Hashable:
    return query.is_rewritten, *[
        (used.dataset_id, used.epoch, used.snapshot_id) for used in plan.datasets
    ]
