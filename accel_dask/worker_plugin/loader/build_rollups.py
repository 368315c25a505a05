"""Build a shard's rollup tables from its rows, and verify their totals."""

# ruff: noqa: S608 - SQL is built from quoted names
from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

import duckdb

from accel_dask.errors import ValidationFailed
from accel_dask.model.datasets.attributes import MAX_MATCHES, joins_of, not_unique, with_attributes
from accel_dask.model.datasets.measures.bitmaps import BITMAP
from accel_dask.model.datasets.measures.measure import SKETCH, Measure
from accel_dask.model.datasets.rollup import RollupTable, attributes_in, rollup_key
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import ShardId
from accel_dask.model.names import quoted
from accel_dask.model.serving.rollups import rollup_shard_id
from accel_dask.model.serving.ticket import shard_database, shard_relation
from accel_dask.worker_plugin.loader.validate import column_definition


def build_joined_rollup(
    connection: duckdb.DuckDBPyConnection,
    table: RollupTable,
    base: ShardId,
    stored: ShardId | None = None,
) -> None:
    """Create the rollup's table from the shard `base` and from `table.tables`.

    `base` and the `inputs_of` the rollup must be attached. `stored` is its `dictionary_file`, if
    that is attached too. Afterward, `main.data` is a view of the rows that the rollup aggregates.

    Raises:
        ValidationFailed: If a dimension table has too many rows for a key, or `build_rollup` fails.
    """
    names, rows = table.inputs, shard_relation(base)
    relations = {one.name: _union(one.shards) for one in table.tables}
    source = with_attributes(names, relations)(rows) if relations else rows
    _check_keys(connection, table, relations, rows, source)
    if table.repeating or table.measured_attributes:
        rows = source
    for measure in (measure for measure, _ in table.measures if measure.dictionary):
        assert table.own is not None
        name = quoted(measure.dictionary)
        if stored:
            name = f"{quoted(shard_database(stored))}.main.{name}"
        else:
            name = f"{'main' if base == table.own.shards[-1] else 'temp'}.{name}"
            with _evaluating(table):
                whole = with_attributes(attributes_in(str(measure)), relations)
                _create_dictionary(connection, name, measure, whole(relations[table.own.name]))
        source = _with_positions(connection, source, measure, name)
    connection.execute(f"CREATE VIEW main.data AS FROM {source}")
    build_rollup(connection, table)
    connection.execute(f"CREATE OR REPLACE VIEW main.data AS FROM {rows}")


def _check_keys(
    connection: duckdb.DuckDBPyConnection,
    table: RollupTable,
    relations: Mapping[str, str],
    rows: str,
    joined: str,
) -> None:
    """Verify that the joins do not multiply the `rows`, or only within the limit if they may."""
    repeating = []
    for join in joins_of(table.inputs):
        key = quoted(join.key)
        surplus = f"SELECT count({key}) - count(DISTINCT {key}) FROM {relations[join.table]}"
        if connection.execute(surplus).fetchall() == [(0,)]:
            continue
        if str(join) not in table.repeating:
            raise ValidationFailed(
                f"{not_unique(join)}, so rollup {table.name} cannot store its attributes. Remove "
                "the duplicates, or use the foreign key as a dimension instead. For queries with a "
                f"JOIN on that key, you can also add the dimension ALL {join}."
            )
        repeating.append(not_unique(join))
    if repeating:
        ((limit,),) = connection.execute(f"SELECT {MAX_MATCHES} * count(*) FROM {rows}").fetchall()
        if connection.execute(f"SELECT 1 FROM {joined} LIMIT 1 OFFSET {limit}").fetchall():
            raise ValidationFailed(
                f"{'. '.join(repeating)}. Rollup {table.name} cannot be built, because a row of "
                f"the dataset has more than {MAX_MATCHES} matches on average. Use the foreign key "
                "as a dimension instead."
            )


def _union(shards: Sequence[ShardId]) -> str:
    return f"({' UNION ALL '.join(f'FROM {shard_relation(shard)}' for shard in shards)})"


def dictionary_file(table: RollupTable) -> ShardId | None:
    """Return the file that should store the dictionaries of a rollup, if it has any.

    It is the file of the last shard, which a host builds first. The other files are the same
    whether they take the dictionaries from there or read the whole dataset again.
    """
    return rollup_shard_id(table.own.shards[-1], rollup_key(table)) if table.own else None


def inputs_of(table: RollupTable, stored: ShardId | None) -> set[ShardId]:
    """Return the shards that `build_joined_rollup` reads in addition to its base shard."""
    joined = {join.table for join in joins_of(table.inputs)}
    shards = {shard for one in table.tables if one.name in joined for shard in one.shards}
    return shards.union(table.own.shards if table.own and not stored else ())


def _create_dictionary(
    connection: duckdb.DuckDBPyConnection, name: str, measure: Measure, rows: str
) -> None:
    kind = "TEMPORARY TABLE" if name.startswith("temp.") else "TABLE"
    connection.execute(
        f"CREATE OR REPLACE {kind} {name} AS "
        "SELECT value, row_number() OVER (ORDER BY value) - 1 AS position "
        f"FROM (SELECT DISTINCT {measure.argument_sql} AS value FROM {rows}) "
        "WHERE value IS NOT NULL"
    )


def _with_positions(
    connection: duckdb.DuckDBPyConnection, source: str, measure: Measure, dictionary: str
) -> str:
    """Return `source` with the column `Measure.dictionary`, and set the variable of that name."""
    name = quoted(measure.dictionary)
    connection.execute(
        f"SET VARIABLE {name} = (SELECT coalesce(max(position), 0) FROM {dictionary})"
    )
    return (
        f"(SELECT fact.* REPLACE (entry.position AS {name}) "
        f"FROM (SELECT {measure.argument_sql} AS {name}, * FROM {source}) AS fact "
        f"LEFT JOIN {dictionary} AS entry ON fact.{name} = entry.value)"
    )


def build_rollup(connection: duckdb.DuckDBPyConnection, table: RollupTable) -> None:
    """Create the rollup's table from `main.data`, sorted by its dimensions.

    Raises:
        ValidationFailed: If an expression cannot be computed for some row.
    """
    _check_types(connection, table)
    name = quoted(table.table)
    # DuckDB would choose Zstandard, and then decompress the bitmaps that a filter rejects too.
    bitmaps = {column.name for measure, column in table.measures if measure.function == BITMAP}
    declared = ", ".join(
        column_definition(column)
        + (" USING COMPRESSION uncompressed" if column.name in bitmaps else "")
        for column in table.columns
    )
    numbers = ", ".join(str(number + 1) for number in range(len(table.dimensions)))
    order = f" ORDER BY {numbers}" if numbers else ""
    connection.execute(f"CREATE OR REPLACE TABLE main.{name} ({declared})")
    with _evaluating(table):
        connection.execute(f"INSERT INTO main.{name} {table.select('main.data')}{order}")


@contextmanager
def _evaluating(table: RollupTable) -> Iterator[None]:
    """Report an error of one of the rollup's expressions as `ValidationFailed`."""
    try:
        yield
    except (duckdb.DataError, duckdb.InvalidInputException) as error:
        # DuckDB's message is left out, because it contains values from the rows.
        raise ValidationFailed(
            f"Rollup {table.name} cannot be built, because a measure or a dimension raises "
            f"{type(error).__name__} for some rows, which queries might filter out. Guard the "
            f"expression with CASE, widen the bounds of {BITMAP}, or drop the rollup."
        ) from None


def _check_types(connection: duckdb.DuckDBPyConnection, table: RollupTable) -> None:
    """Verify that DuckDB and the planner agree on the type of each expression."""
    dimensions = enumerate(zip(table.dimensions, table.key_sql, strict=True), 1)
    expected = [
        (f"dimension number {number}", sql, column.type)
        for number, ((dimension, column), sql) in dimensions
        if dimension.expression
    ]
    expected += [
        (f"the argument of measure number {number}", one.argument_sql, one.argument.type.name)
        for number, (one, _) in enumerate(table.measures, 1)
        if one.argument and one.argument.operator != "COLUMN" and one.function != "count"
    ]
    for what, sql, kind in expected:
        try:
            (found,) = connection.sql(f"SELECT {sql} FROM main.data").types
        except duckdb.Error as error:  # For example, a regular expression is invalid.
            raise ValidationFailed(
                f"Rollup {table.name} cannot be built, because {what} raises "
                f"{type(error).__name__}. Correct that expression, or drop the rollup."
            ) from None
        if found != connection.sqltype(kind):
            raise ValidationFailed(
                f"Rollup {table.name} cannot be built, because {what} has the type {found} in "
                f"DuckDB, but the planner expected {kind}. Add an explicit CAST to it."
            )


def check_rollup(connection: duckdb.DuckDBPyConnection, shard: ShardId, table: RollupTable) -> int:
    """Verify a rollup's totals against the shard's rows, and return the rollup's row count.

    Raises:
        ValidationFailed: If the totals differ or overflow.
    """
    name = quoted(table.table)
    # Sums of doubles have rounding errors, and the first of several tied rows is arbitrary.
    exact = [
        (m, c)
        for m, c in table.measures
        if not m.order and (c.type != "DOUBLE" or m.function in {"min", "max"})
    ]
    from_rows = ", ".join(_value(measure) for measure, _ in exact)
    from_groups = ", ".join(_reaggregate(measure, column) for measure, column in exact)
    try:
        is_same, data, rollup, rows = connection.execute(
            "SELECT a IS NOT DISTINCT FROM b, CAST(a AS VARCHAR), CAST(b AS VARCHAR), n FROM "
            f"(SELECT row({from_rows}) AS a FROM main.data), "
            f"(SELECT row({from_groups}) AS b, count(*) AS n FROM main.{name})"
        ).fetchall()[0]
    except duckdb.OutOfRangeException:
        raise ValidationFailed(
            f"Rollup {table.name} cannot be built, because a sum over shard {shard} has more than "
            "38 digits. Cast its argument to DOUBLE, or drop the rollup."
        ) from None
    if not is_same:
        # Unlike the measures themselves, the column names contain no constants from queries.
        names = ", ".join(column.name.partition(":")[2] for _, column in exact)
        raise ValidationFailed(
            f"Rollup {table.name} of shard {shard} has wrong totals for {names}: expected {data}, "
            f"found {rollup}."
        )
    return int(rows)


def _value(measure: Measure) -> str:
    """Return the SQL that computes a measure's overall total from the shard's rows."""
    if measure.dictionary:
        return f"nullif(count(DISTINCT {measure.argument_sql}), 0)"
    if measure.function == BITMAP:
        return f"bit_count({measure.group_sql})"
    return f"{SKETCH}({measure.argument_sql})" if measure.function == SKETCH else measure.group_sql


def _reaggregate(measure: Measure, column: Column) -> str:
    """Return the SQL that combines a measure's per-group values into its overall total."""
    name = quoted(column.name)
    if measure.function == BITMAP:
        return f"bit_count(bit_or({name}))"
    if measure.function == "count":
        return f"coalesce(sum({name}), 0)"
    return f"{measure.function}({name})"
