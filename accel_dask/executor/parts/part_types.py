"""Preserve DuckDB's column types when a partial result is sent to another executor as Arrow.

Arrow only approximates some types: HUGEINT becomes DECIMAL, UUID becomes a string, and TUPLE
becomes a STRUCT with generated field names. The sender records the original types in the schema's
metadata, and the receiver casts the columns back. The result therefore has the same types as if it
had been computed locally.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

import pyarrow as pa

from accel_dask.errors import UnsupportedQuery
from accel_dask.model.codec import decode, encode
from accel_dask.model.names import quoted
from accel_dask.sql.lexer.rules import QUOTED_NAME, STRING

_KEY: Final = b"accel.types"
_QUOTED: Final = re.compile(f"{STRING}|{QUOTED_NAME}")
_CAST_BACK: Final = re.compile(r"\b(?:HUGEINT|UUID|JSON|ENUM|TUPLE)\b")
_LOST: Final = re.compile(r"\b(?:UHUGEINT|BIT|TIME WITH TIME ZONE)\b")


def with_types(schema: pa.Schema, types: Sequence[object]) -> pa.Schema:
    """Record the columns' DuckDB types in the metadata of `schema`, and return the result.

    `types` lists these types. The metadata is needed because Arrow only approximates some of them.

    Raises:
        UnsupportedQuery: If the values of a type cannot be transferred without loss.
    """
    type_names = [str(kind) for kind in types]
    bare = [_QUOTED.sub("", text) for text in type_names]
    for name, text in zip(schema.names, bare, strict=True):
        lost = _LOST.search(text)
        if lost:
            raise UnsupportedQuery(
                f"Column {name} has type {lost[0]}, which cannot be transferred between "
                "executors. Cast it to VARCHAR."
            )
    if not any(map(_CAST_BACK.search, bare)):
        return schema
    original_types = [
        text if _CAST_BACK.search(b) else "" for text, b in zip(type_names, bare, strict=True)
    ]
    return schema.with_metadata({_KEY: encode(original_types)})


def types_to_cast(schema: pa.Schema) -> list[str] | None:
    """Return the original DuckDB type of each column, as recorded in the schema's metadata.

    The entry is an empty string for a column that needs no cast. Return None if no column needs a
    cast.
    """
    original_types = (schema.metadata or {}).get(_KEY)
    return None if original_types is None else decode(original_types, list[str])


def typed_columns(schema: pa.Schema, types: Sequence[str]) -> str:
    """Return a select list that casts the columns of `schema` back to `types`."""
    columns = []
    for position, (name, kind) in enumerate(zip(schema.names, types, strict=True), start=1):
        value = f"CAST(#{position} AS {kind})" if kind else f"#{position}"
        columns.append(f"{value} AS {quoted(name)}")
    return ", ".join(columns)
