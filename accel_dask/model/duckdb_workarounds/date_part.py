"""Works around wrong results of `date_part` and `extract` on TIMESTAMP_S, _MS and _NS columns.

DuckDB 2.0 predicts the range of `date_part('year', t)` from the column's minimum and maximum. It
reads those two values in the wrong unit, and so predicts years around 56,000. Grouping, filters and
joins rely on the prediction. They can return wrong years, no rows or an error.

The bug affects only parts that increase with time, such as the year. It does not affect the
equivalent one-argument functions, such as `year(t)`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from accel_dask.model.duckdb_workarounds.calls import FunctionCall, calls_of, name_of, text_of
from accel_dask.sql.functions.table import EXTRACTIONS

TYPES: Final = frozenset(["TIMESTAMP_S", "TIMESTAMP_MS", "TIMESTAMP_NS"])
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
"""Maps each date part that triggers the DuckDB bug to an equivalent function.

Abbreviations are included. For example, `yr` maps to `year`.
"""


class PartOfTime(NamedTuple):
    """A call to `date_part` or `extract` that might trigger the DuckDB bug."""

    start: int
    end: int
    """The position at which the call's last argument starts. It equals `start` if the call has an
    unsupported form.
    """
    function: str

    @property
    def is_understood(self) -> bool:
        return self.start < self.end

    @property
    def edits(self) -> tuple[tuple[int, int, str], ...]:
        """The text edits that turn `date_part('year',` into `year(`.

        Each edit is a `(start, end, replacement)` tuple.
        """
        return ((self.start, self.end, f"{self.function}("),)


def parts_of_times(sql: str) -> list[PartOfTime]:
    """Return the `date_part` and `extract` calls in `sql` that might trigger the DuckDB bug.

    Calls are ordered by their end position.
    """
    text = sql.lower()
    if "part" not in text and "extract" not in text:
        return []
    parts = (_part(call) for call in calls_of(sql, EXTRACTIONS))
    return [part for part in parts if part is not None]


def _part(call: FunctionCall) -> PartOfTime | None:
    """Return how to rewrite a `date_part` or `extract` call, or None if it needs no rewrite."""
    start = call.name.start
    first = call.arguments[0]
    if name_of(call.name) == "extract":
        is_plain = len(call.arguments) == 1 and len(first) > 2 and name_of(first[1]) == "from"
        part = name_of(first[0]) or text_of(first[0]) if is_plain else ""
        end = first[1].end if is_plain else start
    else:
        is_list = bool(first) and first[0].text == "["  # returns a struct, which has no range
        if is_list and len(call.arguments) == 2:
            return None
        is_plain = len(call.arguments) == 2 and len(first) == 1
        part = text_of(first[0]) if is_plain else ""
        end = call.commas[0].end if is_plain else start
    if not part:
        return PartOfTime(start, start, "")
    function = GROWING_PARTS.get(part)
    return PartOfTime(start, end, function) if function else None
