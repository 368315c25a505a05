"""Turns the minimum or maximum of a whole column into a parameter, which statistics supply.

In `WHERE day > (SELECT max(day) FROM t) - 7`, the subquery becomes `(SELECT CAST(? AS DATE))`.
`constant_columns` then moves that value into the condition, where it prunes shards and selects the
buckets of a rollup.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.sql.bind.known_values import assumed
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.calls import plain_arguments
from accel_dask.sql.compose import Sql, String
from accel_dask.sql.constants import DATE_TYPES, TIME_TYPES, Constant, is_plain_type, operands_of
from accel_dask.sql.frontends.duckdb.implicit_names import name_preserving_edits
from accel_dask.sql.functions.table import names_of
from accel_dask.sql.nodes import bare, clauses_of, has_only, unparenthesized
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.rewrites.constant_columns import is_replaceable
from accel_dask.sql.rewrites.pull_up import replacing, required_span
from accel_dask.sql.templates import marker
from accel_dask.sql.tree import Edit, called

TIME_COLUMNS: Final = frozenset(["DATE", "TIMESTAMP", "TIMESTAMP WITH TIME ZONE"])
_INTEGERS: Final = frozenset(["TINYINT", "SMALLINT", "INTEGER", "BIGINT"])
_MONOTONIC: Final = names_of("date", "date_trunc", "year")


class Extremum(NamedTuple):
    """The minimum or maximum of a column. `table` and `column` are indexes."""

    table: int
    column: int
    is_max: bool
    example: str
    """A literal that can be cast to the column's type."""


def min_max_edits(names: Names, first: int) -> tuple[list[Edit], list[Extremum]]:
    """Return the edits, and the meaning of their parameters, which are numbered from `first`.

    A subquery is replaced only if the rest of the statement reads the same dataset. An executor
    then rejects the plan if the statistics belong to a retired epoch.

    Raises:
        Unsafe: If the position of a node is unknown.
    """
    scans, text = [*names.scans.values()], SplicedText(names.parsed)
    tables = [scan.reference.node for scan in scans]
    found = [_calls_over(table, names) for table in tables]
    read = {scan.route.dataset_id for scan, calls in zip(scans, found, strict=True) if not calls}
    edits, extrema = list[Edit](), list[Extremum]()
    for number, (scan, calls) in enumerate(zip(scans, found, strict=True)):
        if not calls or scan.route.dataset_id not in read:
            continue
        for call, column, index in calls:
            kind = scan.route.columns[index].type
            value = Sql("CAST({} AS {})", String(marker(first + len(extrema))), kind)
            argument = text.cut(*required_span(call.this), [replacing(column, value)])
            edits.append(replacing(call, argument))
            example = "'2000-01-01'" if kind in TIME_COLUMNS else "'1'"
            extrema.append(Extremum(number, index, isinstance(call, exp.Max), example))
        select = tables[number].parent_select
        assert select is not None
        edits += [replacing(one, "") for one in clauses_of(select, "from_", "having")]
    return [*edits, *name_preserving_edits(names.parsed, edits)], extrema


def _calls_over(table: exp.Expr, names: Names) -> list[tuple[exp.Expr, exp.Expr, int]]:
    """Return each call of `min` or `max` over `table`, with its column and that column's index.

    Return nothing unless `table` is in a subquery whose row depends on those calls alone.
    """
    select = table.parent.parent if isinstance(table.parent, exp.From) else None
    if select is None or not isinstance(select.parent, exp.Subquery | exp.CTE):
        return []
    is_whole = has_only(table, "this", "db", "catalog", "alias")
    if not (is_whole and has_only(select, "expressions", "from_", "having")):
        return []
    having = select.args.get("having")
    if not is_replaceable(select.parent, names) or (having and not _tests_for_rows(having, names)):
        return []
    calls, pending = list[tuple[exp.Expr, exp.Expr, int]](), [*map(bare, select.expressions)]
    while pending:
        node = pending.pop()
        if isinstance(node, exp.Min | exp.Max) and has_only(node, "this"):
            column = monotonic_operand(node.this)
            scan, own = names.table_column(column) or (None, None)
            types = (
                TIME_COLUMNS | _INTEGERS if column is unparenthesized(node.this) else TIME_COLUMNS
            )
            if not (scan and own and scan.reference.node is table and own.type in types):
                return []
            calls.append((node, column, scan.route.columns.index(own)))
        elif (operands := operands_of(node)) is not None:
            pending += operands
        elif not isinstance(node, exp.Literal):
            return []
    return calls


def _tests_for_rows(having: exp.Expr, names: Names) -> bool:
    """Return whether a clause is `HAVING count(*) > 0`, which Tableau adds to every aggregate.

    It is true whenever the statistics have a minimum or maximum.
    """
    match unparenthesized(having.this):
        case exp.GT(this=exp.Count(this=exp.Star() | exp.Literal()) as count, expression=limit):
            is_plain = plain_arguments(count) is not None and not count.this.is_string
            return is_plain and bool(assumed(names.parsed, limit, _is_zero))
        case _:
            return False


def _is_zero(value: Constant) -> bool:
    return (value.kind, value.value) == ("integer", 0)


def monotonic_operand(node: exp.Expr) -> exp.Expr:
    """Return `x` if `node` is a function of a time `x` that never decreases, and else `node`."""
    while len(operands := operands_of(node := unparenthesized(node)) or ()) == 1:
        is_cast = isinstance(node, exp.Cast) and is_plain_type(node.to, DATE_TYPES | TIME_TYPES)
        if not is_cast and called(node) not in _MONOTONIC:
            break
        node = operands[0]
    return node
