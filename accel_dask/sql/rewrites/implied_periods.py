"""Adds the period that a join with a series, a VALUES list or other constants implies.

A chart fills its gaps with `generate_series(a, b, INTERVAL 1 DAY) g(d) LEFT JOIN t ON day = d`.
That condition gains `AND day >= a AND day <= b`, which prunes shards and row groups.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import filterfalse

from sqlglot import exp

from accel_dask.model.names import quoted_text
from accel_dask.sql.assumptions import Assumptions
from accel_dask.sql.bind.binder import join_type_of
from accel_dask.sql.bind.known_values import Bounds, RangeCompiler, changes_zone
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.compose import Sql, String, concatenated
from accel_dask.sql.constants import TIMES, conversion_of
from accel_dask.sql.nodes import clauses_of, conditions_of, inequalities_of
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.rewrites.clock import time_literal, time_text
from accel_dask.sql.rewrites.constant_columns import must_keep_text
from accel_dask.sql.rewrites.min_max import TIME_COLUMNS, monotonic_operand
from accel_dask.sql.templates import marker
from accel_dask.sql.tree import Edit, Values, span_of


def period_edits(names: Names) -> Iterator[Edit]:
    """Yield the edits that append the implied bounds to the conjuncts of WHERE and ON."""
    parsed = names.parsed
    selects = parsed.find_all(exp.Select)
    if not (parsed.series or parsed.find_all(exp.Values)) and all(map(_has_from, selects)):
        return
    ranges, text = RangeCompiler(names), SplicedText(parsed, ())
    for select in filterfalse(must_keep_text, selects):
        for clause in clauses_of(select, "joins", "where"):
            for conjunct in conditions_of(clause):
                added = []
                for time, operator, other in inequalities_of(conjunct):
                    is_unknown = other.find(exp.Column) or any(map(changes_zone, other.walk()))
                    is_join = is_unknown and _can_filter(clause, time, names)
                    span, bounds = span_of(time), is_join and ranges.bounds(other)
                    if span and bounds and (bound := _bound(bounds, operator, parsed.assumptions)):
                        added.append(Sql(" AND {} {} {}", text.cut(*span), operator, bound))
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


def _has_from(select: exp.Expr) -> bool:
    return bool(select.args.get("from_"))


def _can_filter(clause: exp.Expr, time: exp.Expr, names: Names) -> bool:
    """Return whether DuckDB can apply a condition on `time` in `clause` before the join."""
    column = monotonic_operand(time)
    while conversion := conversion_of(column):
        column = monotonic_operand(conversion[1])
    key = names.bindings.find(column)
    if key is None or any(names.type_of(one).name not in TIME_COLUMNS for one in (time, column)):
        return False
    if not isinstance(clause, exp.Join):
        return True
    is_right = names.bindings.sources.get(id(clause.this)) is key[0]
    return join_type_of(clause) in {"INNER", "LEFT" if is_right else "RIGHT"}
