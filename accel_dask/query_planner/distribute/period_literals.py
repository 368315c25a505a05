"""Prints the limits of a small table's period as literals of its time column's type.

On a small table, an executor reuses one plan for all periods. It can do so only if their limits are
literals, and the plan is fast only if it need not convert the column for the comparison.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from sqlglot import exp

from accel_dask.query_planner.distribute.ranges import editable_span
from accel_dask.query_planner.distribute.templates import Placeholders, Run
from accel_dask.query_planner.time_limits import Limit, first_beyond, limits_of
from accel_dask.query_planner.verdict import is_small
from accel_dask.sql.bind.inference import declared_type
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.bind.sources import kind_of
from accel_dask.sql.constants import DAY_MICROSECONDS, calendar_day, datetime_of, is_in_calendar
from accel_dask.sql.nodes import conjuncts_of, unparenthesized
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit
from accel_dask.sql.types import DATE, NATIVE_TIMES, Type


def literal_edits(text: SplicedText, names: Names, placeholders: Placeholders) -> Iterator[Edit]:
    """Yield an edit for each constant that WHERE compares a time column with."""
    where = names.parsed.tree.args.get("where")
    if where is None or len(names.scans) != 1 or names.parsed.marks:
        return
    for condition in conjuncts_of(where.this):
        operands = [*condition.iter_expressions()]
        columns = [one for one in map(unparenthesized, operands) if isinstance(one, exp.Column)]
        source = names.table_column(columns[0]) if len(columns) == 1 else None
        if source is None or (kind := Type.of(source[1].type)) not in NATIVE_TIMES:
            continue
        constants = [one for one in operands if unparenthesized(one) is not columns[0]]
        if all(_is_literal(one, kind) for one in constants):
            continue
        limits = limits_of(columns[0], text, names) or ()
        spans = [*filter(None, (editable_span(limit.operands[0].node, text) for limit in limits))]
        # The operands of BETWEEN determine each other's type, so all of them change or none does.
        if len(spans) == len(constants):
            for limit, (start, end) in zip(limits, spans, strict=True):
                sql = placeholders.add(partial(_sql, limit, kind))
                yield Edit(start=start, end=end, replacement=sql)


def _is_literal(node: exp.Expr, kind: Type) -> bool:
    node = unparenthesized(node)
    return type(node) is exp.Cast and node.this.is_string and declared_type(node.to) == kind


def _sql(limit: Limit, kind: Type, run: Run) -> str:
    """Return a value of type `kind` for which the comparison has the same result as for `limit`."""
    at = first_beyond(kind_of(kind), limit, run.values) if is_small(run.scans[0]) else None
    if at is not None:
        at -= limit.is_after * (DAY_MICROSECONDS if kind == DATE else 1)
    if at is None or not is_in_calendar(at):
        return limit.operands[0].sql.fill(run.values)
    return f"CAST('{calendar_day(at) if kind == DATE else datetime_of(at)}' AS {kind})"
