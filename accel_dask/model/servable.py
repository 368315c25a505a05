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
    """Return the datasets in which at least one shard has no reachable executor."""
    routes = table.datasets.items()
    found = (key for key, route in routes if route.missing_because or unreachable_shards(route))
    return tuple(islice(found, MAX_UNSERVABLE))


def unreachable_shards(route: DatasetRoute) -> set[Attachment]:
    """Return the shards of `route` that are not on any reachable executor.

    If all of the route's executors are reachable, return an empty set without checking the shards.
    """
    reachable = [executor for executor in route.executors if not executor.is_unreachable]
    if len(reachable) == len(route.executors):
        return set()
    needed = (Attachment(route.dataset_id.name, route.epoch, s.shard_id) for s in route.shards)
    return {shard for shard in needed if not any(shard in one.attachments for one in reachable)}
