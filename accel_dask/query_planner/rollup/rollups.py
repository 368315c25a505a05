"""Planner pass 5: rewrites SELECTs to read a matching rollup instead of the table's rows.

The rewritten statement is parsed and validated again. The remaining passes then see the rollup's
columns and row counts in place of the table's.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from typing import Final

from sqlglot import exp

from accel_dask.errors import QueryError
from accel_dask.model.counted import counted
from accel_dask.model.datasets.rollup import RollupTable, rollup_table
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.distribute.set_orders import order_edits
from accel_dask.query_planner.plan import Period, PlanContext, QueryDraft
from accel_dask.query_planner.rewrite import rewritten
from accel_dask.query_planner.rollup.known_matches import KnownMatch, known_match
from accel_dask.query_planner.rollup.match import NoMatch
from accel_dask.query_planner.rollup.periods import Cut, cut_of, limit_sql, rows_in
from accel_dask.query_planner.rollup.stored import is_resident, rollup_route
from accel_dask.query_planner.verdict import rows_of
from accel_dask.sql.bind.nodes import own_select
from accel_dask.sql.bind.scans import EdgeBucket, Edges, Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.lexer.redaction import without_literals
from accel_dask.sql.log_privacy import without_text
from accel_dask.sql.printers.duckdb import SplicedText, numbered_marks, parameter_edits
from accel_dask.sql.tree import Edit, ParsedQuery

_table = lru_cache(maxsize=1000)(rollup_table)
logger = logging.getLogger(__name__)

_MAX_EDGES: Final = 8


@dataclass(frozen=True, slots=True)
class _Chosen:
    """A rollup that matches a SELECT, with the edits that make the SELECT read it."""

    scan: Scan
    table: RollupTable
    rows: int
    edits: tuple[Edit, ...]
    route: DatasetRoute
    edges: Edges | None
    edge_rows: int
    """The estimated number of rows in `edges`."""


class _RowSql(Mapping[str, str]):
    """Maps each measure column of a rollup to its SQL, for `Edges.measures`.

    The SQL is generated on demand, because a query needs only a few measures.
    """

    def __init__(self, table: RollupTable) -> None:
        self._measures = {column.name: measure for measure, column in table.measures}

    def __getitem__(self, name: str) -> str:
        return self._measures[name].row_sql

    def __contains__(self, name: object) -> bool:
        return name in self._measures

    def __iter__(self) -> Iterator[str]:
        return iter(self._measures)

    def __len__(self) -> int:
        return len(self._measures)


class _Periods:
    """Finds a statement's edges: the time buckets that are only partly inside its time range.

    The edges are computed once for each scan, column and grain.
    """

    def __init__(self, parsed: ParsedQuery) -> None:
        self._spell = partial(limit_sql, SplicedText(parsed, parameter_edits(parsed)))
        self._known: dict[tuple[int, str, str], tuple[Period, Cut, int]] = {}
        self._edge_count = 0

    @property
    def examined(self) -> tuple[Period, ...]:
        return tuple(period for period, _, _ in self._known.values() if period.limits)

    def edges(self, match: KnownMatch, scan: Scan, table: RollupTable) -> tuple[Edges | None, int]:
        """Return the dataset rows that `scan` needs in addition to the rollup `table`.

        The result is (edges, estimated row count). An edge is a time bucket that is only partly
        inside the query's time range.

        Raises:
            NoMatch: If reading the edges would not be cheaper than reading all dataset rows in the
                time range.
        """
        buckets, rows = [], 0
        for dimension, column in table.dimensions:
            if not dimension.grain:
                continue
            period, cut, first = self._cut(match, scan, column.name, dimension.grain)
            if cut.is_short:
                raise NoMatch(f"the query's time range contains no whole bucket of {dimension}")
            rows += sum(rows_in(period, edge) for edge in cut.edges)
            buckets += [
                EdgeBucket(
                    column=column.name,
                    start=edge.start,
                    end=edge.end,
                    shards=edge.shards,
                    is_lower=edge.is_lower,
                    number=n,
                )
                for n, edge in enumerate(cut.edges, first)
            ]
        if len(buckets) > _MAX_EDGES:
            raise NoMatch(
                f"more than {_MAX_EDGES} time buckets are only partly within the query's filters"
            )
        if not buckets:
            return None, 0
        if rows >= (rows_of(scan) or math.inf):
            raise NoMatch(
                "all rows are in time buckets that are only partly within the query's time range"
            )
        return Edges(route=scan.route, buckets=tuple(buckets), measures=_RowSql(table)), rows

    def rows_read(self, rollup: _Chosen) -> float:
        """Estimate how many rows a query reads from `rollup` and from the edge buckets.

        A rollup is sorted by its dimensions. If the first dimension is a time bucket, DuckDB skips
        the rows outside the period.
        """
        share = 1.0
        for dimension, column in rollup.table.dimensions[:1]:
            if dimension.grain:
                share = self._known[id(rollup.scan), column.name, dimension.grain][1].share
        return rollup.rows * share + rollup.edge_rows

    def _cut(self, match: KnownMatch, scan: Scan, name: str, grain: str) -> tuple[Period, Cut, int]:
        """Return (period, cut, number) for the time column `name` of `scan`.

        `period` describes the query's time range. `cut` lists the buckets that are only partly
        inside that range. `number` is the `EdgeBucket.number` of the first such bucket.
        """
        key = id(scan), name, grain
        if key not in self._known:
            period = match.times.period(name, grain)
            cut = cut_of(period, self._spell)
            self._known[key] = period, cut, self._edge_count
            self._edge_count += len(cut.edges)
        return self._known[key]


def use_rollups(draft: QueryDraft, context: PlanContext) -> QueryDraft:
    """Replace each table with the cheapest rollup that leaves the query's result unchanged.

    A rollup has one file per shard. It is used only if the files for all required shards are in
    memory. The shards themselves need not be in memory.
    """
    draft, edits = choose_rollups(draft, context)
    if draft.before_rollups is None:
        return draft
    try:
        return rewritten(draft, edits, context)
    except QueryError as error:
        note = f"none: the rewritten query was rejected: {error}"
        return replace(draft.before_rollups, periods=draft.periods, rollups=(note,))


def choose_rollups(draft: QueryDraft, context: PlanContext) -> tuple[QueryDraft, list[Edit]]:
    """Choose the best rollups, and return (updated draft, edits to apply to the SQL text)."""
    if not context.use_rollups or not any(scan.route.rollups for scan in draft.scans):
        return draft, []
    assert draft.parsed is not None
    text = SplicedText(draft.parsed, numbered_marks(draft.parsed))
    periods = _Periods(draft.parsed)
    chosen: list[_Chosen] = []
    notes: list[str] = []
    rewritten_selects: set[int] = set()
    for select, scan in _candidates(draft):
        if id(select) in rewritten_selects:
            continue  # joining two rollups would combine rows that do not match
        best, why_not = _best(select, scan, text, periods, draft, context=context)
        if best is not None:
            chosen.append(best)
            rewritten_selects.add(id(select))
        else:
            notes.append(f"none for {scan.route.dataset_id}: {why_not}")
    descriptions = [_describe(rollup) for rollup in chosen]
    described = tuple(dict.fromkeys([*descriptions, *notes]))
    if not chosen:
        return replace(draft, periods=periods.examined, rollups=described), []
    orders = order_edits(text, Names(draft), frozenset(rewritten_selects))
    by_scan = {id(rollup.scan): rollup for rollup in chosen}
    changed = replace(
        draft,
        scans=tuple(_reading(scan, by_scan.get(id(scan))) for scan in draft.scans),
        before_rollups=draft,
        periods=periods.examined,
        rollups=described,
        reasons=(*draft.reasons, *(f"rollup {rollup}" for rollup in descriptions)),
    )
    return changed, [*(edit for rollup in chosen for edit in rollup.edits), *orders]


def _reading(scan: Scan, rollup: _Chosen | None) -> Scan:
    """Return a scan that reads `rollup`, or the original `scan` if `rollup` is None."""
    if rollup is None:
        return scan
    route, edges = rollup.route, rollup.edges
    if edges is not None:
        # Count all rows of each shard that has an edge, because the cost estimate must be an upper
        # bound.
        shards = list(route.shards)
        for index in {index for bucket in edges.buckets for index in bucket.shards}:
            base = edges.route.shards[index]
            shards[index] = replace(shards[index], rows=base.rows, source_bytes=base.source_bytes)
        route = replace(route, shards=tuple(shards))
    return replace(scan, route=route, edges=edges)


def _candidates(draft: QueryDraft) -> Iterator[tuple[exp.Select, Scan]]:
    """Yield (SELECT, scan) for each scan whose dataset has rollups."""
    for scan in draft.scans:
        select = own_select(scan.reference.node)
        if scan.route.rollups and select is not None:
            yield select, scan


def _best(
    select: exp.Select,
    scan: Scan,
    text: SplicedText,
    periods: _Periods,
    draft: QueryDraft,
    *,
    context: PlanContext,
) -> tuple[_Chosen | None, str]:
    """Return (the cheapest rollup that `select` can read, the reason for rejecting others).

    The first element is None if no rollup can be used.
    """
    try:
        match = known_match(select, scan, text, draft)
        return _smallest(match, scan, periods, context)
    except (NoMatch, RecursionError) as reason:
        return None, str(reason)
    except Exception as error:
        # The base rows give the same result, so a bug in matching must not fail the query.
        logger.exception(
            "Rollup matching failed for %s, so no rollup is used for the query: %s",
            scan.route.dataset_id,
            without_literals(text.text),
            exc_info=without_text(error),
        )
        return None, "matching failed because of an error; see the gateway's log"


def _smallest(
    match: KnownMatch, scan: Scan, periods: _Periods, context: PlanContext
) -> tuple[_Chosen | None, str]:
    rollups: list[_Chosen] = []
    why_not: list[str] = []
    for number, declared in enumerate(scan.route.rollups):
        if declared.name in scan.route.disabled_rollups:
            why_not.append(f"{declared.name}: it is disabled, because it gave a wrong result")
            continue
        table = _table(scan.route.dataset_id, declared, scan.route.columns)
        route = rollup_route(scan, table, number)
        rows = sum(route.shards[index].rows or 0 for index in scan.shards) if route else 0
        try:
            if route is None:
                raise NoMatch(
                    "the rollup is not loaded for every shard, or is not smaller than the table"
                )
            if context.avoid and not is_resident(replace(scan, route=route), context):
                raise NoMatch("not all of its shards are in memory")
            edits = match.edits(table)
            edges, edge_rows = periods.edges(match, scan, table)
        except NoMatch as reason:
            why_not.append(f"{declared.name}: {reason}")
            continue
        rollups.append(_Chosen(scan, table, rows, edits, route, edges, edge_rows))
    best = min(rollups, key=periods.rows_read) if len(rollups) > 1 else next(iter(rollups), None)
    return best, "; ".join(why_not)


def _describe(rollup: _Chosen) -> str:
    size = f"{rollup.rows:,} rows"
    if rollup.edges is not None:
        buckets = counted(len(rollup.edges.buckets), "partial time bucket")
        size += f", and {buckets} from the rows of {counted(len(rollup.edges.shards), 'shard')}"
    return f"{rollup.table.name} of {rollup.scan.route.dataset_id} ({size})"
