"""Works around a DuckDB error in `avg(d)` for dates outside the years 1677 to 2262.

DuckDB 2.0 averages dates as TIMESTAMP_NS, which covers only those years. A single date such as
9999-12-31 therefore causes an error. The workaround casts the dates to TIMESTAMP, which covers all
years. The average then also has the same type as the median.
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
    """Find the `avg` calls in `sql` that have a plain column as their argument.

    The calls are ordered by their end position.
    """
    if not any(name in sql.lower() for name in _NAMES):
        return []
    averages = []
    for call in calls_of(sql, _NAMES):
        argument = call.arguments[0]
        if argument and name_of(argument[0]) == "distinct":
            argument = argument[1:]
        if len(call.arguments) == 1 and (column := column_of(argument)):
            averages.append(Average(argument[-1].end, column))
    return averages
