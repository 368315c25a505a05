"""What pandas leaves in a Parquet file's footer about the types that its columns had.

pandas has two families of types for numbers, truth values and texts: NumPy's, where a missing value
is NaN, and its own nullable ones (`Int64`, `boolean`, `Float64`, `string`), where it is `pd.NA` and
a comparison with it is missing, too. `pandas.read_parquet` gives back what was written.
"""

from __future__ import annotations

import json
import re
from functools import lru_cache
from typing import Final

_NULLABLE: Final = re.compile(r"U?Int(8|16|32|64)|Float(32|64)|boolean|string|\w+\[pyarrow\]")


@lru_cache(maxsize=256)  # the files of a directory have few different ones
def nullable_columns(value: bytes) -> frozenset[str]:
    """The columns that had one of pandas' nullable types.

    Args:
        value: of the footer's key `pandas`. One that is not pandas' says nothing.
    """
    try:
        columns = json.loads(value)["columns"]
        return frozenset(
            str(column.get("field_name") or column["name"])
            for column in columns
            if _NULLABLE.fullmatch(str(column["numpy_type"]))
        )
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        return frozenset()


@lru_cache(maxsize=256)
def ordered_categories(value: bytes) -> frozenset[str]:
    """The columns that were categories with an order of their own.

    Args:
        value: as for `nullable_columns`.
    """
    try:
        columns = json.loads(value)["columns"]
        return frozenset(
            str(column.get("field_name") or column["name"])
            for column in columns
            if column["pandas_type"] == "categorical" and (column["metadata"] or {}).get("ordered")
        )
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        return frozenset()
