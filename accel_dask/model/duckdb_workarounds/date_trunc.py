"""`date_trunc('hour', d)` of a DATE, compared with a constant, is compared with another day.

DuckDB 2.0 compares `d` itself with a range instead, and casts the range's ends to the type of `d`.
Of a DATE both are the same day: midnight is not found. It does so over a bare column only.
`coalesce(d, NULL)` is none, and the same otherwise.

Of an era it errs whatever the type.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from accel_dask.model.duckdb_workarounds.calls import Call, calls_of, column_of, name_of, text_of

_NAMES: Final = frozenset(["date_trunc", "datetrunc"])
_DAY_OR_LONGER: Final = frozenset(
    f"{unit}{plural}"
    for unit in ("day", "week", "month", "quarter", "year", "decade")
    for plural in ("", "s")
)
"""Units whose ranges end at days themselves. What is not listed counts as shorter."""


class Truncation(NamedTuple):
    """A call of date_trunc, of a column or an expression, to less than a day."""

    comma: int
    """Where in the text the comma between its arguments is; -1: it is called in another way."""
    close: int
    """Where its closing parenthesis is."""
    column: str
    """The column's own name in lower case, without its table's; empty: an expression, or
    its type does not matter."""

    @property
    def is_understood(self) -> bool:
        return self.comma >= 0

    @property
    def edits(self) -> tuple[tuple[int, int, str], ...]:
        """Start, end, and what to put there. Neither touches the argument's own text."""
        return (
            (self.comma, self.comma + 1, ", coalesce("),
            (self.close, self.close + 1, ", NULL))"),
        )


def short_truncations(sql: str) -> list[Truncation]:
    """All in `sql`, in the order of their ends."""
    if "trunc" not in sql.lower():
        return []
    truncations = (_truncation(call) for call in calls_of(sql, _NAMES))
    return [truncation for truncation in truncations if truncation is not None]


def _truncation(call: Call) -> Truncation | None:
    """None: to a day or longer, or of a constant or a parameter."""
    if len(call.arguments) != 2:
        return Truncation(-1, call.close.start(), "")
    unit, argument = call.arguments
    if len(unit) == 1 and text_of(unit[0]) in _DAY_OR_LONGER:
        return None
    if not any(map(name_of, argument)):
        return None
    column = "" if len(unit) == 1 and text_of(unit[0]) == "era" else column_of(argument)
    return Truncation(call.commas[0].start(), call.close.start(), column)
