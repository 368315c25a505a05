"""Finds the subqueries and aggregates whose errors a hidden row could cause through a join.

A policy with a subquery is a join, and so are some views. An optimizer can run the user's joins
first, with rows that are still to be removed. Those rows then decide how much of a join's other
input is computed, and for which of its rows a condition is evaluated. An optimizer can also
aggregate those rows before the join removes them.
"""

from __future__ import annotations

import math
from collections.abc import Set
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.access.leakproof import Conditions
from accel_dask.sql.bind.known_values import series_in
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.calls import calls_in, function_of, is_aggregate, is_in_aggregate, row_of
from accel_dask.sql.folding import is_conditional, results_of
from accel_dask.sql.functions.records import Accumulation
from accel_dask.sql.nodes import clauses_of, has_only
from accel_dask.sql.rewrites.inlining import body_of
from accel_dask.sql.types import Kind

_DIGITS: Final = 29
"""The sum of a billion numbers with this many digits does not overflow."""
_AMOUNT_DIGITS, _KEY_DIGITS = 8, 19
"""The digits that the values of a stored DECIMAL are assumed to have, with and without a scale."""


class _Digits(NamedTuple):
    """Upper bounds of the digits before the decimal point of a number."""

    most: float
    assumed: float
    """The bound if one factor that is a stored DECIMAL has ordinary values."""


_ANY: Final = _Digits(math.inf, math.inf)


class JoinInputs:
    """Classifies the joins of one statement. The caller must check its conditions separately."""

    def __init__(
        self, names: Names, conditions: Conditions, fallible: Set[int] = frozenset()
    ) -> None:
        """Prepare to classify joins. `fallible` has the node IDs of the views that can fail."""
        self._names, self._conditions, self._fallible = names, conditions, fallible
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

    def is_infallible(self) -> bool:
        """Return whether the whole statement is a safe input of a join."""
        try:
            return self._is_safe_select(self._names.parsed.tree)
        except RecursionError:
            return False

    def _is_safe(self, node: exp.Expr) -> bool:
        parent = node.parent
        if is_aggregate(node) and function_of(node) is node:
            window = node.find_ancestor(exp.Window)
            is_windowed = window is not None and function_of(window.this) is node
            return is_windowed or self._accumulates_safely(node)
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
        if id(source) in self._names.scans:
            return id(source) not in self._fallible
        return self._is_safe_select(body_of(source))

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
        has_series = any(map(series_in, item.walk()))  # Only the values of a series are safe.
        return is_star or (not has_series and self._conditions.is_infallible(item.unalias()))

    def _accumulates_safely(self, call: exp.Expr) -> bool:
        """Return whether an aggregate accepts any row. DuckDB checks that only for its argument."""
        row, arguments = row_of(call), [*call.iter_expressions()]
        assert row is not None
        # The first argument of `x.sum()` is not below its node.
        if call.find(exp.Columns) or call.find_ancestor(exp.Dot):
            return False
        if row.accumulation is Accumulation.SUM:
            return all(map(self._is_small, arguments))
        if row.accumulation is Accumulation.INFALLIBLE:
            return len(arguments) <= max(row.arity, 1)
        return row.accumulation is Accumulation.WITH_OPTIONS

    def _is_small(self, value: exp.Expr) -> bool:
        """Return whether the user cannot make the sum of `value` overflow."""
        if isinstance(value, exp.Distinct):
            return all(map(self._is_small, value.expressions))
        kind = self._names.type_of(value)
        if kind.kind is Kind.FLOAT or self._is_stored(value):
            return True
        return self._digits(value).assumed + kind.scale <= _DIGITS

    def _is_stored(self, value: exp.Expr) -> bool:
        key = self._names.bindings.find(value)
        column = key[0].columns.get(key[1]) if key else None
        return bool(column and column.copy_of and column.type)

    def _digits(self, value: exp.Expr) -> _Digits:
        kind = self._names.type_of(value)
        most = kind.precision - kind.scale if kind.is_exact and kind.precision else math.inf
        if isinstance(value, exp.Null) or kind.kind is Kind.BOOLEAN:
            most = 1
        elif isinstance(value, exp.Literal) and kind.is_exact:
            most = len(value.name)
        if kind.kind is Kind.DECIMAL and self._is_stored(value):
            return _Digits(most, min(most, _AMOUNT_DIGITS if kind.scale else _KEY_DIGITS))
        found = self._of_operands(value) if kind.is_exact else _ANY
        return _Digits(min(most, found.most), min(most, found.assumed))

    def _of_operands(self, value: exp.Expr) -> _Digits:
        if isinstance(value, exp.Add | exp.Sub | exp.Mul):
            a, b = map(self._digits, (value.this, value.expression))
            if isinstance(value, exp.Mul):
                return _Digits(a.most + b.most, min(a.assumed + b.most, a.most + b.assumed))
            return _Digits(max(a.most, b.most) + 1, max(a.assumed, b.assumed) + 1)
        inner = [value.this] if isinstance(value, exp.Cast | exp.Neg | exp.Paren) else []
        parts = [*map(self._digits, results_of(value) if is_conditional(value) else inner)]
        return _Digits(*map(max, zip(*parts, strict=True))) if parts else _ANY


def _follows_groups(subquery: exp.Expr) -> bool:
    """Return whether `subquery` is joined with groups, as in `SELECT sum(x) / (SELECT ...)`."""
    item = subquery
    while item.parent is not None and not isinstance(item.parent, exp.Query):
        item = item.parent
    is_beside = item.arg_key == "expressions" and bool(calls_in(item))
    return is_beside and not is_in_aggregate(subquery)
