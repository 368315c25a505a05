"""Decides whether a statement is repeatable, which is required for caching its result.

A statement is repeatable if its result depends only on its text, its parameters and the rows that
it reads. The time zone and other settings do not matter, because they are fixed on executors.

SQL leaves some results unspecified, such as the rows that LIMIT returns without ORDER BY, or the
last digits of a sum of doubles. Such statements count as repeatable, because the cached result is
one of the valid results.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sqlglot import exp

from accel_dask.sql.functions.table import CLOCK_WORDS, FUNCTIONS, REPEATABLE
from accel_dask.sql.rewrites.clock import reads_clock
from accel_dask.sql.tree import ParsedQuery
from accel_dask.sql.types import Type

_TIMES_OF_DAY: Final = frozenset([exp.DType.TIME, exp.DType.TIMETZ])
_VARYING: Final = frozenset(FUNCTIONS.keys() - REPEATABLE) | CLOCK_WORDS
_TODAYS_OFFSET: Final = "it might convert a time of day to a time zone, which uses today's offset"


def why_not_repeatable(parsed: ParsedQuery, reads: Callable[[Callable[[str], bool]], bool]) -> str:
    """Return the reason why a statement is not repeatable, or '' if it is repeatable.

    `reads(test)` returns whether the statement might read a column whose type passes `test`. The
    reason contains no literals.
    """
    if name := _varying_call(parsed):
        return f"it uses {name}" if name in CLOCK_WORDS else f"it calls {name}()"
    if parsed.find_all(exp.TableSample):
        return "it reads a random sample"
    converts_zones = parsed.mentions("timezone") or parsed.find_all(exp.AtTimeZone)
    if converts_zones and (
        parsed.mentions("make_time")
        or any(kind.this in _TIMES_OF_DAY for kind in parsed.find_all(exp.DataType))
        or reads(_has_time_of_day)
    ):
        return _TODAYS_OFFSET
    return ""


def _varying_call(parsed: ParsedQuery) -> str:
    """Return the name of a function whose result can vary, or ''."""
    for name, calls in parsed.calls.items():
        if name in _VARYING and (name != "age" or any(map(reads_clock, calls))):
            return name
    # DuckDB reads the column `"current_date"` as a call if no table has that column.
    suspects = CLOCK_WORDS.intersection(parsed.identifiers) | (_VARYING & parsed.omitted.words)
    return min(suspects, default="")


def _has_time_of_day(kind: str) -> bool:
    return any(part.name in {"TIME", "TIME WITH TIME ZONE"} for part in Type.of(kind).walk())
