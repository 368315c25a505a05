"""Looks up the tables from which a dataset's rollups take attributes and dictionaries."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.attributes import MAX_SHARDS
from accel_dask.model.datasets.dataset import DimensionTable, Rollup
from accel_dask.model.datasets.measures.bitmaps import MAX_DICTIONARY_SHARDS, with_dictionary
from accel_dask.model.datasets.rollup import joins_in
from accel_dask.model.ids import DatasetId, TenantId, WorkerId


def dimension_table(view: ClusterView, fact: DatasetId, name: str) -> DimensionTable | None:
    """Return the serving epoch of the table `name`, if the rollups of `fact` can read it."""
    epoch = view.serving_epoch(DatasetId(fact.tenant, name))
    limit = MAX_DICTIONARY_SHARDS if name == fact.name else MAX_SHARDS
    if epoch is None or len(epoch.shards) > limit:
        return None
    shards = tuple(shard.shard_id for shard in epoch.shards)
    return DimensionTable(
        name=name, columns=epoch.columns, shards=shards, rows_digest=epoch.rows_digest
    )


def dependencies(dataset: str, rollup: Rollup) -> dict[str, str]:
    """Map each join and each bitmap with a dictionary in `rollup` to the table that it reads."""
    joins = {text: join.table for text, join in joins_in(rollup).items()}
    return joins | dict.fromkeys(with_dictionary(rollup.measures), dataset)


def with_tables(view: ClusterView, dataset: DatasetId, rollup: Rollup) -> Rollup:
    """Return the rollup of `dataset` with those of its tables that are being served."""
    return with_found_tables(dataset.name, rollup, partial(dimension_table, view, dataset))


def with_found_tables(
    dataset: str, rollup: Rollup, find: Callable[[str], DimensionTable | None]
) -> Rollup:
    """Return the rollup of `dataset` with those of its tables that `find` returns by name."""
    names = dict.fromkeys(dependencies(dataset, rollup).values())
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
