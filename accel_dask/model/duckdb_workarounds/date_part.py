"""`date_part('year', t)` and `extract(year FROM t)` of a TIMESTAMP_S, _MS or _NS that is stored.

DuckDB 2.0 tells the range of the years from the column's smallest and largest value, and reads
these as if they were of another unit: years about 56,000. Groups, conditions and joins that trust
the range give other years, no rows or an error. Only parts that grow with the time have a range.
The functions of one argument, `year(t)`, are the same and have none of it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from accel_dask.model.duckdb_workarounds.calls import Call, calls_of, name_of, text_of

TYPES: Final = frozenset(["TIMESTAMP_S", "TIMESTAMP_MS", "TIMESTAMP_NS"])
_NAMES: Final = frozenset(["date_part", "datepart", "extract"])
_SPELLINGS: Final = {
    "century": "century centuries cent c",
    "decade": "decade decades dec decs",
    "epoch": "epoch",
    "isoyear": "isoyear",
    "julian": "julian jd",
    "millennium": "millennium millennia millenium mil mils",
    "year": "year years y yr yrs",
    "yearweek": "yearweek",
}
GROWING_PARTS: Final[Mapping[str, str]] = {
    spelling: part for part, spellings in _SPELLINGS.items() for spelling in spellings.split()
}
"""How a part may be written, and the function that gives it."""


class PartOfTime(NamedTuple):
    """A call for a part that grows with the time, or one that may be."""

    start: int
    end: int
    """Where the function's name begins, and its last argument; equal: it is called in a way that is
    not understood."""
    function: str

    @property
    def is_understood(self) -> bool:
        return self.start < self.end

    @property
    def edits(self) -> tuple[tuple[int, int, str], ...]:
        """Start, end, and what to put there: `date_part('year',` becomes `year(`."""
        return ((self.start, self.end, f"{self.function}("),)


def parts_of_times(sql: str) -> list[PartOfTime]:
    """All in `sql`, in the order of their ends."""
    text = sql.lower()
    if "part" not in text and "extract" not in text:
        return []
    parts = (_part(call) for call in calls_of(sql, _NAMES))
    return [part for part in parts if part is not None]


def _part(call: Call) -> PartOfTime | None:
    """None: another part."""
    start = call.name.start()
    first = call.arguments[0]
    if name_of(call.name) == "extract":
        is_plain = len(call.arguments) == 1 and len(first) > 2 and name_of(first[1]) == "from"
        part = name_of(first[0]) or text_of(first[0]) if is_plain else ""
        end = first[1].end() if is_plain else start
    else:
        is_list = bool(first) and first[0]["other"] == "["  # gives a struct, which has no range
        if is_list and len(call.arguments) == 2:
            return None
        is_plain = len(call.arguments) == 2 and len(first) == 1
        part = text_of(first[0]) if is_plain else ""
        end = call.commas[0].end() if is_plain else start
    if not part:
        return PartOfTime(start, start, "")
    function = GROWING_PARTS.get(part)
    return PartOfTime(start, end, function) if function else None
