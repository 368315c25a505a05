"""Recognize a calendar table, and measure the bounds of its columns in each month.

A calendar table has one row for each day. The bounds let the planner turn a condition such as
`year = 1997` into a range of the table's key, and so skip shards of a table that is joined on it.
"""

# ruff: noqa: S608 - SQL is built from quoted names
from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Any, Final

import duckdb

from accel_dask.model.datasets.bounds import bound_key
from accel_dask.model.datasets.snapshot import Column, ColumnStats, PeriodBounds
from accel_dask.model.names import quoted
from accel_dask.readers.measuring import column_values, measure
from accel_dask.sql.types import Kind, Type

_ROWS: Final = range(60, 150_000)
_MAX_OTHER_ROWS: Final = 10
"""The number of rows that may stand for no day, such as a row for an unknown date."""
_MAX_PERIODS: Final = 256
_MAX_COLUMNS: Final = 12
_MAX_CHARACTERS: Final = 26
_KINDS: Final = frozenset([Kind.DATE, Kind.INTEGER, Kind.TEXT, Kind.TIMESTAMP])


def period_bounds(
    connection: duckdb.DuckDBPyConnection,
    columns: Sequence[Column],
    stats: Sequence[ColumnStats],
    rows: int,
) -> tuple[PeriodBounds, ...]:
    """Return the bounds that tell the periods of `main.data` apart, if it is a calendar table.

    A period is a month, or several months if the calendar is long.
    """
    days = filter(None, map(_day_sql, columns, stats, strict=False)) if rows in _ROWS else ()
    for day in days:
        # `date_trunc` would fail for a date outside the range of timestamps.
        month = f"year({day}) * 12 + month({day}) - 1"
        ((count, months),) = connection.execute(
            f"SELECT count(DISTINCT {day}), count(DISTINCT {month}) FROM main.data"
        ).fetchall()
        if count < rows - _MAX_OTHER_ROWS:
            continue
        lengths = (n for n in (1, 3, 12, 24, 60) if months <= n * _MAX_PERIODS)
        if (length := next(lengths, None)) is None:
            continue
        usable = [column for column in columns if Type.of(column.type).kind in _KINDS]
        period = f"({month}) // {length}"
        found = measure(connection, "FROM main.data", column_values(usable), [period])
        found.sort(key=lambda one: (one.extra[0] is None, one.extra[0]))
        if len(found) <= _MAX_PERIODS:
            return _selective(usable, [one.stats for one in found])
    return ()


def _day_sql(column: Column, stats: ColumnStats) -> str:
    """Return the SQL that converts `column` to a day, or '' if its values are no days."""
    kind, name = Type.of(column.type).kind, quoted(column.name)
    if kind in {Kind.DATE, Kind.TIMESTAMP}:
        return f"TRY_CAST({name} AS DATE)"
    if kind is Kind.INTEGER and len(stats.upper or "") == len("19970131"):
        return f"TRY_CAST(try_strptime(CAST({name} AS VARCHAR), '%Y%m%d') AS DATE)"
    return ""


def _selective(
    columns: Sequence[Column], periods: Sequence[Sequence[ColumnStats]]
) -> tuple[PeriodBounds, ...]:
    """Return the bounds of the columns that rise with time, or are constant within a period."""
    ranked = []
    for column, stats in zip(columns, zip(*periods, strict=True), strict=True):
        lowers, uppers = tuple(one.lower for one in stats), tuple(one.upper for one in stats)
        pairs = [pair for pair in zip(lowers, uppers, strict=True) if None not in pair]
        keys: list[Any] = [[bound_key(column.type, text or "") for text in pair] for pair in pairs]
        keys = [pair for pair in keys if None not in pair]
        rising = sum(one[1] <= following[0] for one, following in pairwise(keys))
        constant = sum(lower == upper for lower, upper in keys)
        is_short = all(len(text or "") <= _MAX_CHARACTERS for pair in pairs for text in pair)
        if is_short and len(set(pairs)) > 1 and 2 * max(rising, constant) > len(periods):
            ranked.append((-rising, -len(set(pairs)), PeriodBounds(column.name, lowers, uppers)))
    ranked.sort(key=lambda one: one[:2])
    return tuple(bounds for _, _, bounds in ranked[:_MAX_COLUMNS])
