"""Predicts where MySQL rounds a quotient to its displayed decimal places.

MySQL computes `1 / 7` as 0.142857142 and displays 0.1429. The additional places are lost whenever
MySQL stores the value in a temporary table. This module examines a SELECT to predict when that
happens. It assumes MySQL 8.4 with default settings, and tables without indexes.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from enum import Enum, auto
from typing import Final

from msgspec import Struct
from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.frontends.mysql.aggregates import FUNCTIONS

FIXED: Final = "fixed"
"""The `meta` key under which a marker of the translation cache lists its `fixed_columns`."""
_IGNORE_DISTINCT: Final = ("MIN", "MAX")


class Use(Enum):
    """Where a query's rows go. This determines whether MySQL rounds the results of divisions."""

    STORED = auto()
    """The rows go to the client or into a temporary table. All columns are rounded."""
    TABLE = auto()
    """The query is in FROM or WITH.

    Its columns are rounded, unless MySQL merges the query into the outer query.
    """
    VALUES = auto()
    """The query is part of an expression or a set operation. Its columns are not rounded."""


class Rounding(Struct, frozen=True):
    """Records where MySQL rounds the results of divisions while it runs one SELECT."""

    is_grouped: bool = False
    has_windows: bool = False
    accumulates: bool = False
    """Whether MySQL keeps the intermediate results of aggregates in a temporary table."""
    stores_arguments: bool = False
    """Whether the arguments of aggregates are rounded."""
    stores_results: bool = False
    """Whether the results of aggregates are rounded."""

    @property
    def stores_operands(self) -> bool:
        return self.has_windows or self.accumulates or self.stores_results

    def stores(self, node: exp.Expr) -> bool:
        """Return whether MySQL stores the value of `node` in a temporary table, and so rounds it.

        This can happen if the expression is combined with a window function or an aggregate. An
        example is `a / b` in `a / b + sum(c) OVER ()`.
        """
        parent = node.parent
        if isinstance(parent, exp.If) and isinstance(parent.parent, exp.Case):
            parent = parent.parent
        if parent is None or has_aggregate(node) or _has_window(node):
            return False
        is_stored_with_groups = self.accumulates or self.stores_results
        return _has_window(parent) or (is_stored_with_groups and has_aggregate(parent))


def rounding_of(select: exp.Expr) -> Rounding:
    """Predict where MySQL rounds the results of divisions while it runs a SELECT."""
    group, has_windows = select.args.get("group"), _has_window(select)
    if group is None:
        return Rounding(has_windows=has_windows and not has_aggregate(select))
    keys = [_resolved(key, select) for key in group.expressions]
    is_rollup = bool(group.args.get("rollup"))
    fixed = fixed_columns(where.this) if (where := select.args.get("where")) else ()
    if not is_rollup and set(keys) <= {name for name, _ in fixed}:
        return Rounding(is_grouped=True)  # MySQL removes such a GROUP BY
    hints = {hint.name.upper() for hint in select.args.get("operation_modifiers") or ()}
    sorts = (
        is_rollup or "SQL_BIG_RESULT" in hints or any(map(_needs_sorted_groups, _own_nodes(select)))
    )
    ordered = (select.args.get("order") or exp.Order()).expressions
    order = [_resolved(key.this, select) for key in ordered]
    sorts_again = bool(select.args.get("distinct")) or order != (
        [] if is_rollup else keys[: len(order)]
    )
    return Rounding(
        is_grouped=True,
        has_windows=has_windows,
        accumulates=not sorts,
        stores_arguments=not sorts or bool(select.args.get("joins")),
        stores_results=has_windows or (sorts and sorts_again),
    )


def keeps_places(select: exp.Expr, use: Use) -> bool:
    """Return whether MySQL can pass a SELECT's decimals to the outer query without rounding.

    The result depends on the SELECT's clauses and on `use`, the destination of its rows.
    """
    if use is Use.STORED or select.args.get("distinct") or _has_window(select):
        return False
    if use is Use.VALUES:
        return True
    source = select.args.get("from_")
    prevents_merge = any(select.args.get(clause) for clause in ("group", "having", "limit"))
    return source is not None and not prevents_merge and not has_aggregate(select)


def accepts_conditions(select: exp.Expr, use: Use) -> bool:
    """Return whether MySQL pushes the outer query's conditions down into the subquery `select`."""
    if use is not Use.TABLE or not keeps_places(select, Use.VALUES) or select.args.get("limit"):
        return False
    cte = select.parent
    if isinstance(cte, exp.CTE):
        tables = cte.root().find_all(exp.Table)
        return sum(folded(table.name) == folded(cte.alias) for table in tables) == 1
    return True


def is_pushed_down(term: exp.Expr) -> bool:
    """Return whether MySQL pushes the condition `term` down into a subquery in FROM.

    The caller must ensure that `term` uses only the columns of that subquery.
    """
    clause = term.find_ancestor(exp.Where, exp.Join)
    if term.find(exp.Select) or clause is None or clause.text("side"):
        return False
    # MySQL turns an outer join into an inner join if the condition is never true for NULL. It can
    # then push the condition down despite the outer join.
    may_accept_null = term.find(exp.Anonymous, exp.Case, exp.If, exp.Is, exp.NullSafeEQ)
    joins = (term.parent_select or term).args.get("joins") or ()
    return not (may_accept_null and any(join.side for join in joins))


def has_aggregate(node: exp.Expr) -> bool:
    """Return whether `node` contains an aggregate, ignoring subqueries."""
    return any(map(_is_aggregate, _own_nodes(node)))


def reads_one_row(node: object) -> bool:
    """Return whether `node` is an expression with no aggregate, window function or subquery."""
    return isinstance(node, exp.Expr) and not any(
        isinstance(part, exp.Window | exp.Query) or _reads_group(part) for part in node.walk()
    )


def reads_only_aggregates(node: exp.Expr) -> bool:
    """Return whether `node` has no window function, and no column outside an aggregate."""
    parts = node.walk(prune=_reads_group)
    return not any(isinstance(part, exp.Column | exp.Window) for part in parts)


def _reads_group(node: exp.Expr) -> bool:
    is_any_value = isinstance(node, exp.Anonymous) and node.name.upper() == "ANY_VALUE"
    return is_any_value or _is_aggregate(node)


def _has_window(node: exp.Expr) -> bool:
    return any(
        isinstance(part, exp.Window) and part.arg_key != "windows" for part in _own_nodes(node)
    )


def _own_nodes(node: exp.Expr) -> Iterator[exp.Expr]:
    return node.walk(prune=lambda part: part is not node and isinstance(part, exp.Query))


def _is_aggregate(node: exp.Expr) -> bool:
    if isinstance(node.parent, exp.Window) and node.arg_key == "this":
        return False
    return isinstance(node, exp.GroupConcat) or (
        isinstance(node, exp.Anonymous) and node.name.upper() in FUNCTIONS
    )


def _needs_sorted_groups(node: exp.Expr) -> bool:
    return isinstance(node, exp.GroupConcat) or (
        _is_aggregate(node)
        and node.name.upper() not in _IGNORE_DISTINCT
        and any(isinstance(argument, exp.Distinct) for argument in node.expressions)
    )


def _resolved(key: exp.Expr, select: exp.Expr) -> exp.Expr | str:
    """Return the expression that a GROUP BY or ORDER BY key refers to.

    Positions and aliases are looked up in the select list. If the expression is a column, return
    the column's name.
    """
    key = key.unnest()
    for position, item in enumerate(select.expressions, 1):
        is_alias = isinstance(key, exp.Column) and folded(key.name) == folded(item.alias)
        if is_alias or (key.is_number and key.name == str(position)):
            key = item.unalias().unnest()
            break
    return folded(key.name) if isinstance(key, exp.Column) else key


def fixed_columns(
    condition: exp.Expr, lists: Container[int] = (), *, is_clause: bool = True
) -> Iterator[tuple[str, int]]:
    """Yield each column that a condition restricts to one value, and the `id` of the comparison.

    `condition` is a WHERE clause, or else an operand of its AND. An IN list whose `id` is in
    `lists` counts as having one item.
    """
    condition = condition.unnest()
    for test in condition.flatten() if is_clause and type(condition) is exp.And else [condition]:
        yield from ((name, id(test)) for name in test.meta.get(FIXED, ()))
        operands = list(test.iter_expressions()) if isinstance(test, exp.EQ | exp.In) else []
        match operands[:2] if id(test) in lists else operands:
            case [exp.Column() as column, exp.Literal()] | [exp.Literal(), exp.Column() as column]:
                yield folded(column.name), id(test)
            case _:
                pass
