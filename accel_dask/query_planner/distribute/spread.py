"""Plans one run of a statement whose shards are on several executors.

`exchanges` compiles the statement. This module assigns the shards to the executors, checks the
limits on gathered data, and fills in the compiled templates.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from itertools import count
from typing import Final, NamedTuple

from msgspec.structs import replace

from accel_dask.errors import ScanLimit
from accel_dask.model.counted import counted
from accel_dask.model.ids import ShardId
from accel_dask.model.routing import ExecutorRoute
from accel_dask.query_planner.distribute.clauses import partitioning_columns
from accel_dask.query_planner.distribute.disjoint import disjoint_columns
from accel_dask.query_planner.distribute.exchanges import Distribution, Exchange, Layout, distribute
from accel_dask.query_planner.distribute.templates import Run, Template
from accel_dask.query_planner.physical import kind_at
from accel_dask.query_planner.plan import (
    Fragment,
    Part,
    PartInput,
    PlanContext,
    Series,
    SpreadRoute,
)
from accel_dask.query_planner.series import guard_key
from accel_dask.sql.bind.nodes import own_select
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.cache import LockProvider, Memo
from accel_dask.sql.printers.duckdb import number_parameters

_MAX_LAYOUTS: Final = 8
"""The number of layouts for which a statement stays compiled. Most statements have one or two."""
_MAX_LOCAL_PART_ROWS: Final = 20_000
"""The largest LIMIT for which the coordinator reads its own shards as a separate part.

The coordinator stops waiting for the parts as soon as they have returned enough rows for the LIMIT.
If its own shards are a part too, they may supply all the rows, and the statement can finish without
waiting for other executors.
"""

_Remote = list[tuple[tuple[ExecutorRoute, ...], tuple[ShardId, ...]]]


class _Assignment(NamedTuple):
    """The executors that read the shards of one scan."""

    local: tuple[ShardId, ...]
    """The shards that the coordinator's query reads."""
    remote: _Remote
    """The shards of each part, with the executors that can run the part."""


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
            ScanLimit: If the statistics show that the query would gather more data than allowed.
            UnsupportedQuery: If the result depends on the order of the rows.
        """
        scans, quota = run.scans, context.quota
        assignments = [_assign(scan, route) for scan in scans]
        layout = self._layout(scans, assignments, route)
        compiled = self._compiled.get(compiled_key := (layout, guard_key(series)))
        if compiled is None:
            with compile_lock():
                compiled = distribute(self._names, context.tenant, layout, series)
            self._compiled.put(compiled_key, compiled)
        _check_gather_limits(compiled.exchanges, scans, assignments, context)
        run = replace(run, shards=[one.local for one in assignments])
        free_names = (
            name for n in count() if not self._names.parsed.mentions(name := f"input_{n}")
        )
        inputs: dict[Hashable, PartInput] = {}
        unions, tables = [], set(compiled.sql.tables)
        for exchange in compiled.exchanges:
            (local, remote), enough = assignments[exchange.table], exchange.enough_rows
            max_rows = min(_MAX_LOCAL_PART_ROWS, quota.max_gather_rows // (len(remote) + 1))
            if local and enough is not None and enough <= max_rows:
                local, remote = (), [((route.coordinator,), local), *remote]
            parts = tuple(
                _part(exchange.part, _reading(run, exchange.table, shards), executors)
                for executors, shards in remote
            )
            # Identical queries run only once.
            key = (enough, *((part.sql, part.parameters) for part in parts))
            if key not in inputs:
                name = next(free_names)
                inputs[key] = _input(name, exchange, scans[exchange.table], remote, parts, context)
            union = f'SELECT {exchange.columns} FROM "{inputs[key].name}"'  # noqa: S608 - generated names
            if local:
                union = f"{exchange.local.fill(run)} UNION ALL {union}"
                tables |= exchange.local.tables
            unions.append(union)
        sql, parameters = number_parameters(compiled.sql.fill(replace(run, exchanges=unions)))
        return Fragment(
            kind=kind_at((route.coordinator,)),
            sql=sql,
            tokens=run.tokens(tables),
            candidates=(route.coordinator,),
            inputs=tuple(inputs.values()),
            parameters=parameters,
        )

    def _layout(
        self, scans: Sequence[Scan], assignments: list[_Assignment], route: SpreadRoute
    ) -> Layout:
        return Layout(
            is_spread=tuple(bool(one.remote) for one in assignments),
            is_everywhere=tuple(scan.route.dataset_id in route.everywhere for scan in scans),
            disjoint=tuple(
                disjoint_columns(scan.route, [local, *(shards for _, shards in remote)], columns)
                if remote and columns
                else frozenset()
                for scan, (local, remote), columns in zip(
                    scans, assignments, self._partitioning, strict=True
                )
            ),
        )


def _partitioning(scan: Scan, names: Names) -> set[str]:
    """Return the columns of `scan` whose statistics can affect how the statement is distributed."""
    table = scan.reference.node
    select = own_select(table)
    columns = [] if select is None else partitioning_columns(table, SelectScope(select, names))
    return set().union(*columns)


def _assign(scan: Scan, route: SpreadRoute) -> _Assignment:
    attached, shards = route.coordinator.attachments, scan.attachments
    remote: _Remote = []
    for group in route.groups:
        if found := tuple([shard.shard_id for shard in shards if shard in group.shards]):
            remote.append((group.executors, found))
    return _Assignment(tuple([shard.shard_id for shard in shards if shard in attached]), remote)


def _reading(run: Run, table: int, shards: Sequence[ShardId]) -> Run:
    """Return `run` for an executor that reads the given shards of one table."""
    return replace(run, shards=[*run.shards[:table], shards, *run.shards[table + 1 :]])


def _part(template: Template, run: Run, executors: tuple[ExecutorRoute, ...]) -> Part:
    sql, parameters = number_parameters(template.fill(run))
    return Part(
        kind=kind_at(executors),
        sql=sql,
        tokens=run.tokens(template.tables),
        parameters=parameters,
        candidates=executors,
    )


def _input(
    name: str,
    exchange: Exchange,
    scan: Scan,
    remote: _Remote,
    parts: tuple[Part, ...],
    context: PlanContext,
) -> PartInput:
    senders = counted(len({executors[0].address for executors, _ in remote}), "executor")
    reason = exchange.reason and f", because {exchange.reason}"
    return PartInput(
        name=name,
        parts=parts,
        max_rows=context.quota.max_gather_rows,
        max_bytes=context.quota.max_gather_bytes,
        rows=_row_count(scan, remote) if exchange.has_table_rows else None,
        because=f"{name}: {exchange.kind} of {scan.route.dataset_id}{reason} from {senders}",
        enough_rows=exchange.enough_rows,
    )


def _row_count(scan: Scan, remote: _Remote) -> int | None:
    """Return the number of rows in the shards of all parts, or None if it is unknown."""
    rows = {shard.shard_id: shard.rows for shard in scan.attachments.values()}
    counts = [rows[shard] for _, shards in remote for shard in shards]
    return None if None in counts else sum(filter(None, counts))


def _check_gather_limits(
    exchanges: Iterable[Exchange],
    scans: Sequence[Scan],
    assignments: Sequence[_Assignment],
    context: PlanContext,
) -> None:
    """Reject the query if it is certain to exceed `max_gather_rows` or `max_gather_bytes`."""
    limits = context.quota
    gathered: dict[Hashable, tuple[int, int]] = {}
    for exchange in exchanges:
        scan, remote = scans[exchange.table], assignments[exchange.table].remote
        if exchange.row_bytes is None or (rows := _row_count(scan, remote)) is None:
            continue
        # Two references to the same table may share one input, so count its rows only once.
        key = (scan.route.dataset_id, *(shards for _, shards in remote))
        gathered[key] = max(gathered.get(key, (0, 0)), (rows, rows * exchange.row_bytes))
        rows, size = map(sum, zip(*gathered.values(), strict=True))
        if rows > limits.max_gather_rows or size > limits.max_gather_bytes:
            reason = exchange.reason or "the table cannot be aggregated on its executors"
            raise ScanLimit(
                f"The query must gather {rows:,} rows (at least {size:,} bytes) from several "
                f"executors onto one, which exceeds a limit. The limits of tenant {context.tenant} "
                f"are {limits.max_gather_rows:,} rows (max_gather_rows) and "
                f"{limits.max_gather_bytes:,} bytes (max_gather_bytes). The rows of "
                f"{scan.reference.table} are gathered because {reason}. Filter that table, or "
                "aggregate it in a subquery."
            )
