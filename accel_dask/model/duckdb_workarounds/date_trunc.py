"""Works around a DuckDB bug in comparing `date_trunc('hour', d)` with a constant, for a DATE `d`.

DuckDB 2.0 rewrites the comparison as a range condition on `d`, and casts both ends of the range to
the type of `d`. For a DATE, both ends become the same day, so the range is empty. No row matches,
even if the constant is midnight of that row's date. DuckDB does this only if `d` is a plain column.
The workaround therefore replaces `d` with the equivalent `coalesce(d, NULL)`.

`date_trunc('era', d)` has the bug for every type of `d`, not only for DATE.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from accel_dask.model.duckdb_workarounds.calls import (
    FunctionCall,
    calls_of,
    name_of,
    text_of,
)
from accel_dask.sql.functions.table import TRUNCATIONS

DAY_OR_LONGER: Final = frozenset(
    f"{unit}{plural}"
    for unit in ("day", "week", "month", "quarter", "year", "decade")
    for plural in ("", "s")
)
"""The `date_trunc` units that are a day or longer. Any other unit is treated as shorter than a day.
"""


class Truncation(NamedTuple):
    """A call to `date_trunc` with a unit shorter than a day."""

    comma: int
    """The position of the comma between the arguments, or -1 if the call has an unsupported form.
    """
    close: int
    """The position of the closing parenthesis."""

    @property
    def is_understood(self) -> bool:
        return self.comma >= 0

    @property
    def edits(self) -> tuple[tuple[int, int, str], ...]:
        """The `(start, end, replacement)` text edits that wrap the argument in `coalesce`."""
        return (
            (self.comma, self.comma + 1, ", coalesce("),
            (self.close, self.close + 1, ", NULL))"),
        )


def short_truncations(sql: str) -> list[Truncation]:
    """Return the `date_trunc` calls in `sql` whose unit is shorter than a day.

    Calls are ordered by their end position.
    """
    if "trunc" not in sql.lower():
        return []
    truncations = (_truncation(call) for call in calls_of(sql, TRUNCATIONS))
    return [truncation for truncation in truncations if truncation is not None]


def _truncation(call: FunctionCall) -> Truncation | None:
    """Return how to rewrite a `date_trunc` call, or None if it needs no rewrite.

    No rewrite is needed if the unit is a day or longer, or if the argument is a constant.
    """
    if len(call.arguments) != 2:
        return Truncation(-1, call.close.start)
    unit, argument = call.arguments
    if len(unit) == 1 and text_of(unit[0]) in DAY_OR_LONGER:
        return None
    if not any(map(name_of, argument)):
        return None
    return Truncation(call.commas[0].start, call.close.start)
