"""Compute column statistics with DuckDB, for loaders and cold executors."""

# ruff: noqa: S608 - SQL is built from quoted names and literals
from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import duckdb

from accel_dask.model.datasets.snapshot import Column, ColumnStats
from accel_dask.model.names import quoted
from accel_dask.sql.types import Type


class Measured(NamedTuple):
    """The exact statistics of a group of rows."""

    rows: int
    stats: tuple[ColumnStats, ...]
    extra: tuple[Any, ...]
    """The results of the `extra` expressions that were passed to `measure`."""


def column_values(columns: Iterable[Column]) -> dict[Column, str]:
    """Map each column to its quoted name, as required for the `values` argument of `measure`."""
    return {column: quoted(column.name) for column in columns}


def measure(
    connection: duckdb.DuckDBPyConnection,
    select: str,
    values: Mapping[Column, str],
    extra: Sequence[str] = (),
) -> list[Measured]:
    """Run the query `select` and compute the statistics of its rows in one pass.

    Args:
        values: The columns to measure, each with the SQL expression for its value.
        extra: Additional expressions to select. Those that are not aggregates become grouping
            keys. Without grouping keys, the result has exactly one element.
    """
    wanted = ["count(*)", *extra]
    for column, value in values.items():
        has_order = column.type != "BLOB" and not Type.of(column.type).parts
        wanted.append(f"count({value})")
        wanted += [
            f"CAST({extreme}({value}) AS VARCHAR)" if has_order else "NULL"
            for extreme in ("min", "max")
        ]
    groups = connection.execute(f"SELECT {', '.join(wanted)} FROM ({select}) GROUP BY ALL")
    first = 1 + len(extra)
    return [
        Measured(
            rows=row[0],
            stats=tuple(
                ColumnStats(
                    name=column.name,
                    null_count=row[0] - row[at],
                    lower=row[at + 1],
                    upper=row[at + 2],
                    exact=row[at + 1] is not None,
                )
                for column, at in zip(values, range(first, len(row), 3), strict=True)
            ),
            extra=row[1:first],
        )
        for row in groups.fetchall()
    ]
