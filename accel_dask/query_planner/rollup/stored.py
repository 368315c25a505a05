"""Finds out where a dataset's rollups are stored, and whether a query can read them."""

from __future__ import annotations

from dataclasses import replace

from accel_dask.model.datasets.rollup import RollupTable
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.serving.executor import Attachment
from accel_dask.query_planner.plan import PlanContext, Scan

_MAX_VALUE_BYTES = 16


def is_resident(scan: Scan, context: PlanContext) -> bool:
    """Return whether every shard of the scan is in memory on some executor.

    Executors in `context.avoid` do not count.
    """
    attached = frozenset[Attachment]().union(
        *(
            executor.attachments
            for executor in scan.route.executors
            if not executor.is_cold and executor.address not in context.avoid
        )
    )
    return scan.attachments.keys() <= attached


def rollup_route(scan: Scan, table: RollupTable, number: int) -> DatasetRoute | None:
    """Return a copy of the dataset's route that has the columns and row counts of the rollup.

    Return None if a required shard lacks the rollup, or if the rollup is not smaller than the
    table.
    """
    route = scan.route
    counts = route.rollup_rows
    if len(counts) != len(route.shards) or any(
        len(counts[index]) != len(route.rollups) for index in scan.shards
    ):
        return None
    known = [route.shards[index].rows for index in scan.shards]
    rows = sum(counts[index][number] for index in scan.shards)
    if None not in known and rows >= sum(count or 0 for count in known):
        return None
    width = _MAX_VALUE_BYTES * len(table.columns)
    shards = tuple(
        replace(
            shard,
            rows=count[number] if count else None,
            source_bytes=min(shard.source_bytes, width * count[number]) if count else 0,
            stats=(),
        )
        for shard, count in zip(route.shards, counts, strict=True)
    )
    return replace(route, columns=table.columns, shards=shards, table=table.table)
