"""The hint with which the planner asks an executor to speed up a time zone conversion.

Only the planner knows the types of columns and the days that they cover. Only the executor has
DuckDB's time zone database. The hint is valid SQL with the same value as the conversion, so a
statement has the same result whether or not an executor acts on the hint.
"""

from __future__ import annotations

import re
from typing import Final

PREFIX: Final = "WHEN 'accel_days "
ZONE: Final = re.compile(r"[A-Za-z][\w+/-]{0,63}", re.ASCII)
"""Matches the names of time zones that a hint may contain."""
_NAME: Final = r'"(?:[^"]|"")+"'
MAX_DAYS: Final = 8 * 366
"""The longest range of days in a hint. The executor adds a condition for each clock change."""
HINT: Final = re.compile(
    rf"{PREFIX}(?P<first>[0-9]{{1,5}}) (?P<last>[0-9]{{1,5}})' = '' THEN NULL "
    rf"(?P<otherwise>ELSE timezone\('(?P<zone>{ZONE.pattern})', "
    rf"(?P<column>(?:{_NAME}\.)?{_NAME})\) END)",
    re.ASCII,
)
"""Matches the result of `hinted_conversion` after the word CASE."""


def hinted_conversion(zone: str, column: str, first_day: int, last_day: int) -> str:
    """Return SQL that converts the quoted TIMESTAMPTZ `column` to the local time of `zone`.

    The days are counted from 1970, and give the range in which most values are expected.
    """
    return (
        f"CASE {PREFIX}{first_day} {last_day}' = '' THEN NULL ELSE timezone('{zone}', {column}) END"
    )
