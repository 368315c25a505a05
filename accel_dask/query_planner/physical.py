"""Writes the FROM items that read shards, and the tokens that grant access to those shards."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Final

from accel_dask.model.datasets.snapshot import Column, select_nothing
from accel_dask.model.ids import DatasetId, ShardId
from accel_dask.model.names import quoted
from accel_dask.model.routing import DatasetRoute, ExecutorRoute
from accel_dask.model.serving.ticket import EpochToken, shard_relation
from accel_dask.query_planner.plan import FragmentKind
from accel_dask.sql.bind.scans import EdgeBucket, ImpliedRange, Scan
from accel_dask.sql.constants import calendar_day

_NAME: Final = attrgetter("name")
_SHARD_ID: Final = attrgetter("shard_id")


def relation_of(
    route: DatasetRoute,
    shards: Sequence[ShardId],
    columns: Sequence[Column] | None = None,
    implied: ImpliedRange | None = None,
    *,
    hides_others: bool = False,
) -> str:
    """Return the SQL for a FROM item that contains the rows of all `shards` within `implied`.

    Pass `columns` to select only those columns. DuckDB otherwise spends time resolving every column
    of every shard. A single shard keeps its other columns, unless `hides_others` is set.
    """
    if len(shards) == 1 and implied is None and not hides_others:
        return shard_relation(shards[0], route.table)
    if not shards:
        return f"({select_nothing(columns or route.columns)})"
    names, relations = route.derive(_sql_names)
    selected = ", ".join(map(names.__getitem__, map(_NAME, columns or route.columns)))
    select = f"SELECT {selected} FROM "  # noqa: S608 - quoted names
    where = f" WHERE {_within(implied)}" if implied else ""
    sources = f"{where} UNION ALL {select}".join(map(relations.__getitem__, shards))
    return f"({select}{sources}{where})"


def _within(implied: ImpliedRange) -> str:
    column = implied.column
    return " AND ".join(
        f"{quoted(column.name)} {operator} CAST('{calendar_day(at)}' AS {column.type})"
        for operator, at in ((">=", implied.start), ("<", implied.end))
        if at is not None
    )


def _sql_names(route: DatasetRoute) -> tuple[dict[str, str], dict[ShardId, str]]:
    """Return the SQL name of each column and of each shard of `route`."""
    return (
        {column.name: quoted(column.name) for column in route.columns},
        {one.shard_id: shard_relation(one.shard_id, route.table) for one in route.shards},
    )


def scan_relation(
    scan: Scan,
    shards: Sequence[ShardId],
    columns: Sequence[Column] | None = None,
    *,
    hides_others: bool = False,
) -> str:
    """Return the SQL for a FROM item that reads `scan`, restricted to `shards`.

    Unlike `relation_of`, this function includes a rollup's edges. An edge is a time bucket that the
    query selects only in part. It must therefore be read from the dataset's rows instead of the
    rollup. Parameters in an edge's bounds are written as temporary markers; see `parameter_edits`.
    """
    route, edges = scan.route, scan.edges
    if edges is None:
        return relation_of(route, shards, columns, scan.implied, hides_others=hides_others)
    names = {column.name: quoted(column.name) for column in columns or route.columns}
    stored = ", ".join(names.values())
    # The rows of an edge are not grouped, because the outer query aggregates them anyway. Their
    # times are not truncated either, so the query's conditions apply to each row's exact time.
    computed = ", ".join(
        [
            f"{edges.measures[n]} AS {sql}" if n in edges.measures else sql
            for n, sql in names.items()
        ]
    )
    selects, wanted = [], set(shards)
    for index in scan.shards:
        buckets = [b for b in edges.buckets if index in b.shards] if index in edges.shards else []
        if (shard := route.shards[index].shard_id) in wanted:
            source = shard_relation(shard, route.table)
            if others := buckets and " AND ".join(filter(None, map(_outside, buckets))):
                source += f" WHERE {others}"
            selects.append(f"SELECT {stored} FROM {source}")  # noqa: S608 - quoted names
        if buckets and (shard := edges.route.shards[index].shard_id) in wanted:
            # One condition for all edges is cheaper than one table reference for each edge.
            source = edges.source(shard_relation(shard))
            source += f" WHERE {' OR '.join(map(_inside, buckets))}"
            selects.append(f"SELECT {computed} FROM {source}")  # noqa: S608 - quoted names
    return f"({' UNION ALL '.join(selects) or select_nothing(columns or scan.route.columns)})"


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


def kind_at(executors: Sequence[ExecutorRoute]) -> FragmentKind:
    """Return COLD if the first of `executors` reads source files, and HOT otherwise."""
    return FragmentKind.COLD if executors and executors[0].is_cold else FragmentKind.HOT


def shard_ids(scan: Scan) -> list[ShardId]:
    """Return the IDs of the shards that `scan` reads, including those of its edges."""
    return [*map(_SHARD_ID, scan.attachments)]


def joined_reads(scan: Scan, shards: Sequence[ShardId]) -> list[tuple[DatasetRoute, list[ShardId]]]:
    """Return the dimension tables that the edges of `scan` read, if any edge is among `shards`."""
    edges = scan.edges
    if edges is None or not edges.joined:
        return []
    has_edge = any(edges.route.shards[index].shard_id in shards for index in edges.shards)
    return [(route, [*map(_SHARD_ID, route.shards)]) for route in edges.joined if has_edge]


def tokens_of(reads: Iterable[tuple[DatasetRoute, Iterable[ShardId]]]) -> tuple[EpochToken, ...]:
    """Return one `EpochToken` per dataset. Each token lists the epoch and the shards to read."""
    tokens: dict[DatasetId, EpochToken] = {}
    for route, ids in reads:
        dataset = route.dataset_id
        shards = {*ids, *tokens[dataset].shards} if dataset in tokens else ids
        tokens[dataset] = EpochToken(
            dataset=dataset.name, epoch=route.epoch, shards=tuple(sorted(shards))
        )
    return tuple(map(tokens.__getitem__, sorted(tokens)))
