"""Evaluates EXPLAIN and constant queries in the gateway, without a slot or an executor."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

import pyarrow as pa
from msgspec import structs

from accel_dask.errors import UnsupportedQuery
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.pipeline import explain
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.sql.lexer.tokens import skip_comments
from flightsql_gateway.pipeline.constant_statements import constants, local_plan
from flightsql_gateway.pipeline.local_stream import LocalStream
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.result_cache.stage import ResultCache
from flightsql_gateway.pipeline.rollup_advice import RollupAdvice

_EXPLAIN: Final = re.compile(r"EXPLAIN\b", re.IGNORECASE)
_ANALYZE: Final = re.compile(r"ANALYZE\b", re.IGNORECASE)


def evaluate_locally(
    query: Query,
    quota: Quota,
    planner: Planner,
    results: ResultCache,
    advice: RollupAdvice,
    is_cancelled: Callable[[], bool],
) -> LocalStream | None:
    """Evaluate `query` in the gateway and return the result, or None if that is not possible.

    Raises:
        AccelError: If the statement after EXPLAIN cannot be planned.
    """
    if query.constants is not None:
        plan = local_plan(query.sql, query.principal.tenant, quota, "constants", 1)
        return LocalStream(plan, query.constants)
    if query.catalog is not None:
        return None
    statement = explained(query.sql)
    if statement is not None:
        query = structs.replace(query, sql=statement)
        plan = planner.plan(query, is_cancelled=is_cancelled)
        lines = explanation(query, plan, results, advice).splitlines()
        plan = replace(plan, not_repeatable="the output of EXPLAIN depends on the caches")
        return LocalStream(plan, pa.record_batch({"plan": pa.array(lines, pa.string())}))
    if query.options.shard is not None or query.parameter_count:
        return None
    result = constants(query.statement(), query.principal.tenant, quota)
    return None if result is None else LocalStream(*result)


def explanation(query: Query, plan: QueryPlan, results: ResultCache, advice: RollupAdvice) -> str:
    """Return the output of EXPLAIN for `query`.

    The output has the plan and a `reuse` line. That line predicts how the result would be produced
    now: `hit`, `rollup` or `scan`. If no rollup is used, the plan explains why.
    """
    is_hidden = query.is_protected or (query.principal.is_restricted and joins_others(plan.routes))
    if is_hidden and query.authorization is not None:
        return (
            f"tenant {plan.tenant}\ntables: {', '.join(query.authorization.tables)}\n"
            "plan: not shown, because it depends on data that this user's roles do not include"
        )
    if not plan.datasets:
        return explain(plan)
    cache = results.explain(query, plan)
    if cache == "hit":
        reuse = ["reuse: hit"]
    else:
        source = "rollup" if any(used.rollup for used in plan.datasets) else "scan"
        reuse = [f"reuse: {source}", f"result cache: {cache}"]
    tenant, _, passes = explain(plan, advice.sentence(query, plan)).partition("\n")
    return "\n".join([tenant, *reuse, passes])


def joins_others(routes: Sequence[DatasetRoute]) -> bool:
    """Return whether a rollup of one of `routes` is built from a dataset outside them.

    The size and the state of such a rollup depend on that dataset's rows.
    """
    joined = {t.name for route in routes for one in route.rollups for t in one.tables}
    return not joined <= {route.dataset_id.name for route in routes}


def explained(sql: str) -> str | None:
    """Return the statement that follows the EXPLAIN keyword, or None if there is no EXPLAIN.

    Raises:
        UnsupportedQuery: If `sql` is EXPLAIN ANALYZE.
    """
    match = _EXPLAIN.match(sql, skip_comments(sql))
    if match is None:
        return None
    start = skip_comments(sql, match.end())
    if _ANALYZE.match(sql, start):
        raise UnsupportedQuery(
            "EXPLAIN ANALYZE is not supported. Run the query, then fetch its receipt (the record "
            "of how it ran) with the accel.receipts action."
        )
    return sql[start:]
