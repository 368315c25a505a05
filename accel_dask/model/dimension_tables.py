"""Looks up the dimension tables whose attributes a dataset's rollups store."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.attributes import MAX_SHARDS, joins_of
from accel_dask.model.datasets.dataset import DimensionTable, Rollup
from accel_dask.model.ids import DatasetId, TenantId, WorkerId


def dimension_table(view: ClusterView, dataset: DatasetId) -> DimensionTable | None:
    """Return the serving epoch of `dataset`, or None if there is none or it is too large."""
    epoch = view.serving_epoch(dataset)
    if epoch is None or len(epoch.shards) > MAX_SHARDS:
        return None
    shards = tuple(shard.shard_id for shard in epoch.shards)
    return DimensionTable(name=dataset.name, columns=epoch.columns, shards=shards)


def with_tables(view: ClusterView, tenant: TenantId, rollup: Rollup) -> Rollup:
    """Return `rollup` with those of its dimension tables that are being served."""
    return with_found_tables(rollup, lambda name: dimension_table(view, DatasetId(tenant, name)))


def with_found_tables(rollup: Rollup, find: Callable[[str], DimensionTable | None]) -> Rollup:
    """Return `rollup` with those of its dimension tables that `find` returns by their names."""
    names = dict.fromkeys(join.table for join in joins_of(rollup.dimensions))
    return replace(rollup, tables=tuple(filter(None, map(find, names)))) if names else rollup


def hosts_with(
    view: ClusterView, tenant: TenantId, tables: Iterable[str], hosts: Iterable[WorkerId]
) -> tuple[WorkerId, ...]:
    """Return those `hosts` on which all shards of the serving epochs of `tables` are placed."""
    found = tuple(hosts)
    for name in tables:
        serving = view.serving(DatasetId(tenant, name))
        placement = serving and view.placement(DatasetId(tenant, name), serving.epoch)
        groups = placement.groups if placement else [()]
        found = tuple(host for host in found if all(host in group for group in groups))
    return found
