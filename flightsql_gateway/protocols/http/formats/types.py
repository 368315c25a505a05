"""The types of result columns: their names in DuckDB's SQL, and their portable Arrow forms."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

import pyarrow as pa

from accel_dask.model.names import folded, quoted
from accel_dask.sql.types import FLOATS, INTEGERS
from accel_dask.wire.arrow_types import arrow_type

_NAMES: Final = {
    arrow_type(name): name
    for name in (
        *INTEGERS, *FLOATS, "BOOLEAN", "VARCHAR", "BLOB", "DATE", "TIME", "TIMESTAMP",
        "TIMESTAMP_S", "TIMESTAMP_MS", "TIMESTAMP_NS", "INTERVAL", '"NULL"',
    )
}  # fmt: skip
_PORTABLE: Final = {
    pa.large_string(): pa.string(),
    pa.string_view(): pa.string(),
    pa.large_binary(): pa.binary(),
    pa.binary_view(): pa.binary(),
    pa.float16(): pa.float32(),
    pa.date64(): pa.date32(),
    pa.time32("s"): pa.time64("us"),
    pa.time32("ms"): pa.time64("us"),
}
_PLAIN_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_CELL_BYTES: Final = 8
"""The size that `slices` adds for each value, because even a NULL takes space as text."""


def type_name(kind: pa.DataType) -> str:
    """Return DuckDB's name for the Arrow type `kind`.

    Executors send ENUM, UUID and JSON values as strings, so these types are named VARCHAR.
    """
    kind = portable_type(kind)
    if name := _NAMES.get(kind):
        return name
    if pa.types.is_decimal(kind):
        return f"DECIMAL({kind.precision},{kind.scale})"
    if pa.types.is_timestamp(kind):
        return "TIMESTAMP WITH TIME ZONE"
    if pa.types.is_time(kind):
        return "TIME_NS"
    if pa.types.is_map(kind):
        return f"MAP({type_name(kind.key_type)}, {type_name(kind.item_type)})"
    if pa.types.is_struct(kind) or pa.types.is_union(kind):
        members = ", ".join(f"{_identifier(one.name)} {type_name(one.type)}" for one in kind)
        return f"{'STRUCT' if pa.types.is_struct(kind) else 'UNION'}({members})"
    if pa.types.is_nested(kind):
        return f"{type_name(kind.value_type)}[{getattr(kind, 'list_size', '')}]"
    return str(kind).upper()


def portable_type(kind: pa.DataType) -> pa.DataType:
    """Return the most widely supported Arrow type that is equivalent to `kind`.

    The result has no dictionaries, views, 64-bit offsets or narrow decimals. JavaScript libraries
    reject or misread those types.
    """
    if isinstance(kind, pa.BaseExtensionType):
        return portable_type(kind.storage_type)
    if kind in _NAMES:
        return kind
    if pa.types.is_dictionary(kind):
        return portable_type(kind.value_type)
    if pa.types.is_nested(kind):
        return _portable_nested(kind)
    if pa.types.is_decimal(kind) and kind.bit_width < 128:
        return pa.decimal128(kind.precision, kind.scale)
    if pa.types.is_fixed_size_binary(kind):
        return pa.binary()
    return _PORTABLE.get(kind, kind)


def _portable_nested(kind: pa.DataType) -> pa.DataType:
    if pa.types.is_struct(kind):
        return pa.struct(map(_portable_field, kind))
    if pa.types.is_map(kind):
        return pa.map_(_portable_field(kind.key_field), _portable_field(kind.item_field))
    if pa.types.is_union(kind):
        return kind
    return pa.list_(_portable_field(kind.value_field), getattr(kind, "list_size", -1))


def portable(column: pa.Array) -> pa.Array:
    """Convert `column` to its `portable_type`."""
    kind = portable_type(column.type)
    return column if kind == column.type else column.cast(kind)


def portable_schema(schema: pa.Schema) -> pa.Schema:
    """Return `schema` with portable types and unique column names.

    Readers of Arrow and Parquet find columns by name. As in DuckDB, a second `a` becomes `a_1`.
    """
    reserved, seen, fields = set(map(folded, schema.names)), set[str](), []
    suffixes = Counter[str]()  # Starting each search at 1 would take quadratic time.
    for field in schema:
        name, key = field.name, folded(field.name)
        while key in seen and folded(name) in reserved:
            suffixes[key] += 1
            name = f"{field.name}_{suffixes[key]}"
        seen.add(folded(name))
        reserved.add(folded(name))
        fields.append(pa.field(name, portable_type(field.type)))
    return pa.schema(fields)


def slices(batches: Iterable[pa.RecordBatch], max_bytes: int) -> Iterator[list[pa.Array]]:
    """Yield `batches` as portable columns. A slice exceeds `max_bytes` only if it has one row."""
    for batch in batches:
        if batch.num_rows:
            yield from _split([portable(column) for column in batch.columns], max_bytes)


def _split(columns: list[pa.Array], max_bytes: int) -> Iterator[list[pa.Array]]:
    rows = len(columns[0])
    # The size of the buffers is an upper bound for `nbytes`, and much cheaper to compute.
    size = sum(column.get_total_buffer_size() + rows * _CELL_BYTES for column in columns)
    if size > max_bytes:
        size = sum(column.nbytes + rows * _CELL_BYTES for column in columns)
    if rows == 1 or size <= max_bytes:
        yield columns
        return
    # The margin keeps slices of slightly larger rows from being split again.
    step = max(1, rows * max_bytes * 7 // (size * 8))
    for start in range(0, rows, step):
        yield from _split([column.slice(start, step) for column in columns], max_bytes)


def _portable_field(field: pa.Field) -> pa.Field:
    return field.with_type(portable_type(field.type))


def _identifier(name: str) -> str:
    return name if _PLAIN_NAME.fullmatch(name) else quoted(name)
