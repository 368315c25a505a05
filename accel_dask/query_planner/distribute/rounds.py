"""Writes the inputs of one run of a distributed statement, and arranges them in rounds.

Between two rounds, the coordinator computes small tables, called *steps*, from what it has received
so far. The parts of a later round can read them.
"""

# ruff: noqa: S608 - SQL is built from generated names
from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from msgspec.structs import replace

from accel_dask.model.counted import counted
from accel_dask.model.ids import ShardId
from accel_dask.model.routing import ExecutorRoute
from accel_dask.model.serving.ticket import EpochToken
from accel_dask.query_planner.distribute.exchanges import Distribution, Exchange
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
_FEW_GATHERED_ROWS: Final = 10_000
"""Gathering this many rows takes less time than another round."""
_GROUP_BYTES: Final = 512
"""A generous size of one group's partial results."""
_SHARE_OF_LIMIT: Final = 8
"""The factor by which a transfer must stay below a gather limit in order to count as small."""

Remote = list[tuple[tuple[ExecutorRoute, ...], Mapping[int, Sequence[ShardId]]]]
"""For each part, the executors that can run it and its shards by the index of their scan."""


_Assigned = Sequence[Sequence[Sequence[ShardId]]]
"""For each scan, its shards in each of `SpreadRoute.groups`."""


@dataclass(slots=True)
class _Needs:
    """What the SQL that is being written reads."""

    round: int = -1
    """The last round that must have ended."""
    steps: dict[str, None] = field(default_factory=dict)


class Rounds:
    """The `Transfers` of one run. Each input is put into the earliest possible round."""

    def __init__(
        self,
        compiled: Distribution,
        run: Run,
        remote: _Assigned,
        route: SpreadRoute,
        context: PlanContext,
        free_names: Iterator[str],
    ) -> None:
        """Take the coordinator's `run`, and names that the statement does not use."""
        self._compiled, self._remote, self._route = compiled, remote, route
        self._run, self._free_names = replace(run, transfers=self), free_names
        self._coordinator, quota = route.coordinator, context.quota
        self._quota = quota
        self._few_rows = min(
            quota.max_gather_rows // _SHARE_OF_LIMIT, quota.max_gather_bytes // _GROUP_BYTES
        )
        self.max_keys = self._few_rows // (2 * (len(route.groups) + 1))
        self._tables: set[int] = set()
        """The indexes of the scans that the coordinator reads itself."""
        self._known: dict[Hashable, str] = {}
        """The names of the inputs and steps by their SQL. Identical queries run only once."""
        self._results: dict[Hashable, tuple[str, _Needs]] = {}
        self._needs = _Needs()
        self.inputs: Final[list[PartInput]] = []
        self.steps: Final[list[PlannedStep]] = []

    def final_sql(self) -> str:
        """Plan all inputs and steps, and return the coordinator's final query."""
        for index, exchange in enumerate(self._compiled.exchanges):
            if not exchange.is_optional:
                self.exchange(index)
        return self._local_sql(self._compiled.sql)

    def tokens(self) -> tuple[EpochToken, ...]:
        """Return the tokens for the final query and the steps."""
        return _tokens(self._run, frozenset(self._tables))

    def exchange(self, index: int) -> str:
        return self._once(self._plan_exchange, index)

    def step(self, index: int) -> str:
        name = self._once(self._plan_step, index)
        self._needs.steps[name] = None
        return name

    def is_large(self, table: int) -> bool:
        rows = row_count(self._run.scans, remote_parts([table], self._remote, self._route))
        return rows is None or rows > min(self.max_keys, _FEW_GATHERED_ROWS)

    def _once(self, plan: Callable[[int], str], index: int) -> str:
        """Return the result of `plan`, and make the current SQL wait for its rounds."""
        if (plan, index) not in self._results:
            outer, self._needs = self._needs, _Needs()
            self._results[plan, index] = plan(index), self._needs
            self._needs = outer
        sql, needs = self._results[plan, index]
        self._needs.round = max(self._needs.round, needs.round)
        return sql

    def _local_sql(self, template: Template) -> str:
        self._tables |= template.tables
        return template.fill(self._run)

    def _plan_step(self, index: int) -> str:
        computed = self._compiled.computed[index]
        sql = self._local_sql(computed.sql)
        self._needs.round = max(self._needs.round, 0)
        if sql not in self._known:
            name = self._known[sql] = next(self._free_names)
            self._add_step(name, sql, self._needs.round, computed.kind)
        return self._known[sql]

    def _plan_exchange(self, index: int) -> str:
        exchange = self._compiled.exchanges[index]
        remote = remote_parts(exchange.tables, self._remote, self._route)
        own = {table: self._run.shards[table] for table in exchange.tables}
        local: Remote = [((self._coordinator,), own)] if any(own.values()) else []
        selection, places = exchange.selection, [*local, *remote]
        if not remote:
            return self._local_sql(exchange.local)
        if selection is None or not self._has_many_groups(selection, remote):
            sql, rounds = self._all_rows(exchange, local, remote), 1
        elif isinstance(selection.needed, FirstGroups):
            sql, rounds = self._first_groups(exchange, selection.needed, places), 1
        else:
            sql, rounds = self._best_groups(exchange, selection, selection.needed, places), 3
        self._needs.round += rounds
        return sql

    def _has_many_groups(self, selection: Selection, remote: Remote) -> bool:
        """Return whether the groups might be so many that it pays to omit some."""
        quota, scans = self._quota, self._run.scans
        if (selection.needed.rows or 1) * (len(remote) + 1) * 2 > quota.max_gather_rows:
            return False
        few = self._few_rows
        if (rows := row_count(scans, remote)) is not None and rows <= few:
            return False
        if selection.key_columns is None or not selection.has_row_per_group:
            return True
        # The statistics describe one shard, and each of the others can have different values.
        counts = (scans[at].route.distinct_of(name) for at, name in selection.key_columns)
        groups = math.prod(count or math.inf for count in counts)
        return groups * sum(len(own) for _, tables in remote for own in tables.values()) > few

    def _all_rows(self, exchange: Exchange, local: Remote, remote: Remote) -> str:
        enough, places = exchange.enough_rows, remote
        max_rows = min(_MAX_LOCAL_PART_ROWS, self._quota.max_gather_rows // (len(remote) + 1))
        if enough is not None and enough <= max_rows:
            local, places = [], [*local, *remote]
        parts = self._parts(exchange.part, places)
        key = (enough, *((part.sql, part.parameters) for part in parts))
        if key not in self._known:
            name = self._known[key] = next(self._free_names)
            rows = row_count(self._run.scans, places) if exchange.has_table_rows else None
            source = self._input(name, exchange, exchange.kind, parts)
            self.inputs.append(replace(source, rows=rows, enough_rows=enough))
        received = f'SELECT {exchange.columns} FROM "{self._known[key]}"'
        return f"{self._local_sql(exchange.local)} UNION ALL {received}" if local else received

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
        kind = exchange.kind if has_partials else "scores"
        best = self._parts(scored, places, sql.first_part)
        above = self._parts(scored, places, sql.second_part)
        missing = self._parts(selection.wanted, places, sql.third_part, tables.candidates)
        first = self._input(
            tables.first, exchange, f"{kind} of the best {first_rows:,} groups", best
        )
        second = self._input(
            tables.second, exchange, f"{kind} of the groups above the cutoffs", above
        )
        third = self._input(
            tables.third, exchange, f"{exchange.kind} of the missing candidates", missing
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
        self,
        template: Template,
        places: Remote,
        wrap: Callable[[str, int], str] | None = None,
        candidates: str = "",
    ) -> tuple[Part, ...]:
        """Return a part for each of `places`. `wrap` receives a part's SQL and its number."""
        parts = []
        for number, (executors, shards) in enumerate(places):
            own = [shards.get(table, local) for table, local in enumerate(self._run.shards)]
            filled = template.fill(run := replace(self._run, shards=own, candidates=candidates))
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
            round=self._needs.round + 1,
            reads=tuple(self._needs.steps),
        )


def remote_parts(tables: Sequence[int], remote: _Assigned, route: SpreadRoute) -> Remote:
    """Return the parts with which other executors read the scans that have the indexes `tables`."""
    parts: Remote = [
        (group.executors, {table: remote[table][n] for table in tables})
        for n, group in enumerate(route.groups)
    ]
    return [part for part in parts if any(part[1].values())]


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


def _tokens(run: Run, tables: frozenset[int]) -> tuple[EpochToken, ...]:
    """Omit the tables of which the executor reads nothing, because it may lack their epochs."""
    return run.tokens([table for table in tables if run.shards[table]])
