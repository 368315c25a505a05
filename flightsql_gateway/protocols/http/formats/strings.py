"""Builds Arrow string columns without importing pandas.

`pa.array` imports pandas if it is installed, and so does every compute function that is given a
Python value. That import would stall the gateway, and use its memory permanently.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc


def string_column(values: Sequence[str | None]) -> pa.Array:
    """Return `values` as an Arrow column."""
    encoded = [b"" if value is None else value.encode() for value in values]
    offsets = np.cumsum([0, *map(len, encoded)], dtype=np.int32)
    is_valid = np.array([value is not None for value in values], bool)
    buffers = np.packbits(is_valid, bitorder="little"), offsets, b"".join(encoded)
    return pa.Array.from_buffers(pa.string(), len(values), list(map(pa.py_buffer, buffers)))


def concatenated(*parts: pa.Array | str, nulls_are_empty: bool = False) -> pa.Array:
    """Concatenate columns and constants row by row. By default, a NULL makes the row NULL."""
    values = [_scalar(part) if isinstance(part, str) else part for part in (*parts, "")]
    handling = "replace" if nulls_are_empty else "emit_null"
    return pc.binary_join_element_wise(*values, null_handling=handling)


@cache
def _scalar(constant: str) -> pa.Scalar:
    return string_column([constant])[0]
