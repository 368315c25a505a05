"""Merges, in which hosts combine several served shards into one in the background."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from accel_dask.model.ids import DatasetId, Path, ShardId, TenantId, WorkerId


@dataclass(frozen=True, slots=True, kw_only=True)
class Merge:
    """The master's order to merge shards. A dataset has at most one.

    A merge belongs to no epoch, so refreshes ignore it until one of them adopts the merged shard.
    It uses only unreserved memory, and is deleted when that memory is needed.
    """

    KIND: ClassVar[str] = "merge"

    tenant: TenantId
    dataset: str
    shard_id: ShardId
    """The merged shard."""
    parts: tuple[ShardId, ...]
    """The shards that the merged shard replaces."""
    workers: tuple[WorkerId, ...]
    """The hosts that build and store the merged shard."""
    max_file_bytes: int
    plan_digest: str
    """The SHA-256 hash of a stored load plan whose only task is the merged shard."""

    @property
    def dataset_id(self) -> DatasetId:
        return DatasetId(self.tenant, self.dataset)

    @property
    def path(self) -> Path:
        return merge_path(self.dataset_id)

    def __str__(self) -> str:
        return f"the merge of {len(self.parts)} shards of {self.dataset_id}"


def merge_path(dataset: DatasetId) -> Path:
    return (Merge.KIND, dataset.tenant, dataset.name)
