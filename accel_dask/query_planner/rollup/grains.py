"""Recognizes expressions on a time column that a rollup with a coarser time grain can compute.

A grain is the unit, such as day or month, to which a rollup truncates a time column. The truncated
value is stored under the column's own name. An expression that is constant within a grain, such as
`year(ts)` for the grain month, can therefore remain in the query unchanged.
"""

from __future__ import annotations

import re
from typing import Final

from sqlglot import exp

from accel_dask.query_planner.prune.bounds import truncated
from accel_dask.query_planner.prune.constants import constant_of, ranges_for

_DERIVED: Final = {
    "minute": frozenset(["minute", "hour", "day", "week", "month", "quarter", "year"]),
    "hour": frozenset(["hour", "day", "week", "month", "quarter", "year"]),
    "day": frozenset(["day", "week", "month", "quarter", "year"]),
    "week": frozenset(["week"]),
    "month": frozenset(["month", "quarter", "year"]),
    "quarter": frozenset(["quarter", "year"]),
    "year": frozenset(["year"]),
}
"""For each grain, the grains that can be computed from it. For example, a month determines its
quarter and year, but a week may span two months.
"""

_TRUNCATED: Final = {
    **{grain: grain for grain in _DERIVED},
    "decade": "year",
    "century": "year",
    "millennium": "year",
}
_PARTS: Final = {
    "minute": "minute",
    "hour": "hour",
    **dict.fromkeys(["day", "dayofmonth", "dow", "dayofweek", "weekday", "isodow"], "day"),
    **dict.fromkeys(["doy", "dayofyear"], "day"),
    **dict.fromkeys(["week", "weekofyear", "yearweek", "isoyear"], "week"),
    "month": "month",
    "quarter": "quarter",
    **dict.fromkeys(["year", "decade", "century", "millennium"], "year"),
}
"""For each date part, the coarsest time unit from which the part can still be computed.

For example, the day of the week can be computed from timestamps that are truncated to the day, but
not to the month.
"""
_FUNCTIONS: Final = {
    **{part: grain for part, grain in _PARTS.items() if part not in {"dow", "doy"}},
    "dayname": "day",
    "monthname": "month",
    "last_day": "month",
}
_FORMATS: Final = {
    **dict.fromkeys("Yy", "year"),
    **dict.fromkeys("mbB", "month"),
    **dict.fromkeys("djaAwu", "day"),
    **dict.fromkeys("HIp", "hour"),
    "M": "minute",
}
"""The time grain that each strftime code needs. For example, `%m` needs only the month."""

_CALL_BEFORE: Final = r'(?<![\w.$"])(?:{})\s*\(\s*'
"""A pattern template that matches a function call up to its first argument."""


def _before(functions: str, after: str = "") -> re.Pattern[str]:
    return re.compile(_CALL_BEFORE.format(functions) + after + "$", re.IGNORECASE)


_BEFORE: Final = (
    (_before("date_trunc|datetrunc", r"'(\w+)'\s*,\s*"), _TRUNCATED),
    (_before("date_part|datepart", r"'(\w+)'\s*,\s*"), _PARTS),
    (_before("extract", r"(\w+)\s+from\s+"), _PARTS),
    (re.compile(r'(?<![\w.$"])(\w+)\s*\(\s*$'), _FUNCTIONS),
)
_CLOSED: Final = re.compile(r"\s*\)")
_CAST_BEFORE: Final = _before("cast")
_CAST_AFTER: Final = re.compile(r"\s*as\s+date\s*\)", re.IGNORECASE)
_DATE_AFTER: Final = re.compile(r"\s*::\s*date\b(?!\s*[\[(])", re.IGNORECASE)
_FORMAT_BEFORE: Final = _before("strftime")
_FORMAT_AFTER: Final = re.compile(r"\s*,\s*'([^']*)'\s*\)")
_CONTEXT_CHARACTERS: Final = 80


def is_derived(grain: str, text: str, start: int, end: int) -> bool:
    """Return whether the expression around a time column is unaffected by truncation to `grain`.

    The column is at `text[start:end]`. For example, `year(ts)` gives the same result if `ts` is
    first truncated to the month.
    """
    before, after = (
        text[max(0, start - _CONTEXT_CHARACTERS) : start],
        text[end : end + _CONTEXT_CHARACTERS],
    )
    derived = _DERIVED[grain]
    if _DATE_AFTER.match(after):
        return "day" in derived
    if _CAST_BEFORE.search(before) and _CAST_AFTER.match(after):
        return "day" in derived
    if _FORMAT_BEFORE.search(before):
        match = _FORMAT_AFTER.match(after)
        return match is not None and _is_format_derived(match[1], derived)
    if not _CLOSED.match(after):
        return False
    for spelling, grains in _BEFORE:
        called = spelling.search(before)
        if called is not None:
            return grains.get(called[1].lower()) in derived
    return False


def _is_format_derived(template: str, derived: frozenset[str]) -> bool:
    codes = re.findall(r"%(.?)", template.replace("%%", ""))
    return all(_FORMATS.get(code) in derived for code in codes)


def is_aligned_comparison(grain: str, column: exp.Expr) -> bool:
    """Return whether truncating `column` to the time unit `grain` leaves its comparison unchanged.

    This holds for IS NULL. It also holds for `>=` and `<` if the constant is on a boundary of that
    time unit. An example for months is `ts >= '2025-03-01'`.
    """
    parent = column.parent
    if isinstance(parent, exp.Is):
        return parent.this is column and isinstance(parent.expression, exp.Null)
    if isinstance(parent, exp.GTE | exp.LT) and parent.this is column:
        return _begins(grain, parent.expression)
    if isinstance(parent, exp.LTE | exp.GT) and parent.expression is column:
        return _begins(grain, parent.this)
    return False


def _begins(grain: str, constant: exp.Expr) -> bool:
    """Return whether `constant` is known to be the start of the time unit `grain`.

    For example, '2025-03-01' is the start of a month.
    """
    while isinstance(constant, exp.Paren):
        constant = constant.this
    if isinstance(constant, exp.Sub | exp.Add) and _is_days(constant.expression):
        constant = constant.this if _is_today(constant.this) else constant
    if _is_today(constant):
        return grain in {"minute", "hour", "day"}
    known = constant_of(constant)
    instants = ranges_for("timestamp", 0, [known]) if known is not None else None
    if not instants:
        return False
    at = int(instants[0].low)
    try:
        return at == truncated(at, grain)
    except (ValueError, OverflowError):
        return False


def _is_today(node: exp.Expr) -> bool:
    return isinstance(node, exp.CurrentDate) and not any(node.args.values())


def _is_days(node: exp.Expr) -> bool:
    if isinstance(node, exp.Interval):
        unit = node.args.get("unit")
        is_whole = unit is not None and unit.name.upper() in {"DAY", "DAYS", "WEEK", "WEEKS"}
        return is_whole and isinstance(node.this, exp.Literal) and node.this.name.isdigit()
    return isinstance(node, exp.Literal) and not node.is_string and node.name.isdigit()
