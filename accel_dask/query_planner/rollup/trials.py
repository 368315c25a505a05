"""Finds out whether a statement would read a rollup that does not exist yet.

The statement is planned again on routes that have the rollup, with an estimated number of rows. All
of the planner's rules therefore apply. The resulting plan must not be run.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import replace

from accel_dask.errors import AccelError
from accel_dask.model.datasets.dataset import DimensionTable, Rollup
from accel_dask.model.datasets.rollup import resolve_rollups
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.datasets.time_grains import GRAIN_SECONDS
from accel_dask.model.dimension_tables import with_found_tables
from accel_dask.model.ids import DatasetId
from accel_dask.model.rollup_workload import RollupRequirement
from accel_dask.model.routing import DatasetRoute, ExecutorRoute
from accel_dask.model.serving.executor import Attachment
from accel_dask.query_planner.plan import Miss, QueryPlan
from accel_dask.query_planner.prune.outliers import typical_range
from accel_dask.query_planner.rollup.stored import rollups_of
from accel_dask.sql.constants import SECOND
from accel_dask.sql.types import Type

Replan = Callable[[Mapping[DatasetId, DatasetRoute]], QueryPlan]
"""Plans a statement again, with the given routes in place of the current ones."""


def refusal_of(
    plan: QueryPlan, number: int, route: DatasetRoute, rollup: Rollup, share: float, replan: Replan
) -> Miss | None:
    """Return why the table with the index `number` would not read `rollup`, if there is a reason.

    `route` is the route of that table. The rollup has the fraction `share` of its rows.
    """
    tables = {one.dataset_id.name: table_of(one) for one in plan.routes}
    counts = tuple((math.ceil(share * (shard.rows or 0)),) for shard in route.shards)
    try:
        joined = with_found_tables(route.dataset_id.name, rollup, tables.get)
        rollups = resolve_rollups(route.dataset_id, [joined], route.columns)
        route = replace(route, rollups=rollups, rollup_rows=counts)
        hosts = {one.address: _with_files(one, route) for one in route.executors}
        routes = {
            one.dataset_id: replace(
                one, executors=tuple(hosts.get(host.address, host) for host in one.executors)
            )
            for one in (*plan.routes, route)
        }
        return replan(routes).misses.get(number)
    except AccelError:  # For example, the statement exceeds a limit because of another table.
        return None


def _with_files(executor: ExecutorRoute, route: DatasetRoute) -> ExecutorRoute:
    """Attach the files of the only rollup of `route` for the executor's shards and cold shards."""
    (files,) = rollups_of(route).files
    name, epoch = route.dataset_id.name, route.epoch
    added = {
        Attachment(name, epoch, file.shard_id)
        for shard, file in zip(route.shards, files.route.shards, strict=True)
        if shard.shard_id in route.cold_shards
        or Attachment(name, epoch, shard.shard_id) in executor.attachments
    }
    return replace(executor, attachments=executor.attachments | added)


def estimated_share(route: DatasetRoute, required: RollupRequirement) -> float:
    """Estimate the rows of a rollup with `required`, as a fraction of the dataset's rows.

    Columns count as independent, except that times determine each other, and that the key of a
    subquery determines the rest. A dimension without statistics adds no rows, unless it is a
    timestamp, so that a rollup is suggested in case of doubt.
    """
    sizes = [shard.rows or 0 for shard in route.shards]
    if not (rows := max(sizes, default=0)):
        return 0.0
    grains = {one.column: one.grain for one in required.dimensions}
    times, others = [1.0], [1.0]
    for index, column in enumerate(route.columns):
        if column.name not in grains:
            continue
        known = route.distinct_of(column.name)
        if grain := grains[column.name]:
            first, last = typical_range(route, index, [sizes.index(rows)]) or (0, 0)
            count = min(known or rows, (last - first) / SECOND / GRAIN_SECONDS[grain] + 1)
        else:
            count = known or (rows if is_timestamp(column) else 1)
        (times if grain or Type.of(column.type).is_time else others).append(count)
    groups = max(*times, *others) if required.keys else max(times) * math.prod(others)
    return min(1.0, groups / rows)


def is_timestamp(column: Column) -> bool:
    return column.type.startswith("TIMESTAMP")


def table_of(route: DatasetRoute) -> DimensionTable:
    """Return `route` as a table that a rollup can join."""
    shards = tuple(shard.shard_id for shard in route.shards)
    return DimensionTable(name=route.dataset_id.name, columns=route.columns, shards=shards)
