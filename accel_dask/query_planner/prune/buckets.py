"""Finds the shards that can have a given value of a distribution key."""

from __future__ import annotations

from decimal import Decimal
from fractions import Fraction
from uuid import UUID

import mmh3

from accel_dask.model.datasets.distribution import ICEBERG_BUCKET, NULL_BUCKET
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.prune.predicates import ALL_SHARDS
from accel_dask.sql.constants import DAY_MICROSECONDS, Range, Value
from accel_dask.sql.types import Kind, Type


class KeyBuckets:
    """The shards of each bucket of a route."""

    def __init__(self, route: DatasetRoute, kind: Type) -> None:
        assert route.distribution is not None
        self._kind = kind
        self._shards = [0] * route.distribution.buckets
        for index, shard in enumerate(route.shards):
            assert shard.bucket is not None
            self._shards[shard.bucket] |= 1 << index
        self.nulls = self._shards[NULL_BUCKET]
        """The shards that can have NULL keys."""

    def containing(self, constant: Range) -> int:
        """Return the shards that can have a key that equals `constant`; see `ranges_for`."""
        low, high = constant
        if low != high:
            return ALL_SHARDS
        hashed = mmh3.hash(_serialized(self._kind, low))
        return self._shards[(hashed & 0x7FFF_FFFF) % len(self._shards)]


def key_buckets(route: DatasetRoute, column: int) -> KeyBuckets | None:
    """Return the buckets of `route` if the column with this index is its distribution key."""
    by_key, key = route.distribution, route.columns[column]
    if by_key is None or by_key.column != key.name or by_key.function != ICEBERG_BUCKET:
        return None
    return KeyBuckets(route, Type.of(key.type))


def _serialized(kind: Type, value: Value) -> bytes:
    """Return the bytes that Iceberg hashes. A value that no key can equal may have any bytes."""
    if isinstance(value, str):
        return UUID(value).bytes if kind.name == "UUID" else value.encode(errors="replace")
    if kind.kind is Kind.DECIMAL:
        unscaled = int(Fraction(Decimal(value)) * 10**kind.scale)
        return unscaled.to_bytes(max(unscaled, ~unscaled).bit_length() // 8 + 1, signed=True)
    number = int(value) // (DAY_MICROSECONDS if kind.kind is Kind.DATE else 1)
    return (number % 2**64).to_bytes(8, "little")
