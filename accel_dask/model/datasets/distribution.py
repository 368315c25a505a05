"""Hash distribution, which places the rows of a dataset by the value of one column."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from accel_dask.model.ids import ShardId
from accel_dask.sql.types import BLOB, UUID, VARCHAR, Kind, Type

ICEBERG_BUCKET: Final = "iceberg-bucket/1"
"""Iceberg's bucket transform: the 32-bit Murmur3 hash of a value, modulo the number of buckets."""
NULL_BUCKET: Final = 0
"""The bucket of the rows whose key is NULL."""
DEFAULT_BUCKETS: Final = 16
"""The default does not depend on the cluster, because only equal counts are colocated."""
MAX_BUCKETS: Final = 256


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


def key_family(kind: Type) -> str | None:
    """Return the `Distribution.family` of a type, or None if it cannot be a distribution key."""
    match kind.kind:
        # DuckDB compares a UHUGEINT with a signed integer as DOUBLE, which rounds both.
        case Kind.INTEGER if kind.name != "UHUGEINT":
            return "integer"
        case Kind.DECIMAL:
            return f"decimal({kind.scale})"
        case Kind.DATE | Kind.TIMESTAMP | Kind.TIMESTAMPTZ:
            return kind.kind.name.lower()
        case Kind.ENUM:
            return "string"
        case _:
            return {VARCHAR: "string", UUID: "uuid", BLOB: "blob"}.get(kind)


def bucket_shard_id(group: ShardId, bucket: int) -> ShardId:
    """Return the ID of the shard with one bucket of a group of files.

    `group` is the ID of the group's load task, or of any of the group's shards.
    """
    return ShardId(f"{bucket:02x}{group[2:]}")
