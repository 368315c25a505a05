"""Turns a condition on a converted time into a condition on the column itself.

`(ts AT TIME ZONE 'Europe/Paris')::DATE = DATE '2026-03-01'` becomes a range of `ts`, for which
DuckDB skips row groups and converts no row. A session outside UTC has such a conversion wherever it
compares a TIMESTAMP column with `now()`.

Each function around the column is monotonic, so `f(x) >= t` is equivalent to `x >= first(t)`, where
`first(t)` is the earliest `x` with `f(x) >= t`. A conversion is not monotonic next to a clock
change. The condition is then left as it is.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.sql import types
from accel_dask.sql.bind.nodes import has_only, unparenthesized
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.constants import (
    DATE,
    DAY_MICROSECONDS,
    TIMESTAMP,
    TIMESTAMPTZ,
    UNITS,
    Constant,
    Evaluator,
    conversion_of,
    ranges_for,
    rounded_up,
)
from accel_dask.sql.rewrites.session_zone import unit_of
from accel_dask.sql.tree import Values, called
from accel_dask.sql.zone_rules import ZoneRules, Zones

Term = tuple[str, Constant]
"""An operator, and the time that it compares a column with."""
_First = Callable[[int], int]

_KINDS: Final = {types.DATE: DATE, types.TIMESTAMP: TIMESTAMP, types.TIMESTAMPTZ: TIMESTAMPTZ}
_LIMITS: Final[dict[type[exp.Expr], tuple[tuple[str, int, int], ...]]] = {
    exp.GTE: ((">=", 0, 0),),
    exp.GT: ((">=", 0, 1),),
    exp.LT: (("<", 0, 0),),
    exp.LTE: (("<", 0, 1),),
    exp.EQ: ((">=", 0, 0), ("<", 0, 1)),
    exp.Between: ((">=", 0, 0), ("<", 1, 1)),
}
"""The half-open range that each comparison selects. A limit consists of an operator, the index of
a constant, and the microseconds to add to that constant.
"""
COMPARISONS: Final = tuple(_LIMITS)
_MIRRORED: Final[dict[type[exp.Expr], type[exp.Expr]]] = {
    exp.GTE: exp.LTE,
    exp.GT: exp.LT,
    exp.LT: exp.GT,
    exp.LTE: exp.GTE,
}


class ConvertedColumn(NamedTuple):
    """A time column inside time zone conversions, casts and truncations."""

    column: exp.Column
    conversion: exp.Expr
    """The outermost conversion."""
    kinds: tuple[str, str]
    """The kind of the whole expression, and that of the column."""
    steps: tuple[_First, ...]
    """The function `first` of each call, from the outside in."""

    def terms(
        self, comparison: exp.Expr, operand: exp.Expr, constants: Sequence[Evaluator]
    ) -> Callable[[Values], list[Term] | None]:
        """Compile `comparison`, which compares this expression, `operand`, with `constants`.

        The result returns the equivalent conditions on the column, or None if there are none.
        """
        kind = type(comparison)
        limits = _LIMITS[kind if comparison.this is operand else _MIRRORED.get(kind, kind)]
        return partial(_terms, self.kinds, self.steps, limits, constants)


def converted_column(node: exp.Expr, names: Names, zones: Zones) -> ConvertedColumn | None:
    """Analyze `node`. Return None unless it converts a column to or from a zone other than UTC."""
    outer = _KINDS.get(names.type_of(node))
    steps: list[_First] = []
    conversion, kind = None, outer
    while kind and not isinstance(node := unparenthesized(node), exp.Column):
        zone, operand = conversion_of(node) or ("", node.this)
        inner = _KINDS.get(names.type_of(operand)) if isinstance(operand, exp.Expr) else None
        if inner is None:
            return None
        if zone and zone.upper() != "UTC":
            if inner == DATE or (rules := zones(zone)) is None:
                return None
            steps.append(rules.instant if inner == TIMESTAMPTZ else partial(_local_time, rules))
            conversion = conversion or node
        elif unit := _truncation(node, kind, inner):
            steps.append(partial(rounded_up, unit=unit))
        elif not zone and not _is_cast(node):
            return None
        node, kind = operand, inner
    if not (outer and kind and conversion and isinstance(node, exp.Column)):
        return None
    return ConvertedColumn(node, conversion, (outer, kind), tuple(steps))


def _is_cast(node: exp.Expr) -> bool:
    return isinstance(node, exp.Cast) and has_only(node, "this", "to", "safe")


def _truncation(node: exp.Expr, kind: str, inner: str) -> str:
    """Return the unit to which `node` truncates its operand of the kind `inner`, or ''."""
    if isinstance(node, exp.DateTrunc | exp.TimestampTrunc) and has_only(node, "this", "unit"):
        unit = unit_of(node)
        return unit if unit in UNITS and inner != DATE else ""
    is_date = _is_cast(node) or (called(node) == "date" and has_only(node, "this"))
    return "day" if is_date and kind == DATE else ""


def _local_time(rules: ZoneRules, instant: int) -> int:
    if rules.is_near_change(instant):
        raise ValueError
    return rules.local_time(instant)


def _terms(
    kinds: tuple[str, str],
    steps: Sequence[_First],
    limits: Sequence[tuple[str, int, int]],
    constants: Sequence[Evaluator],
    values: Values,
) -> list[Term] | None:
    known = [constant for evaluate in constants if (constant := evaluate(values))]
    times = ranges_for(kinds[0], 0, known) if len(known) == len(constants) else None
    if not times:
        return None
    terms = []
    try:
        for operator, index, offset in limits:
            at = int(times[index][0]) + offset
            for first in steps:
                at = first(at)
            at += -at % DAY_MICROSECONDS if kinds[1] == DATE else 0
            terms.append((operator, Constant(kinds[1], at)))
    except (ValueError, OverflowError):
        return None
    return terms
