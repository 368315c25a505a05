"""Explains in one sentence why a statement reads no rollup, and what would change that.

Only EXPLAIN calls this module, because it repeats the analysis that automatic rollups are based on.
A rollup is suggested only if the planner would read it; see `trials`.
The sentence names no expression other than those of the statement itself.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial, reduce
from typing import NamedTuple

from sqlglot import exp

from accel_dask.errors import AccelError
from accel_dask.model.datasets.dataset import Dataset, Rollup
from accel_dask.model.datasets.measures.bitmaps import (
    MAX_DICTIONARY_SHARDS,
    bitmaps_in,
    with_any_bounds,
    with_dictionary,
)
from accel_dask.model.datasets.measures.measure import SKETCH
from accel_dask.model.datasets.measures.syntax import parse_expression
from accel_dask.model.datasets.rollup import Dimension, describe_rollup, without_implied
from accel_dask.model.names import folded
from accel_dask.model.rollup_workload import (
    MAX_ESTIMATED_FRACTION,
    MIN_ROWS,
    RollupLedger,
    RollupRequirement,
    content_of,
    serves_all,
    without_bitmap,
)
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.serving.rollups import StoredRollup
from accel_dask.query_planner.plan import Miss, QueryPlan
from accel_dask.query_planner.prune.bounds import unix_columns
from accel_dask.query_planner.rollup.conditions import storable_parameters
from accel_dask.query_planner.rollup.match import NoMatch
from accel_dask.query_planner.rollup.rollups import TOO_LARGE
from accel_dask.query_planner.rollup.suggestions import bound_requirements
from accel_dask.query_planner.rollup.trials import (
    Replan,
    estimated_share,
    is_timestamp,
    refusal_of,
    table_of,
)
from accel_dask.query_planner.rollup.variants import is_current
from accel_dask.sql.nodes import clauses_of, own_select
from accel_dask.sql.types import Kind, Type


class RollupStatus(NamedTuple):
    """What the master has decided about the rollups of one dataset, as far as that is known."""

    dataset: Dataset | None = None
    stored: Sequence[StoredRollup] = ()
    ledger: RollupLedger | None = None
    is_replaced: bool = False
    """Whether the statement reads an epoch that a later one has replaced."""


def why_no_rollup(
    plan: QueryPlan,
    status_of: Callable[[DatasetRoute], RollupStatus],
    replan: Replan,
    *,
    use_rollups: bool = True,
) -> str:
    """Return the sentence for the largest table whose rows the plan reads, or '' if there is none.

    A table is ignored if its SELECT reads a rollup of another table, or if a rollup replaces it.
    So is a small table without rollups, if another SELECT reads one.
    """
    names = plan.statement
    if names is None:
        return ""
    current = {route.dataset_id: route for route in plan.routes}
    routes = [current[scan.route.dataset_id] for scan in names.scans.values()]
    selects = [own_select(table.node) for table in names.parsed.tables]
    served = {id(selects[number]) for number in plan.rollup_tables}
    scanned = [number for number in plan.kept_tables if id(selects[number]) not in served]
    if not scanned:
        return ""
    number = max(scanned, key=lambda number: _rows(routes[number]))
    route, miss = routes[number], plan.misses.get(number)
    if plan.rollup_tables and not route.rollups and _rows(route) < MIN_ROWS:
        return ""
    if not use_rollups:
        reason = "the query or its session bypasses rollups; turn that option off to use one"
    elif miss is not None and miss.remedy:
        reason = f"{miss.rollup} fits but {miss.reason}; {miss.remedy}"
    else:
        found: dict[int, RollupRequirement | NoMatch] = {}
        constants = {n: plan.values[n] for n in storable_parameters(names, routes)}
        bound_requirements(names, routes, plan.filtered, found, constants)
        required = found.get(number) or _why_not_in_select(names.parsed.tables[number].node)
        if isinstance(required, NoMatch):
            reason = f"{required}; {required.remedy}"
        else:
            table = _Table(plan, number, route, required, required, status_of(route))
            reason = table.with_best_counts(replan).why_missing(replan)
    is_partly = any(routes[other] is route for other in plan.rollup_tables)
    subject = "One SELECT of the query" if is_partly else "The query"
    return f"{subject} reads no rollup of {route.dataset_id}, because {reason}."


def _why_not_in_select(table: exp.Expr) -> NoMatch:
    """Return the obstacle for a table that has no `own_select`."""
    node: exp.Expr | None = table
    while isinstance(node, exp.Table | exp.Subquery | exp.Join | exp.Pivot):
        if isinstance(node, exp.Pivot) or clauses_of(node, "pivots", "sample"):
            return NoMatch("the query samples or pivots the table")
        node = node.parent
    if isinstance(table.parent, exp.Subquery | exp.Join):
        return NoMatch("the table is in parentheses", "join the tables one after another")
    return NoMatch("the table is not in the FROM clause of a SELECT")


@dataclass(frozen=True, slots=True)
class _Table:
    """A table of a statement that reads no rollup, although one with `required` would match."""

    plan: QueryPlan
    number: int
    route: DatasetRoute
    required: RollupRequirement
    reported: RollupRequirement
    """The requirement as a gateway reports it, with a bitmap for each distinct count."""
    status: RollupStatus

    def with_best_counts(self, replan: Replan) -> _Table:
        """Replace the required dictionaries with dimensions, unless those would be too large."""
        route, required, is_read = self.route, self.required, partial(self._is_read, replan=replan)
        plain = reduce(without_bitmap, with_dictionary(required.measures), required)
        inputs = {
            Dimension(column.value)
            for one in plain.dimensions - required.dimensions
            for column in parse_expression(str(one)).columns
        }
        share = estimated_share(route, replace(plain, dimensions=plain.dimensions | inputs))
        is_local = len(route.shards) <= MAX_DICTIONARY_SHARDS and not route.cold_shards
        is_needed = inputs and is_local and (share > MAX_ESTIMATED_FRACTION or not is_read(plain))
        return self if is_needed and is_read(required) else replace(self, required=plain)

    def _is_read(self, rollup: RollupRequirement, replan: Replan) -> bool:
        new, share = _declaration(self.route, rollup, ()), estimated_share(self.route, rollup)
        return not refusal_of(self.plan, self.number, self.route, new, share, replan)

    def why_missing(self, replan: Replan) -> str:
        """Return the reason, followed by the remedy."""
        route, status, miss = self.route, self.status, self.plan.misses.get(self.number)
        if status.is_replaced and (miss is None or miss.closeness < NoMatch.closeness):
            return (
                f"epoch {route.epoch} has none that fits, and gets no more now that it has been "
                "replaced; query the current epoch instead"
            )
        rollups = status.dataset.all_rollups if status.dataset else route.rollups
        ready = {one.name: one for one in route.rollups if is_current(one, self._joined(one))}
        problems = {one.rollup.name: one.missing_because for one in status.stored}
        for name in (one.name for one in rollups if one.name not in ready and self._serves(one)):
            if problem := problems.get(name):
                return f"the rollup {name} could not be built ({problem.rstrip('.')})"
            return (
                f"the rollup {name} is still being built; the query will read it once it is ready"
            )
        new = _declaration(route, self.required, rollups)
        for one in filter(self._serves, ready.values()):
            if serves_all(self.required.dimensions, self._content(one).dimensions):
                if miss is None or (miss.rollup and miss.closeness < NoMatch.closeness):
                    miss = Miss("the planner cannot apply it to this SELECT")
                return f"{miss.rollup or one.name} fits but {miss.reason}; {self._remedy(miss)}"
        share = estimated_share(route, self.required)
        if refusal := refusal_of(self.plan, self.number, route, new, share, replan):
            if self.required.monthly and self._is_read(months := self.required.by_months(), replan):
                return replace(self, required=months).why_missing(replan)
            size = f" of about {share * _rows(route):,.0f} rows"
            return (
                f"a rollup{size if refusal.closeness == TOO_LARGE else ''}{self._by()} would fit "
                f"but {refusal.reason}; {self._remedy(refusal)}"
            )
        return self._why_not_created(new, miss)

    def _why_not_created(self, new: Rollup, miss: Miss | None) -> str:
        """Return why the dataset lacks the rollup `new`, which the query would read."""
        route, required, dataset = self.route, self.required, self.status.dataset
        ledger = self.status.ledger or RollupLedger(dataset_id=route.dataset_id)
        large = (one.requirement.dimensions for one in ledger.demands if one.is_too_large)
        if required.dimensions in large:
            return f"a rollup{self._by()} was rejected as too large; {self._to_shrink()}"
        command = f"accel-dask dataset rollup {route.dataset_id} {_shell_word(new)}"
        decisions = {one.rollup: one.because.removeprefix("dropped: ") for one in ledger.decisions}
        for name in (one.rollup.name for one in ledger.rejections if self._serves(one.rollup)):
            why = f" ({decisions[name]})" if name in decisions else ""
            return f"the automatic rollup {name} was dropped{why}; to try again, run `{command}`"
        reason = "the dataset has none" if miss is None else miss.reason
        if miss is not None and miss.rollup:
            verdict = "is too large" if miss.closeness == TOO_LARGE else "does not fit"
            reason = f"the closest one, {miss.rollup}, {verdict} ({reason})"
        if _rows(route) < MIN_ROWS:
            automatic = f"a dataset with fewer than {MIN_ROWS:,} rows gets no automatic rollups, so"
        elif dataset is not None and not dataset.allows_automatic_rollups:
            automatic = "its automatic rollups are turned off, so"
        elif self.reported.is_too_long:
            automatic = "the query's expressions are too long for an automatic rollup, so"
        elif ledger.note and any(demand.requirement == required for demand in ledger.demands):
            automatic = f"none has been created automatically ({ledger.note}), so"
        else:
            automatic = "if such queries are frequent, wait for an automatic rollup, or"
        return f"{reason}; {automatic} declare one with `{command}`"

    def _joined(self, rollup: Rollup) -> list[DatasetRoute]:
        names = {table.name for table in rollup.tables}
        return [route for route in self.plan.routes if route.dataset_id.name in names]

    def _content(self, rollup: Rollup) -> RollupRequirement:
        tables = [*map(table_of, self.plan.routes), *rollup.tables]
        tables += [table for one in self.status.stored for table in one.rollup.tables]
        rollup = replace(rollup, tables=tuple(tables))
        return content_of(self.route.dataset_id, rollup, self.route.columns)

    def _serves(self, rollup: Rollup) -> bool:
        with suppress(AccelError):
            content, wanted = self._content(rollup), self.reported
            measures = with_any_bounds(content.measures, wanted.measures)
            wanted = reduce(without_bitmap, bitmaps_in(wanted.measures - measures), wanted)
            return wanted.measures <= measures and serves_all(content.dimensions, wanted.dimensions)
        return False

    def _by(self) -> str:
        """List the dimensions, but not the text of expressions, which can be a translator's."""
        names = sorted(
            "an expression" if one.expression else str(one)
            for one in without_implied(self.required.dimensions)
        )
        return f" by {', '.join(names)}" if names else ""

    def _remedy(self, miss: Miss) -> str:
        if miss.closeness == TOO_LARGE:
            return self._to_shrink()
        return miss.remedy or "rewrite the query to avoid that"

    def _to_shrink(self) -> str:
        """Return how the query could make do with a smaller rollup."""
        for column in self.route.columns:
            if is_timestamp(column) and Dimension(column.name) in self.required.dimensions:
                return (
                    f"use {column.name} only in date_trunc, or in a range whose ends are constants "
                    "or parameters"
                )
        names = self.plan.statement
        for call in names.parsed.calls.get(SKETCH, ()) if names else ():
            _, counted = (names and names.table_column(call.this)) or (None, None)
            is_hashed = counted and Type.of(counted.type).kind not in {Kind.FLOAT, Kind.ENUM}
            if counted and is_hashed and Dimension(counted.name) in self.required.dimensions:
                return (
                    f"declare a rollup with the measure {SKETCH}({counted.name}) in place of the "
                    f"dimension {counted.name}, because automatic rollups do not use that measure"
                )
        return "group and filter by fewer columns, or use columns with fewer distinct values"


def _declaration(
    route: DatasetRoute, required: RollupRequirement, existing: Sequence[Rollup]
) -> Rollup:
    """Return a rollup that meets `required`, with time first and with an unused name."""
    times = {column.name for column in route.columns if Type.of(column.type).is_time}
    times |= route.derive(unix_columns)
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
