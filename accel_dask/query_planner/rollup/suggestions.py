"""Derives candidate rollups from a tenant's queries. `accel-dask suggest` then evaluates them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from sqlglot import exp

from accel_dask.errors import AccelError
from accel_dask.model.datasets.dataset import Rollup
from accel_dask.model.datasets.measures.measure import COUNT, Measure
from accel_dask.model.datasets.measures.syntax import Expression
from accel_dask.model.datasets.rollup import (
    Dimension,
    rollup_table,
)
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.datasets.time_grains import GRAINS, grains_of, serves
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import folded
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.type_names import enum_labels
from accel_dask.query_planner.bind.nodes import own_select
from accel_dask.query_planner.bind.resolve import resolve
from accel_dask.query_planner.bind.scopes import Names
from accel_dask.query_planner.gate.parse import parse
from accel_dask.query_planner.physical import SplicedText
from accel_dask.query_planner.plan import PlanContext, QueryDraft, Scan
from accel_dask.query_planner.rollup.aggregates import AggregateRewrite
from accel_dask.query_planner.rollup.match import Fact, NoMatch, RollupMatch

_MAX_DIMENSIONS = 8
_MAX_EDGE_ROWS = 50_000
"""The most rows in a day for which a column that is filtered by a period gets daily buckets."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueryShape:
    """A group of queries that differ only in their literals, with their count and total time."""

    sql: str
    queries: int
    total_ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidate:
    """A rollup that some of the tenant's queries could use."""

    dataset: DatasetId
    rollup: Rollup
    covered_shapes: tuple[QueryShape, ...]

    @property
    def total_ms(self) -> float:
        return sum(shape.total_ms for shape in self.covered_shapes)

    @property
    def queries(self) -> int:
        return sum(shape.queries for shape in self.covered_shapes)


@dataclass
class _Block:
    """One SELECT of a recorded query, and the dimensions and measures that it requires."""

    shape: QueryShape
    match: RollupMatch
    dimensions: frozenset[Dimension]
    measures: frozenset[Measure]


def candidates(shapes: Iterable[QueryShape], context: PlanContext) -> tuple[Candidate, ...]:
    """Return new rollups that the queries in `shapes` could use.

    The rollup whose queries have the highest total run time comes first.
    """
    blocks: dict[DatasetId, list[_Block]] = {}
    for shape in shapes:
        for route, block in _blocks(shape, context):
            blocks.setdefault(route.dataset_id, []).append(block)
    candidates_found = [
        candidate
        for dataset, dataset_blocks in blocks.items()
        for candidate in _of_dataset(context.routing.datasets[dataset], dataset_blocks)
    ]
    return tuple(sorted(candidates_found, key=lambda one: -one.total_ms))


def _blocks(shape: QueryShape, context: PlanContext) -> Iterable[tuple[DatasetRoute, _Block]]:
    try:
        draft = resolve(parse(QueryDraft(sql=shape.sql), context), context)
    except AccelError:
        return  # the dataset no longer exists, or the statement is no longer valid
    assert draft.parsed is not None
    text = SplicedText(draft.parsed, ())
    names = Names(draft)
    for scan in draft.scans:
        select = own_select(scan.reference.node)
        if select is None:
            continue
        try:
            match = RollupMatch(select, scan, text, names)
            dimensions, measures = _Requirements(select, scan, text, names).required()
        except NoMatch:
            continue
        if any(measure.has_constants for measure in measures):
            continue  # A shape has placeholders instead of the query's constants.
        if dimensions and len(dimensions) <= _MAX_DIMENSIONS:
            yield scan.route, _Block(shape, match, dimensions, measures)


def _of_dataset(route: DatasetRoute, blocks: Sequence[_Block]) -> Iterable[Candidate]:
    declared = [rollup_table(route.dataset_id, one, route.columns) for one in route.rollups]
    open_blocks = [b for b in blocks if not any(b.match.matches(table) for table in declared)]
    taken = {folded(rollup.name) for rollup in route.rollups}
    for dimensions in dict.fromkeys(block.dimensions for block in open_blocks):
        inside = [b for b in open_blocks if _covers(dimensions, b.dimensions)]
        measures = frozenset[Measure]().union(*(block.measures for block in inside), {COUNT})
        name = _name(dimensions, taken)
        rollup = Rollup(
            name=name,
            dimensions=tuple(sorted(map(str, dimensions))),
            measures=tuple(sorted(set(map(str, measures)))),
        )
        try:
            table = rollup_table(route.dataset_id, rollup, route.columns)
        except AccelError:
            continue
        covered_shapes = {id(b.shape): b.shape for b in inside if b.match.matches(table)}
        if covered_shapes:
            taken.add(name)
            yield Candidate(
                dataset=route.dataset_id,
                rollup=rollup,
                covered_shapes=tuple(covered_shapes.values()),
            )


def _covers(dimensions: frozenset[Dimension], others: frozenset[Dimension]) -> bool:
    """Return whether every column in `others` is also in `dimensions`.

    Time grains are ignored here. The caller checks them with `RollupMatch.matches`.
    """
    columns = {dimension.column for dimension in dimensions}
    return all(dimension.column in columns for dimension in others)


def _name(dimensions: frozenset[Dimension], taken: set[str]) -> str:
    parts = sorted(
        f"{dimension.grain}_{dimension.column}" if dimension.grain else dimension.column
        for dimension in dimensions
    )
    plain = "".join(c if c.isascii() and c.isalnum() else "_" for c in "_".join(["by", *parts]))
    name, number = plain[:50], 2
    while folded(name) in taken:
        name, number = f"{plain[:50]}_{number}", number + 1
    return name


@dataclass
class _Uses:
    """The ways in which a SELECT uses one column outside aggregates."""

    grains: set[str] = field(default_factory=lambda: {*GRAINS, ""})
    """The time units to which the column could be truncated without changing the result.

    The empty string stands for no truncation.
    """


class _AnyRollup(Fact):
    """An imaginary rollup that has whichever measures and dimensions are best for a SELECT.

    A measure adds no rows to a rollup, so it is preferred. The exception is a condition on
    categories, such as `status = 'paid'`. Its columns become dimensions, so that one rollup serves
    every constant.
    """

    __slots__ = ()

    def stored(self, measure: Measure) -> Column | None:
        node = measure.argument
        if node is not None and not node.columns:
            return None
        if node is not None and node.operator == "CASE":
            parts = [part for condition in node.operands[:-1:2] for part in condition.walk()]
            columns = [part for part in parts if part.operator == "COLUMN"]
            has_pattern = any(part.operator in {"LIKE", "ILIKE"} for part in parts)
            if not has_pattern and all(map(self.is_dimension, columns)):
                return None
        return measure.column

    def is_dimension(self, column: Expression) -> bool:
        return column.type in {"BOOLEAN", "VARCHAR"} or bool(enum_labels(column.type))


class _Requirements(RollupMatch):
    """Collects the dimensions and measures that a rollup must have for a SELECT to use it."""

    def __init__(self, select: exp.Select, scan: Scan, text: SplicedText, names: Names) -> None:
        super().__init__(select, scan, text, names)
        self._uses: dict[str, _Uses] = {}
        self._measures: set[Measure] = set()

    def required(self) -> tuple[frozenset[Dimension], frozenset[Measure]]:
        """Return the required dimensions and measures.

        Raises:
            NoMatch: If the SELECT cannot use any rollup.
        """
        columns = {folded(column.name): column for column in self._scan.route.columns}
        raw = {name: Dimension(column.name) for name, column in columns.items()}
        fact = _AnyRollup(self._whole_fact().name, columns, raw)
        self._check_columns(fact)
        for name in self._joined & columns.keys():
            self._record_use(name, {""})
        for call in self._calls:
            self._rewritten(call, fact)
        dimensions = {
            Dimension(columns[name].name, _coarsest(uses.grains, columns[name].type))
            for name, uses in self._uses.items()
        }
        return frozenset(dimensions), frozenset(self._measures)

    def _check_column(self, column: exp.Column, fact: Fact) -> None:
        super()._check_column(column, fact)
        own = self._own_column(column, fact)
        if own is None:
            return
        grains = {g for g in grains_of(fact.columns[own].type) if self.times.allows(column, g)}
        if grains and self.times.is_compared(column):
            # Any grain gives the right result, but each period reads up to two buckets of rows.
            is_dense = self.times.rows_per_day(own) > _MAX_EDGE_ROWS
            grains = {grain for grain in grains if serves(grain, "hour" if is_dense else "day")}
        self._record_use(own, {"", *grains})

    def _record_use(self, name: str, grains: set[str]) -> None:
        self._uses.setdefault(name, _Uses()).grains &= grains

    def _over_measures(self, call: exp.Expr, end: int, fact: Fact) -> str | None:
        if isinstance(call, exp.Filter) and end == self._span(call)[1]:
            # Periods move, so a time column in a FILTER clause becomes a dimension.
            owns = (self._own_column(node, fact) for node in call.expression.find_all(exp.Column))
            if any(own and fact.columns[own].type.startswith(("DATE", "TIME")) for own in owns):
                return None
        return super()._over_measures(call, end, fact)

    def _record(self, rewrite: AggregateRewrite) -> None:
        self._measures |= rewrite.measures
        for name in rewrite.dimensions:
            self._record_use(folded(name), {""})


def _coarsest(grains: set[str], kind: str) -> str:
    possible = [grain for grain in GRAINS if grain in grains and grain in grains_of(kind)]
    return possible[-1] if possible else ""
