"""Chooses the cheapest rollup that a SELECT can read instead of a table's rows.

Whether a rollup *matches* a SELECT depends on neither literals nor shards, so it is decided once
for a compiled statement. Which of the matching rollups is cheapest is decided for each run.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Hashable, Mapping, Sequence, Set
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.counted import counted
from accel_dask.model.datasets.rollup import Dimension
from accel_dask.query_planner.distribute.set_orders import order_edits
from accel_dask.query_planner.rollup.match import NoMatch, RollupMatch
from accel_dask.query_planner.rollup.periods import Cut, Limit, Period, cut_of, era, rows_in
from accel_dask.query_planner.rollup.stored import RollupFiles, rollups_of
from accel_dask.sql.bind.nodes import own_select
from accel_dask.sql.bind.scans import EdgeBucket, Edges, Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.cache import Memo, Turn
from accel_dask.sql.lexer.redaction import without_literals
from accel_dask.sql.log_privacy import without_text
from accel_dask.sql.printers.duckdb import SplicedText, numbered_marks
from accel_dask.sql.tree import Edit, Values

logger = logging.getLogger(__name__)

_MAX_EDGES: Final = 8


class _Bucketed(NamedTuple):
    """A time dimension of a rollup, and the constants that a SELECT compares its column with."""

    column: int
    grain: str
    limits: tuple[Limit, ...]
    dimension: Dimension


class _Match(NamedTuple):
    """How a SELECT can read one rollup."""

    edits: tuple[Edit, ...]
    times: tuple[_Bucketed, ...]


class Choice(NamedTuple):
    """A rollup that one table of a statement reads in one run."""

    files: RollupFiles
    match: _Match
    edges: Edges | None
    rows: int

    def __str__(self) -> str:
        size = f"{self.rows:,} rows"
        if self.edges is not None:
            buckets = counted(len(self.edges.buckets), "partial time bucket")
            size += f", and {buckets} from the rows of {counted(len(self.edges.shards), 'shard')}"
        return f"{self.files.table.name} of {self.files.route.dataset_id} ({size})"


class RollupChooser:
    """Chooses the rollups for the runs of one compiled statement. Thread-safe."""

    def __init__(self, names: Names) -> None:
        self._names = names
        self._text = SplicedText(names.parsed, numbered_marks(names.parsed))
        self._selects = [own_select(table.node) for table in names.parsed.tables]
        self._matches = Memo[Hashable, list[_Match | str] | str](2 + 2 * len(self._selects))
        """For a table and its rollups, the match or the reason for rejecting each rollup."""

    def choose(
        self, scans: Sequence[Scan], values: Values, avoid: Set[str], compile_lock: Turn
    ) -> tuple[dict[int, Choice], list[str]]:
        """Return the rollup to read by the index of each scan that has one, and why others do not.

        A rollup has one file per shard. It is used only if the files for all required shards are in
        memory on executors outside `avoid`. The shards themselves need not be in memory.
        """
        chosen: dict[int, Choice] = {}
        notes = []
        for number, (select, scan) in enumerate(zip(self._selects, scans, strict=True)):
            if select is None or not scan.route.rollups:
                continue
            if any(self._selects[other] is select for other in chosen):
                continue  # joining two rollups would combine rows that do not match
            rollups = rollups_of(scan.route)
            key = number, rollups.keys, *[era(scan, column) for column in rollups.time_columns]
            matches = self._matches.get(key)
            if matches is None:
                with compile_lock():
                    matches = self._matches.put(key, self._match(select, scan))
            best = matches if isinstance(matches, str) else _cheapest(scan, matches, values, avoid)
            if isinstance(best, str):
                notes.append(f"none for {scan.route.dataset_id}: {best}")
            else:
                chosen[number] = best
        return chosen, notes

    def edits(self, chosen: Mapping[int, Choice]) -> list[Edit]:
        """Return the edits that make the statement read the `chosen` rollups."""
        selects = frozenset(id(self._selects[number]) for number in chosen)
        orders = order_edits(self._text, self._names, selects)
        return [*(edit for choice in chosen.values() for edit in choice.match.edits), *orders]

    def _match(self, select: exp.Select, scan: Scan) -> list[_Match | str] | str:
        try:
            match = RollupMatch(select, scan, self._text, self._names)
            return [_matched(match, scan, files) for files in rollups_of(scan.route).files]
        except (NoMatch, RecursionError) as reason:
            return str(reason)
        except Exception as error:
            # The base rows give the same result, so a bug in matching must not fail the query.
            logger.exception(
                "Rollup matching failed for %s, so no rollup is used for the query: %s",
                scan.route.dataset_id,
                without_literals(self._text.text),
                exc_info=without_text(error),
            )
            return "matching failed because of an error; see the gateway's log"


def _matched(match: RollupMatch, scan: Scan, files: RollupFiles) -> _Match | str:
    try:
        edits = tuple(match.edits(files.table))
    except NoMatch as reason:
        return str(reason)
    columns = [column.name for column in scan.route.columns]
    times = tuple(
        _Bucketed(columns.index(column.name), one.grain, match.times.limits(column.name), one)
        for one, column in files.table.dimensions
        if one.grain
    )
    return _Match(edits, times)


def _cheapest(
    scan: Scan, matches: Sequence[_Match | str], values: Values, avoid: Set[str]
) -> Choice | str:
    """Return the cheapest rollup for `scan`, or the reasons for rejecting all of them."""
    cuts: dict[tuple[int, str], tuple[Cut, int]] = {}

    def cut(time: _Bucketed) -> tuple[Cut, int]:
        if (known := cuts.get(time[:2])) is None:
            period = Period(scan.route, time.column, scan.shards, time.grain, time.limits)
            found = cut_of(period, values)
            known = cuts[time[:2]] = found, sum([rows_in(period, edge) for edge in found.edges])
        return known

    best: tuple[float, int, RollupFiles, _Match] | None = None
    all_files, table_rows = rollups_of(scan.route).files, scan.rows
    outcomes = list(matches)
    for number, match in enumerate(matches):
        files = all_files[number]
        if files.table.name in scan.route.disabled_rollups:
            outcomes[number] = "it is disabled, because it gave a wrong result"
        elif not isinstance(match, str):
            rows = files.rows(scan.shards)
            try:
                if not files.is_resident(scan.shards, frozenset()) or (
                    table_rows is not None and rows >= table_rows
                ):
                    raise NoMatch(
                        "the rollup is not loaded for every shard, or is not smaller than the table"
                    )
                if avoid and not files.is_resident(scan.shards, avoid):
                    raise NoMatch("not all of its shards are in memory")
                cost = _cost(files, match, rows, table_rows or math.inf, cut)
            except NoMatch as reason:
                outcomes[number] = str(reason)
                continue
            if best is None or cost < best[0]:
                best = cost, rows, files, match
    if best is None:
        both = zip(all_files, outcomes, strict=True)
        return "; ".join([f"{files.table.name}: {why}" for files, why in both])
    _, rows, files, match = best
    buckets = tuple(
        EdgeBucket(
            column=scan.route.columns[time.column].name, start=edge.start, end=edge.end,
            shards=edge.shards, is_lower=edge.is_lower,
        )
        for time in match.times
        for edge in cut(time)[0].edges
    )  # fmt: skip
    edges = Edges(route=scan.route, buckets=buckets, measures=files.row_sql) if buckets else None
    return Choice(files, match, edges, rows)


def _cost(
    files: RollupFiles,
    match: _Match,
    rows: int,
    table_rows: float,
    cut: Callable[[_Bucketed], tuple[Cut, int]],
) -> float:
    """Estimate the rows that a query reads from a rollup of `rows` rows and from the edges.

    An edge is a time bucket that is only partly inside the query's time range.

    Raises:
        NoMatch: If reading the edges would not be cheaper than reading the table's rows.
    """
    edges = edge_rows = 0
    share = 1.0
    for time in match.times:
        found, partial_rows = cut(time)
        if found.is_short:
            raise NoMatch(f"the query's time range contains no whole bucket of {time.dimension}")
        edges, edge_rows = edges + len(found.edges), edge_rows + partial_rows
        # A rollup is sorted by its dimensions, so DuckDB skips rows only by the first one.
        if time.dimension == files.table.dimensions[0][0]:
            share = found.share
    if edges > _MAX_EDGES:
        raise NoMatch(
            f"more than {_MAX_EDGES} time buckets are only partly within the query's filters"
        )
    if edges and edge_rows >= table_rows:
        raise NoMatch(
            "all rows are in time buckets that are only partly within the query's time range"
        )
    return rows * share + edge_rows
