"""Merges: a shard that hosts build in the background, of several that are served."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from accel_dask.model.ids import DatasetId, Path, ShardId, TenantId, WorkerId


@dataclass(frozen=True, slots=True, kw_only=True)
class Merge:
    """The master's order to merge shards; a dataset has at most one.

    It belongs to no epoch, so refreshes pass it by until one takes the merged shard over. It uses
    memory that is promised to nobody, and is deleted when somebody needs that.
    """

    KIND: ClassVar[str] = "merge"

    tenant: TenantId
    dataset: str
    shard_id: ShardId
    """The merged shard."""
    parts: tuple[ShardId, ...]
    """The shards that it replaces."""
    workers: tuple[WorkerId, ...]
    """Hosts that build and hold it."""
    max_file_bytes: int
    plan_digest: str
    """SHA-256 of the blob of a load plan whose only task is the merged shard."""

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
