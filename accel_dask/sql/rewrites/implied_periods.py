"""Adds the period that a join with a series, a VALUES list or other constants implies.

A chart fills its gaps with `generate_series(a, b, INTERVAL 1 DAY) g(d) LEFT JOIN t ON day = d`.
That condition gains `AND day >= a AND day <= b`, which prunes shards and row groups.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import filterfalse
from typing import Final

from sqlglot import exp

from accel_dask.model.names import quoted_text
from accel_dask.sql.assumptions import Assumptions
from accel_dask.sql.bind.binder import join_type_of
from accel_dask.sql.bind.known_values import Bounds, RangeCompiler, changes_zone
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.compose import Sql, String, concatenated
from accel_dask.sql.constants import (
    DATE,
    DAY_MICROSECONDS,
    TIMES,
    Constant,
    conversion_of,
    is_in_calendar,
    operands_of,
)
from accel_dask.sql.functions.table import TRUNCATIONS
from accel_dask.sql.nodes import clauses_of, conditions_of, inequalities_of
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.rewrites.clock import time_literal, time_text
from accel_dask.sql.rewrites.constant_columns import must_keep_text
from accel_dask.sql.rewrites.min_max import TIME_COLUMNS, monotonic_operand
from accel_dask.sql.rewrites.session_zone import unit_of
from accel_dask.sql.templates import marker
from accel_dask.sql.tree import Edit, Values, called, span_of

_DAYS: Final = {
    **dict.fromkeys(["second", "minute", "hour", "day"], 1),
    "week": 7, "month": 31, "quarter": 92, "year": 366, "millennium": 366_000,
}  # fmt: skip
"""The most days that a truncation to each unit removes."""


def period_edits(names: Names) -> Iterator[Edit]:
    """Yield the edits that append the implied bounds to the conjuncts of WHERE and ON."""
    parsed = names.parsed
    selects = parsed.find_all(exp.Select)
    if not (parsed.series or parsed.find_all(exp.Values)) and all(map(_has_from, selects)):
        return
    ranges, text = RangeCompiler(names), SplicedText(parsed)
    for select in filterfalse(must_keep_text, selects):
        for clause in clauses_of(select, "joins", "where"):
            for conjunct in conditions_of(clause):
                added = []
                for time, operator, other in inequalities_of(conjunct):
                    is_unknown = other.find(exp.Column) or any(map(changes_zone, other.walk()))
                    column = _filtered_column(clause, time, names) if is_unknown else None
                    if column is None or not (bounds := ranges.bounds(other)):
                        continue
                    span, sign = span_of(time), operator
                    if any(map(changes_zone, time.walk())):  # Converting it again would be slow.
                        span, sign = span_of(column), ">=" if ">" in operator else "<"
                        bounds = partial(_days_around, bounds, *_margins(time, names))
                    if span and (bound := _bound(bounds, sign, parsed.assumptions)):
                        added.append(Sql(" AND {} {} {}", text.cut(*span), sign, bound))
                if added and (span := span_of(conjunct)):
                    yield Edit(start=span[1], end=span[1], replacement=concatenated(*added))


def _bound(bounds: Callable[[Values], Bounds], operator: str, assumptions: Assumptions) -> str:
    """Return the SQL of the time among `bounds` that `operator` needs, or '' if there is none."""
    end = 0 if ">" in operator else -1
    if fixed := bounds(()):
        return time_literal(fixed[end]) if fixed[end].kind in TIMES else ""
    kind = assumptions.assume(lambda values: next((one.kind for one in bounds(values)), ""))
    if kind not in TIMES:
        return ""
    number = assumptions.derive(lambda values: quoted_text(time_text(bounds(values)[end])))
    return Sql("CAST({} AS {})", String(marker(number)), kind.upper())


def _margins(time: exp.Expr, names: Names) -> tuple[int, int]:
    """Return by how many days the column in `time` can precede `time`, and follow it."""
    parts = [one for one in time.walk() if operands_of(one)]
    offsets = sum(map(changes_zone, parts))
    units = (unit_of(one) for one in parts if called(one) in TRUNCATIONS)
    lost = sum(_DAYS.get(unit, _DAYS["millennium"]) for unit in units)
    return offsets, offsets + lost + sum(names.type_of(one).name == "DATE" for one in parts)


def _days_around(
    bounds: Callable[[Values], Bounds], before: int, after: int, values: Values
) -> Bounds:
    """Widen `bounds` by days. Return the first day of the result, and the day after its last."""
    days = [int(one.value) // DAY_MICROSECONDS for one in bounds(values) if one.kind in TIMES]
    ends = [day * DAY_MICROSECONDS for day in days and (days[0] - before, days[-1] + after + 1)]
    return [Constant(DATE, at) for at in ends] if all(map(is_in_calendar, ends)) else ()


def _has_from(select: exp.Expr) -> bool:
    return bool(select.args.get("from_"))


def _filtered_column(clause: exp.Expr, time: exp.Expr, names: Names) -> exp.Expr | None:
    """Return the column of `time`, if DuckDB can filter it by `clause` before the join."""
    column = monotonic_operand(time)
    while conversion := conversion_of(column):
        column = monotonic_operand(conversion[1])
    key = names.bindings.find(column)
    if key is None or any(names.type_of(one).name not in TIME_COLUMNS for one in (time, column)):
        return None
    own, scope = names.bindings.columns[id(column)]
    # An outer SELECT might group by the function, and then lacks the column.
    if column is not time and not scope.key_of(own):
        return None
    if not isinstance(clause, exp.Join):
        return column
    is_right = names.bindings.sources.get(id(clause.this)) is key[0]
    return column if join_type_of(clause) in {"INNER", "LEFT" if is_right else "RIGHT"} else None
