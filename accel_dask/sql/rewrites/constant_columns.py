"""Propagates the times that a CTE or subquery defines as constants into the conditions.

In `WITH p AS (SELECT DATE '2026-03-01' AS since) SELECT ... FROM t, p WHERE t.day >= p.since`, the
condition becomes `t.day >= DATE '2026-03-01'`. It can then prune shards and select the buckets of a
rollup. `(SELECT since FROM p)` is replaced too. The join stays.

Only times and the integers of `min_max` are propagated, because DuckDB casts a string or number
literal more freely than a column with the same value.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from sqlglot import exp

from accel_dask.sql.bind.known_values import assumed, kind_of_constant
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.compose import Sql
from accel_dask.sql.constants import TIMES, constant_of, is_constant, operands_of
from accel_dask.sql.frontends.duckdb.implicit_names import is_part_of_name
from accel_dask.sql.frontends.duckdb.parameters import aggregating_select
from accel_dask.sql.nodes import bare, clauses_of, has_only
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.rewrites.inlining import Inputs, body_of, may_be_key
from accel_dask.sql.tree import Edit, ParsedQuery, Values, parameter_of, span_of

_MAX_ADDED_CHARACTERS: Final = 8192
"""Further references stay, so that a short statement cannot grow into a long one."""


def constant_edits(names: Names, examples: Values = ()) -> Iterator[Edit]:
    """Yield the edits that replace columns and scalar subqueries in conditions with their values.

    Given `examples` of the parameters that are not literals, those are propagated too. The result
    may then run only if all `parameterized_constants` can be evaluated.
    """
    parsed = names.parsed
    if not names.bindings.is_complete or not any(map(_is_constant, parsed.find_all(exp.Select))):
        return
    room, inputs = (
        _MAX_ADDED_CHARACTERS,
        {id(one): Inputs(one, names) for one in parsed.find_all(exp.Select)},
    )
    for node in parsed.find_all(exp.Column, exp.Subquery):
        if room < 0:
            return
        if not _is_operand(node, names) or not (
            _is_in_condition(node) or _is_in_period(node, names)
        ):
            continue
        value = _selected(node, names, inputs)
        if value is None:
            continue
        # A constant that can be evaluated cannot fail, so it reveals nothing about hidden rows.
        found = constant_of(value, examples)
        kind = found.kind if found else assumed(parsed, value, kind_of_constant)
        is_typed = kind in TIMES or (kind == "integer" and _has_parameter(value))
        old = span_of(node.this if node.arg_key == "query" else node)  # IN keeps its parentheses.
        if is_typed and old and (new := span_of(value)):
            sql = Sql("({})", SplicedText(parsed).cut(*new))
            room -= len(sql)
            yield Edit(start=old[0], end=old[1], replacement=sql)


def parameterized_constants(parsed: ParsedQuery) -> list[exp.Expr]:
    """Return the expressions with parameters that CTEs and subqueries define as constants."""
    selects = filter(_is_constant, parsed.find_all(exp.Select))
    return [bare(item) for one in selects for item in one.expressions if _has_parameter(item)]


def is_replaceable(subquery: exp.Expr, names: Names) -> bool:
    """Return whether a subquery or CTE can be written differently."""
    return not must_keep_text(subquery) or _is_in_period(subquery, names)


def must_keep_text(node: exp.Expr) -> bool:
    """Return whether `node` might be part of a column's name, or of a copy of a key."""
    return is_part_of_name(node) or may_be_key(node)


def _has_parameter(node: exp.Expr) -> bool:
    return any(parameter_of(one) is not None for one in node.find_all(exp.Literal))


def _is_constant(select: exp.Expr) -> bool:
    """Return whether `select` returns exactly one row, and reads nothing."""
    return (
        has_only(select, "expressions")
        and all(map(is_constant, map(bare, select.expressions)))
        and not select.find(exp.Placeholder)
    )


def _is_in_condition(node: exp.Expr) -> bool:
    clause = node.find_ancestor(exp.Where, exp.Join, exp.Select, exp.Lambda)
    # An ASOF join needs a column on each side.
    is_condition = isinstance(clause, exp.Where | exp.Join) and not clause.args.get("method")
    is_filter = isinstance(clause and clause.parent, exp.Filter)
    return is_condition and not (is_filter or must_keep_text(node))


def _is_in_period(node: exp.Expr, names: Names) -> bool:
    """Return whether `node` is compared in an aggregate, as in `sum(x) FILTER (WHERE t > node)`."""
    comparison = node.find_ancestor(exp.Predicate, exp.Select)
    select = aggregating_select(comparison) if isinstance(comparison, exp.Predicate) else None
    # An aggregate that is left with only outer columns would belong to the outer SELECT.
    if select is None or names.bindings.scopes[id(select)].outer is not None:
        return False
    return not (node.find_ancestor(exp.Lambda) or is_part_of_name(node) or may_be_key(select))


def _is_operand(node: exp.Expr, names: Names) -> bool:
    if isinstance(parent := node.parent, exp.Binary | exp.Between | exp.Cast | exp.Paren):
        return True
    if isinstance(parent, exp.In) and node.arg_key == "query":  # A list has other rules for casts.
        kind = names.type_of(parent.this)
        return (
            bool(kind)
            and _is_constant(node.this)
            and kind == names.type_of(bare(node.this.expressions[0])).plain
        )
    return parent is not None and any(one is node for one in operands_of(parent) or ())


def _of_column(column: exp.Column, names: Names, inputs: Mapping[int, Inputs]) -> exp.Expr | None:
    """Return the constant expression that `column` has in every row, if there is one."""
    bindings, select = names.bindings, column.parent_select
    if (key := bindings.find(column)) is None or select is None:
        return None
    source, name = key
    items = (clause.this for clause in clauses_of(select, "from_", "joins"))
    body = next((body_of(one) for one in items if bindings.sources.get(id(one)) is source), None)
    if body is None or not _is_constant(body) or not inputs[id(select)].can_replace(column):
        return None
    members = bindings.scopes[id(select)].members
    is_certain = any(member.source is source and member.is_certain for member in members)
    return bare(body.expressions[source.output.names.index(name)]) if is_certain else None


def _selected(node: exp.Expr, names: Names, inputs: Mapping[int, Inputs]) -> exp.Expr | None:
    """Return the constant expression that a column or scalar subquery has, if there is one."""
    if isinstance(node, exp.Column):
        return _of_column(node, names, inputs)
    select = node.this
    if not (isinstance(select, exp.Select) and has_only(node, "this")):
        return None
    if not has_only(select, "expressions", "from_") or len(select.expressions) != 1:
        return None
    item = bare(select.expressions[0])
    if isinstance(item, exp.Column):
        return _of_column(item, names, inputs)
    return item if _is_constant(select) else None
