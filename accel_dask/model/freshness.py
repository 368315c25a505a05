"""How long a dataset has been behind its source, against its `max_staleness`. Pure.

A dataset is stale from the first notice of something new until that is served. Data that is a year
old is not stale while its source has nothing newer. The times are from wall clocks of several
machines: they decide weights and warnings, and never whether an epoch fails.
"""

from __future__ import annotations

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.load_plan import LoadOrder
from accel_dask.model.ids import DatasetId


def stale_seconds(view: ClusterView, dataset: DatasetId, now_ns: int) -> float:
    """The age of the oldest notice that no served epoch answers; 0: there is none."""
    epochs = (view.open_epoch(dataset), view.last_failure(dataset))
    times = [epoch.noticed_ns for epoch in epochs if epoch is not None]
    if request := view.publish_request(dataset):
        times.append(request.requested_at_ns)
    declared, poll = view.dataset(dataset), view.polls.get(dataset)
    if declared and declared.poll_seconds and declared.hold is None and poll:
        times.append(poll.failing_since_ns)  # it might have found something
    return max(0, now_ns - min(filter(None, times), default=now_ns)) / 1e9


def urgency(
    view: ClusterView, order: LoadOrder, now_ns: int, loading_seconds: float
) -> float | None:
    """From 0, for a load of what was just noticed, to 1 when half of `max_staleness` has passed:
    the other half is for catching up. Also 1 where queries lack the shard now. None for a
    cold shard on its way into memory, which holds up no data.

    `loading_seconds`: the load's own age, which counts however wrong the clocks are.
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
