"""The record of a shard merge, in which hosts combine several shards into one in the background."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from accel_dask.model.datasets.distribution import bucket_shard_id
from accel_dask.model.ids import DatasetId, Path, ShardId, TenantId, WorkerId


@dataclass(frozen=True, slots=True, kw_only=True)
class Merge:
    """The master's instruction to hosts to merge several shards into one.

    A dataset has at most one merge at a time. The merged shard is not part of any epoch until a new
    epoch includes it. A merge uses only unreserved memory. It is canceled if that memory is needed
    for something else.

    If the dataset has a distribution key, a merge combines groups of files. It then produces one
    shard for each of their buckets; see `hosts`.
    """

    KIND: ClassVar[str] = "merge"

    tenant: TenantId
    dataset: str
    shard_id: ShardId
    """The merged shard, or the merged group of files."""
    parts: tuple[ShardId, ...]
    """The shards that the merged shard replaces."""
    workers: tuple[WorkerId, ...]
    """The hosts that build and store the merged shard."""
    max_file_bytes: int
    """The maximum total size of the merged files on one host."""
    plan_digest: str
    """The SHA-256 hash of the merged shard's load plan. The plan is stored under this hash."""
    buckets: tuple[tuple[int, tuple[WorkerId, ...]], ...] = ()
    """Each bucket of the merged group of files, with those of `workers` that store the bucket."""

    @property
    def hosts(self) -> dict[ShardId, tuple[WorkerId, ...]]:
        """The hosts of each shard that the merge produces."""
        by_bucket = {bucket_shard_id(self.shard_id, n): workers for n, workers in self.buckets}
        return by_bucket or {self.shard_id: self.workers}

    def shards_on(self, worker: WorkerId) -> list[ShardId]:
        """Return the shards that `worker` builds."""
        return [shard_id for shard_id, workers in self.hosts.items() if worker in workers]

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
