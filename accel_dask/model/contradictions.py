"""Collects the known cases in which a source's statistics do not match an epoch's actual rows."""

from __future__ import annotations

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.datasets.measurements import Contradiction, one_per_column


def loaded_contradictions(view: ClusterView, epoch: Epoch) -> tuple[Contradiction, ...]:
    """Return the wrong source statistics that were discovered while the epoch was loading."""
    return one_per_column(
        contradiction
        for shard in epoch.shards
        for replica in view.ready_replicas(shard.shard_id)
        for contradiction in replica.contradictions
    )
