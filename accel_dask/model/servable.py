"""Determines which datasets a gateway cannot serve."""

from __future__ import annotations

from itertools import islice
from typing import Final

from accel_dask.model.ids import DatasetId
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.model.serving.executor import Attachment

MAX_UNSERVABLE: Final = 200
"""The maximum length of `Gateway.unservable`. A list of this length may be incomplete."""


def unservable(table: RoutingTable) -> tuple[DatasetId, ...]:
    """Return the datasets in `table` that have a shard without a reachable executor."""
    found = (key for key, route in table.datasets.items() if not _is_servable(route))
    return tuple(islice(found, MAX_UNSERVABLE))


def _is_servable(route: DatasetRoute) -> bool:
    if route.missing_because:
        return False
    reachable = [executor for executor in route.executors if not executor.is_unreachable]
    if len(reachable) == len(route.executors):
        return True
    needed = (Attachment(route.dataset_id.name, route.epoch, s.shard_id) for s in route.shards)
    return all(any(shard in executor.attachments for executor in reachable) for shard in needed)
