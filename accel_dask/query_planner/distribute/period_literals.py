"""Prints the period of a query on a small table in one form, however the user has written it.

On a small table, an executor reuses one plan for the statements that differ only in their literals.
That plan is fast only if it need not convert the time column for the comparison.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import groupby
from typing import NamedTuple

from sqlglot import exp

from accel_dask.query_planner.distribute.templates import Placeholders, Run, Template
from accel_dask.query_planner.time_limits import Limit, first_beyond, limits_of
from accel_dask.query_planner.verdict import is_small
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.bind.sources import kind_of
from accel_dask.sql.constants import calendar_day, datetime_of, is_in_calendar
from accel_dask.sql.nodes import conjuncts_of, flat, unparenthesized
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit
from accel_dask.sql.types import DATE, NATIVE_TIMES, Type


class _Bound(NamedTuple):
    """The start or the end of a period."""

    comparison: str
    """The SQL before the value: the column, and either `>=` or `<`."""
    type: Type
    limit: Limit


def period_literal_edits(
    text: SplicedText, names: Names, placeholders: Placeholders
) -> Iterator[Edit]:
    """Yield edits that print a period in WHERE as `column >= start AND column < end`."""
    select = names.parsed.tree
    where = select.args.get("where") if isinstance(select, exp.Select) else None
    if where is None or len(names.scans) != 1 or names.parsed.marks:
        return
    found = {id(one): _bounds(one, text, names) for one in conjuncts_of(where.this)}
    for operands in _adjacent(where.this, lambda one: bool(found[id(one)])):
        first, last = text.span(operands[0]), text.span(operands[-1])
        if not (first and last):
            continue
        (start, _), (_, end) = first, last
        bounds = [bound for one in operands for c in conjuncts_of(one) for bound in found[id(c)]]
        bounds.sort(key=lambda bound: not bound.limit.is_lower)
        edits = [edit for edit in text.edits if edit.overlaps(start, end)]
        constants = {text.span(bound.limit.operands[0].node) for bound in bounds}
        if any((edit.start, edit.end) not in constants for edit in edits):
            continue
        as_written = placeholders.template(SplicedText(text.parsed, edits).cut(start, end))
        sql = placeholders.add(partial(_period, bounds, as_written))
        # In `WHERE(...)`, the column's name must not touch the keyword.
        space = " " if text.text[start - 1].isalpha() else ""
        yield Edit(start=start, end=end, replacement=space + sql)


def _adjacent(root: exp.Expr, is_bound: Callable[[exp.Expr], bool]) -> Iterator[list[exp.Expr]]:
    """Yield each series of adjacent operands of AND that consist only of bounds."""
    pending = [root]
    while pending:
        operands = flat(pending.pop(), exp.And, keeps_parentheses=True)
        for is_period, some in groupby(operands, lambda one: all(map(is_bound, conjuncts_of(one)))):
            if is_period:
                yield [*some]
            else:
                pending += [one.this for one in some if isinstance(one, exp.Paren)]


def _bounds(condition: exp.Expr, text: SplicedText, names: Names) -> list[_Bound]:
    """Return the bounds that `condition` consists of, or none if it is another condition."""
    operands = map(unparenthesized, condition.iter_expressions())
    columns = [one for one in operands if isinstance(one, exp.Column)]
    source = names.table_column(columns[0]) if len(columns) == 1 else None
    if source is None or (kind := Type.of(source[1].type)) not in NATIVE_TIMES:
        return []
    if (span := text.span(columns[0])) is None:
        return []
    return [
        _Bound(f"{text.text[slice(*span)]} {'>=' if limit.is_lower else '<'}", kind, limit)
        for limit in limits_of(columns[0], text, names) or ()
    ]


def _period(bounds: Sequence[_Bound], as_written: Template, run: Run) -> str:
    if not is_small(run.scans[0]):
        return as_written.fill(run)
    comparisons = []
    for comparison, kind, limit in bounds:
        at = first_beyond(kind_of(kind), limit, run.values)
        if at is None or not is_in_calendar(at):
            return as_written.fill(run)
        value = calendar_day(at) if kind == DATE else datetime_of(at)
        comparisons.append(f"{comparison} CAST('{value}' AS {kind})")
    return " AND ".join(comparisons)
