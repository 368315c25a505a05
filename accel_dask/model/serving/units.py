"""Placement units: the sets of shards that are placed on the same hosts, and that move together.

A unit is one of three things:

- all of a tenant's datasets with `spread=together`;
- one bucket of all of a tenant's spread datasets that have the same colocation group;
- one shard of any other dataset.

A unit covers all epochs of its datasets. If the datasets have different numbers of replicas, those
with fewer replicas use a subset of the others' hosts, so that one host has the whole unit.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from accel_dask.model.datasets.dataset import Spread
from accel_dask.model.datasets.distribution import Distribution
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.ids import ShardId


class UnitId(NamedTuple):
    """The name of a placement unit within its tenant."""

    group: str
    """A colocation group or a dataset's name. A group's units are balanced across the hosts."""
    part: str
    """A bucket's number or a shard's ID."""


TOGETHER: Final = UnitId("", "")
"""The unit of all datasets with `spread=together`."""


def shared_group(spread: Spread | None, distribution: Distribution | None) -> str | None:
    """Return the group of an epoch's units if other datasets can share them, or else None."""
    if spread is Spread.TOGETHER:
        return TOGETHER.group
    return distribution.colocation_group if distribution and spread is Spread.SPREAD else None


def units_of(
    dataset: str, spread: Spread, distribution: Distribution | None, shards: Iterable[ShardSummary]
) -> dict[ShardId, UnitId]:
    """Return the unit of each of `shards`, which belong to one epoch of the dataset."""
    group = shared_group(spread, distribution)
    if group is None:
        return {shard.shard_id: UnitId(dataset, shard.shard_id) for shard in shards}
    if group == TOGETHER.group:
        return {shard.shard_id: TOGETHER for shard in shards}
    return {shard.shard_id: UnitId(group, str(shard.bucket)) for shard in shards}
