"""Derives a query's requirements: the dimensions and measures that a rollup must have for it.

Automatic rollups and `accel-dask suggest` are both based on these requirements.
"""

from __future__ import annotations

from collections.abc import Sequence, Set
from dataclasses import dataclass, field, replace
from functools import partial
from types import MappingProxyType
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.errors import AccelError
from accel_dask.model.datasets.attributes import attribute_of, is_repeated_key, may_be_key
from accel_dask.model.datasets.dataset import Rollup
from accel_dask.model.datasets.measures.bitmaps import bitmaps_in, values_around
from accel_dask.model.datasets.measures.measure import COUNT, SKETCH, Measure, bitmap_measures
from accel_dask.model.datasets.measures.syntax import Expression, is_filtered
from accel_dask.model.datasets.rollup import (
    Dimension,
    check_rollups,
    is_dimension_type,
    rollup_table,
)
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.datasets.time_grains import GRAINS, grains_of, serves
from accel_dask.model.datasets.unix_times import UNIX_TYPES
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import folded
from accel_dask.model.rollup_workload import RollupRequirement, content_of
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.binding import (
    bound_statement,
    flattened,
    proven_edits,
    with_plain_counts,
    with_statistics,
)
from accel_dask.query_planner.plan import PlanContext
from accel_dask.query_planner.prune.bounds import unix_columns, value_range
from accel_dask.query_planner.rollup.aggregates import AggregateRewrite
from accel_dask.query_planner.rollup.computed import independent
from accel_dask.query_planner.rollup.conditions import Constants
from accel_dask.query_planner.rollup.match import Fact, MissingMeasure, NoMatch, RollupMatch
from accel_dask.query_planner.rollup.stars import star_of, with_attributes_of
from accel_dask.query_planner.rollup.stored import has_period
from accel_dask.sql.bind.resolve import resolve
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.nodes import bare, clauses_of, own_select
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.rewrites.unique_counts import unique_counts
from accel_dask.sql.types import Kind, Type

_FEW_INTEGERS: Final = 20_000
"""So few integers are not truncated. They are whole hours already, or keys such as 2026030114."""
_FEW_ATTRIBUTE_VALUES: Final = 50
"""An attribute with so few values is stored itself, even if the query uses only an expression."""


class TableRequirement(NamedTuple):
    """The dimensions and measures that one SELECT needs in a rollup of one dataset."""

    dataset: DatasetId
    requirement: RollupRequirement
    share: float
    """The fraction of all scanned rows that this SELECT reads from the dataset."""


def requirements_of(sql: str, context: PlanContext) -> tuple[TableRequirement, ...]:
    """Return the requirement of each table in `sql` that could be replaced with a rollup.

    The result is empty if the statement is no longer valid, for example because its dataset was
    dropped.
    """
    try:
        names = bound_statement(Statement(sql), context)
        found = with_statistics(names, context)
        names = found[0] if found else names
        routes = resolve(names.parsed, context.tenant, context.routing)
        edits = proven_edits(unique_counts(names), routes)
        names = flattened(with_plain_counts(names, edits, context), context)
        routes = resolve(names.parsed, context.tenant, context.routing)
    except AccelError:
        return ()
    return bound_requirements(names, routes)


def bound_requirements(
    names: Names,
    routes: Sequence[DatasetRoute],
    filtered: Set[tuple[int, str]] = frozenset(),
    outcomes: dict[int, RollupRequirement | NoMatch] | None = None,
    constants: Constants = MappingProxyType({}),
) -> tuple[TableRequirement, ...]:
    """Return the requirements of a bound statement. `routes` has the route of each table.

    `filtered` lists further columns that must be dimensions, each with the index of its table.
    `outcomes` receives the requirement of each table by its index, or the reason why it has none.
    A condition becomes a dimension if `constants` has its parameters; see `storable_parameters`.
    """
    outcomes = {} if outcomes is None else outcomes
    scans = [
        Scan(reference=reference, route=route, shards=())
        for reference, route in zip(names.parsed.tables, routes, strict=True)
    ]
    # Pruning is ignored, because the result must also apply to other time ranges.
    rows = [max(1, sum(shard.rows or 0 for shard in scan.route.shards)) for scan in scans]
    found = []
    for number, (scan, own_rows) in enumerate(zip(scans, rows, strict=True)):
        if own_select(scan.reference.node) is None:
            continue
        required = _with_attributes(names, number, routes, rows, filtered, constants)
        if not isinstance(required, RollupRequirement):
            plain = {name for table, name in filtered if table == number}
            required = _requirement(names, scan, plain, constants)
        outcomes[number] = required
        if isinstance(required, RollupRequirement):
            found.append(TableRequirement(scan.route.dataset_id, required, own_rows / sum(rows)))
    return tuple(found)


def _with_attributes(
    names: Names,
    fact: int,
    routes: Sequence[DatasetRoute],
    rows: Sequence[int],
    filtered: Set[tuple[int, str]],
    constants: Constants,
) -> RollupRequirement | NoMatch | None:
    """Return what a table's rollup needs to replace the joins with smaller tables, if any."""
    star = star_of(names, fact, routes) if rows[fact] > min(rows) else None
    if star is None:
        return None
    smaller = {
        table
        for table, join in star.joins.items()
        if rows[table] < rows[fact] and _has_few_matches(routes[table], join.flag.key)
    }
    removed = star.removable(
        lambda table, column: table in smaller and is_dimension_type(column.type),
        filtered,
        star.with_nulls(routes),
    )
    statement = star.without(removed, Quota()) if removed else None
    if statement is None:
        return None
    mentions, tables = statement.names.parsed.mentions, statement.names.parsed.tables
    wide = with_attributes_of(routes[fact], statement.attributes, routes)
    scan = Scan(tables[statement.fact], wide, ())
    places = map(statement.columns.__getitem__, filtered)
    columns = {name for table, name in places if table == statement.fact}
    used = {one.name for one in statement.attributes if mentions(folded(one.name))}
    counts = zip(wide.columns, wide.distinct_values, strict=False)
    reducible = {one.name for one in statement.attributes if Type.of(one.type).is_time}
    reducible.update(column.name for column, count in counts if count > _FEW_ATTRIBUTE_VALUES)
    columns |= used - reducible
    columns.update(str(star.joins[table].flag) for table in removed)
    required = partial(_requirement, statement.names, scan, constants=constants)
    found, varied = required(columns), used & reducible - columns
    if varied and isinstance(found, NoMatch):  # An aggregate can need the exact values.
        found = required(columns | used)
    if isinstance(found, RollupRequirement):
        varied &= {one.column for one in found.dimensions}
    if varied and isinstance(other := required(columns, measured=varied), RollupRequirement):
        if isinstance(found, NoMatch):
            found = other
        elif other.dimensions < found.dimensions:  # The master might need `without_measures`.
            found = replace(other, measures=other.measures | found.measures)
    if isinstance(found, NoMatch):
        return found
    return replace(found, unique_joins=statement.unique_joins)


def _has_few_matches(route: DatasetRoute, key: str) -> bool:
    """Return whether the master might replace a join on `key`, judging by the largest shard.

    It would not if `key` is only a part of the join's key, as a currency is in a table of rates.
    """
    rows, shards = max([0, *(one.rows or 0 for one in route.shards)]), len(route.shards)
    values = route.distinct_of(key)
    return may_be_key(values, rows) or is_repeated_key(values * shards, rows * shards)


def _requirement(
    names: Names,
    scan: Scan,
    plain: Set[str],
    constants: Constants,
    measured: Set[str] = frozenset(),
) -> RollupRequirement | NoMatch:
    """Return what a rollup needs to replace `scan`.

    The columns `plain` must be dimensions. Of the attributes, measures can read only `measured`.
    """
    select, dataset = own_select(scan.reference.node), scan.route.dataset_id
    assert select is not None
    text = SplicedText(names.parsed)
    try:
        match = _Requirements(select, scan, names, constants, measured)
        dimensions, measures = match.required(plain)
        rollup = Rollup(
            name="needed",
            dimensions=tuple(map(str, dimensions)),
            measures=tuple(map(str, {COUNT, *measures})),
        )
        check_rollups(dataset, [rollup])
        requirement = content_of(dataset, rollup, scan.route.columns)
        # Some obstacles appear only when the SELECT is rewritten, such as a result column's name.
        table = rollup_table(dataset, rollup, scan.route.columns)
        RollupMatch(select, scan, text, names, constants).edits(table)
    except (NoMatch, AccelError, RecursionError) as error:
        return _obstacle(error)
    # Without a bitmap, queries with and without GROUP BY count as one.
    if bitmaps_in(requirement.measures):
        requirement = replace(requirement, bits_per_row=match.bits_per_row)
    periods = frozenset(one.column for one in dimensions if one.grain) & match.periods
    # With the rows of two partial months, a rollup makes a percentile slower, not faster.
    monthly = frozenset(match.monthly if match.row_cost == 1 else ())
    return replace(
        requirement, periods=periods, monthly=monthly, keys=match.keys, row_cost=match.row_cost
    )


def _obstacle(error: Exception) -> NoMatch:
    """Return the reason why no rollup can serve a SELECT whose analysis raised `error`."""
    if isinstance(error, MissingMeasure) and error.is_padded:
        return NoMatch(
            f"no rollup can store {error.aggregate} on the optional side of an outer join",
            "move coalesce or CASE outside the aggregate, or aggregate the table in a subquery",
        )
    if isinstance(error, MissingMeasure):
        return NoMatch(f"no rollup can store {error.aggregate}", "use another aggregate")
    if isinstance(error, NoMatch):
        return error
    return NoMatch("the query is too complex", "use fewer or shorter expressions")


@dataclass
class _Uses:
    """The ways in which a SELECT uses one column outside aggregates."""

    grains: set[str] = field(default_factory=lambda: {*GRAINS, ""})
    """The time units to which the column could be truncated without changing the result.

    The empty string stands for no truncation.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class _AnyRollup(Fact):
    """A hypothetical rollup that has the best measures and dimensions for a SELECT.

    If an aggregate can be computed from either a measure or a dimension, the measure is chosen,
    because a measure adds no rows to a rollup. The exception is an aggregate that compares a time
    column with a constant. Such constants change from query to query, so a stored measure would
    rarely be reused. The time column becomes a dimension instead.
    """

    route: DatasetRoute

    def stored(self, measure: Measure) -> Column | None:
        if measure.function == SKETCH:  # Unlike other measures, a sketch adds rows to a rollup.
            return None
        node = measure.argument
        if node is not None and (not node.columns or has_period(node, self.route)):
            return None
        return measure.column

    def bitmap(self, argument: Expression) -> Measure | None:
        """Return a bitmap with bounds if possible. The master might use dimensions instead."""
        route, node = self.route, argument.operands[1] if is_filtered(argument) else argument
        names = [column.name for column in route.columns]
        inputs = {one.value for one in node.columns if not one.type.is_time}
        inputs -= route.derive(unix_columns) if node.operator != "COLUMN" else set()
        if not inputs or not inputs.issubset(names) or has_period(argument, route):
            return None
        has_bounds = node.operator == "COLUMN" and node.type.is_whole and not _is_spread(route)
        bounds = has_bounds and value_range(
            route, names.index(node.value), range(len(route.shards))
        )
        return bitmap_measures(argument, (bounds and values_around(*bounds)) or range(0))[0]

    def is_dimension(self, column: Expression) -> bool:
        return column.type.kind in {Kind.BOOLEAN, Kind.DATE, Kind.ENUM, Kind.TEXT}


def _is_spread(route: DatasetRoute) -> bool:
    """Return whether queries are distributed, so that they read no bitmaps and no value counts."""
    shards = {Attachment(route.dataset_id.name, route.epoch, one.shard_id) for one in route.shards}
    executors = [one for one in route.executors if not one.is_cold]
    return len(executors) > 1 and not any(shards <= one.attachments for one in executors)


class _Requirements(RollupMatch):
    """Collects the dimensions and measures that a rollup must have for a SELECT to use it."""

    def __init__(
        self, select: exp.Select, scan: Scan, names: Names, constants: Constants, measured: Set[str]
    ) -> None:
        self._measured = {*map(folded, measured)}
        super().__init__(select, scan, SplicedText(names.parsed), names, constants)
        self._uses: dict[str, _Uses] = {}
        self._expressions: dict[str, Expression] = {}
        self._tests: list[tuple[exp.Column, Expression]] = []
        """Tests of a time, such as IS NULL. They use its buckets only if other uses do."""
        self.monthly: list[str] = []
        self.periods: set[str] = set()
        """The time columns that the query compares with the start or the end of a period.

        The `required` method fills this set.
        """

    def required(self, filtered: Set[str]) -> tuple[frozenset[Dimension], frozenset[Measure]]:
        """Return the required dimensions, which include the `filtered` columns, and the measures.

        Raises:
            NoMatch: If the SELECT cannot use any rollup.
        """
        if self.row_cost > 1 and _is_spread(self._scan.route):
            raise NoMatch("its percentile needs all shards on one host", "use fewer hosts")
        columns = {folded(column.name): column for column in self._scan.route.columns}
        raw = {name: Dimension(column.name) for name, column in columns.items()}
        fact = _AnyRollup(
            self._whole_fact.name, columns, raw, {}, self._is_optional, route=self._scan.route
        )
        self._check_columns(fact)
        for name in self._joined & columns.keys() | set(map(folded, filtered)):
            self._record_use(name, {""})
        for call in self._calls:
            self._rewritten(call, fact)
            for inner in call.find_all(exp.Column):  # The rewrite does not record attributes.
                if self._is_joined(self._own_column(inner, fact) or ""):
                    self._check_use(inner, fact)
        self._first_value_edits(fact)
        for use, test in self._tests:
            if folded(use.name) in self._uses:
                self._check_column(use, fact)
            else:
                self._expressions[test.key] = test
        for column in map(columns.__getitem__, self._uses):
            if not is_dimension_type(column.type):
                raise NoMatch(
                    f"{column.name} has the type {Type.of(column.type).abbreviated}, which cannot "
                    "be a dimension",
                    "group and filter by an expression with few values, such as a CASE",
                )
        dimensions = {self._dimension(columns[n], uses.grains) for n, uses in self._uses.items()}
        plain = {one.column for one in dimensions if not one.grain}
        dimensions.update(map(Dimension.of, independent(self._expressions, plain)))
        return frozenset(dimensions), frozenset(self.measures)

    def _dimension(self, column: Column, grains: Set[str]) -> Dimension:
        """Return the coarsest dimension for `column`, which can be truncated to `grains`."""
        if column.name in self.periods:
            # A time range reads up to two partial buckets from the dataset's rows, so small buckets
            # are better unless they make the rollup too large.
            self.monthly += [column.name] * ("month" in grains)
            grains = {grain for grain in grains if serves(grain, "day")}
        return Dimension(column.name, next((one for one in GRAINS[::-1] if one in grains), ""))

    @property
    def keys(self) -> frozenset[str]:
        """See `RollupRequirement.keys`."""
        select = self._select
        if not isinstance(select.parent, exp.CTE | exp.Subquery) or select.args.get("limit"):
            return frozenset()
        if not (self._calls or clauses_of(select, "group", "distinct")):
            return frozenset()
        items = map(bare, clauses_of(select, "expressions"))
        nodes = [*items, *(one for by in clauses_of(select, "group") for one in by.expressions)]
        found = filter(None, (self._own_column(node, self._whole_fact) for node in nodes))
        return frozenset(self._whole_fact.columns[name].name for name in found)

    def _check_use(self, column: exp.Column, fact: Fact) -> None:
        node = self.computed.best_around(column)
        if node is None:
            super()._check_use(column, fact)
        elif not self._is_cheap(node, column):
            self._expressions[node.key] = node
        elif _is_test(node):
            self._tests.append((column, node))
        else:
            super()._check_use(column, fact)

    def _is_cheap(self, node: Expression, column: exp.Column) -> bool:
        """Return whether the only column of `node` has few values, or can be truncated here."""
        first, *others = {one.key: one for one in node.columns}.values()
        grains = _useful_grains(self._scan.route, first.value, first.type.name)
        return not others and (
            first.type.kind in {Kind.BOOLEAN, Kind.DATE, Kind.ENUM}
            or any(self.times.allows(column, grain) for grain in grains)
        )

    def _check_column(self, column: exp.Column, fact: Fact) -> None:
        super()._check_column(column, fact)
        own = self._own_column(column, fact)
        if own is None:
            return
        possible = _useful_grains(self._scan.route, fact.columns[own].name, fact.columns[own].type)
        grains = {grain for grain in possible if self.times.allows(column, grain)}
        if grains and self.times.is_compared(column):
            self.periods.add(fact.columns[own].name)
        self._record_use(own, {"", *grains})

    def _measure_column(self, column: exp.Expr) -> Expression:
        found = super()._measure_column(column)
        is_joined = found.operator == "COLUMN" and self._is_joined(found.value)
        return replace(found, table=self._whole_fact.name) if is_joined else found

    def _is_joined(self, name: str) -> bool:
        """Return whether `name` is an attribute that counts as a column of a joined table."""
        return bool(attribute_of(name)) and folded(name) not in self._measured

    def _record_use(self, name: str, grains: set[str]) -> None:
        self._uses.setdefault(name, _Uses()).grains &= grains

    def _record(self, rewrite: AggregateRewrite) -> None:
        super()._record(rewrite)
        for name in rewrite.dimensions:
            self._record_use(folded(name), {""})


def _is_test(node: Expression) -> bool:
    """Return whether `node` is a condition on a Unix time or on the time of a joined table."""
    return any(part.type.kind is Kind.BOOLEAN for part in node.walk()) and all(
        one.type.name in UNIX_TYPES or (one.type.is_time and attribute_of(one.value))
        for one in node.columns
    )


def _useful_grains(route: DatasetRoute, name: str, kind: str) -> tuple[str, ...]:
    if kind in UNIX_TYPES and 0 < route.distinct_of(name) * len(route.shards) <= _FEW_INTEGERS:
        return ()
    return grains_of(kind)
