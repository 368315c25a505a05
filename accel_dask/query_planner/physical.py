"""Writes the FROM items that read shards, and the tokens that grant access to those shards."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, ShardId
from accel_dask.model.names import quoted
from accel_dask.model.routing import DatasetRoute, ExecutorRoute
from accel_dask.model.serving.ticket import EpochToken, shard_relation
from accel_dask.query_planner.plan import FragmentKind
from accel_dask.sql.bind.scans import EdgeBucket, Edges, Scan


def relation_of(
    route: DatasetRoute,
    shards: Sequence[ShardId],
    columns: Sequence[Column] | None = None,
) -> str:
    """Return the SQL for a FROM item that contains the rows of all `shards`.

    Pass `columns` to select only those columns. DuckDB otherwise spends time resolving every column
    of every shard.
    """
    if len(shards) == 1:
        return shard_relation(shards[0], route.table)
    selected = ", ".join(quoted(column.name) for column in columns or route.columns)
    sources = [shard_relation(shard, route.table) for shard in shards]
    if not sources:
        return f"({_no_rows(columns or route.columns)})"
    selects = (f"SELECT {selected} FROM {source}" for source in sources)  # noqa: S608 - quoted names
    return f"({' UNION ALL '.join(selects)})"


def scan_relation(
    scan: Scan, shards: Sequence[ShardId], columns: Sequence[Column] | None = None
) -> str:
    """Return the SQL for a FROM item that reads `scan`, restricted to `shards`.

    Unlike `relation_of`, this function includes a rollup's edges. An edge is a time bucket that the
    query selects only in part. It must therefore be read from the dataset's rows instead of the
    rollup. Parameters in an edge's bounds are written as temporary markers; see `parameter_edits`.
    """
    if scan.edges is None:
        return relation_of(scan.route, shards, columns)
    names, wanted = [column.name for column in columns or scan.route.columns], set(shards)
    selects = []
    for index in scan.shards:
        buckets = [bucket for bucket in scan.edges.buckets if index in bucket.shards]
        if (shard := scan.route.shards[index].shard_id) in wanted:
            source = shard_relation(shard, scan.route.table)
            if others := " AND ".join(filter(None, map(_outside, buckets))):
                source += f" WHERE {others}"
            selects.append(f"SELECT {', '.join(map(quoted, names))} FROM {source}")  # noqa: S608 - quoted names
        if buckets and (shard := scan.edges.route.shards[index].shard_id) in wanted:
            # One condition for all edges is cheaper than one table reference for each edge.
            source = f"{shard_relation(shard)} WHERE {' OR '.join(map(_inside, buckets))}"
            selects.append(_edge_select(scan.edges, names, source))
    return f"({' UNION ALL '.join(selects) or _no_rows(columns or scan.route.columns)})"


def _inside(bucket: EdgeBucket) -> str:
    column = quoted(bucket.column)
    return f"{column} >= {bucket.start} AND {column} < {bucket.end}"


def _outside(bucket: EdgeBucket) -> str:
    """Return a condition that excludes `bucket` from a rollup.

    Return '' if the query's WHERE clause already excludes the bucket.
    """
    if bucket.is_lower is None:
        return f"({_inside(bucket)}) IS NOT TRUE"
    return "" if bucket.is_lower else f"{quoted(bucket.column)} < {bucket.start}"


def _edge_select(edges: Edges, names: Sequence[str], source: str) -> str:
    """Return a SELECT that computes the rollup columns `names` from the dataset rows in `source`.

    The SELECT does not group the rows, because the outer query aggregates them anyway. It does not
    truncate times either, so the query's conditions apply to each row's exact time.
    """
    items = (
        f"{edges.measures[name]} AS {quoted(name)}" if name in edges.measures else quoted(name)
        for name in names
    )
    return f"SELECT {', '.join(items)} FROM {source}"  # noqa: S608 - quoted names


def _no_rows(columns: Sequence[Column]) -> str:
    selected = ", ".join(
        f"CAST(NULL AS {column.type}) AS {quoted(column.name)}" for column in columns
    )
    return f"SELECT {selected} WHERE false"


def kind_at(executors: Sequence[ExecutorRoute]) -> FragmentKind:
    """Return COLD if the first of `executors` reads source files, and HOT otherwise."""
    return FragmentKind.COLD if executors and executors[0].is_cold else FragmentKind.HOT


def shard_ids(scan: Scan) -> list[ShardId]:
    """Return the IDs of the shards that `scan` reads, including those of its edges."""
    if scan.edges is not None:
        return [attachment.shard_id for attachment in scan.attachments]
    return [scan.route.shards[index].shard_id for index in scan.shards]


def tokens_of(reads: Iterable[tuple[DatasetRoute, Iterable[ShardId]]]) -> tuple[EpochToken, ...]:
    """Return one `EpochToken` per dataset. Each token lists the epoch and the shards to read."""
    shards: dict[DatasetId, set[ShardId]] = {}
    routes: dict[DatasetId, DatasetRoute] = {}
    for route, ids in reads:
        routes[route.dataset_id] = route
        shards.setdefault(route.dataset_id, set()).update(ids)
    return tuple(
        EpochToken(
            dataset=dataset.name,
            epoch=routes[dataset].epoch,
            shards=tuple(sorted(shards[dataset])),
        )
        for dataset in sorted(shards)
    )
