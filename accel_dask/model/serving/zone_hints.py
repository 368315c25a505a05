"""A hint from the planner that lets an executor speed up a time zone conversion.

The speedup needs both processes. Only the planner knows each column's type and range of days, and
only the executor has DuckDB's time zone database. The hint is itself valid SQL for the conversion,
so an executor can safely ignore it.
"""

from __future__ import annotations

import re
from typing import Final

from accel_dask.sql.lexer.rules import QUOTED_NAME

PREFIX: Final = "WHEN 'accel_days "
ZONE: Final = re.compile(r"[A-Za-z][\w+/-]{0,63}", re.ASCII)
"""Matches the names of time zones that a hint can contain."""
MAX_DAYS: Final = 8 * 366
"""The maximum number of days that a hint can cover.

The executor adds one SQL condition for each clock change in those days.
"""
HINT: Final = re.compile(
    rf"{PREFIX}(?P<first>[0-9]{{1,5}}) (?P<last>[0-9]{{1,5}})(?P<local> local)?' = '' THEN NULL "
    rf"(?P<otherwise>ELSE timezone\('(?P<zone>{ZONE.pattern})', "
    rf"(?P<column>(?:{QUOTED_NAME}\.)?{QUOTED_NAME})\) END)",
    re.ASCII,
)
"""Matches a hint from `hinted_conversion`, except for the opening word CASE."""


def hinted_conversion(
    zone: str, column: str, first_day: int, last_day: int, *, is_local: bool = False
) -> str:
    """Return SQL that converts a TIMESTAMPTZ column to the local time of `zone`.

    If the column `is_local`, it is a TIMESTAMP, and the SQL converts it to an instant. `column`
    must already be quoted. `first_day` and `last_day` give the range in which most values are
    expected. Both are counted in days since 1970-01-01.
    """
    days = f"{first_day} {last_day}{' local' * is_local}"
    return f"CASE {PREFIX}{days}' = '' THEN NULL ELSE timezone('{zone}', {column}) END"
