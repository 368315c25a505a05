"""Build a shard's rollup tables from its rows, and verify their totals."""

# ruff: noqa: S608 - SQL is built from quoted names
from __future__ import annotations

import duckdb

from accel_dask.errors import ValidationFailed
from accel_dask.model.datasets.rollup import Measure, RollupTable
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import ShardId
from accel_dask.model.names import quoted
from accel_dask.worker_plugin.loader.validate import is_not_null


def build_rollup(connection: duckdb.DuckDBPyConnection, table: RollupTable) -> None:
    """Create the rollup's table from `main.data`, sorted by its dimensions."""
    name = quoted(table.table)
    declared = ", ".join(
        f"{quoted(c.name)} {c.type}{' NOT NULL' if is_not_null(c) else ''}" for c in table.columns
    )
    numbers = ", ".join(str(number + 1) for number in range(len(table.dimensions)))
    order = f" ORDER BY {numbers}" if numbers else ""
    connection.execute(f"CREATE OR REPLACE TABLE main.{name} ({declared})")
    connection.execute(f"INSERT INTO main.{name} {table.select('main.data')}{order}")


def check_rollup(connection: duckdb.DuckDBPyConnection, shard: ShardId, table: RollupTable) -> int:
    """Verify a rollup's totals against the shard's rows, and return the rollup's row count.

    Raises:
        ValidationFailed: If the totals differ.
    """
    name = quoted(table.table)
    exact = [(m, c) for m, c in table.measures if not (m.function == "sum" and c.type == "DOUBLE")]
    from_rows = ", ".join(_value(measure) for measure, _ in exact)
    from_groups = ", ".join(_reaggregate(measure, column) for measure, column in exact)
    is_same, data, rollup, rows = connection.execute(
        "SELECT a IS NOT DISTINCT FROM b, CAST(a AS VARCHAR), CAST(b AS VARCHAR), n FROM "
        f"(SELECT row({from_rows}) AS a FROM main.data), "
        f"(SELECT row({from_groups}) AS b, count(*) AS n FROM main.{name})"
    ).fetchall()[0]
    if not is_same:
        raise ValidationFailed(
            f"Rollup {table.name} of shard {shard} has wrong totals for "
            f"{', '.join(str(measure) for measure, _ in exact)}: expected {data}, found "
            f"{rollup}."
        )
    return int(rows)


def _value(measure: Measure) -> str:
    name = "*" if measure.column is None else quoted(measure.column)
    return f"{measure.function}({name})"


def _reaggregate(measure: Measure, column: Column) -> str:
    """Return the SQL that combines a measure's per-group values into its overall total."""
    name = quoted(column.name)
    if measure.function == "count":
        return f"coalesce(sum({name}), 0)"
    return f"{measure.function}({name})"
