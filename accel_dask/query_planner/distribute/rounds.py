"""Writes the inputs of one run of a distributed statement, and arranges them in rounds.

Between two rounds, the coordinator computes small tables, called *steps*, from what it has received
so far. The parts of a later round can read them.
"""

# ruff: noqa: S608 - SQL is built from generated names
from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final

from msgspec.structs import replace

from accel_dask.model.counted import counted
from accel_dask.model.ids import ShardId
from accel_dask.model.routing import ExecutorRoute
from accel_dask.model.serving.ticket import EpochToken
from accel_dask.query_planner.distribute.exchanges import Exchange
from accel_dask.query_planner.distribute.templates import Run, Template
from accel_dask.query_planner.distribute.thresholds import Tables, Thresholds
from accel_dask.query_planner.distribute.top_groups import BestGroups, FirstGroups, Selection
from accel_dask.query_planner.physical import kind_at
from accel_dask.query_planner.plan import Part, PartInput, PlanContext, PlannedStep, SpreadRoute
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.printers.duckdb import number_parameters

_MAX_LOCAL_PART_ROWS: Final = 20_000
"""The largest LIMIT for which the coordinator reads its own shards as a separate part.

The coordinator stops waiting for the parts as soon as they have returned enough rows for the LIMIT.
If its own shards are a part too, they may supply all the rows, and the statement can finish without
waiting for other executors.
"""
_FIRST_ROUND_ROWS: Final = 2000
"""The usual number of groups that a part sends in the first round of a threshold algorithm.

It is far more than most queries return, so that one round is enough for skewed data.
"""
_GROUP_BYTES: Final = 512
"""A generous size of one group's partial results."""
_SHARE_OF_LIMIT: Final = 8
"""The factor by which a transfer must stay below a gather limit in order to count as small."""

Remote = list[tuple[tuple[ExecutorRoute, ...], Mapping[int, Sequence[ShardId]]]]
"""For each part, the executors that can run it and its shards by the index of their scan."""


class Rounds:
    """Collects the inputs and steps of one run. Exchanges must be added in their compiled order."""

    def __init__(
        self, run: Run, route: SpreadRoute, context: PlanContext, free_names: Iterator[str]
    ) -> None:
        """Take the coordinator's `run`, and names that the statement does not use."""
        self._results: list[str] = []
        self._run = replace(run, exchanges=self._results)
        self._coordinator, self._quota, self._free_names = (
            route.coordinator,
            context.quota,
            free_names,
        )
        self._tables: set[int] = set()
        """The indexes of the scans that the coordinator reads itself."""
        self._known: dict[Hashable, str] = {}
        self.inputs: Final[list[PartInput]] = []
        self.steps: Final[list[PlannedStep]] = []

    def local_sql(self, template: Template) -> str:
        """Return the SQL of a query that the coordinator runs itself."""
        self._tables |= template.tables
        return template.fill(self._run)

    def tokens(self) -> tuple[EpochToken, ...]:
        """Return the tokens for all results of `local_sql`."""
        return _tokens(self._run, frozenset(self._tables))

    def add(self, exchange: Exchange, remote: Remote) -> None:
        """Plan the transfer of `exchange`, of which other executors run the parts `remote`."""
        own = {table: self._run.shards[table] for table in exchange.tables}
        local: Remote = [((self._coordinator,), own)] if any(own.values()) else []
        selection, places = exchange.selection, [*local, *remote]
        if selection is None or not self._has_many_groups(selection, remote):
            rows = self._all_rows(exchange, local, remote)
        elif isinstance(selection.needed, FirstGroups):
            rows = self._first_groups(exchange, selection.needed, places)
        else:
            rows = self._best_groups(exchange, selection, selection.needed, places)
        self._results.append(rows)

    def _has_many_groups(self, selection: Selection, remote: Remote) -> bool:
        """Return whether the groups might be so many that it pays to omit some."""
        quota, scans = self._quota, self._run.scans
        if (selection.needed.rows or 1) * (len(remote) + 1) * 2 > quota.max_gather_rows:
            return False
        few = min(quota.max_gather_rows // _SHARE_OF_LIMIT, quota.max_gather_bytes // _GROUP_BYTES)
        if (rows := row_count(scans, remote)) is not None and rows <= few:
            return False
        if selection.key_columns is None or not selection.has_row_per_group:
            return True
        # The statistics describe one shard, and each of the others can have different values.
        groups = math.prod(_distinct_values(scans[at], name) for at, name in selection.key_columns)
        return groups * sum(len(own) for _, tables in remote for own in tables.values()) > few

    def _all_rows(self, exchange: Exchange, local: Remote, remote: Remote) -> str:
        enough, places = exchange.enough_rows, remote
        max_rows = min(_MAX_LOCAL_PART_ROWS, self._quota.max_gather_rows // (len(remote) + 1))
        if enough is not None and enough <= max_rows:
            local, places = [], [*local, *remote]
        parts = self._parts(exchange.part, places)
        # Identical queries run only once.
        key = (enough, *((part.sql, part.parameters) for part in parts))
        if key not in self._known:
            name = self._known[key] = next(self._free_names)
            rows = row_count(self._run.scans, places) if exchange.has_table_rows else None
            source = self._input(name, exchange, exchange.kind, parts)
            self.inputs.append(replace(source, rows=rows, enough_rows=enough))
        received = f'SELECT {exchange.columns} FROM "{self._known[key]}"'
        return f"{self.local_sql(exchange.local)} UNION ALL {received}" if local else received

    def _first_groups(self, exchange: Exchange, needed: FirstGroups, places: Remote) -> str:
        """Fetch the first groups of each part, among which the first groups of all are complete."""
        ranked = f"QUALIFY dense_rank() OVER (ORDER BY {needed.order}) <= {needed.rows}"
        first = f"ORDER BY {needed.order} LIMIT {needed.rows}" if needed.is_unique else ranked
        parts = self._parts(exchange.part, places, lambda sql, _: f"SELECT * FROM ({sql}) {first}")
        name = next(self._free_names)
        self.inputs.append(
            self._input(name, exchange, f"{exchange.kind} of the first groups", parts)
        )
        return f'SELECT {exchange.columns} FROM (SELECT * FROM "{name}" {ranked})'

    def _best_groups(
        self, exchange: Exchange, selection: Selection, goal: BestGroups, places: Remote
    ) -> str:
        slack, least = selection.slack.fill(self._run), selection.least.fill(self._run)
        goal = goal._replace(slack=slack, least=least)
        tables = Tables(*islice(self._free_names, len(Tables._fields)))
        share = self._quota.max_gather_rows // (2 * _SHARE_OF_LIMIT * len(places))
        first_rows = max(2 * (goal.rows or 1), min(_FIRST_ROUND_ROWS, share))
        has_partials, scored = selection.has_row_per_group, selection.scored
        sql = Thresholds(goal, selection.key_count, has_partials, tables, len(places), first_rows)
        self._run = replace(self._run, candidates=tables.candidates)
        kind = exchange.kind if has_partials else "scores"
        first = self._input(
            tables.first,
            exchange,
            f"{kind} of the best {first_rows:,} groups",
            self._parts(scored, places, sql.first_part),
        )
        second = self._input(
            tables.second,
            exchange,
            f"{kind} of the groups above the cutoffs",
            self._parts(scored, places, sql.second_part),
        )
        third = self._input(
            tables.third,
            exchange,
            f"{exchange.kind} of the missing candidates",
            self._parts(selection.wanted, places, sql.third_part),
        )
        self.inputs.extend([
            first,
            replace(second, round=first.round + 1, divided=tables.cutoffs, like=tables.first),
            replace(
                third,
                round=first.round + 2,
                divided=tables.candidates,
                like=tables.first if has_partials else "",
            ),
        ])  # fmt: skip
        self._add_step(tables.cutoffs, sql.cutoffs(), first.round, "lower cutoffs, if needed")
        self._add_step(tables.candidates, sql.candidates(), first.round + 1, "candidates")
        return sql.rows(exchange.columns)

    def _add_step(self, name: str, marked_sql: str, round_: int, because: str) -> None:
        sql, parameters = number_parameters(marked_sql)
        self.steps.append(
            PlannedStep(name=name, sql=sql, parameters=parameters, round=round_, because=because)
        )

    def _parts(
        self, template: Template, places: Remote, wrap: Callable[[str, int], str] | None = None
    ) -> tuple[Part, ...]:
        """Return a part for each of `places`. `wrap` receives a part's SQL and its number."""
        parts = []
        for number, (executors, shards) in enumerate(places):
            own = [shards.get(table, local) for table, local in enumerate(self._run.shards)]
            filled = template.fill(run := replace(self._run, shards=own))
            sql, parameters = number_parameters(wrap(filled, number) if wrap else filled)
            parts.append(
                Part(
                    kind=kind_at(executors),
                    sql=sql,
                    tokens=_tokens(run, template.tables),
                    parameters=parameters,
                    candidates=executors,
                    is_own=wrap is not None and executors[0] is self._coordinator,
                )
            )
        return tuple(parts)

    def _input(
        self, name: str, exchange: Exchange, kind: str, parts: tuple[Part, ...]
    ) -> PartInput:
        senders = counted(len({part.candidates[0].address for part in parts}), "executor")
        reason = exchange.reason and f", because {exchange.reason}"
        datasets = dict.fromkeys(str(self._run.scans[n].route.dataset_id) for n in exchange.tables)
        return PartInput(
            name=name,
            parts=parts,
            max_rows=self._quota.max_gather_rows,
            max_bytes=self._quota.max_gather_bytes,
            rows=None,
            because=f"{name}: {kind} of {', '.join(datasets)}{reason} from {senders}",
        )


def row_count(scans: Sequence[Scan], remote: Remote) -> int | None:
    """Return the number of rows in the shards of all parts, or None if it is unknown."""
    counts = [
        shard.rows
        for _, tables in remote
        for table, shards in tables.items()
        for shard in scans[table].attachments.values()
        if shard.shard_id in shards
    ]
    return None if None in counts else sum(filter(None, counts))


def _distinct_values(scan: Scan, name: str) -> float:
    """Estimate the number of distinct values that a column has in one shard."""
    counts = zip(scan.route.columns, scan.route.distinct_values, strict=False)
    return next((count for column, count in counts if column.name == name and count), math.inf)


def _tokens(run: Run, tables: frozenset[int]) -> tuple[EpochToken, ...]:
    """Omit the tables of which the executor reads nothing, because it may lack their epochs."""
    return run.tokens([table for table in tables if run.shards[table]])
