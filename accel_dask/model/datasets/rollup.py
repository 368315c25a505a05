"""Parses and validates rollup declarations, and derives their table schemas.

A dimension is a column, a truncated time such as `date_trunc('day', ts)`, or an expression such as
`payload->>'kind'`. A measure is an aggregate of an expression. The package `measures` describes the
expressions of both. Both can also read the `attributes` of a joined table.

In the rollup table, a column keeps its name and type. A truncated time is stored as the
start of its interval. Queries can therefore apply a function to the stored time, if the function's
result is constant within the interval. For example, `year(ts)` gives the same result on a daily
rollup as on the dataset.
"""

from __future__ import annotations

import hashlib
import re
import tomllib
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from typing import Final

from accel_dask.errors import ConfigError, SchemaUnsupported
from accel_dask.model.codec import digest
from accel_dask.model.datasets.attributes import (
    NAME,
    Attribute,
    attribute_of,
    columns_through,
    joins_of,
    not_unique,
    resolve_attribute,
    unquoted,
)
from accel_dask.model.datasets.dataset import DimensionTable, Rollup
from accel_dask.model.datasets.measures import expressions
from accel_dask.model.datasets.measures.bitmaps import parse_bitmap
from accel_dask.model.datasets.measures.measure import (
    COUNT,
    SKETCH,
    Measure,
    bitmap_measures,
    declared_measures,
    parse_aggregate,
)
from accel_dask.model.datasets.measures.syntax import (
    AggregateCall,
    Expression,
    UnsupportedExpression,
    field_of,
    parse_expression,
    plain_or_quoted,
    sql_of,
)
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.datasets.time_grains import GRAINS, bucket_start, grains_of, truncation
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import did_you_mean, folded, quoted
from accel_dask.sql.types import FLOATS, Type

MAX_ROLLUPS: Final = 8
"""The maximum number of rollups per dataset.

Each rollup adds one file per shard, and every new executor must attach all of those files.
"""
MAX_PARTS: Final = 32
"""The maximum number of dimensions plus measures in one rollup."""
_TRUNCATION: Final = re.compile(
    r"\s*(?:date_trunc\s*\(\s*'(?P<grain>\w+)|time_bucket\s*\(\s*interval\s*'(?P<width>\d+ \w+))"
    r"'\s*,(?P<over>.+)\)\s*",
    re.IGNORECASE | re.DOTALL,
)
_ALL: Final = re.compile(r"\s*all\s(.+)", re.IGNORECASE | re.DOTALL)
_TABLE_PREFIX: Final = "rollup_"


@dataclass(frozen=True, slots=True)
class Dimension:
    """A column or an expression that a rollup is grouped by."""

    column: str
    """The name of the column in the rollup's table."""
    grain: str = ""
    """One of `GRAINS`, or an empty string if the values are not truncated."""
    expression: str = ""
    """The canonical SQL of the expression, or an empty string for a column of the dataset.

    In an automatic rollup, it can contain constants from a user's query.
    """
    has_all_matches: bool = False
    """For a match flag, whether the key can repeat, so that a row counts once for each match.

    Only a query that has the same join can read such a rollup.
    """

    @staticmethod
    def of(node: Expression) -> Dimension:
        """Return the dimension that stores the values of `node`."""
        if node.operator == "COLUMN" and not node.table:
            return Dimension(node.value)
        text = sql_of(node, lambda one: ".".join(map(plain_or_quoted, _parts_of(one))))
        name = f"rollup:#{hashlib.sha256(text.encode()).hexdigest()[:16]}"
        return Dimension(name, expression=text)

    @property
    def inputs(self) -> tuple[str, ...]:
        """The names of the columns and attributes that the dimension reads."""
        return _inputs_of(self.expression) if self.expression else (self.column,)

    def __str__(self) -> str:
        name = self.expression or str(attribute_of(self.column) or plain_or_quoted(self.column))
        name = f"ALL {name}" if self.has_all_matches else name
        return truncation(self.grain, name) if self.grain else name


def _parts_of(name: Expression) -> tuple[str, ...]:
    """Return the name of a column, followed by those of the fields in it."""
    return (*name.table.split("."), name.value) if name.table else (name.value,)


@lru_cache(maxsize=4096)
def _inputs_of(expression: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys(_parts_of(one)[0] for one in parse_expression(expression).columns))


@lru_cache(maxsize=4096)
def attributes_in(measure: str) -> tuple[str, ...]:
    """Return the names of the attributes that `measure` reads, or nothing if it is invalid."""
    with suppress(ConfigError):
        names = (one.value for node in _measure("", measure).expressions for one in node.columns)
        return tuple(filter(attribute_of, dict.fromkeys(names)))
    return ()


@dataclass(frozen=True, slots=True, kw_only=True)
class RollupTable:
    """The schema of a rollup. Its column types are derived from a snapshot's columns."""

    name: str
    dimensions: tuple[tuple[Dimension, Column], ...]
    measures: tuple[tuple[Measure, Column], ...]
    """The stored measures. `count(*)` is first, and an average is stored as a sum and a count."""
    computed: tuple[tuple[Column, Expression], ...] = ()
    """The column and the typed expression of each dimension that is an expression."""
    tables: tuple[DimensionTable, ...] = ()
    """See `Rollup.tables`."""
    own: DimensionTable | None = None
    """The dataset itself, if the rollup has dictionaries of its values."""
    repeating: frozenset[str] = frozenset()
    """The match flags that are `Dimension.has_all_matches`."""

    @property
    def inputs(self) -> list[str]:
        """The columns and attributes that the dimensions read, and the attributes in measures."""
        names = (name for one, _ in self.dimensions for name in one.inputs)
        return [*dict.fromkeys([*names, *self.measured_attributes])]

    @property
    def measured_attributes(self) -> list[str]:
        return [name for one, _ in self.measures for name in attributes_in(str(one))]

    @property
    def computed_sql(self) -> dict[str, str]:
        """The SQL that computes each of `computed` from a row of the dataset, by column name."""
        return {c.name: sql_of(node, lambda one: quoted(one.value)) for c, node in self.computed}

    @property
    def table(self) -> str:
        return _TABLE_PREFIX + self.name

    @property
    def columns(self) -> tuple[Column, ...]:
        return tuple(column for _, column in (*self.dimensions, *self.measures))

    @property
    def key_sql(self) -> tuple[str, ...]:
        """The SQL that computes each dimension from a row of the dataset."""
        computed = self.computed_sql
        return tuple(computed.get(c.name) or _key_sql(one, c) for one, c in self.dimensions)

    @property
    def value_sql(self) -> tuple[str, ...]:
        """The SQL that computes each measure from a group of rows. Each has its column's type."""
        return tuple(measure.group_sql for measure, _ in self.measures)

    @property
    def row_sql(self) -> tuple[str, ...]:
        """The SQL that computes each measure for a single row, without aggregating."""
        return tuple(measure.row_sql for measure, _ in self.measures)

    def select(self, source: str) -> str:
        """Return the SELECT that computes the rollup's rows from the dataset's rows.

        `source` is a FROM item, optionally followed by a WHERE clause. If `source` has no rows, the
        SELECT returns no rows. This is true even for a rollup without dimensions.
        """
        values = zip((*self.key_sql, *self.value_sql), self.columns, strict=True)
        items = ", ".join(f"{sql} AS {quoted(column.name)}" for sql, column in values)
        keys = [str(number + 1) for number in range(len(self.dimensions))]
        keys += filter(None, (measure.subgroup_sql for measure, _ in self.measures))
        # GROUP BY would merge 0.0 and -0.0, which some functions distinguish.
        dimensions = zip(self.key_sql, self.dimensions, strict=True)
        keys += [f"signbit({sql})" for sql, (_, column) in dimensions if column.type in FLOATS]
        groups = f"GROUP BY {', '.join(keys)}" if keys else "HAVING count(*) > 0"
        return f"SELECT {items} FROM {source} {groups}"  # noqa: S608 - quoted names


def _key_sql(dimension: Dimension, column: Column) -> str:
    name = quoted(column.name)
    return bucket_start(dimension.grain, name, column.type) if dimension.grain else name


def without_implied(dimensions: Collection[Dimension]) -> list[Dimension]:
    """Return `dimensions` without the match flags that a rollup stores for their attributes."""
    names = (
        one.column for one in dimensions if (found := attribute_of(one.column)) and found.column
    )
    implied = set(map(str, joins_of(names)))
    return [one for one in dimensions if one.column not in implied or one.has_all_matches]


def rollup_key(table: RollupTable) -> str:
    """Return a hash of a rollup's contents. This hash and a shard ID identify a rollup file."""
    tables = [(one.name, one.columns, one.version, one == table.own) for one in table.tables]
    repeating = sorted(table.repeating)
    return digest((table.table, table.select("data"), table.columns, *tables, *repeating))[:32]


def rollup_name(table: str) -> str:
    """Return a rollup's name, given the name of the table that stores the rollup."""
    return table.removeprefix(_TABLE_PREFIX)


def parse_rollup(text: str) -> Rollup:
    """Parse a rollup of the form `name: dimensions; measures`, with comma-separated lists.

    Raises:
        ConfigError: If the text does not have that form.
    """
    name, colon, rest = text.partition(":")
    dimensions, *measures = _split(rest, ";")
    if not colon or not measures:
        raise ConfigError(
            f"Invalid rollup {text!r}. Use the form NAME: DIMENSIONS; MEASURES, for example "
            "\"name: date_trunc('day', ts), carrier; count(*), sum(delay)\"."
        )
    return Rollup(
        name=name.strip(),
        dimensions=split_list(dimensions),
        measures=split_list(";".join(measures)),
    )


def read_rollups(text: str) -> tuple[Rollup, ...]:
    """Parse the `[[rollup]]` tables of a TOML document.

    Raises:
        ConfigError: If the document is invalid, or a table lacks a name, dimensions or measures.
    """
    try:
        tables = tomllib.loads(text)["rollup"]
        parts = [(table["name"], table["dimensions"], table["measures"]) for table in tables]
    except (tomllib.TOMLDecodeError, KeyError, TypeError) as error:
        raise ConfigError(
            f"Invalid rollup file: {error!r}. The file must contain [[rollup]] tables with the "
            "keys 'name', 'dimensions' and 'measures'."
        ) from error
    for name, *lists in parts:
        strings = [name, *(text for one in lists for text in one)]
        if not all(isinstance(text, str) for text in strings) or any(map(_is_text, lists)):
            raise ConfigError(
                f"Rollup {name!r}: The 'dimensions' and 'measures' keys must be lists of strings."
            )
    return tuple(
        Rollup(name=name, dimensions=tuple(dimensions), measures=tuple(measures))
        for name, dimensions, measures in parts
    )


def _is_text(value: object) -> bool:
    return isinstance(value, str)


def describe_rollup(rollup: Rollup) -> str:
    """Format a rollup in the syntax that `parse_rollup` accepts."""
    return f"{rollup.name}: {', '.join(rollup.dimensions)}; {', '.join(rollup.measures)}"


def check_rollups(dataset: DatasetId, rollups: Sequence[Rollup]) -> None:
    """Check `rollups` as far as possible without knowing the dataset's columns.

    Raises:
        ConfigError: If a rollup is invalid.
    """
    check_rollup_names(dataset, rollups)
    for rollup in rollups:
        check_rollup(dataset, rollup)


def check_rollup_names(dataset: DatasetId, rollups: Sequence[Rollup]) -> None:
    """Raise `ConfigError` if there are too many rollups, or if two have the same name."""
    if len(rollups) > MAX_ROLLUPS:
        raise ConfigError(
            f"Dataset {dataset} has {len(rollups)} rollups, but the limit is {MAX_ROLLUPS}. "
            "Drop the least used ones."
        )
    names = Counter(folded(rollup.name) for rollup in rollups)
    for rollup in rollups:
        if names[folded(rollup.name)] > 1:
            raise ConfigError(
                f"Dataset {dataset}, rollup {rollup.name!r}: The name is used by more than one "
                "rollup. Give each rollup a different name."
            )


def check_rollup(dataset: DatasetId, rollup: Rollup) -> None:
    """Raise `ConfigError` if the name, a dimension or a measure of `rollup` is invalid."""
    where = f"Dataset {dataset}, rollup {rollup.name!r}"
    if not re.fullmatch(r"[A-Za-z][A-Za-z0-9_]{0,62}", rollup.name):
        raise ConfigError(
            f"{where}: The name must begin with a letter and contain only letters, digits "
            "and underscores."
        )
    if not rollup.measures:
        raise ConfigError(f"{where}: At least one measure is required.")
    if len(rollup.dimensions) + len(rollup.measures) > MAX_PARTS:
        raise ConfigError(
            f"{where}: A rollup can have at most {MAX_PARTS} dimensions and measures in total."
        )
    _check_distinct(where, [_dimension(where, text) for text in rollup.dimensions])
    for text in rollup.measures:
        _measure(where, text)


def _check_distinct(where: str, dimensions: Sequence[Dimension]) -> None:
    counts = Counter(folded(one.column) for one in dimensions)
    if twice := next((one for one in dimensions if counts[folded(one.column)] > 1), None):
        raise ConfigError(
            f"{where}: {twice.expression or twice.column!r} is used in two dimensions, for example "
            "by day and by month. Keep only one, with the smaller time unit. The rollup will still "
            "work for queries that group by larger units."
        )


def repeating_joins(dimensions: Iterable[Dimension]) -> frozenset[str]:
    """Return the match flags among `dimensions` that are `Dimension.has_all_matches`."""
    return frozenset(one.column for one in dimensions if one.has_all_matches)


def rollup_table(dataset: DatasetId, rollup: Rollup, columns: Iterable[Column]) -> RollupTable:
    """Return the schema of `rollup` over a table with `columns`.

    Raises:
        ConfigError: If the rollup is invalid.
        SchemaUnsupported: If a column is missing or has an unsuitable type.
    """
    by_name = {folded(column.name): column for column in columns}
    where = f"Dataset {dataset}, rollup {rollup.name!r}"
    inputs = [name for text in rollup.dimensions for name in _dimension(where, text).inputs]
    inputs += [name for text in rollup.measures for name in attributes_in(text)]
    by_name |= {
        folded(name): resolve_attribute(where, attribute, [*by_name.values()], rollup.tables)
        for name in inputs
        if folded(name) not in by_name and (attribute := attribute_of(name))
    }
    dimensions, computed = [], []
    for text in rollup.dimensions:
        dimension = _dimension(where, text)
        if dimension.expression:
            dimension, column, node = _computed(where, text, by_name)
            computed.append((column, node))
        else:
            column = _find_column(where, dimension.column, by_name)
            _check_dimension(where, dimension, column)
        dimensions.append((replace(dimension, column=column.name), column))
    _check_distinct(where, [one for one, _ in dimensions])
    joins = joins_of(by_name[name].name for name in map(folded, inputs) if name in by_name)
    flags = [flag for join in joins for flag in columns_through(join, ())]
    declared = {column.name for _, column in dimensions}
    dimensions += [(Dimension(flag.name), flag) for flag in flags if flag.name not in declared]
    stored = [_stored_measures(where, text, by_name) for text in rollup.measures]
    measures = {measure.column: measure for found in [(COUNT,), *stored] for measure in found}
    if sum(measure.function == SKETCH for measure in measures.values()) > 1:
        raise ConfigError(
            f"{where}: A rollup can have only one {SKETCH} measure, because each one multiplies "
            "the rollup's row count by up to 1,024. Declare a separate rollup for each counted "
            "column."
        )
    names = Counter(folded(c.name) for c in [*(c for _, c in dimensions), *measures])
    if max(names.values()) > 1:
        raise SchemaUnsupported(
            f"{where}: A dimension column has the same name as one of the measures, so the rollup "
            "would have two columns with that name. Rename the column at the source, or remove it "
            "from the rollup."
        )
    own = next((one for one in rollup.tables if one.name == dataset.name), None)
    return RollupTable(
        name=rollup.name,
        dimensions=tuple(dimensions),
        measures=tuple((measure, column) for column, measure in measures.items()),
        computed=tuple(computed),
        tables=rollup.tables,
        own=own if any(measure.dictionary for measure in measures.values()) else None,
        repeating=repeating_joins(one for one, _ in dimensions),
    )


def resolve_rollups(
    dataset: DatasetId, rollups: Sequence[Rollup], columns: Sequence[Column]
) -> tuple[Rollup, ...]:
    """Return `rollups` with their dimensions and measures in a canonical spelling.

    The names of a rollup's files are derived from the text of its dimensions and measures. With a
    canonical spelling, two declarations that mean the same use the same files.

    Raises:
        ConfigError, SchemaUnsupported: See `rollup_table`.
    """
    check_rollups(dataset, rollups)
    resolved = []
    for rollup in rollups:
        table = rollup_table(dataset, rollup, columns)
        joins = joins_of(column.name for column in table.columns)
        if joins and (name := next((c.name for c in columns if attribute_of(c.name)), "")):
            raise SchemaUnsupported(
                f"Dataset {dataset}, rollup {rollup.name!r}: The name of column {name!r} could be "
                "taken for an attribute of a joined table. Rename the column at the source."
            )
        resolved.append(
            Rollup(
                name=rollup.name,
                dimensions=tuple(str(dimension) for dimension, _ in table.dimensions),
                measures=tuple(dict.fromkeys(str(measure) for measure, _ in table.measures)),
                tables=tuple(_narrowed(one, table) for one in rollup.tables),
            )
        )
    return tuple(resolved)


def _narrowed(joined: DimensionTable, table: RollupTable) -> DimensionTable:
    """Return `joined` with only the columns that the rollup `table` reads."""
    names = [*table.inputs, *(join.foreign_key for join in joins_of(table.inputs))]
    attributes = filter(None, map(attribute_of, names))
    used = {
        name for one in attributes if one.table == joined.name for name in (one.key, one.column)
    }
    return replace(joined, columns=tuple(one for one in joined.columns if one.name in used))


def check_rollup_columns(
    dataset: DatasetId, rollups: Sequence[Rollup], columns: Sequence[Column]
) -> None:
    """Check `rollups` against the dataset's own columns, ignoring their attributes.

    A dataset can therefore be published before its dimension tables.

    Raises:
        ConfigError, SchemaUnsupported: See `rollup_table`.
    """
    own = [
        replace(
            one,
            dimensions=tuple(x for x in one.dimensions if not joins_of(_columns_in([x]))),
            measures=tuple(x for x in one.measures if not attributes_in(x)) or (str(COUNT),),
        )
        for one in rollups
    ]
    resolve_rollups(dataset, own, columns)


def split_list(text: str) -> tuple[str, ...]:
    """Split a list at the commas that are outside parentheses and quotes."""
    return tuple(filter(None, map(str.strip, _split(text, ","))))


def _split(text: str, separator: str) -> list[str]:
    elements, depth, quote, start = [], 0, "", 0
    for at, letter in enumerate(text):
        if quote:
            quote = "" if letter == quote else quote
        elif letter in "\"'":
            quote = letter
        elif letter == separator and depth == 0:
            elements.append(text[start:at])
            start = at + 1
        else:
            depth += (letter == "(") - (letter == ")")
    return [*elements, text[start:]]


def _dimension(where: str, text: str) -> Dimension:
    if (found := _column_dimension(text)) is None:
        try:
            node = parse_expression(text)
            expressions.check_operators(node)
            found = Dimension.of(node)
            _ = found.inputs  # The canonical spelling can be longer.
        except UnsupportedExpression as why:
            raise ConfigError(
                f"{where}: {text!r} is not a dimension: {why}. Use a column name, "
                "date_trunc('day', column), or an expression over the dataset's columns. In an "
                "expression, put the name of an attribute in double quotes."
            ) from why
    if found.grain and found.grain not in GRAINS:
        raise ConfigError(
            f"{where}: {found.grain!r} in {text!r} is not a grain (a time unit). Use one of "
            f"{', '.join(GRAINS)}."
        )
    return found


def _column_dimension(text: str) -> Dimension | None:
    """Parse a column or an attribute, which can be truncated. Return None for anything else."""
    grain, flag = "", (match := _ALL.fullmatch(text)) and attribute_of(match[1])
    if flag and not flag.column:
        return Dimension(str(flag), has_all_matches=True)
    if match := _TRUNCATION.fullmatch(text):
        text, grain = match["over"], (match["grain"] or match["width"]).lower()
    if attribute := attribute_of(text):
        return Dimension(str(attribute), grain)
    return Dimension(unquoted(text.strip()), grain) if re.fullmatch(NAME, text.strip()) else None


def _columns_in(dimensions: Iterable[str]) -> list[str]:
    """Return the columns and attributes that `dimensions` read, ignoring invalid dimensions."""
    names = list[str]()
    for text in dimensions:
        with suppress(ConfigError):
            names += _dimension("", text).inputs
    return names


def joins_in(rollup: Rollup) -> dict[str, Attribute]:
    """Return the joins of `rollup` by the text of their match flags, which can begin with ALL."""
    repeating = repeating_joins(filter(None, map(_column_dimension, rollup.dimensions)))
    measured = (name for text in rollup.measures for name in attributes_in(text))
    return {
        str(Dimension(str(join), has_all_matches=str(join) in repeating)): join
        for join in joins_of([*_columns_in(rollup.dimensions), *measured])
    }


def duplicate_keys(rollup: Rollup, message: str) -> frozenset[str]:
    """Return those `joins_in` the rollup that `message` reports as `not_unique`."""
    return frozenset(text for text, join in joins_in(rollup).items() if not_unique(join) in message)


def _computed(
    where: str, text: str, by_name: dict[str, Column]
) -> tuple[Dimension, Column, Expression]:
    """Return the dimension, the stored column and the typed form of the expression `text`."""
    try:
        node = expressions.typed(parse_expression(text), partial(_reference, where, by_name))
        if node.operator == "COLUMN" or not node.columns:
            raise UnsupportedExpression("it is a constant, or always equals one of the columns")
        if not expressions.can_group(node.type):
            raise UnsupportedExpression(f"the type {node.type.abbreviated} cannot be a dimension")
        dimension = Dimension.of(node)
        parse_expression(dimension.expression)  # The canonical spelling can be longer.
    except UnsupportedExpression as why:
        raise SchemaUnsupported(f"{where}: Cannot use {text} because {why}.") from why
    return dimension, Column(name=dimension.column, type=node.type.name), node


def is_dimension_type(kind: str) -> bool:
    """Return whether a column of the type `kind` can be a dimension."""
    element = Type.of(kind).element
    return expressions.is_scalar(element or Type.of(kind)) and element.name not in FLOATS


def is_expression(dimension: str) -> bool:
    """Return whether a dimension of a valid rollup is no column, attribute or truncated time."""
    return _column_dimension(dimension) is None


def _reference(where: str, by_name: dict[str, Column], node: Expression) -> Expression:
    """Return the typed expression for a name, which can be a path to a field of a struct."""
    name, *path = _parts_of(node)
    column = _find_column(where, name, by_name)
    struct = expressions.column(column.name, column.type)
    return expressions.typed(field_of(struct, [*map(folded, path)]), lambda _: struct)


def _measure(where: str, text: str) -> AggregateCall:
    try:
        bitmap = parse_bitmap(text)
        return parse_aggregate(f"min({bitmap.argument})" if bitmap else text)
    except UnsupportedExpression as why:
        raise ConfigError(
            f"{where}: {text!r} is not a measure: {why}. Use count(*), or an aggregate such as "
            "sum, avg, min, max, arg_max or stddev of an expression over the dataset's columns. "
            "For a percentile or a distinct count, make the column a dimension. For a distinct "
            "count, you can also use bitstring_agg(column) or bitstring_agg(column, lowest, "
            "highest)."
        ) from why


def _stored_measures(where: str, text: str, by_name: dict[str, Column]) -> tuple[Measure, ...]:
    """Return the measures that a rollup must store for the declared measure `text`."""
    resolve = partial(_reference, where, by_name)
    call = _measure(where, text)
    try:
        measures, bitmap = declared_measures(call, resolve), parse_bitmap(text)
        argument = measures[0].argument
        counted = bitmap_measures(argument, bitmap.values) if argument and bitmap else ()
        # Check that the canonical spelling is also within the parser's limits.
        for measure in measures:
            parse_aggregate(str(measure))
    except UnsupportedExpression as why:
        raise SchemaUnsupported(f"{where}: Cannot use {text} because {why}.") from why
    return counted or measures


def _check_dimension(where: str, dimension: Dimension, column: Column) -> None:
    if dimension.grain and dimension.grain not in grains_of(column.type):
        grains = ", ".join(grains_of(column.type)) or "none"
        raise _unsupported(where, str(dimension), column, f"the supported grains are: {grains}")
    if not is_dimension_type(column.type):
        raise _unsupported(where, str(dimension), column, "that type cannot be a dimension")


def _unsupported(where: str, text: str, column: Column, why: str) -> SchemaUnsupported:
    return SchemaUnsupported(
        f"{where}: Cannot use {text} because column {column.name} has the type {column.type}: "
        f"{why}."
    )


def _find_column(where: str, name: str, by_name: dict[str, Column]) -> Column:
    column = by_name.get(folded(name))
    if column is None:
        hint = did_you_mean(name, (one.name for one in by_name.values()))
        raise SchemaUnsupported(f"{where}: The dataset has no column {name!r}{hint or '.'}")
    return column
