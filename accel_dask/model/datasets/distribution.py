"""Hash distribution, which places the rows of a dataset by the value of one column."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

ICEBERG_BUCKET: Final = "iceberg-bucket/1"
"""Iceberg's bucket transform: the 32-bit Murmur3 hash of a value, modulo the number of buckets."""
NULL_BUCKET: Final = 0
"""The bucket of the rows whose key is NULL."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Distribution:
    """How the rows of one epoch are divided into buckets. Each shard has rows of one bucket."""

    column: str
    """The name of the distribution key, spelled as in the epoch's columns."""
    buckets: int
    family: str
    """The family of the key's type, such as `integer` for integers of every width.

    Two values of one family have the same hash if DuckDB considers them equal.
    """
    function: str = ICEBERG_BUCKET

    @property
    def colocation_group(self) -> str:
        """A value that two distributions share if they put equal keys into the same bucket."""
        return f"{self.function}/{self.family}/{self.buckets}"
