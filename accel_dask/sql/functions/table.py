"""Looks up the rows of the function table. The gate rejects a function that has no row."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Final

from accel_dask.sql.functions.aggregates import AGGREGATE_ROWS
from accel_dask.sql.functions.records import Function, Group, Volatility
from accel_dask.sql.functions.scalars import SCALAR_ROWS
from accel_dask.sql.types import BIGINT

FUNCTIONS: Final[Mapping[str, Function]] = MappingProxyType(
    {name: row for row in (*AGGREGATE_ROWS, *SCALAR_ROWS) for name in (row.name, *row.aliases)}
)
"""The row of each function, by its lowercase name and by each of its aliases."""


def names_where(test: Callable[[Function], object]) -> frozenset[str]:
    """Return the names and aliases of the functions whose rows pass `test`."""
    return frozenset(name for name, row in FUNCTIONS.items() if test(row))


def names_of(*functions: str) -> frozenset[str]:
    """Return every name by which a statement can call one of `functions`."""
    rows = map(FUNCTIONS.__getitem__, functions)
    return frozenset(name for row in rows for name in (row.name, *row.aliases))


TO_UNIX_TIME: Final = names_of("epoch", "epoch_ms", "epoch_us")
"""The functions that convert a time to a number that does not depend on the time zone."""
EXTRACTIONS: Final = names_of("date_part", "extract")
TIME_PARTS: Final = names_where(lambda row: row.group is Group.TIMES and row.returns == BIGINT)
"""The functions that return an integer for a time, such as `year`, or for two times."""
GROUPING_FUNCTIONS: Final = names_of("grouping")
TRUNCATIONS: Final = names_of("date_trunc")
SIZED: Final = names_where(lambda row: row.is_sized)
AGGREGATES: Final = names_where(lambda row: row.is_aggregate)
REPEATABLE: Final = names_where(lambda row: row.volatility is Volatility.IMMUTABLE)
CLOCK_FUNCTIONS: Final = names_where(lambda row: row.volatility is Volatility.CLOCK)
RANDOM_FUNCTIONS: Final = names_where(
    lambda row: row.volatility is Volatility.VOLATILE and not row.is_aggregate
)
CLOCK_WORDS: Final = frozenset(
    ["current_date", "current_time", "current_timestamp", "localtime", "localtimestamp"]
)
"""The date and time functions that are written without parentheses, such as `current_date`.

If a column has the same name as the keyword, the column takes precedence.
"""
ZONE_FUNCTIONS: Final = CLOCK_FUNCTIONS | CLOCK_WORDS | {
    "make_timestamptz", "strptime", "time_bucket", "timezone", "timezone_hour", "timezone_minute",
    "to_timestamp", "try_strptime",
}  # fmt: skip
"""The functions that can create an instant or read the time zone."""
IMPLIED_WORDS: Final = {"ago": "current_timestamp"}
"""The macros whose definitions contain one of `CLOCK_WORDS`, which a column can replace too."""
SESSION_WORDS: Final = frozenset(
    ["current_catalog", "current_role", "current_schema", "current_user", "session_user", "user"]
)
"""Like `CLOCK_WORDS`, but for the session's values."""
UNREPEATABLE: Final = CLOCK_WORDS | CLOCK_FUNCTIONS | RANDOM_FUNCTIONS
"""The functions whose results can differ between executors or between calls."""
