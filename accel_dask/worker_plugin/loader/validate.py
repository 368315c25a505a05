"""Check that a shard is complete, and compute its statistics.

If the rows do not match the source's statistics, the statistics are assumed to be wrong. The
mismatch is reported, but the shard is accepted.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

import duckdb

from accel_dask.errors import ValidationFailed
from accel_dask.model.datasets.bounds import MEASURED_CHARACTERS, shortened
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.measurements import Contradiction, find_contradictions
from accel_dask.model.datasets.rollup import is_dimension_type
from accel_dask.model.datasets.snapshot import Column, ColumnStats, PeriodBounds, Skew, field_name
from accel_dask.model.names import folded, quoted, quoted_text
from accel_dask.readers.measuring import column_values, measure
from accel_dask.sql.types import INTEGERS, Type
from accel_dask.worker_plugin.loader.calendars import period_bounds
from accel_dask.worker_plugin.loader.outliers import with_outliers
from accel_dask.worker_plugin.loader.sampling import sampled_statistics

_MAX_FIELDS: Final = 32
"""Statistics are computed for at most this many struct fields. The least deeply nested fields are
chosen first.
"""
_KEY_TYPES: Final = frozenset([*INTEGERS, "DATE", "UUID", "VARCHAR"])
_FIRST_ROWS: Final = 20_000
"""Almost every column that is not unique repeats a value within this many rows."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Loaded:
    """The row count, checksum and statistics of a shard that has just been built."""

    rows: int
    row_checksum: str
    stats: tuple[ColumnStats, ...]
    fields: tuple[ColumnStats, ...] = ()
    """The statistics of struct fields."""
    periods: tuple[PeriodBounds, ...] = ()
    """See `Epoch.periods`."""
    distinct_values: tuple[int, ...] = ()
    """See `Replica.distinct_values`."""
    dependencies: tuple[tuple[int, int], ...] = ()
    """See `Replica.dependencies`."""
    skews: tuple[Skew, ...] = ()
    contradictions: tuple[Contradiction, ...] = ()


def validate(
    connection: duckdb.DuckDBPyConnection, task: LoadTask, expected_rows: int | None
) -> Loaded:
    """Validate `main.data` against `task` and compute its statistics.

    Args:
        expected_rows: The expected number of rows, or None if it is not known.

    Raises:
        ValidationFailed: If the shard's columns or row count are not as expected.
    """
    _check_schema(connection, task)
    names = ", ".join(quoted(column.name) for column in task.columns)
    ((rows, stats, hashes),) = measure(
        connection,
        f"SELECT *, hash({names}) AS accel_hash FROM main.data",  # noqa: S608 - quoted names
        column_values(task.columns) | fields_in(task.columns),
        ["coalesce(bit_xor(accel_hash), 0)", "coalesce(sum(accel_hash), 0)"],
    )
    if expected_rows is not None and rows != expected_rows:
        raise ValidationFailed(
            f"Shard {task.shard_id} has the wrong number of rows: expected {expected_rows} "
            f"rows, found {rows}."
        )
    claimed_rows = sum(file.record_count for file in task.files)
    short = tuple(shortened(one, MEASURED_CHARACTERS) for one in stats)
    estimates = distinct_values(connection, task.columns)
    sampled = sampled_statistics(connection, task.columns, rows, estimates)
    columns = map(partial(with_outliers, connection), task.columns, short, strict=False)
    with_uniqueness = partial(_with_uniqueness, connection, rows)
    return Loaded(
        rows=rows,
        row_checksum=row_checksum(*hashes),
        stats=tuple(map(with_uniqueness, task.columns, columns, estimates, strict=True)),
        fields=short[len(task.columns) :],
        periods=period_bounds(connection, task.columns, stats, rows),
        distinct_values=sampled.distinct_values,
        dependencies=sampled.dependencies,
        skews=sampled.skews,
        contradictions=tuple(
            find_contradictions(task.columns, task.stats, claimed_rows, stats, rows)
        ),
    )


def _with_uniqueness(
    connection: duckdb.DuckDBPyConnection,
    rows: int,
    column: Column,
    stats: ColumnStats,
    estimate: int,
) -> ColumnStats:
    """Add `ColumnStats.is_unique` to a column that has about `estimate` distinct values."""
    values, name = rows - (stats.null_count or 0), quoted(column.name)
    if column.type not in _KEY_TYPES or not 0 < values <= 2 * estimate:
        return stats
    # Different hashes prove that the values differ, and need little memory.
    hashes = f"SELECT hash({name}) AS h FROM main.data WHERE {name} IS NOT NULL"  # noqa: S608 - quoted
    limits = [f"LIMIT {_FIRST_ROWS}"] * (values > _FIRST_ROWS) + [""]
    with suppress(duckdb.OutOfMemoryException):
        tests = (f"SELECT count(DISTINCT h) = count(*) FROM ({hashes} {one})" for one in limits)  # noqa: S608
        if all(connection.execute(test).fetchall()[0][0] for test in tests):
            return replace(stats, is_unique=True)
    return stats


def distinct_values(
    connection: duckdb.DuckDBPyConnection, columns: Sequence[Column]
) -> tuple[int, ...]:
    """Estimate how many distinct values each column has. An estimate of 0 means unknown.

    DuckDB maintains these estimates while rows are inserted, so only a list needs a scan.
    """

    def estimate(column: Column) -> str:
        if Type.of(column.type).parts:
            scan = f"(SELECT approx_count_distinct({quoted(column.name)}) FROM main.data)"  # noqa: S608
            return scan if is_dimension_type(column.type) else "0"
        # DuckDB has no estimate for a boolean, or for a column that is always NULL.
        stats = f"stats({quoted(column.name)})"
        count = "2" if column.type == "BOOLEAN" else f"TRY_CAST({stats}.approx_unique AS BIGINT)"
        return f"CASE WHEN TRY_CAST({stats}.has_no_null AS BOOLEAN) THEN {count} ELSE 1 END"

    estimates = ", ".join(map(estimate, columns))
    found = connection.execute(f"SELECT {estimates} FROM main.data LIMIT 1").fetchone()  # noqa: S608
    return tuple(count or 0 for count in found or [0] * len(columns))


def row_checksum(hash_xor: int, hash_sum: int) -> str:
    """Return the checksum of a set of rows, given the XOR and the sum of their hashes."""
    return f"{hash_xor:016x}{hash_sum % 2**64:016x}"


def fields_in(columns: Sequence[Column]) -> dict[Column, str]:
    """Map each scalar field of the struct columns, at any depth, to its SQL expression."""
    found = [(column, quoted(column.name)) for column in columns]
    for column, value in found:  # The list grows during this breadth-first traversal.
        found += [
            (
                Column(name=field_name(column.name, [folded(name)]), type=kind.name),
                f"struct_extract({value}, {quoted_text(name)})",
            )
            for name, kind in Type.of(column.type).fields
        ]
    plain = [field for field in found[len(columns) :] if not Type.of(field[0].type).parts]
    return dict(plain[:_MAX_FIELDS])


def _check_schema(connection: duckdb.DuckDBPyConnection, task: LoadTask) -> None:
    columns = connection.execute(
        "SELECT name, type, \"notnull\" FROM pragma_table_info('main.data') ORDER BY cid"
    ).fetchall()
    expected = [(column.name, column.type, is_not_null(column)) for column in task.columns]
    if columns != expected:
        raise ValidationFailed(
            f"Shard {task.shard_id} has the columns {columns}, but {expected} were expected."
        )


def column_definition(column: Column) -> str:
    """Return the SQL that declares `column` in the table of a shard or a rollup."""
    return f"{quoted(column.name)} {column.type}{' NOT NULL' if is_not_null(column) else ''}"


def is_not_null(column: Column) -> bool:
    """Return whether `column` is declared NOT NULL in the shard file.

    A floating-point column is always nullable, because NaN is loaded as NULL.
    """
    return not column.nullable and column.type not in {"FLOAT", "DOUBLE"}
