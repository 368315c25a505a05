"""Converts a local frame to a stream of Arrow batches for `Session.publish`.

No frame library is imported unless the frame comes from that library.
"""

from __future__ import annotations

import re
from collections.abc import Hashable, Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import chain
from typing import Any, Final

import pyarrow as pa

from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.errors import SchemaUnsupported, UnsupportedOperation

_SLICE_ROWS: Final = 65_536
_BATCH_BYTES: Final = 4 * 1024 * 1024
_CONVERSION_ERRORS: Final = (pa.ArrowException, OverflowError, TypeError)


@dataclass(frozen=True, slots=True)
class Rows:
    """The rows of a frame. The batches can be read only once."""

    schema: pa.Schema
    batches: Iterable[pa.RecordBatch]
    index: tuple[Hashable, ...] = ()
    """The name of each level of a pandas index. The first columns store these levels."""
    examples: tuple[Any, ...] = ()
    """A few values of each column of a pandas frame, as the `example` for `restored`."""


def rows_of(frame: Any) -> Rows:
    """Return the rows of a pandas, Dask or Polars frame, or of any Arrow stream.

    Raises:
        UnsupportedOperation: If `frame` has another type, or a column has no Arrow type. Reading
            the batches can raise this error too.
        SchemaUnsupported: If a column's categories are intervals or periods, or if it has a Polars
            type that Arrow lacks.
    """
    if isinstance(frame, Lazy):
        return _of_lazy(frame)
    libraries = {kind.__module__.partition(".")[0] for kind in type(frame).__mro__}
    if libraries & {"pandas", "dask", "polars"} and hasattr(type(frame), "to_frame"):
        frame = frame.to_frame()
    if "dask" in libraries and hasattr(frame, "_meta_nonempty"):
        return _of_dask(frame)
    if "pandas" in libraries and hasattr(frame, "columns"):
        return _of_pandas(frame)
    if "polars" in libraries and hasattr(frame, "collect_schema"):
        frame = _polars_table(frame.lazy().collect())
    if not hasattr(frame, "__arrow_c_stream__"):
        raise UnsupportedOperation(
            f"An object of type {type(frame).__name__} cannot be published. Pass a pandas, Polars "
            "or Dask DataFrame, or an Arrow table or stream."
        )
    reader = pa.RecordBatchReader.from_stream(frame)
    return Rows(reader.schema, _small(reader))


def _of_lazy(frame: Lazy) -> Rows:
    """Compute `frame`. Its dates and decimals, for which pandas has no dtype, keep their types."""
    rows, view = rows_of(frame.compute()), frame._view
    types = {} if view.finish else {str(item.label): item.expr.dtype for item in view.items}
    fields = []
    for field in rows.schema:
        dtype, kind = types.get(field.name), field.type
        if dtype and dtype.kind is Kind.DATE and pa.types.is_timestamp(kind):
            kind = pa.date32()
        elif dtype and (digits := re.fullmatch(r"DECIMAL\((\d+), (\d+)\)", dtype.sql)):
            kind = pa.decimal128(int(digits[1]), int(digits[2]))
        fields.append(field.with_type(kind))
    schema = pa.schema(fields, rows.schema.metadata)
    return replace(rows, schema=schema, batches=(batch.cast(schema) for batch in rows.batches))


def _polars_table(frame: Any) -> pa.Table:
    for name, dtype in frame.schema.items():
        # Arrow has no 128-bit integers, and Polars would export the memory addresses of objects.
        if dtype.is_object() or not _has_arrow_type(frame[name]):
            raise SchemaUnsupported(
                f"Column {name!r} has the Polars type {dtype}, which is not supported. Convert it "
                "to a type such as Int64, Decimal or String."
            )
    return frame.to_arrow()


def _has_arrow_type(column: Any) -> bool:
    try:
        column.clear().to_arrow()
    except pa.ArrowException:
        return False
    return True


def _of_pandas(frame: Any) -> Rows:
    import pandas as pd

    is_default = frame.index.names == [None] and frame.index.equals(pd.RangeIndex(len(frame)))
    flat = _flat(frame, has_index=not is_default)
    schema = _schema(flat)
    slices = (flat.iloc[start : start + _SLICE_ROWS] for start in range(0, len(flat), _SLICE_ROWS))
    index = () if is_default else tuple(frame.index.names)
    examples = tuple(_example(column) for _, column in flat.items())
    return Rows(schema, _converted(slices, schema), index, examples)


def _example(column: Any) -> Any:
    """Return the first value and the first missing value of `column`, if it has them."""
    is_missing = column.isna().to_numpy()
    return column.iloc[[is_missing.argmin(), is_missing.argmax()] if len(column) else []].copy()


def restored(column: Any, example: Any) -> Any:
    """Convert a fetched column back to the dtype of `example`, unless that changes a value.

    A dataset stores an unordered category as plain values, for example. A later upload can have
    values that the dtype cannot represent.
    """
    import pandas as pd

    try:
        if example.dtype != object:
            if isinstance(example.dtype, pd.CategoricalDtype):
                is_known = column.dropna().isin(example.cat.categories).all()
                return column.astype(example.dtype) if is_known else column
            converted = column.astype(example.dtype)
        elif (kind := pd.api.types.infer_dtype(example)) == "date":
            converted = column.dt.date
        elif kind in {"boolean", "empty", "string"}:
            converted = column.astype(object)
        else:
            return column
        if not converted.astype(column.dtype).equals(column):
            return column
    except (AttributeError, TypeError, ValueError):
        return column
    for missing in example[example.isna()].iloc[:1] if example.dtype == object else ():
        converted = converted.copy()
        converted[column.isna()] = missing  # None and NaN are both stored as NULL.
    return converted


def _of_dask(frame: Any) -> Rows:
    # Unnamed integers are row numbers, which start again in each partition.
    levels = frame._meta.index
    has_index = levels.names != [None] or levels.dtype.kind != "i"
    computed = (part.compute() for part in frame.to_delayed())
    parts = (_flat(part, has_index=has_index) for part in computed if len(part))
    example = _flat(frame._meta_nonempty, has_index=has_index)
    first = next(parts, example.iloc[:0])
    schema = _schema(first)
    for place, field in enumerate(schema):
        if pa.types.is_null(field.type):  # Only a later partition has values.
            schema = schema.set(place, _schema(example[[field.name]]).field(0))
        elif pa.types.is_dictionary(field.type):  # A later partition can have more categories.
            wide = pa.dictionary(pa.int32(), field.type.value_type, field.type.ordered)
            schema = schema.set(place, field.with_type(wide))
    index = tuple(levels.names) if has_index else ()
    return Rows(schema, _converted(chain([first], parts), schema), index)


def _flat(frame: Any, *, has_index: bool) -> Any:
    """Return `frame` with its column labels converted to strings.

    If `has_index` is true, the index levels become the first columns.
    """
    if frame.columns.nlevels > 1:
        raise UnsupportedOperation(
            "A frame with several levels of column labels cannot be published. Give each column "
            "one name first."
        )
    flat = frame.reset_index(drop=not has_index, allow_duplicates=True).rename(columns=str)
    for name in flat.columns[flat.columns.duplicated()]:
        raise UnsupportedOperation(
            f"The frame has several columns or index levels named {name!r}. Rename one of them, "
            "or drop the index with reset_index(drop=True)."
        )
    return flat


def _schema(frame: Any) -> pa.Schema:
    try:
        schema = pa.Schema.from_pandas(frame, preserve_index=False)
    except _CONVERSION_ERRORS as error:
        raise _not_convertible(error) from error
    for field in schema:
        # Arrow cannot send such a column, so the gateway would not get to reject it.
        if pa.types.is_dictionary(field.type) and hasattr(field.type.value_type, "extension_name"):
            raise SchemaUnsupported(
                f"Column {field.name!r} has categories of type {field.type.value_type}, which are "
                "not supported. Convert them to strings with cat.rename_categories(str)."
            )
    return schema


def _converted(frames: Iterable[Any], schema: pa.Schema) -> Iterator[pa.RecordBatch]:
    for frame in frames:
        if list(frame.columns) != schema.names:
            raise UnsupportedOperation(
                f"A partition has the columns {list(frame.columns)}, but the first partition has "
                f"{schema.names}. Give all partitions the same columns."
            )
        try:
            table = pa.Table.from_pandas(frame, schema, preserve_index=False)
            for name in schema.names:
                _check_unchanged(frame[name], table[name])
        except _CONVERSION_ERRORS as error:
            raise _not_convertible(error) from error
        yield from _small(table.to_batches())


def _check_unchanged(column: Any, stored: pa.ChunkedArray) -> None:
    """Raise `UnsupportedOperation` if the conversion of `column` to `stored` has changed a value.

    Arrow takes a column's type from its first values, and silently converts other values to that
    type. For example, it drops the time of a timestamp that follows a date.
    """
    kind = stored.type
    if "string" in str(kind) and not pa.types.is_nested(kind):
        return  # Arrow converts no other values to strings.
    if column.dtype != object and pa.array(column.iloc[:0]).type == kind:
        return
    if pa.types.is_nested(kind):
        own = pa.array(column, from_pandas=True).type
        both = [pa.schema({column.name: one}) for one in (kind, own)]
        common = pa.unify_schemas(both, promote_options="permissive").types[0]
        changes: Iterable[str] = [f"values of the type {own}"] if common != kind else []
    else:
        pairs = zip(column, stored.to_pylist(), strict=True)
        changes = (f"the value {old!r}" for old, new in pairs if not _is_same(old, new))
    for what in changes:
        raise UnsupportedOperation(
            f"Column {column.name!r} has {what}, which cannot be stored unchanged as {kind}. "
            "That type was inferred from the first rows. Give the column a single type, for "
            "example with astype() or pd.to_datetime()."
        )


def _is_same(old: Any, new: Any) -> bool:
    if all(isinstance(one, datetime) and one.tzinfo for one in (old, new)):
        return not old - new  # In a repeated hour, `==` is false for times in different zones.
    return new is None or bool(old == new)


def _not_convertible(error: Exception) -> UnsupportedOperation:
    return UnsupportedOperation(
        f"The frame cannot be converted to Arrow: {'; '.join(map(str, error.args))}. Give the "
        "column a single type, for example with astype(str)."
    )


def _small(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Split large batches, because the gateway holds each message in memory."""
    for batch in batches:
        step = max(1, batch.num_rows * _BATCH_BYTES // max(batch.nbytes, _BATCH_BYTES))
        for start in range(0, batch.num_rows, step):
            yield batch.slice(start, step)
