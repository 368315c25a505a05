"""The record of a shard merge, in which hosts combine several shards into one in the background."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from accel_dask.model.ids import DatasetId, Path, ShardId, TenantId, WorkerId


@dataclass(frozen=True, slots=True, kw_only=True)
class Merge:
    """The master's instruction to hosts to merge several shards into one.

    A dataset has at most one merge at a time. The merged shard is not part of any epoch until a new
    epoch includes it. A merge uses only unreserved memory. It is canceled if that memory is needed
    for something else.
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
    """The SHA-256 hash of the merged shard's load plan. The plan is stored under this hash."""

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
