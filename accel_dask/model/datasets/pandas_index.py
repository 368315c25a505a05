"""Detects a pandas index in a Parquet file. `to_parquet` stores the index as extra columns."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

_UNNAMED: Final = re.compile(r"__index_level_\d+__|__null_dask_index__")


@dataclass(frozen=True, slots=True)
class StoredIndex:
    """The levels of the pandas index that is stored in a Parquet file."""

    unnamed: tuple[str, ...] = ()
    """The columns that store unnamed index levels, such as `__index_level_0__`. They contain row
    labels, not table data.
    """
    named: tuple[str, ...] = ()
    ranges: tuple[str, ...] = ()
    """The names of `RangeIndex` levels. These are recorded only in the footer and have no column.
    """


@lru_cache(maxsize=256)
def stored_index(value: bytes) -> StoredIndex:
    """Parse the DataFrame index from `value`, the pandas metadata in a Parquet footer.

    If the metadata is invalid, the result has no levels.
    """
    try:
        levels = json.loads(value)["index_columns"]
        columns = [level for level in levels if isinstance(level, str)]
        ranges = [str(level["name"] or "") for level in levels if not isinstance(level, str)]
    except (ValueError, TypeError, KeyError, RecursionError):
        return StoredIndex()
    return StoredIndex(
        tuple(name for name in columns if _UNNAMED.fullmatch(name)),
        tuple(name for name in columns if not _UNNAMED.fullmatch(name)),
        tuple(name for name in ranges if name and not _UNNAMED.fullmatch(name)),
    )
