"""Check that a shard is complete, and measure its statistics; used by the loader.

Rows that contradict the source's statistics are reported, not rejected: the rows are the table.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import duckdb

from accel_dask.errors import ValidationFailed
from accel_dask.model.datasets.bounds import MEASURED_CHARACTERS, shortened
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.measurements import Contradiction, find_contradictions
from accel_dask.model.datasets.snapshot import Column, ColumnStats, field_name
from accel_dask.model.names import folded, quoted, quoted_text
from accel_dask.model.type_names import fields_of, parts_of
from accel_dask.readers.measuring import column_values, measure

_MOST_FIELDS: Final = 32
"""Fields of structs that are measured, those of the fewest levels first."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Loaded:
    """What is in `main.data`."""

    rows: int
    row_checksum: str
    stats: tuple[ColumnStats, ...]
    fields: tuple[ColumnStats, ...] = ()
    """Of fields of structs."""
    contradictions: tuple[Contradiction, ...] = ()
    rollup_rows: tuple[int, ...] = ()


def validate(
    connection: duckdb.DuckDBPyConnection, task: LoadTask, promised_rows: int | None
) -> Loaded:
    """Check `main.data` against `task`, in one pass over it.

    Args:
        promised_rows: how many rows there must be; None if that is not known.

    Raises:
        ValidationFailed: the shard has other columns or another number of rows.
    """
    _check_schema(connection, task)
    names = ", ".join(quoted(column.name) for column in task.columns)
    ((rows, stats, hashes),) = measure(
        connection,
        f"SELECT *, hash({names}) AS accel_hash FROM main.data",  # noqa: S608 - quoted names
        column_values(task.columns) | fields_in(task.columns),
        ["coalesce(bit_xor(accel_hash), 0)", "coalesce(sum(accel_hash), 0)"],
    )
    if promised_rows is not None and rows != promised_rows:
        raise ValidationFailed(
            f"shard {task.shard_id}: expected {promised_rows} rows, found {rows}"
        )
    claimed_rows = sum(file.record_count for file in task.files)
    short = tuple(shortened(one, MEASURED_CHARACTERS) for one in stats)
    return Loaded(
        rows=rows,
        row_checksum=row_checksum(*hashes),
        stats=short[: len(task.columns)],
        fields=short[len(task.columns) :],
        contradictions=tuple(
            find_contradictions(task.columns, task.stats, claimed_rows, stats, rows)
        ),
    )


def row_checksum(hash_xor: int, hash_sum: int) -> str:
    """The checksum of rows, from the XOR and the sum of their hashes."""
    return f"{hash_xor:016x}{hash_sum % 2**64:016x}"


def fields_in(columns: Sequence[Column]) -> dict[Column, str]:
    """Fields of structs, and of structs in them, as columns, each with SQL for its values."""
    found = [(column, quoted(column.name)) for column in columns]
    for column, value in found:  # which grows
        found += [
            (
                Column(name=field_name(column.name, [folded(name)]), type=kind),
                f"struct_extract({value}, {quoted_text(name)})",
            )
            for name, kind in fields_of(column.type)
        ]
    plain = [field for field in found[len(columns) :] if not parts_of(field[0].type)]
    return dict(plain[:_MOST_FIELDS])


def _check_schema(connection: duckdb.DuckDBPyConnection, task: LoadTask) -> None:
    columns = connection.execute(
        "SELECT name, type, \"notnull\" FROM pragma_table_info('main.data') ORDER BY cid"
    ).fetchall()
    ordered = [(column.name, column.type, is_not_null(column)) for column in task.columns]
    if columns != ordered:
        raise ValidationFailed(
            f"shard {task.shard_id} has the columns {columns}, ordered were {ordered}"
        )


def is_not_null(column: Column) -> bool:
    """Whether the shard refuses NULLs in `column`. Floats may hold NaN, which becomes NULL."""
    return not column.nullable and column.type not in {"FLOAT", "DOUBLE"}
