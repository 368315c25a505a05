"""Makes the values of a pandas frame part of a query, so that lazy frames can use them.

A small frame is written into the SQL text. The columns of a larger frame are bound as parameters.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

import pyarrow as pa
from sqlglot import exp

from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.lowering import dtypes, sql
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.client.lowering.nodes import Field, Text, scan_columns
from accel_dask.client.lowering.rows import unique_names
from accel_dask.client.lowering.view import Item, View
from accel_dask.client.unsupported import refuse
from accel_dask.wire.uploads import MAX_LIST_BYTES, MAX_LIST_VALUES

if TYPE_CHECKING:
    from accel_dask.client.session import Session

MAX_BYTES: Final = 48 * 1024
"""The maximum length of the SQL text for an inlined pandas frame.

The value is somewhat below the gateway's limit on statement length, to leave room for the rest of
the query.
"""


def as_lazy(given: Any, session: Session, what: str, *, with_index: bool = False) -> Any:
    """Convert a pandas frame or named series to a lazy frame of `session`.

    A lazy object is returned unchanged. The index is included if it is named or if `with_index` is
    true.

    Raises:
        UnsupportedOperation: If `given` is not a frame or a named series, or is too large to
            send.
    """
    if isinstance(given, Lazy):
        return given
    import pandas as pd

    from accel_dask.client.frames.frame import DataFrame

    if isinstance(given, pd.Series) and given.name is not None:
        given = given.to_frame()
    if not isinstance(given, pd.DataFrame):
        raise refuse(
            f"Calling {what}() with a local object of type {type(given).__name__}",
            "Convert it to a pandas DataFrame.",
        )
    index = given.index
    depth = index.nlevels if with_index or index.names != [None] else 0
    labels = [*index.names[:depth], *given.columns]
    columns = [pd.Series(index.get_level_values(level)) for level in range(depth)]
    columns += [given.iloc[:, place] for place in range(given.shape[1])]
    names = unique_names([str(label) for label in labels])
    _check_size(what, len(given), len(given) * len(columns), MAX_LIST_VALUES, "values")
    described = list(map(_field, columns, names))
    fields = tuple(field for field, _ in described)
    text = ""
    lists: tuple[pa.Array, ...] = ()
    if len(given) * len(columns) <= MAX_BYTES // 3:  # A value takes at least three bytes.
        text = _select(fields, [_literals(*column) for column in described])
    if not text or len(text.encode()) > MAX_BYTES:
        lists = tuple(_bindable(*column) for column in described)
        _check_size(what, len(given), sum(one.nbytes for one in lists), MAX_LIST_BYTES, "bytes")
        text = _select(fields, [exp.Var(this=f"${n + 1}") for n in range(len(lists))])
    source = Text(text, fields, is_constant=True, lists=lists)
    items = tuple(map(Item, labels, scan_columns(source)))
    return DataFrame(session, View(source, items[depth:], items[:depth]))


def _field(column: Any, name: str) -> tuple[Field, pa.Array]:
    """Describe a pandas column as a `Field`. Also return the column's values."""
    import pandas as pd

    found = pa.Array.from_pandas(column)
    found = found.combine_chunks() if isinstance(found, pa.ChunkedArray) else found
    found = found.dictionary_decode() if pa.types.is_dictionary(found.type) else found
    if pa.types.is_timestamp(found.type) and found.type.tz:
        if column.dt.nanosecond.any():
            raise refuse(
                f"Sending the local column {name!r}, which has nanoseconds and a time zone,",
                "Round the column to microseconds with .dt.floor('us') first.",
            )
        found = found.cast(pa.timestamp("us", found.type.tz)) if found.type.unit == "ns" else found
    dtype = dtypes.of_arrow(found.type)
    if dtype.kind in dtypes.WITHOUT_ORDER:
        raise refuse(
            f"Sending the local column {name!r} of dtype {column.dtype} as part of a query",
            "Drop the column from the local frame first.",
        )
    if dtype.kind is Kind.NULL:
        dtype = dtypes.INT
    if dtype.kind is Kind.TIMESTAMPTZ:
        dtype = replace(dtype, zone=str(column.dt.tz))
    has_na = getattr(column.dtype, "na_value", None) is pd.NA
    field = Field(
        name, dtypes.nullable(dtype, has_na), may_nan=False, may_null=found.null_count > 0
    )
    return field, found


def _check_size(what: str, rows: int, amount: int, limit: int, unit: str) -> None:
    if amount > limit:
        raise refuse(
            f"Calling {what}() with a local frame of {rows:,} rows",
            f"The frame has {amount:,} {unit}, and the limit is {limit:,}. Select only the columns "
            "and rows that you need, or upload the frame with session.publish(name, frame).",
        )


def _select(fields: tuple[Field, ...], lists: list[exp.Expr]) -> str:
    """Return a SELECT that unnests each SQL list in `lists` into one column."""
    columns = [
        exp.Alias(
            this=sql.cast(sql.func("unnest", values), field.dtype.sql), alias=sql.name(field.name)
        )
        for field, values in zip(fields, lists, strict=True)
    ]
    return sql.render(exp.Select(expressions=columns))


def _literals(field: Field, values: pa.Array) -> exp.Expr:
    literals = [sql.literal(dtypes.plain(value), field.dtype) for value in values.to_pylist()]
    return exp.Array(expressions=literals)


def _bindable(field: Field, values: pa.Array) -> pa.Array:
    """Convert `values` so that they can be sent as a list parameter without losing precision.

    Integers, floats and booleans are unchanged. Other values become strings or bytes.
    """
    kind = values.type
    if pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_boolean(kind):
        return values
    if pa.types.is_timestamp(kind) and kind.tz:
        values = values.cast(pa.timestamp(kind.unit, "UTC"))
    try:
        return values.cast(pa.binary() if "binary" in str(kind) else pa.string())
    except pa.ArrowException as error:
        raise refuse(
            f"Sending the local column {field.name!r} of type {kind} as part of a query",
            "Convert or drop the column first.",
        ) from error
