"""`avg(d)` of a DATE fails as soon as one day lies outside 1677 to 2262.

DuckDB 2.0 takes it for the average of TIMESTAMP_NS, which ends there, so that one "valid until
9999-12-31" is enough. As a TIMESTAMP every day has its place, and the average is of that type, as
it is of medians.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from accel_dask.model.duckdb_workarounds.calls import calls_of, column_of, name_of

_NAMES: Final = frozenset(["avg", "mean"])


class Average(NamedTuple):
    """An average of a column by its own name."""

    end: int
    """Where the column's name ends."""
    column: str
    """In lower case, without its table's."""

    @property
    def is_understood(self) -> bool:
        return True

    @property
    def edits(self) -> tuple[tuple[int, int, str], ...]:
        """Start, end, and what to put there."""
        return ((self.end, self.end, "::TIMESTAMP"),)


def averages_of_columns(sql: str) -> list[Average]:
    """All in `sql`, in the order of their ends."""
    if not any(name in sql.lower() for name in _NAMES):
        return []
    averages = []
    for call in calls_of(sql, _NAMES):
        argument = call.arguments[0]
        if argument and name_of(argument[0]) == "distinct":
            argument = argument[1:]
        if len(call.arguments) == 1 and (column := column_of(argument)):
            averages.append(Average(argument[-1].end(), column))
    return averages
