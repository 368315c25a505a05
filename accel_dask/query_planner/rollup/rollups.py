"""Chooses the cheapest rollup that a SELECT can read instead of a table's rows.

Whether a rollup *matches* a SELECT depends on neither literals nor shards, so it is decided once
for a compiled statement. Which of the matching rollups is cheapest is decided for each run.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Hashable, Mapping, Sequence, Set
from functools import partial
from itertools import filterfalse, repeat
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec import Struct
from sqlglot import exp

from accel_dask.model.counted import counted
from accel_dask.model.datasets.rollup import Dimension
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.datasets.time_grains import UNIFORM_GRAINS
from accel_dask.model.names import folded
from accel_dask.query_planner.distribute.set_orders import order_edits
from accel_dask.query_planner.plan import Miss, PlanContext
from accel_dask.query_planner.prune.implied_ranges import MIN_ROWS
from accel_dask.query_planner.rollup.grains import TimeRange
from accel_dask.query_planner.rollup.match import NoMatch, RollupMatch
from accel_dask.query_planner.rollup.periods import Cut, Period, era
from accel_dask.query_planner.rollup.stored import RollupFiles, Rollups, bits_of, rollups_of
from accel_dask.query_planner.time_limits import Limit
from accel_dask.sql.bind.scans import Edges, ImpliedRange, Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.cache import LockProvider, Memo
from accel_dask.sql.constants import truncated
from accel_dask.sql.lexer.redaction import without_literals
from accel_dask.sql.log_privacy import without_text
from accel_dask.sql.nodes import own_select
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit, Values

logger = logging.getLogger(__name__)

_MAX_EDGES: Final = 8
_NEGLIGIBLE_ROWS: Final = 50_000
"""Reading this many more rows costs a fraction of what a separate statement costs."""
_COST: Final = attrgetter("cost")
_CLOSENESS: Final = attrgetter("closeness")
TOO_LARGE: Final = 4
"""The `Miss.closeness` of a rollup that matches a SELECT, but has too many rows to save time."""
MATCHES: Final = 5
"""The `Miss.closeness` of a rollup that matches a SELECT, but is not read for another reason."""


class _Bucketed(NamedTuple):
    """A time dimension of a rollup, and the constants that a SELECT compares its column with.

    The dimension is either truncated, or a DATE column by which the rollup is sorted.
    """

    column: int
    dimension: Dimension
    limits: tuple[Limit, ...]
    is_first: bool
    """Whether the rollup is sorted by this dimension, so that DuckDB skips other periods."""
    proven: TimeRange | None
    """The times to which the match is limited, if it does not hold for the column's outliers."""

    def cut(self, periods: Mapping[int, Period]) -> Cut:
        return periods[self.column].cut(self.dimension.grain, self.proven)


class _Match(NamedTuple):
    """How a SELECT can read one rollup."""

    edits: tuple[Edit, ...]
    columns: tuple[Column, ...]
    """The columns of the rollup that the SELECT can read after the edits."""
    times: tuple[_Bucketed, ...]
    row_cost: float
    """See `RollupMatch.row_cost`."""
    bitmap_cost: float
    """The additional cost of the bitmaps in one row of the rollup."""
    has_dictionary: bool


_Matched = tuple[Hashable, tuple[str, ...]]
"""A table of a statement with the years that it covers, and the keys of the table's rollups."""


class _Usable(NamedTuple):
    cost: float
    rows: int
    files: RollupFiles
    match: _Match


class Choice(Struct, frozen=True):
    """A rollup that one table of a statement reads in one run."""

    files: RollupFiles
    match: _Match
    scan: Scan
    rows: int

    def __str__(self) -> str:
        size = f"{self.rows:,} rows"
        if (edges := self.scan.edges) is not None:
            buckets = counted(len(edges.buckets), "partial time bucket")
            size += f", and {buckets} from the rows of {counted(len(edges.shards), 'shard')}"
        return f"{self.files.table.name} of {self.files.route.dataset_id} ({size})"


class RollupChooser:
    """Chooses the rollups for the runs of one compiled statement. Thread-safe."""

    def __init__(self, names: Names) -> None:
        self._names = names
        self._text = SplicedText(names.parsed)
        self._selects = [own_select(table.node) for table in names.parsed.tables]
        self._matches = Memo[_Matched, list[_Match | Miss] | Miss](2 + 2 * len(self._selects))
        """For a table and its rollups, the match or the reason for rejecting each rollup."""

    def choose(
        self,
        scans: Sequence[Scan],
        values: Values,
        filtered: Mapping[int, Sequence[str]],
        context: PlanContext,
        compile_lock: LockProvider,
    ) -> tuple[dict[int, Choice], dict[int, Miss]]:
        """Return the chosen rollups and the reasons for choosing none, both by the scan's index.

        A rollup has one file per shard. It is used only if the files for all required shards are in
        memory on executors outside `context.avoid`. The shards themselves need not be in memory.
        `filtered` has the columns of each table that separately compiled filters read.
        """
        chosen: dict[int, Choice] = {}
        misses: dict[int, Miss] = {}
        for number, (select, scan) in enumerate(zip(self._selects, scans, strict=True)):
            if select is None or not scan.route.rollups or not context.use_rollups:
                continue
            if chosen and any(self._selects[other] is select for other in chosen):
                continue  # joining two rollups would combine rows that do not match
            rollups = scan.route.derive(rollups_of)
            times = rollups.time_columns
            key = (number, times, rollups.eras, *map(era, repeat(scan), times)), rollups.keys
            match = partial(self._match, select, scan, key[0])
            matches = self._matches.compute(key, compile_lock, match)
            columns = filtered.get(number, ())
            best = (
                matches
                if isinstance(matches, Miss)
                else _cheapest(scan, rollups, matches, columns, values, context.avoid)
            )
            if isinstance(best, Miss):
                misses[number] = best
            else:
                chosen[number] = best
        return chosen, misses

    def edits(self, chosen: Mapping[int, Choice]) -> list[Edit]:
        """Return the edits that make the statement read the `chosen` rollups."""
        selects = frozenset(id(self._selects[number]) for number in chosen)
        orders = order_edits(self._text, self._names, selects)
        return [*(edit for choice in chosen.values() for edit in choice.match.edits), *orders]

    def _match(self, select: exp.Select, scan: Scan, table: Hashable) -> list[_Match | Miss] | Miss:
        # The advisor replaces one rollup at a time, so most of them have been matched before.
        known: dict[str, _Match | Miss] = {}
        for (other, keys), matches in self._matches.copy().items():
            if other == table and isinstance(matches, list):
                known.update(zip(keys, matches, strict=True))
        try:
            match = RollupMatch(select, scan, self._text, self._names)
            return [
                known.get(files.key) or self._matched(match, scan, files)
                for files in scan.route.derive(rollups_of).files
            ]
        except (NoMatch, RecursionError) as reason:
            return Miss(str(reason))
        except Exception as error:
            # The base rows give the same result, so a bug in matching must not fail the query.
            logger.exception(
                "Rollup matching failed for %s, so no rollup is used for the query: %s",
                scan.route.dataset_id,
                without_literals(self._text.text),
                exc_info=without_text(error),
            )
            return Miss("matching failed because of an error; see the gateway's log")

    def _matched(self, match: RollupMatch, scan: Scan, files: RollupFiles) -> _Match | Miss:
        match.measures.clear()
        try:
            edits = tuple(match.edits(files.table))
        except NoMatch as reason:
            return Miss(str(reason), files.table.name, reason.closeness)
        columns = [column.name for column in scan.route.columns]
        times = tuple(
            _Bucketed(
                columns.index(column.name),
                one,
                match.times.limits(column.name),
                not number,
                match.times.proven(column.name, one.grain),
            )
            for number, (one, column) in enumerate(files.table.dimensions)
            if column.name in columns and (one.grain or (not number and column.type == "DATE"))
        )
        read = {
            column.name for measure, column in files.table.measures if measure in match.measures
        }
        read.update(match.computed.columns)
        mentions = self._names.parsed.mentions
        used = tuple(c for c in files.table.columns if c.name in read or mentions(folded(c.name)))
        cost = sum(bits_of(measure, scan.route) for measure in match.measures) / match.bits_per_row
        has_dictionary = any(measure.dictionary for measure in match.measures)
        return _Match(
            edits, used or files.table.columns[:1], times, match.row_cost, cost, has_dictionary
        )


def _cheapest(
    scan: Scan,
    rollups: Rollups,
    matches: Sequence[_Match | Miss],
    filtered: Sequence[str],
    values: Values,
    avoid: Set[str],
) -> Choice | Miss:
    """Return the cheapest of the `rollups` of `scan`, or why the closest one is not read."""
    periods: dict[int, Period] = {}
    usable: list[_Usable] = []
    reasons, table_rows = list(matches), math.inf if (n := scan.rows) is None else n
    for number, (files, match) in enumerate(zip(rollups.files, matches, strict=True)):
        name = files.table.name
        if not files.plain_dimensions.issuperset(filtered):
            missing = next(filterfalse(files.plain_dimensions.__contains__, filtered))
            reasons[number] = Miss(f"{missing} is not a dimension of the rollup", name)
        elif isinstance(match, Miss):
            continue
        elif name in scan.route.disabled_rollups:
            reason = "it is disabled for giving a wrong result"
            reasons[number] = Miss(reason, name, MATCHES, "drop it, and report the bug")
        elif not files.loaded.issuperset(scan.shards) or (
            avoid and not files.is_resident(scan.shards, avoid)
        ):
            remedy = "wait until they are built, or look for a warning in `accel-dask status`"
            reasons[number] = Miss("not all of its shards are in memory", name, MATCHES, remedy)
        elif (rows := sum(map(files.counts.__getitem__, scan.shards))) >= table_rows:
            reasons[number] = Miss("it is not smaller than the table", name, TOO_LARGE)
        else:
            for time in match.times:
                if time.column not in periods:
                    periods[time.column] = Period(scan, time.column, time.limits, values)
            cost = _cost(match, periods, rows, table_rows)
            if isinstance(cost, Miss):
                reasons[number] = cost._replace(rollup=name)
            else:
                usable.append(_Usable(cost, rows, files, match))
    if not usable:
        return max([one for one in reasons if isinstance(one, Miss)], key=_CLOSENESS)
    _, rows, files, match = _preferred(usable)
    edges = _edges(scan, files, match, periods) if match.times else None
    is_large = rows * (1 + match.bitmap_cost) >= MIN_ROWS
    implied = _in_buckets(scan.implied, files) if scan.implied and is_large and not edges else None
    own = Scan(scan.reference, files.route, scan.shards, edges, implied)
    return Choice(files, match, own, rows)


def _in_buckets(implied: ImpliedRange, files: RollupFiles) -> ImpliedRange | None:
    """Return the range of the buckets that have the times in `implied`, if the rollup has them."""
    for dimension, column in files.table.dimensions:
        if column.name == implied.column.name:
            if implied.start is None or dimension.grain in {"", *UNIFORM_GRAINS}:
                return implied
            return implied._replace(start=truncated(implied.start, dimension.grain))
    return None


def _preferred(usable: list[_Usable]) -> _Usable:
    """Return the cheapest rollup, or an automatic one with more dimensions that is about as cheap.

    The tiles of a page share a scan only if they read the same rollup. They are most likely to
    agree on the rollup that can serve the most tiles.
    """
    best, *others = sorted(usable, key=_COST)
    limit = best.cost + _NEGLIGIBLE_ROWS
    for one in others:
        if one.cost <= limit and 0 < best.files.breadth < one.files.breadth:
            best = one
    return best


def _edges(
    scan: Scan, files: RollupFiles, match: _Match, periods: Mapping[int, Period]
) -> Edges | None:
    buckets = [bucket for time in match.times for bucket in time.cut(periods).edges]
    shards = frozenset([index for bucket in buckets for index in bucket.shards])
    return Edges(scan.route, tuple(buckets), files.row_sql, shards) if buckets else None


def _cost(
    match: _Match, periods: Mapping[int, Period], rows: int, table_rows: float
) -> float | Miss:
    """Estimate the rows that a query reads from a rollup of `rows` rows and from the edges.

    An edge is a time bucket that is only partly inside the query's time range. If reading the edges
    would not be cheaper than reading the table's rows, return the reason.
    """
    edges = edge_rows = 0
    share = 1.0
    for time in match.times:
        cut = time.cut(periods)
        if cut.is_short:
            return _partial(f"the query's time range contains no whole bucket of {time.dimension}")
        edges, edge_rows = edges + len(cut.edges), edge_rows + cut.rows
        if time.is_first:
            share = periods[time.column].share
    if edges and match.has_dictionary:
        return _partial("a bitmap without bounds cannot count the rows of partial time buckets")
    if edges > _MAX_EDGES:
        return _partial(f"the query's filters include more than {_MAX_EDGES} partial time buckets")
    if edges and edge_rows >= table_rows:
        return _partial("all rows are in partial time buckets at the ends of the query's period")
    row_cost = match.row_cost + match.bitmap_cost
    cost = rows * share * row_cost + edge_rows * match.row_cost
    if row_cost > 1 and cost > table_rows * share:
        slower = f"the {'distinct counts' if match.bitmap_cost else 'percentiles'} take longer"
        if rows * row_cost > table_rows:
            return Miss(f"{slower} to compute from it than from the table", closeness=TOO_LARGE)
        return _partial(f"{slower} with partial time buckets than from the table")
    return cost


def _partial(reason: str) -> Miss:
    remedy = "select a period of whole buckets, or declare a rollup with smaller ones"
    return Miss(reason, closeness=MATCHES, remedy=remedy)
