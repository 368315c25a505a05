"""Evaluates EXPLAIN and constant queries in the gateway, without a slot or an executor."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

import pyarrow as pa

from accel_dask.errors import GatherLimit, ScanLimit
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.pipeline import explain
from accel_dask.query_planner.plan import QueryPlan
from flightsql_gateway.pipeline.constant_statements import constants, local_plan
from flightsql_gateway.pipeline.local_stream import LocalStream
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.record import QueryRecord
from flightsql_gateway.pipeline.redaction import redact
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.result_cache.stage import ResultCache
from flightsql_gateway.pipeline.rollup_advice import RollupAdvice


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
    if query.explain:
        return plan_stream(*explanation(query.explained(), planner, results, advice, is_cancelled))
    if query.options.shard is not None or query.parameter_count:
        return None
    result = constants(query.statement(), query.principal.tenant, quota)
    return None if result is None else LocalStream(*result)


def plan_stream(plan: QueryPlan, text: str) -> LocalStream:
    """Return the result of EXPLAIN, which has a row for each line of `text`."""
    plan = replace(plan, not_repeatable="the output of EXPLAIN depends on the caches")
    return LocalStream(plan, pa.record_batch({"plan": pa.array(text.splitlines(), pa.string())}))


def explanation(
    query: Query,
    planner: Planner,
    results: ResultCache,
    advice: RollupAdvice,
    is_cancelled: Callable[[], bool],
) -> tuple[QueryPlan, str]:
    """Return the plan of `query` and the output of EXPLAIN.

    If a limit rejects the query, the output ends with a `refused` line that has the error.

    Raises:
        AccelError: If the query cannot be planned for another reason.
    """
    try:
        plan, refusal = planner.plan(query, is_cancelled=is_cancelled), ""
    except (GatherLimit, ScanLimit) as error:
        plan = planner.plan_without_limits(query, is_cancelled)
        if query.principal.is_restricted:
            redact(error, query, has_tried_fallback=False)
        refusal = f"\nrefused: [{error.code}] {error}"
    return plan, _described(query, plan, results, advice) + refusal


def analysis(
    record: QueryRecord, plan: QueryPlan, results: ResultCache, advice: RollupAdvice
) -> str:
    """Return the output of EXPLAIN ANALYZE for a query that has finished with `plan`."""
    receipt = record.summary  # For a restricted user, it has only the row count and the time.
    assert receipt is not None
    lines = [_described(record.query, plan, results, advice, is_remote=bool(record.fallback))]
    if receipt.fallback:
        lines.append(f"Fallback Engine: {receipt.engine}")
    if receipt.scanned_rows is not None:
        lines.append(f"Scanned Rows: {receipt.scanned_rows}")
    lines += [
        f"Part on {part.executor}: {part.rows} rows, {part.bytes} bytes, {part.ms:.3f} ms"
        for part in receipt.parts
    ]
    if receipt.parts:
        lines.append(f"Gathered: {receipt.gathered_rows} rows, {receipt.gathered_bytes} bytes")
    if receipt.resume_ms:
        lines.append(f"Resume Time: {receipt.resume_ms:.3f} ms")
    if receipt.executor:
        lines.append(f"CPU Time: {receipt.cpu_ms:.3f} ms")
    lines += [f"Actual Rows: {receipt.rows}", f"Execution Time: {receipt.total_ms:.3f} ms"]
    return "\n".join(lines)


def _described(
    query: Query,
    plan: QueryPlan,
    results: ResultCache,
    advice: RollupAdvice,
    *,
    is_remote: bool = False,
) -> str:
    """Return the text of `plan`, which is for a fallback engine if it `is_remote`.

    The text has a `reuse` line. That line predicts how the result would be produced now: `hit`,
    `rollup` or `scan`. If no rollup is used, the plan explains why.
    """
    has_others = query.principal.is_restricted and (is_remote or joins_others(plan.routes))
    if (query.is_protected or has_others) and query.authorization is not None:
        return (
            f"tenant {plan.tenant}\ntables: {', '.join(query.authorization.tables)}\n"
            "plan: not shown, because it depends on data that this user's roles do not include"
        )
    if is_remote or not plan.datasets:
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
