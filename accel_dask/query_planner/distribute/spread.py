"""Plans one run of a statement whose shards are on several executors.

`exchanges` compiles the statement. This module assigns the shards to the executors and checks the
limits on gathered data, and `rounds` fills in the compiled templates.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Sequence
from itertools import chain, count
from typing import Final, NamedTuple

from msgspec.structs import replace

from accel_dask.errors import GatherLimit, NotResident
from accel_dask.model.ids import ShardId
from accel_dask.model.names import folded
from accel_dask.query_planner.distribute.clauses import partitioning_columns
from accel_dask.query_planner.distribute.disjoint import disjoint_columns, may_have_nulls
from accel_dask.query_planner.distribute.exchanges import Distribution, Exchange, Layout, distribute
from accel_dask.query_planner.distribute.partitioning import Placed
from accel_dask.query_planner.distribute.rounds import Rounds, remote_parts, row_count
from accel_dask.query_planner.distribute.templates import Run
from accel_dask.query_planner.physical import kind_at
from accel_dask.query_planner.plan import (
    Fragment,
    PlanContext,
    Series,
    SpreadRoute,
)
from accel_dask.query_planner.series import guard_key
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.cache import LockProvider, Memo
from accel_dask.sql.nodes import own_select
from accel_dask.sql.printers.duckdb import number_parameters

_MAX_LAYOUTS: Final = 8
"""The number of layouts for which a statement stays compiled. Most statements have one or two."""

_Shards = tuple[ShardId, ...]


class _Assignment(NamedTuple):
    """The executors that read the shards of one scan."""

    local: _Shards
    """The shards that the coordinator's query reads."""
    remote: tuple[_Shards, ...]
    """The shards in each of `SpreadRoute.groups`."""


class SpreadQuery:
    """A statement that can run on several executors. Thread-safe."""

    def __init__(self, names: Names) -> None:
        self._names = names
        self._partitioning = [_partitioning(scan, names) for scan in names.scans.values()]
        self._compiled = Memo[Hashable, Distribution](_MAX_LAYOUTS)

    def fragment(
        self,
        run: Run,
        route: SpreadRoute,
        series: Sequence[Series],
        context: PlanContext,
        compile_lock: LockProvider,
    ) -> Fragment:
        """Return the SQL for the coordinator and for the other executors.

        The first run with each `Layout` compiles the statement, inside `compile_lock`.

        Raises:
            GatherLimit: If the statistics show that the query would gather more data than allowed.
            NotResident: Instead of `GatherLimit`, while a bucket is split between executors.
            UnsupportedQuery: If the result depends on the order of the rows.
        """
        scans = run.scans
        assignments = [_assign(scan, route) for scan in scans]
        layout = self._layout(scans, assignments, route)
        compiled = self._compiled.compute(
            (layout, guard_key(series)),
            compile_lock,
            lambda: distribute(self._names, context.tenant, layout, series),
        )
        try:
            _check_gather_limits(compiled.exchanges, scans, assignments, route, context)
        except GatherLimit:
            if route.splits_bucket:
                raise NotResident.of_split_bucket(context.tenant) from None
            raise
        run = replace(run, shards=[one.local for one in assignments])
        free_names = (
            name for n in count() if not self._names.parsed.mentions(name := f"input_{n}")
        )
        remote = [one.remote for one in assignments]
        rounds = Rounds(compiled, run, remote, route, context, free_names)
        sql, parameters = number_parameters(rounds.final_sql())
        return Fragment(
            kind=kind_at((route.coordinator,)),
            sql=sql,
            tokens=rounds.tokens(),
            candidates=(route.coordinator,),
            inputs=tuple(rounds.inputs),
            steps=tuple(rounds.steps),
            splits_bucket=route.splits_bucket,
            parameters=parameters,
        )

    def _layout(
        self, scans: Sequence[Scan], assignments: list[_Assignment], route: SpreadRoute
    ) -> Layout:
        return Layout(
            is_spread=tuple(any(one.remote) for one in assignments),
            is_everywhere=tuple(scan.route.dataset_id in route.everywhere for scan in scans),
            disjoint=tuple(
                disjoint_columns(scan.route, [local, *remote], columns)
                if any(remote) and columns
                else frozenset()
                for scan, (local, remote), columns in zip(
                    scans, assignments, self._partitioning, strict=True
                )
            ),
            keys=tuple(_keys(scans, assignments, route)),
        )


def _keys(
    scans: Sequence[Scan], assignments: Sequence[_Assignment], route: SpreadRoute
) -> Iterator[tuple[str, Placed] | None]:
    """Yield the elements of `Layout.keys`.

    The result relies on this run's assignment, not on the placement, in which buckets can be
    incomplete while hosts fail or shards move.
    """
    known: list[tuple[Hashable, dict[int | None, int]]] = []
    for scan, assignment in zip(scans, assignments, strict=True):
        by_key = scan.route.distribution
        if by_key is None or scan.route.dataset_id in route.everywhere:
            yield None
            continue
        bucket_of = {shard.shard_id: shard.bucket for shard in scan.attachments.values()}
        pairs = {
            (bucket_of[shard], place)
            for place, shards in enumerate((assignment.local, *assignment.remote))
            for shard in shards
        }
        places, group = dict(pairs), by_key.colocation_group
        if len(places) < len(pairs) or None in places:
            yield None
            continue
        agreeing = (
            number
            for number, (other, theirs) in enumerate(known)
            if other == group and all(theirs.get(bucket, at) == at for bucket, at in pairs)
        )
        if (number := next(agreeing, len(known))) == len(known):
            known.append((group, {}))
        known[number][1].update(places)
        has_nulls = may_have_nulls(scan.route, by_key.column)
        yield folded(by_key.column), Placed(number, may_be_null=has_nulls)


def _partitioning(scan: Scan, names: Names) -> set[str]:
    """Return the columns of `scan` whose statistics can affect how the statement is distributed."""
    table = scan.reference.node
    select = own_select(table)
    columns = [] if select is None else partitioning_columns(table, SelectScope(select, names))
    return set().union(*columns)


def _assign(scan: Scan, route: SpreadRoute) -> _Assignment:
    shards = scan.attachments
    remote = [tuple([one.shard_id for one in shards if one in g.shards]) for g in route.groups]
    elsewhere = {*chain(*remote)}
    local = [one.shard_id for one in shards if one.shard_id not in elsewhere]
    return _Assignment(tuple(local), tuple(remote))


def _check_gather_limits(
    exchanges: Iterable[Exchange],
    scans: Sequence[Scan],
    assignments: Sequence[_Assignment],
    route: SpreadRoute,
    context: PlanContext,
) -> None:
    """Reject the query if it is certain to exceed `max_gather_rows` or `max_gather_bytes`."""
    limits, remote = context.quota, [one.remote for one in assignments]
    gathered: dict[Hashable, tuple[int, int]] = {}
    for exchange in exchanges:
        if exchange.row_bytes is None:
            continue
        (table,) = exchange.tables
        scan, rows = scans[table], row_count(scans, remote_parts(exchange.tables, remote, route))
        if rows is None:
            continue
        # Two references to the same table may share one input, so count its rows only once.
        key = (scan.route.dataset_id, *assignments[table].remote)
        gathered[key] = max(gathered.get(key, (0, 0)), (rows, rows * exchange.row_bytes))
        rows, size = map(sum, zip(*gathered.values(), strict=True))
        reason = f"it needs every row of {scan.reference.table}"
        reason += exchange.reason and f" ({exchange.reason})"
        if rows > limits.max_gather_rows:
            raise GatherLimit.of(context.tenant, "rows", limits.max_gather_rows, rows, reason)
        if size > limits.max_gather_bytes:
            raise GatherLimit.of(context.tenant, "bytes", limits.max_gather_bytes, size, reason)
