"""Writes the values of a small pandas frame into SQL, so that lazy frames can use them."""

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
            inline.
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
    fields, values = zip(*map(_field, columns, names), strict=True) if names else ((), ())
    text = sql.render(exp.Select(expressions=list(values)))
    if len(text.encode()) > MAX_BYTES:
        raise refuse(
            f"Calling {what}() with a local frame of {len(given):,} rows",
            f"Sending the frame's values would take {len(text.encode()):,} bytes of SQL, and the "
            f"limit is {MAX_BYTES:,}. "
            "Select only the columns and rows that you need, or load them as a dataset.",
        )
    source = Text(text, fields, is_constant=True)
    items = tuple(map(Item, labels, scan_columns(source)))
    return DataFrame(session, View(source, items[depth:], items[:depth]))


def _field(column: Any, name: str) -> tuple[Field, exp.Expr]:
    """Describe a pandas column as a `Field`. Also return SQL that produces the column's values."""
    import pandas as pd

    found = pa.Array.from_pandas(column)
    found = found.dictionary_decode() if pa.types.is_dictionary(found.type) else found
    dtype = dtypes.of_arrow(found.type)
    if dtype.kind in dtypes.WITHOUT_ORDER:
        raise refuse(
            f"Sending the local column {name!r} of dtype {column.dtype} as part of a query",
            "Drop the column first.",
        )
    if dtype.kind is Kind.NULL:
        dtype = dtypes.INT
    values = [sql.literal(dtypes.plain(value), dtype) for value in found.to_pylist()]
    rows = sql.cast(sql.func("unnest", exp.Array(expressions=values)), dtype.sql)
    if dtype.kind is Kind.TIMESTAMPTZ:
        dtype = replace(dtype, zone=str(column.dt.tz))
    has_na = getattr(column.dtype, "na_value", None) is pd.NA
    field = Field(
        name, dtypes.nullable(dtype, has_na), may_nan=False, may_null=found.null_count > 0
    )
    return field, exp.Alias(this=rows, alias=sql.name(name))
