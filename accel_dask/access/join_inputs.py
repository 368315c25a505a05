"""Finds the subqueries whose errors a hidden row could cause or prevent through a join.

A policy with a subquery is a join, and so are some views. An optimizer can run the user's joins
first, with rows that are still to be removed. Those rows then decide how much of a join's other
input is computed, and for which of its rows a condition is evaluated.
"""

from __future__ import annotations

from sqlglot import exp

from accel_dask.access.leakproof import Conditions
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.calls import calls_in, is_in_aggregate
from accel_dask.sql.nodes import clauses_of, has_only
from accel_dask.sql.rewrites.inlining import body_of


class JoinInputs:
    """Classifies the joins of one statement. The caller must check its conditions separately."""

    def __init__(self, names: Names, conditions: Conditions) -> None:
        self._names, self._conditions = names, conditions
        self._selects: dict[int, bool] = {}

    def cannot_fail(self, select: exp.Select | None) -> bool:
        """Return whether no input can fail that the rows of `select`'s tables are joined with."""
        # A join is not moved across an aggregation.
        is_grouped = select is not None and any(map(calls_in, select.expressions))
        root = select if select and is_grouped else self._names.parsed.tree
        try:
            return all(self._is_safe(node) for node in root.walk() if node is not root)
        except RecursionError:
            return False

    def _is_safe(self, node: exp.Expr) -> bool:
        parent = node.parent
        if isinstance(node, exp.Join) and parent is not None:
            first = parent.args["from_"].this if parent.args.get("from_") else parent
            return self._is_safe_source(first) and self._is_safe_source(node.this)
        is_operand = not isinstance(parent, exp.Query | exp.CTE | exp.From | exp.Join)
        is_operand |= isinstance(parent, exp.Select)  # a result column without an alias
        if not (isinstance(node, exp.Query | exp.Values) and is_operand) or _follows_groups(node):
            return True
        if isinstance(parent, exp.Exists) or node.arg_key == "query":
            return self._is_safe_select(node.this if isinstance(node, exp.Subquery) else node)
        # A scalar subquery fails if it has several rows.
        return self._conditions.is_infallible(node) and self._is_safe_select(node.this)

    def _is_safe_source(self, source: exp.Expr) -> bool:
        return id(source) in self._names.scans or self._is_safe_select(body_of(source))

    def _is_safe_select(self, select: exp.Expr | None) -> bool:
        if not isinstance(select, exp.Select):
            return False
        if id(select) not in self._selects:  # A chain of CTEs would take exponential time.
            sources = (clause.this for clause in clauses_of(select, "from_", "joins"))
            self._selects[id(select)] = (
                has_only(select, "expressions", "from_", "joins", "where")
                and all(map(self._is_safe_item, select.expressions))
                and all(map(self._is_safe_source, sources))
                and all(self._is_safe(node) for node in select.walk() if node is not select)
            )
        return self._selects[id(select)]

    def _is_safe_item(self, item: exp.Expr) -> bool:
        is_star = isinstance(item, exp.Star) and has_only(item)
        return is_star or self._conditions.is_infallible(item.unalias())


def _follows_groups(subquery: exp.Expr) -> bool:
    """Return whether `subquery` is joined with groups, as in `SELECT sum(x) / (SELECT ...)`."""
    item = subquery
    while item.parent is not None and not isinstance(item.parent, exp.Query):
        item = item.parent
    is_beside = item.arg_key == "expressions" and bool(calls_in(item))
    return is_beside and not is_in_aggregate(subquery)
