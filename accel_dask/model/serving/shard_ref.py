"""A reference to one shard of one epoch. Dask tasks use it to query a single shard."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ShardRef:
    """Identifies a shard within a cluster."""

    tenant: str
    dataset: str
    epoch: int
    shard_id: str

    def __str__(self) -> str:
        return f"{self.dataset}@{self.epoch}/{self.shard_id}"
