"""Compare what was loaded with what the source promised; used by the loader, on every shard."""

# ruff: noqa: S608 - SQL is built from quoted names and literals
from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import duckdb

from accel_dask.errors import ValidationFailed
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.snapshot import Column, ColumnStats, field_name
from accel_dask.model.names import folded, quoted, quoted_text
from accel_dask.model.type_names import fields_of, parts_of

_BOUND_CHARACTERS: Final = 128
"""Longer texts are cut in the statistics; a cut lower bound is still a lower bound."""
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
    rollup_rows: tuple[int, ...] = ()


def validate(
    connection: duckdb.DuckDBPyConnection, task: LoadTask, promised_rows: int | None
) -> Loaded:
    """Check `main.data` against `task`, in one pass over it.

    Args:
        promised_rows: how many rows there must be; None where a row filter leaves it open.

    Raises:
        ValidationFailed: names the column, what was expected and what was found.
    """
    _check_schema(connection, task)
    fields = fields_in(task.columns)
    measured = _measure(connection, task, fields)
    _check_rows(task, measured["rows"], promised_rows)
    for index, column in enumerate(task.columns):
        _check_column(task, column, index, measured)
    return Loaded(
        rows=measured["rows"],
        row_checksum=row_checksum(measured["hash_xor"], measured["hash_sum"]),
        stats=tuple(_stats(column, i, measured) for i, column in enumerate(task.columns)),
        fields=tuple(
            _stats(field, i, measured) for i, field in enumerate(fields, len(task.columns))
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


def _measure(
    connection: duckdb.DuckDBPyConnection, task: LoadTask, fields: Mapping[Column, str]
) -> Mapping[str, Any]:
    """Everything that is checked or recorded, by one query."""
    names = ", ".join(quoted(column.name) for column in task.columns)
    wanted = [
        "count(*) AS rows",
        "coalesce(bit_xor(accel_hash), 0) AS hash_xor",
        "coalesce(sum(accel_hash), 0) AS hash_sum",
    ]
    promised = {stats.name: stats for stats in task.stats}
    values = {column: quoted(column.name) for column in task.columns} | {**fields}
    for index, (column, name) in enumerate(values.items()):
        wanted.append(f"count({name}) AS count_{index}")
        if column.type == "BLOB" or parts_of(column.type):
            continue
        wanted.append(f"CAST(min({name}) AS VARCHAR) AS min_{index}")
        wanted.append(f"CAST(max({name}) AS VARCHAR) AS max_{index}")
        bounds = promised.get(column.name)
        if bounds and bounds.lower is not None:
            lower = f"CAST({quoted_text(bounds.lower)} AS {column.type})"
            wanted.append(f"coalesce(min({name}) >= {lower}, true) AS above_{index}")
        if bounds and bounds.upper is not None:
            upper = f"CAST({quoted_text(bounds.upper)} AS {column.type})"
            wanted.append(f"coalesce(max({name}) <= {upper}, true) AS below_{index}")
    cursor = connection.execute(
        f"SELECT {', '.join(wanted)} FROM (SELECT *, hash({names}) AS accel_hash FROM main.data)"
    )
    found = cursor.fetchone()
    assert found is not None
    assert cursor.description is not None
    return dict(zip((described[0] for described in cursor.description), found, strict=True))


def _check_rows(task: LoadTask, rows: int, promised: int | None) -> None:
    if promised is not None and rows != promised:
        raise ValidationFailed(f"shard {task.shard_id}: expected {promised} rows, found {rows}")


def _check_column(task: LoadTask, column: Column, index: int, measured: Mapping[str, Any]) -> None:
    promised = next((s for s in task.stats if s.name == column.name), None)
    if promised is None:
        return
    is_whole = task.row_filter is None and all(file.is_whole for file in task.files)
    nulls = measured["rows"] - measured[f"count_{index}"]
    where = f"shard {task.shard_id}: column {column.name}"
    expected = promised.null_count
    if expected is not None and (nulls > expected or (is_whole and nulls != expected)):
        at_most = "" if is_whole else "at most "
        raise ValidationFailed(f"{where}: expected {at_most}{expected} NULLs, found {nulls}")
    if is_whole and promised.lower is not None and measured["rows"] and nulls == measured["rows"]:
        raise ValidationFailed(
            f"{where}: expected values from {promised.lower} on, found only NULLs"
        )
    if not measured.get(f"above_{index}", True):
        raise ValidationFailed(
            f"{where}: expected nothing below {promised.lower}, found {measured[f'min_{index}']}"
        )
    if not measured.get(f"below_{index}", True):
        raise ValidationFailed(
            f"{where}: expected nothing above {promised.upper}, found {measured[f'max_{index}']}"
        )


def _stats(column: Column, index: int, measured: Mapping[str, Any]) -> ColumnStats:
    lower: str | None = measured.get(f"min_{index}")
    upper: str | None = measured.get(f"max_{index}")
    is_long = any(text and len(text) > _BOUND_CHARACTERS for text in (lower, upper))
    if is_long:
        lower = lower[:_BOUND_CHARACTERS] if lower else None
        upper = upper if upper and len(upper) <= _BOUND_CHARACTERS else None
    return ColumnStats(
        name=column.name,
        null_count=measured["rows"] - measured[f"count_{index}"],
        lower=lower,
        upper=upper,
        exact=lower is not None and upper is not None and not is_long,
    )
