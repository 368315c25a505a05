"""Measures how far a dataset lags behind its source, and compares the lag with `max_staleness`.

A dataset is stale from the moment new data is noticed until that data is served. Old data is not
stale if the source has nothing newer. Staleness is computed from the wall clocks of several
machines, which may disagree. It therefore affects only CPU weights and warnings, and never causes
an epoch to fail.
"""

from __future__ import annotations

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.load_plan import LoadOrder
from accel_dask.model.ids import DatasetId


def stale_seconds(view: ClusterView, dataset: DatasetId, now_ns: int) -> float:
    """Return how many seconds the dataset has been behind its source, or 0 if it is up to date.

    The time starts when a change at the source is noticed. If several changes are waiting to be
    served, the oldest one counts.
    """
    epochs = (view.open_epoch(dataset), view.last_failure(dataset))
    times = [epoch.noticed_ns for epoch in epochs if epoch is not None]
    if request := view.publish_request(dataset):
        times.append(request.requested_at_ns)
    declared, poll = view.dataset(dataset), view.polls.get(dataset)
    if declared and declared.poll_seconds and declared.hold is None and poll:
        times.append(poll.failing_since_ns)  # a failed poll may have missed new data
    return max(0, now_ns - min(filter(None, times), default=now_ns)) / 1e9


def urgency(
    view: ClusterView, order: LoadOrder, now_ns: int, loading_seconds: float
) -> float | None:
    """Return the urgency of loading a shard, from 0 to 1.

    Urgency reaches 1 when half of `max_staleness` has passed. The other half is left for finishing
    the load. Urgency is also 1 if the shard belongs to the epoch being served and has no ready
    replica. The result is None for a cold shard that is being moved into memory, because queries
    can already read that shard's data.

    Args:
        loading_seconds: How long the load has been running. The dataset is assumed to be at least
            this stale, even if the machines' clocks disagree.
    """
    key = DatasetId(order.tenant, order.dataset)
    dataset, serving = view.dataset(key), view.serving(key)
    if dataset is None:
        return 0.0
    placement = view.placement(key, order.epoch)
    if placement is not None and order.task.shard_id in placement.warming:
        return None
    is_served = serving is not None and serving.epoch == order.epoch
    if is_served and not view.ready_replicas(order.task.shard_id):
        return 1.0
    waited = max(stale_seconds(view, key, now_ns), loading_seconds)
    return min(1.0, 2 * waited / dataset.max_staleness_seconds)
