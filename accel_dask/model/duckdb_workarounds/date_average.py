"""Works around `avg(d)` failing on a DATE outside the years 1677 to 2262.

DuckDB 2.0 averages dates as TIMESTAMP_NS, which is limited to that range, so a single "valid until
9999-12-31" causes an error. A cast to TIMESTAMP covers all dates, and gives the average the same
type as the median.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from accel_dask.model.duckdb_workarounds.calls import calls_of, column_of, name_of

_NAMES: Final = frozenset(["avg", "mean"])


class Average(NamedTuple):
    """A call to `avg` whose argument is a plain column reference."""

    end: int
    """The position just after the column name."""
    column: str
    """The unqualified column name, in lower case."""

    @property
    def is_understood(self) -> bool:
        return True

    @property
    def edits(self) -> tuple[tuple[int, int, str], ...]:
        """The text edits that fix the call, as `(start, end, replacement)` tuples."""
        return ((self.end, self.end, "::TIMESTAMP"),)


def averages_of_columns(sql: str) -> list[Average]:
    """Return the `avg` calls in `sql` whose argument is a column, ordered by end position."""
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
