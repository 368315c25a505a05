"""Finds out where a dataset's rollups are stored, and whether a query can read them."""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence, Set
from dataclasses import replace
from functools import lru_cache
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.datasets.attributes import attribute_of, joins_of
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.measures import expressions
from accel_dask.model.datasets.measures.bitmaps import dictionary_size
from accel_dask.model.datasets.measures.measure import Measure
from accel_dask.model.datasets.measures.syntax import Expression, UnsupportedExpression
from accel_dask.model.datasets.rollup import RollupTable, attributes_in, rollup_key, rollup_table
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.rollup_workload import AUTOMATIC_PREFIX
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.serving.rollups import rollup_shard_id
from accel_dask.query_planner.prune.bounds import unix_columns, unix_ticks
from accel_dask.query_planner.rollup.arguments import row_expression
from accel_dask.query_planner.rollup.grains import TimeRange
from accel_dask.query_planner.rollup.periods import typical_era
from accel_dask.sql.constants import instant
from accel_dask.sql.functions.table import TO_UNIX_TIME
from accel_dask.sql.types import BOOLEAN

_MAX_VALUE_BYTES: Final = 16
_RANGES: Final = frozenset(["<", "<=", ">", ">=", "BETWEEN"])
_table = lru_cache(maxsize=1000)(rollup_table)


class RollupFiles(NamedTuple):
    """One rollup in one epoch of its dataset."""

    table: RollupTable
    key: str
    """A hash of the rollup's name and contents. It is the same in every epoch."""
    route: DatasetRoute
    """A route through which the rollup can be read as if it were a dataset.

    Each file of the rollup appears as a shard, in the same order as the dataset's shards.
    """
    loaded: frozenset[int]
    """The indexes of the shards whose file is in memory on a reachable executor."""
    row_sql: Mapping[str, str]
    """See `Edges.measures`."""
    inputs: Sequence[str]
    """Those of `RollupTable.inputs` that `row_sql` can read."""
    plain_dimensions: frozenset[str]
    """The names of the columns that are dimensions without a time grain."""
    counts: Sequence[int]
    """The number of rows in each file."""
    breadth: int
    """For an automatic rollup, the number of its dimensions in the tables that a statement joins.

    It is 0 for a declared rollup.
    """

    def is_resident(self, shards: Sequence[int], avoid: Set[str]) -> bool:
        """Return whether the files of `shards` are in memory on executors outside `avoid`."""
        return _loaded(self.route, avoid).issuperset(shards)


class Rollups(NamedTuple):
    """The rollups of one epoch of a dataset."""

    files: tuple[RollupFiles, ...]
    keys: tuple[str, ...]
    time_columns: tuple[int, ...]
    """The indexes of the dataset's columns that some rollup truncates to a time grain."""
    eras: tuple[tuple[TimeRange | None, int], ...]
    """The `typical_era` and the `unix_ticks` of each of `time_columns`."""
    inputs: frozenset[str]
    """The names of the columns from which some rollup computes a dimension."""
    times: frozenset[int]
    """The constant times in measures and dimensions, in microseconds since 1970."""
    conditions: Mapping[str, frozenset[str]]
    """By the name of a column, the keys of the conditions on it that are part of a dimension."""


def rollups_of(route: DatasetRoute) -> Rollups:
    """Return the rollups of `route`, in the order of `route.rollups`."""
    files = tuple(_files(route, number) for number in range(len(route.rollups)))
    truncated = {c.name for one in files for found, c in one.table.dimensions if found.grain}
    columns = tuple(n for n, column in enumerate(route.columns) if column.name in truncated)
    nodes = [node for one in files for _, node in one.table.computed]
    inputs = frozenset(column.value for node in nodes for column in node.columns)
    conditions: dict[str, frozenset[str]] = {}
    for part in (part for node in nodes for part in node.walk()):
        for column in part.columns if part.type == BOOLEAN or part.operator == "strpos" else ():
            conditions[column.value] = conditions.get(column.value, frozenset()) | {part.key}
    nodes += filter(None, (found.argument for one in files for found, _ in one.table.measures))
    strings = (one.value[1:-1] for node in nodes for one in node.walk() if one.operator == "STRING")
    times = frozenset(filter(None, (instant(text, has_zone=True) for text in strings)))
    eras = tuple((typical_era(route, column), unix_ticks(route, column)) for column in columns)
    keys = tuple(one.key for one in files)
    return Rollups(files, keys, columns, eras, inputs, times, conditions)


def has_period(node: Expression, route: DatasetRoute) -> bool:
    """Return whether a part of `node` relates a time to a constant, as `d > c` and `c - d` do.

    Such a constant is often the current time, so it changes from query to query.
    """
    unix = route.derive(unix_columns)
    return any(_is_period(part, unix) for part in node.walk())


def _is_period(node: Expression, unix: Set[str]) -> bool:
    constants = [one for one in node.operands if not one.columns and one.key != "NULL"]
    if not constants or not node.columns:
        return False
    if node.type != BOOLEAN:
        return any(one.type.is_time for one in constants)
    first, *others = {one.key: one.value for one in node.columns}.values()
    # A test such as `paid_at > 0` only asks whether the time is set.
    is_range = first in unix and node.operator in _RANGES and constants[-1].key not in {"0", "-1"}
    is_unix_time = not others and (is_range or any(map(is_epoch, node.walk())))
    return is_unix_time or any(one.type.is_time for one in node.operands)


def is_epoch(node: Expression) -> bool:
    """Return whether `node` converts a time to a Unix time."""
    return node.operator in TO_UNIX_TIME and node.operands[0].type.is_time


def stored_times(routes: Sequence[DatasetRoute]) -> frozenset[int]:
    """Return the times that can match a constant in a rollup of one of `routes`."""
    return frozenset[int]().union(*[one.derive(rollups_of).times for one in routes if one.rollups])


def may_compute(route: DatasetRoute, columns: Sequence[str]) -> bool:
    """Return whether a rollup of `route` has a dimension that is computed from one of `columns`."""
    return bool(route.rollups) and not route.derive(rollups_of).inputs.isdisjoint(columns)


def stored_functions(route: DatasetRoute, column: str) -> frozenset[Hashable]:
    """Return the computed dimensions of the rollups that lack `column`, without their constants."""
    files = route.derive(rollups_of).files if route.rollups else ()
    return frozenset(
        _without_constants(node)
        for one in files
        if not any(stored.name == column for _, stored in one.table.dimensions)
        for _, node in one.table.computed
        if {other.value for other in node.columns} == {column}
    )


def is_stored(route: DatasetRoute, column: Column, function: exp.Expr) -> bool:
    """Return whether a part of `function`, which reads only `column`, is in `stored_functions`."""
    if not (stored := stored_functions(route, column.name)):
        return False
    try:
        found = row_expression(function, lambda _: expressions.column(column.name, column.type))
    except UnsupportedExpression:
        return False
    return not stored.isdisjoint(map(_without_constants, found.walk()))


def _without_constants(node: Expression) -> Hashable:
    operands = [_without_constants(one) for one in node.operands if one.columns]
    return node.operator, node.type.kind, *operands


def bits_of(measure: Measure, route: DatasetRoute) -> int:
    """Estimate the length of `measure` in a rollup of `route`. It is 0 unless it is a bitmap."""
    if not (measure.dictionary and measure.argument):
        return len(measure.values)
    rows = [shard.rows or 0 for shard in route.shards]
    largest, names = max(rows, default=0), {one.value for one in measure.argument.columns}
    values = max(map(route.distinct_of, names), default=0)
    return dictionary_size(values or largest, largest, sum(rows))


def _files(base: DatasetRoute, number: int) -> RollupFiles:
    table = _table(base.dataset_id, base.rollups[number], base.columns)
    key, width = rollup_key(table), _MAX_VALUE_BYTES * len(table.columns)
    counts = [rows[number] if rows else None for rows in base.rollup_rows]
    if len(counts) != len(base.shards):
        counts = [None] * len(base.shards)
    shards = tuple(
        ShardSummary(
            shard_id=rollup_shard_id(shard.shard_id, key),
            rows=rows,
            source_bytes=min(shard.source_bytes, width * (rows or 0)),
            bucket=shard.bucket,
        )
        for shard, rows in zip(base.shards, counts, strict=True)
    )
    plain = frozenset(column.name for one, column in table.dimensions if not one.grain)
    by_key = base.distribution if base.distribution and base.distribution.column in plain else None
    route = replace(
        base, columns=table.columns, shards=shards, table=table.table, distribution=by_key
    )
    row_sql = {column.name: measure.row_sql for measure, column in table.measures}
    row_sql |= table.computed_sql
    # Only a statement that `base` has denormalized reads an attribute; see `variants`.
    absent = {*filter(attribute_of, table.inputs)}.difference(one.name for one in base.columns)
    unread = [column for one, column in table.dimensions if not absent.isdisjoint(one.inputs)]
    unread += [c for one, c in table.measures if not absent.isdisjoint(attributes_in(str(one)))]
    row_sql |= {column.name: f"CAST(NULL AS {column.type})" for column in unread}
    inputs = [name for name in table.inputs if name not in absent]
    loaded = _loaded(route, frozenset())
    rows = [n or 0 for n in counts]
    return RollupFiles(
        table, key, route, loaded, row_sql, inputs, plain, rows, _breadth(table, base)
    )


def _breadth(table: RollupTable, base: DatasetRoute) -> int:
    if not table.name.startswith(AUTOMATIC_PREFIX):
        return 0
    joins = joins_of([column.name for column in base.columns])
    attributes = [attribute_of(column.name) for _, column in table.dimensions]
    return sum(one is None or one.join in joins for one in attributes)


def _loaded(route: DatasetRoute, avoid: Set[str]) -> frozenset[int]:
    usable = [
        executor.attachments
        for executor in route.executors
        if not (executor.is_cold or executor.is_unreachable or executor.address in avoid)
    ]
    files = (Attachment(route.dataset_id.name, route.epoch, one.shard_id) for one in route.shards)
    return frozenset(
        index
        for index, file in enumerate(files)
        if route.shards[index].rows is not None and any(file in attached for attached in usable)
    )
