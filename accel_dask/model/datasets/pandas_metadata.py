"""Reads the original column types that pandas records in a Parquet footer.

pandas has two families of numeric, boolean and string types. In the NumPy types a missing value is
NaN. In the nullable types (`Int64`, `boolean`, `Float64`, `string`) a missing value is `pd.NA`. A
comparison with `pd.NA` also gives `pd.NA`. `pandas.read_parquet` restores the type that was
written.
"""

from __future__ import annotations

import json
import re
from functools import lru_cache
from typing import Final

_NULLABLE: Final = re.compile(r"U?Int(8|16|32|64)|Float(32|64)|boolean|string|\w+\[pyarrow\]")


@lru_cache(maxsize=256)  # files in one directory usually share a schema
def nullable_columns(value: bytes) -> frozenset[str]:
    """Return the columns that had a pandas nullable type.

    Args:
        value: The value of the footer key `pandas`. If it is invalid, the result is empty.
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
    """Return the names of the columns that pandas wrote as ordered categoricals.

    `value` is the value of the footer key `pandas`.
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
