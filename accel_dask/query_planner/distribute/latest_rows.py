"""Speeds up `ORDER BY time DESC LIMIT n` by first finding a lower bound for the result's times.

Rows are usually stored in ascending order of time. That is the worst case for DuckDB's top-N
operator, because every row that it reads replaces one of the n latest rows that it has found so
far.

Once n matching rows are known, all older rows can be skipped. A subquery called the *probe* looks
for n such rows in two time windows: a short one and a long one. The window lengths are only
guesses. If both windows have fewer than n matching rows, the bound is minus infinity, and no rows
are skipped.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import folded, quoted
from accel_dask.query_planner.distribute.ranges import likely_times
from accel_dask.query_planner.distribute.templates import Placeholders, Run
from accel_dask.query_planner.physical import relation_of
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.nodes import conjuncts_of, has_only, unparenthesized
from accel_dask.sql.printers.duckdb import SplicedText

TYPES: Final = frozenset(["TIMESTAMP", "TIMESTAMP WITH TIME ZONE"])
LIMITS: Final = range(1, 1001)
"""The values of n in `LIMIT n` for which this optimization is used."""
_WINDOW_ROWS: Final = 4096
"""The number of rows that the short window is expected to contain."""
_LONGER: Final = 32
"""The long window is this many times as long as the short window."""
_EPOCH: Final = dt.datetime(1970, 1, 1)  # noqa: DTZ001 - executors run in UTC


class _Window(NamedTuple):
    """The pieces of a probe's SQL that vary with the shards being read."""

    relation: str
    """A FROM item with the newest shards."""
    latest: str
    """The latest time in the newest shards, as a string literal."""
    length: str
    """The length of the short window in microseconds."""


class Probe(NamedTuple):
    """A subquery that finds a time before which a query for the latest rows need not read.

    `column` is the time column by which the query sorts. `rows` is the number of rows that the
    query needs.
    """

    scan: Scan
    column: Column
    columns: list[Column]
    """`column` and the columns that `where` reads."""
    rows: int
    where: exp.Expr | None

    @property
    def rejects_nulls(self) -> bool:
        """Whether `where` is known to reject every row in which `column` is NULL."""
        return any(True for _ in self._limits())

    def sql(self, text: SplicedText, placeholders: Placeholders) -> str:
        """Return a scalar subquery that computes the lower bound. Its result is never NULL."""
        number = placeholders.index(self.scan)
        relation, latest, length = (
            placeholders.add(partial(_part, index, number, self.column, self.columns))
            for index in range(len(_Window._fields))
        )
        table, kind = quoted(self.scan.reference.node.alias_or_name), self.column.type
        key = f"{table}.{quoted(self.column.name)}"
        spans = (text.span(node) for node, is_upper in self._limits() if is_upper)
        ends = [latest, *(text.cut(*span) for span in spans if span)]
        end = f"least({', '.join(f'TRY_CAST({end} AS {kind})' for end in ends)})"
        span = text.span(self.where) if self.where is not None else None
        given = f"({text.cut(*span)}) AND " if span else ""
        short, long = (
            f"{key} >= TRY({end} - to_microseconds({length}::BIGINT * {factor}))"
            for factor in (1, _LONGER)
        )
        return (
            f"(SELECT CASE WHEN count(*) FILTER ({short}) >= {self.rows} "  # noqa: S608 - quoted names
            f"THEN min({key}) FILTER ({short}) WHEN count(*) >= {self.rows} THEN min({key}) "
            f"ELSE '-infinity' END FROM {relation} AS {table} WHERE {given}{long})"
        )

    def _limits(self) -> Iterator[tuple[exp.Expr, bool]]:
        """Yield (constant, is_upper_bound) for each bound in WHERE, such as `column < constant`."""
        for part in conjuncts_of(self.where) if self.where is not None else ():
            if isinstance(part, exp.Between) and has_only(part, "this", "low", "high"):
                sides = [(part.this, part.args["high"], True)]
            elif isinstance(part, exp.LT | exp.LTE | exp.GT | exp.GTE):
                is_less = isinstance(part, exp.LT | exp.LTE)
                sides = [(part.left, part.right, is_less), (part.right, part.left, not is_less)]
            else:
                continue
            for column, limit, is_upper in sides:
                if self._is_column(unparenthesized(column)) and not limit.find(exp.Column):
                    yield limit, is_upper

    def _is_column(self, node: exp.Expr) -> bool:
        if not isinstance(node, exp.Column):
            return False
        table, name = folded(self.scan.reference.node.alias_or_name), folded(self.column.name)
        path = [folded(part.name) for part in node.parts]
        # If the table has a column of the same name, `table.name` could be a field of a struct.
        is_ambiguous = any(folded(column.name) == table for column in self.columns)
        return path == [name] or (path == [table, name] and not is_ambiguous)


def _part(index: int, table: int, column: Column, columns: list[Column], run: Run) -> str:
    return _window(column, run.columns(table, columns), run.datasets[table])[index]


def _window(column: Column, columns: Sequence[Column], scan: Scan) -> _Window:
    """Choose the newest shards of `scan` and a time window of about `_WINDOW_ROWS` rows."""
    shards = scan.route.shards

    def relation(indexes: list[int]) -> str:
        return relation_of(scan.route, [shards[index].shard_id for index in indexes], columns)

    ranges = {i: found for i in scan.shards if (found := likely_times(scan, column, [i]))}
    newest, rows = [], 0
    for index in sorted(ranges, key=lambda index: ranges[index][1], reverse=True):
        newest.append(index)
        rows += shards[index].rows or 0
        if rows >= _WINDOW_ROWS:
            first, last = min(ranges[i][0] for i in newest), ranges[newest[0]][1]
            latest = (_EPOCH + dt.timedelta(microseconds=last)).isoformat(" ")
            length = (last - first) * _WINDOW_ROWS // rows
            return _Window(relation(newest), f"'{latest}'", str(length))
    return _Window(relation(list(scan.shards)), "'-infinity'", "0")
