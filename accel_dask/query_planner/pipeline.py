"""Lists the passes that turn SQL into a plan, in order."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.rollup import rollup_name
from accel_dask.model.ids import DatasetId, ShardId, TenantId
from accel_dask.model.routing import DatasetRoute, ExecutorRoute, build_routing
from accel_dask.model.serving.ticket import DATA_TABLE
from accel_dask.query_planner.distribute.split import split
from accel_dask.query_planner.month_starts import optimize_date_trunc
from accel_dask.query_planner.plan import PlanContext, QueryDraft, QueryPlan, UsedDataset
from accel_dask.query_planner.prune.prune import prune
from accel_dask.query_planner.query_limits import bound
from accel_dask.query_planner.repeatable import check_repeatable
from accel_dask.query_planner.rollup.rollups import use_rollups
from accel_dask.query_planner.route import route, shard_reads
from accel_dask.sql.bind.lineage import Lineage, lineage_of
from accel_dask.sql.bind.resolve import resolve
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.sql.rewrites.duckdb_workarounds import work_around_engine_bugs
from accel_dask.sql.rewrites.enum_order import keep_enum_order
from accel_dask.sql.rewrites.session import replace_session_values

Pass = Callable[[QueryDraft, PlanContext], QueryDraft]

_PRUNING: Final[tuple[Pass, ...]] = (
    resolve, check_repeatable, keep_enum_order, prune, replace_session_values,
)  # fmt: skip
PASSES: Final[tuple[Pass, ...]] = (
    parse, *_PRUNING, use_rollups, work_around_engine_bugs, bound, route, split,
    optimize_date_trunc,
)  # fmt: skip
"""The planner passes, in the order in which they run.

`cache.outlines` skips some of the later passes, which only rewrite the SQL text.
"""


def plan_query(sql: str, context: PlanContext) -> QueryPlan:
    """Return the plan for `sql`.

    Raises:
        QueryError: If the statement is invalid, is not allowed, or refers to an unknown table.
        NotResident: If no executor can run it at the moment.
    """
    return plan_of(drafted(parse(QueryDraft(sql=sql), context), context), context)


def drafted(draft: QueryDraft, context: PlanContext) -> QueryDraft:
    """Run all remaining planner passes on a `draft` that has already been parsed.

    Raises:
        QueryError, NotResident: See `plan_query`.
    """
    if not context.seed:
        context = replace(context, seed=draft.sql)
    for step in PASSES[1:]:
        draft = step(draft, context)
    return draft


def pruned(draft: QueryDraft, context: PlanContext) -> QueryDraft:
    """Run the passes on a parsed `draft`, but stop before rollups are chosen.

    Raises:
        QueryError, NotResident: See `plan_query`.
    """
    for step in _PRUNING:
        draft = step(draft, context)
    return draft


def plan_of(draft: QueryDraft, context: PlanContext) -> QueryPlan:
    """Return the plan for a draft that has been through all passes."""
    assert draft.parsed is not None
    assert draft.verdict is not None
    return QueryPlan(
        tenant=context.tenant,
        sql=draft.sql,
        datasets=_used(draft, context),
        fragments=draft.fragments,
        limits=context.quota,
        parameters=draft.parameters,
        verdict=draft.verdict,
        reasons=draft.reasons,
        routes=tuple(
            context.routing.datasets[dataset]
            for dataset in {scan.route.dataset_id: None for scan in draft.scans}
        ),
        rollups=draft.rollups,
        not_repeatable=draft.not_repeatable,
    )


def shards_to_read(sql: str, context: PlanContext) -> tuple[Scan, ...]:
    """Return the scans of `sql` with their shards, without checking limits or executors.

    Raises:
        QueryError, NotResident: See `plan_query`.
    """
    draft = QueryDraft(sql=sql)
    for step in (parse, resolve, prune):
        draft = step(draft, context)
    return draft.scans


def result_lineage(sql: str, context: PlanContext) -> Lineage:
    """Return the dataset columns that each result column of `sql` is copied from.

    Raises:
        QueryError, NotResident: See `plan_query`.
    """
    return lineage_of(resolve(parse(QueryDraft(sql=sql), context), context))


def warm_up() -> None:
    """Parse a sample statement to initialize the parser.

    The first parse in a process is a hundred times slower than later ones, and would otherwise
    delay a user's query.
    """
    context = PlanContext(tenant=TenantId("warm_up"), routing=build_routing(ClusterView(0, {})))
    parse(QueryDraft(sql="WITH a AS (SELECT x FROM t) SELECT count(*) FROM a GROUP BY x"), context)


def explain(plan: QueryPlan) -> str:
    """Return a readable description of the plan, pass by pass."""
    limits = plan.limits
    lines = [f"tenant {plan.tenant}"]
    lines += [
        f"prune: {used.dataset_id}@{used.epoch} (snapshot {used.snapshot_id}): reads "
        f"{used.shards} of {used.total_shards} shards"
        + (f", {used.cold_shards} of them cold" if used.cold_shards else "")
        for used in plan.datasets
    ]
    lines += [f"rollup: {note}" for note in plan.rollups]
    lines += [
        f"bound: {plan.verdict}",
        (
            f"limits: {limits.deadline_ms} ms, {limits.max_cpu_ms:,} ms of CPU, "
            f"{limits.max_result_rows:,} result rows and {limits.max_result_bytes:,} bytes, "
            f"{limits.max_scan_rows:,} rows and {limits.max_scan_bytes:,} bytes scanned, "
            f"{limits.max_cold_scan_bytes:,} bytes read cold, "
            f"{limits.max_gather_rows:,} rows and {limits.max_gather_bytes:,} bytes gathered"
        ),
    ]
    lines += [f"plan: {reason}" for reason in plan.reasons]
    for number, fragment in enumerate(plan.fragments, 1):
        for source in fragment.inputs:
            rows = "" if source.rows is None else f", at most {source.rows:,} rows"
            if source.enough_rows is not None:
                rows += f", complete after any {counted(source.enough_rows, 'row')}"
            lines.append(f"input {source.name}: {counted(len(source.parts), 'part')}{rows}")
            for part in source.parts:
                where = _places(part.candidates)
                lines += [f"  part ({part.kind}) on {where}:", f"    {part.sql}"]
        where = _places(fragment.candidates)
        lines += [f"fragment {number} ({fragment.kind}) on {where}:", f"  {fragment.sql}"]
    return "\n".join(lines)


def _content(route: DatasetRoute, indexes: set[int]) -> tuple[ShardId, ...]:
    return tuple(route.shards[index].shard_id for index in sorted(indexes))


def _places(executors: tuple[ExecutorRoute, ...]) -> str:
    return ", ".join(
        f"{executor.worker}/{executor.generation}{' (cold)' if executor.is_cold else ''}"
        for executor in executors
    )


def _used(draft: QueryDraft, context: PlanContext) -> tuple[UsedDataset, ...]:
    scans = draft.scans
    read: dict[DatasetId, set[int]] = {}
    rollups: dict[DatasetId, set[str]] = {}
    for scan in scans:
        if scan.route.table != DATA_TABLE:
            rollups.setdefault(scan.route.dataset_id, set()).add(rollup_name(scan.route.table))
        read.setdefault(scan.route.dataset_id, set()).update(scan.shards)
    routes = {scan.route.dataset_id: scan.route for scan in scans}
    reads = shard_reads(scans, draft.cold)
    return tuple(
        UsedDataset(
            dataset_id=dataset,
            epoch=routes[dataset].epoch,
            same_rows_as=routes[dataset].same_rows_as,
            snapshot_id=routes[dataset].snapshot_id,
            shards=len(read[dataset]),
            total_shards=len(routes[dataset].shards),
            rollup=", ".join(sorted(rollups.get(dataset, ()))),
            cold_shards=sum(1 for cold in draft.cold if cold.dataset == dataset.name),
            reads=reads.get(dataset),
            content=_content(context.routing.datasets[dataset], read[dataset]),
        )
        for dataset in sorted(read)
    )
