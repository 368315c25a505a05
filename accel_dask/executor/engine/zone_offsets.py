"""Speeds up the time zone conversions that the planner has marked with a hint.

DuckDB's `timezone` function takes about 170 ns per row, because it consults a calendar. This module
adds a constant offset instead, with a separate offset for each period between two clock changes
(such as the start and end of daylight saving time). The result is the same. The offsets come from
DuckDB itself, because other time zone databases can differ.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache
from itertools import groupby
from typing import Final

import duckdb

from accel_dask.executor.engine.statement import has_special_strings
from accel_dask.model.serving.zone_hints import HINT, MAX_DAYS, PREFIX
from accel_dask.sql.lexer.rules import QUOTED_NAME, STRING

_DAY: Final = 86_400_000_000
_HINT_OR_QUOTED: Final = re.compile(f"{HINT.pattern}|{STRING}|{QUOTED_NAME}", re.ASCII)
"""Matches a hint. It also matches strings and quoted names, so that their contents can be
skipped.
"""
_OFFSETS_SQL: Final = (
    "SELECT epoch_us(timezone($1, make_timestamptz(midnight))) - midnight "
    "FROM range($2, $3, $4) AS days(midnight) ORDER BY midnight"
)


class ZoneOffsets:
    """Expands the hints of `zone_hints` in statements. Thread-safe."""

    def __init__(self, new_cursor: Callable[[], duckdb.DuckDBPyConnection]) -> None:
        self._new_cursor = new_cursor
        self._cached_spans = lru_cache(maxsize=256)(self._spans)

    def expand(self, sql: str) -> str:
        """Expand the hints in `sql`. The returned statement has the same result."""
        if PREFIX not in sql or has_special_strings(sql):
            return sql
        return _HINT_OR_QUOTED.sub(self._expanded, sql)

    def _expanded(self, hint: re.Match[str]) -> str:
        if hint["zone"] is None:
            return hint[0]
        spans = self._cached_spans(hint["zone"], int(hint["first"]), int(hint["last"]))
        column, source, result = hint["column"], "make_timestamptz", "make_timestamp"
        if hint["local"]:  # The local times within a day of a clock change can be ambiguous.
            source, result = result, source
            spans = [(start + by + _DAY, end + by - _DAY, -by) for start, end, by in spans]
        arms = [
            f"WHEN {column} >= {source}({start}) AND {column} < {source}({end}) "
            f"THEN {result}(epoch_us({column}) + {offset}) "
            for start, end, offset in spans
        ]
        return "".join((*arms, hint["otherwise"])) if arms else hint[0]

    def _spans(self, zone: str, first_day: int, last_day: int) -> list[tuple[int, int, int]]:
        """Return (start, end, offset) for each run of days without a clock change, latest first.

        All values are microseconds. If a day starts with the same UTC offset as the next day, it is
        assumed to have no clock change. This is safe because no time zone has ever changed its
        clocks and changed them back within one day.
        """
        if not 0 <= last_day - first_day <= MAX_DAYS:
            return []
        midnights = [first_day * _DAY, (last_day + 2) * _DAY, _DAY]
        try:
            with self._new_cursor() as cursor:
                offsets = cursor.execute(_OFFSETS_SQL, [zone, *midnights]).fetchall()
        except duckdb.Error:
            return []  # If the zone is unknown, the statement itself reports the error.
        spans, day = [], first_day
        for (offset,), run in groupby(offsets):
            length = len(list(run))
            if length > 1:
                spans.append((day * _DAY, (day + length - 1) * _DAY, offset))
            day += length
        return spans[::-1]
