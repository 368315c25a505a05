"""Explains in one sentence why a statement reads no rollup, and what would change that.

Only EXPLAIN calls this module, because it repeats the analysis that automatic rollups are based on.
The sentence names no expression other than those of the statement itself.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from accel_dask.errors import AccelError
from accel_dask.model.datasets.dataset import Dataset, DimensionTable, Rollup
from accel_dask.model.datasets.rollup import describe_rollup, without_implied
from accel_dask.model.names import folded
from accel_dask.model.rollup_workload import (
    MIN_ROWS,
    RollupLedger,
    RollupRequirement,
    content_of,
    serves_all,
)
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.serving.rollups import StoredRollup
from accel_dask.query_planner.plan import Miss, QueryPlan
from accel_dask.query_planner.rollup.match import NoMatch
from accel_dask.query_planner.rollup.suggestions import bound_requirements
from accel_dask.sql.bind.nodes import own_select
from accel_dask.sql.types import Type


class RollupStatus(NamedTuple):
    """What the master has decided about the rollups of one dataset, as far as that is known."""

    dataset: Dataset | None = None
    stored: Sequence[StoredRollup] = ()
    ledger: RollupLedger | None = None


def why_no_rollup(
    plan: QueryPlan, status_of: Callable[[DatasetRoute], RollupStatus], *, use_rollups: bool = True
) -> str:
    """Return the sentence for the largest table whose rows the plan reads, or '' if there is none.

    A table is ignored if its SELECT reads a rollup of another table.
    """
    names = plan.statement
    if names is None:
        return ""
    current = {route.dataset_id: route for route in plan.routes}
    routes = [current[scan.route.dataset_id] for scan in names.scans.values()]
    selects = [own_select(table.node) for table in names.parsed.tables]
    served = {id(selects[number]) for number in plan.rollup_tables}
    scanned = [number for number, select in enumerate(selects) if id(select) not in served]
    if not scanned:
        return ""
    number = max(scanned, key=lambda number: _rows(routes[number]))
    route, miss = routes[number], plan.misses.get(number)
    if not use_rollups:
        reason = "the query or its session bypasses rollups; turn that option off to use one"
    elif miss is not None and miss.remedy:
        reason = f"{miss.rollup} fits but {miss.reason}; {miss.remedy}"
    else:
        found: dict[int, RollupRequirement | NoMatch] = {}
        bound_requirements(names, routes, plan.filtered, found)
        required = found.get(number) or NoMatch("the query samples or pivots the table")
        if isinstance(required, NoMatch):
            reason = f"{required}; {required.remedy}"
        else:
            reason = _why_missing(route, required, miss, status_of(route), plan.routes)
    return f"The query reads no rollup of {route.dataset_id}, because {reason}."


def _why_missing(
    route: DatasetRoute,
    required: RollupRequirement,
    miss: Miss | None,
    status: RollupStatus,
    routes: Sequence[DatasetRoute],
) -> str:
    """Return why there is no rollup that meets `required`, followed by the remedy.

    `routes` has the statement's datasets, which a rollup can join.
    """
    tables = [DimensionTable(name=r.dataset_id.name, columns=r.columns, shards=()) for r in routes]
    tables += [table for one in status.stored for table in one.rollup.tables]

    def serves(rollup: Rollup) -> bool:
        with suppress(AccelError):
            content = content_of(
                route.dataset_id, replace(rollup, tables=tuple(tables)), route.columns
            )
            has_measures = required.measures <= content.measures
            return has_measures and serves_all(content.dimensions, required.dimensions)
        return False

    ledger = status.ledger or RollupLedger(dataset_id=route.dataset_id)
    rollups = status.dataset.all_rollups if status.dataset else ()
    ready = {rollup.name for rollup in route.rollups}
    problems = {one.rollup.name: one.missing_because for one in status.stored}
    for name in (one.name for one in rollups if one.name not in ready and serves(one)):
        if problem := problems.get(name):
            return f"the rollup {name} could not be built ({problem.rstrip('.')})"
        return f"the rollup {name} is still being built; the query will read it once it is ready"
    declaration = _declaration(route, required, rollups)
    if any(
        d.is_too_large and d.requirement.dimensions == required.dimensions for d in ledger.demands
    ):
        return (
            f"a rollup by {', '.join(declaration.dimensions)} was rejected as too large; "
            "group and filter by fewer columns, or by columns with fewer distinct values"
        )
    command = f"accel-dask dataset rollup {route.dataset_id} {_shell_word(declaration)}"
    decisions = {one.rollup: one.because.removeprefix("dropped: ") for one in ledger.decisions}
    for name in (one.rollup.name for one in ledger.rejections if serves(one.rollup)):
        because = f" ({decisions[name]})" if name in decisions else ""
        return f"the automatic rollup {name} was dropped{because}; to try again, run `{command}`"
    reason = "the dataset has none" if miss is None else miss.reason
    if miss is not None and miss.rollup:
        reason = f"the closest one, {miss.rollup}, does not fit ({reason})"
    if _rows(route) < MIN_ROWS:
        automatic = f"a dataset with fewer than {MIN_ROWS:,} rows gets no automatic rollups, so"
    elif status.dataset is not None and not status.dataset.allows_automatic_rollups:
        automatic = "its automatic rollups are turned off, so"
    elif ledger.note and any(demand.requirement == required for demand in ledger.demands):
        automatic = f"none has been created automatically ({ledger.note}), so"
    else:
        automatic = "if such queries are frequent, wait for an automatic rollup, or"
    return f"{reason}; {automatic} declare one with `{command}`"


def _declaration(
    route: DatasetRoute, required: RollupRequirement, existing: Sequence[Rollup]
) -> Rollup:
    """Return a rollup that meets `required`, with time first and with an unused name."""
    times = {column.name for column in route.columns if Type.of(column.type).is_time}
    dimensions = sorted(
        without_implied(required.dimensions), key=lambda one: (one.column not in times, str(one))
    )
    taken = {folded(rollup.name) for rollup in (*existing, *route.rollups)}
    names = (f"rollup_{number}" for number in range(1, len(taken) + 2))
    return Rollup(
        name=next(name for name in names if name not in taken),
        dimensions=tuple(map(str, dimensions)),
        measures=tuple(sorted(required.measures)),
    )


def _shell_word(rollup: Rollup) -> str:
    text = describe_rollup(rollup)
    return f'"{text}"' if set(text).isdisjoint('"$`\\!') else shlex.quote(text)


def _rows(route: DatasetRoute) -> int:
    return sum(shard.rows or 0 for shard in route.shards)
