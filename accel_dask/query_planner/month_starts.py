"""Planner pass 10: speeds up `date_trunc('month', d)` and `date_trunc('year', d)` for dates.

Each call is replaced with an expression that subtracts the days that have passed since the start of
the month or year. For `date_trunc`, DuckDB 2.0 casts each date to a timestamp, decomposes it and
reassembles it, which is slower. On two cores, grouping a million dates by month takes 8 ms with
`date_trunc` and 5 ms with the subtraction.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Set
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.query_planner.plan import Fragment, PlanContext, QueryDraft
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.frontends.duckdb.implicit_names import is_part_of_name
from accel_dask.sql.tree import ParsedQuery

_DAY_OF: Final = {"month": "day", "year": "dayofyear"}
"""Maps "month" and "year" to the DuckDB function that numbers the days in that unit."""
_CALLS: Final = (exp.DateTrunc, exp.TimestampTrunc)
_REASON: Final = "date_trunc of a date is computed by subtracting days"

_CALL: Final = re.compile(
    r"""
      '(?:[^']|'')*' | (?:"(?:[^"]|"")*"\s*\.\s*)*"(?:[^"]|"")*"
    | \bdate_?trunc\s*\(\s*'(?P<unit>month|year)'\s*,
      \s*(?P<column>(?:(?:[^\W\d]\w*|"(?:[^"]|"")*")\s*\.\s*)*
                    (?P<name>[^\W\d]\w*|"(?:[^"]|"")*"))\s*\)
    """,
    re.VERBOSE | re.IGNORECASE,
)
"""Matches a `date_trunc` call. It also matches strings and quoted names, so that their contents are
not mistaken for a call.
"""


@dataclass(slots=True)
class _CachedColumns:
    """The cached result of `_replaceable_columns` for one statement form."""

    names: frozenset[str] | None = None


def optimize_date_trunc(draft: QueryDraft, context: PlanContext) -> QueryDraft:  # noqa: ARG001
    """Replace `date_trunc` calls on dates with faster arithmetic in the SQL that executors run."""
    assert draft.parsed is not None
    listed = _replaceable_columns(draft.parsed)
    columns = listed and listed & Names(draft).bindings.names_of({"DATE"})
    if not columns:
        return draft
    cheaper = partial(_CALL.sub, partial(_replaced, columns=columns))
    fragments = tuple(_with_sql(fragment, cheaper) for fragment in draft.fragments)
    if fragments == draft.fragments:
        return draft
    return replace(draft, fragments=fragments, reasons=(*draft.reasons, _REASON))


def _replaceable_columns(parsed: ParsedQuery) -> frozenset[str]:
    """Return the lowercase names of the columns for which `date_trunc` can be replaced.

    A column qualifies only if all `date_trunc` calls on it are in a select list, GROUP BY or ORDER
    BY. Calls in other clauses are left for DuckDB to optimize.
    """
    if "trunc" not in parsed.text.lower():
        return frozenset()
    cached = parsed.facts.of(_CachedColumns)
    if cached.names is None:
        cached.names = frozenset(_find_replaceable(parsed))
    return cached.names


def _find_replaceable(parsed: ParsedQuery) -> Iterator[str]:
    compared = {
        folded(column.name)
        for where in parsed.find_all(exp.Where, exp.Having, exp.Join)
        for column in where.find_all(exp.Column)
    }
    calls = [call for call in parsed.find_all(*_CALLS) if _unit(call) in _DAY_OF]
    if len(calls) == sum(1 for match in _CALL.finditer(parsed.text) if match["unit"]) and all(
        isinstance(call.this, exp.Column) and _is_replaceable(call, compared) for call in calls
    ):
        yield from (folded(call.this.name) for call in calls)


def _unit(call: exp.Expr) -> str:
    return call.text("unit").lower()


def _is_replaceable(call: exp.Expr, compared: Set[str]) -> bool:
    """Return whether the `date_trunc` call is in a clause where it can be replaced.

    The call must be a GROUP BY key, an ORDER BY key, or a select-list item with an alias. The alias
    must not be in `compared`, which lists the names used in WHERE, HAVING and join conditions.
    """
    parent = call.parent
    if is_part_of_name(call):
        return False
    while isinstance(parent, exp.Cast):  # as in queries translated from PostgreSQL or MySQL
        parent = parent.parent
    if isinstance(parent, exp.Alias):
        return isinstance(parent.parent, exp.Select) and folded(parent.alias) not in compared
    if isinstance(parent, exp.Ordered):
        return isinstance(parent.parent, exp.Order) and isinstance(parent.parent.parent, exp.Select)
    return isinstance(parent, exp.Group) and call.arg_key == "expressions"


def _with_sql(fragment: Fragment, change: Callable[[str], str]) -> Fragment:
    inputs = tuple(
        replace(source, parts=tuple(replace(part, sql=change(part.sql)) for part in source.parts))
        for source in fragment.inputs
    )
    return replace(fragment, sql=change(fragment.sql), inputs=inputs)


def _replaced(call: re.Match[str], columns: frozenset[str]) -> str:
    if not call["unit"] or folded(call["name"].strip('"')) not in columns:
        return call[0]
    date, days = call["column"], _DAY_OF[call["unit"].lower()]
    # An infinite date has no day number and truncates to itself.
    return f"CAST(coalesce({date} - CAST({days}({date}) - 1 AS INTEGER), {date}) AS TIMESTAMP)"
