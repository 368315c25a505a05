"""Finds out where a dataset's rollups are stored, and whether a query can read them."""

from __future__ import annotations

from dataclasses import replace

from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.rollup import RollupTable, rollup_key
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.serving.rollups import rollup_shard_id
from accel_dask.query_planner.plan import PlanContext
from accel_dask.sql.bind.scans import Scan

_MAX_VALUE_BYTES = 16


def is_resident(scan: Scan, context: PlanContext) -> bool:
    """Return whether every shard of the scan is in memory on some executor.

    For a scan of a rollup, only the rollup's files must be in memory. The dataset's own shards can
    be cold. Executors that are unreachable or in `context.avoid` do not count.
    """
    return _is_attached(scan.route, scan.shards, context.avoid)


def _is_attached(route: DatasetRoute, indexes: tuple[int, ...], avoid: frozenset[str]) -> bool:
    name, epoch, shards = route.dataset_id.name, route.epoch, route.shards
    # A plain tuple equals the `Attachment` with the same fields, and is much cheaper to create.
    missing = {(name, epoch, shards[index].shard_id) for index in indexes}
    for executor in route.executors:
        if not (executor.is_cold or executor.is_unreachable or executor.address in avoid):
            missing = missing - executor.attachments
    return not missing


def rollup_route(scan: Scan, table: RollupTable, number: int) -> DatasetRoute | None:
    """Return a `DatasetRoute` through which a rollup can be read as if it were a dataset.

    Each file of the rollup appears as a shard, in the same order as the dataset's shards.

    `number` is the rollup's position in `scan.route.rollups`. Return None if a required file is not
    on any executor, or if the rollup is not smaller than the table.
    """
    base = scan.route
    if len(base.rollup_rows) != len(base.shards):
        return None
    route = base.rollup_routes.get(number)
    if route is None:
        route = base.rollup_routes[number] = _route(base, table, number)
    counts = [route.shards[index].rows for index in scan.shards]
    known = [base.shards[index].rows for index in scan.shards]
    if None in counts or not _is_attached(route, scan.shards, frozenset()):
        return None
    is_smaller = None in known or sum(filter(None, counts)) < sum(filter(None, known))
    return route if is_smaller else None


def _route(base: DatasetRoute, table: RollupTable, number: int) -> DatasetRoute:
    key, width = rollup_key(table), _MAX_VALUE_BYTES * len(table.columns)
    counts = (rows[number] if rows else None for rows in base.rollup_rows)
    shards = tuple(
        ShardSummary(
            shard_id=rollup_shard_id(shard.shard_id, key),
            rows=rows,
            source_bytes=min(shard.source_bytes, width * (rows or 0)),
        )
        for shard, rows in zip(base.shards, counts, strict=True)
    )
    return replace(base, columns=table.columns, shards=shards, table=table.table)
