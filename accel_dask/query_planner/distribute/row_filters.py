"""Finds the conditions that an executor can apply to a table before it sends the table's rows.

A condition qualifies if it uses only constants and the table's own columns. It must also never
remove a row that the query needs.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sqlglot import exp

from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.nodes import BINARY_COMPARISONS, unparenthesized
from accel_dask.sql.types import VARCHAR, Kind

_CONSTANT_PARTS: Final = (
    exp.Literal,
    exp.Neg,
    exp.Cast,
    exp.DataType,
    exp.DataTypeParam,
    exp.Interval,
    exp.Var,
    exp.Add,
    exp.Sub,
    exp.Paren,
    exp.Boolean,
    exp.Null,
    exp.Placeholder,
)
_COMPARABLE: Final = {
    **dict.fromkeys([Kind.INTEGER, Kind.DECIMAL, Kind.FLOAT, Kind.NUMBER], Kind.NUMBER),
    **dict.fromkeys([Kind.DATE, Kind.TIMESTAMP], Kind.TIMESTAMP),
    Kind.TEXT: Kind.TEXT,
    Kind.BOOLEAN: Kind.BOOLEAN,
}
"""Maps the kinds of type that can be compared with each other to the same key."""


def row_filters(scan: Scan, names: Names) -> list[exp.Expr]:
    """Return the query's conditions that can be copied unchanged into a WHERE clause on `scan`."""
    table = scan.reference.node
    alias = table.args.get("alias")
    if alias is not None and alias.args.get("columns"):
        return []
    filters = {}
    for condition in names.bindings.filters:
        source = condition.resolver.source_of(table)
        if source is not None:
            reader = _Reader(names, partial(condition.resolver.is_column_of, source))
            if reader.can_push_down(condition.expression):
                filters[id(condition.expression)] = condition.expression
    return list(filters.values())


class _Reader:
    """Checks whether conditions refer to a single table."""

    def __init__(self, names: Names, is_own: Callable[[exp.Expr], bool]) -> None:
        """Create a reader for one table. `is_own` recognizes the columns of that table."""
        self._type_of = names.type_of
        self._is_own: Callable[[exp.Expr], bool] = lambda node: is_own(unparenthesized(node))

    def can_push_down(self, node: exp.Expr) -> bool:
        """Return whether the condition `node` can be pushed down to the table.

        The condition must refer to no other table, and must never raise an error.
        """
        if isinstance(node, exp.And | exp.Or):
            return self.can_push_down(node.this) and self.can_push_down(node.expression)
        if isinstance(node, exp.Paren | exp.Not):
            return self.can_push_down(node.this)
        if isinstance(node, exp.Is):
            return self._is_own(node.this) and isinstance(node.expression, exp.Null)
        if isinstance(node, BINARY_COMPARISONS):
            return self._compares(node.this, [node.expression]) or self._compares(
                node.expression, [node.this]
            )
        if isinstance(node, exp.Between):
            return self._compares(node.this, [node.args["low"], node.args["high"]])
        if isinstance(node, exp.In):
            others = set(node.args) - {"this", "expressions"}
            return not any(node.args[name] for name in others) and self._compares(
                node.this, node.expressions
            )
        if isinstance(node, exp.Like | exp.ILike):
            is_text = self._is_own(node.this) and self._type_of(node.this) == VARCHAR
            return is_text and isinstance(unparenthesized(node.expression), exp.Literal)
        return False

    def _compares(self, column: exp.Expr, values: list[exp.Expr]) -> bool:
        kind = _COMPARABLE.get(self._type_of(column).kind) if self._is_own(column) else None
        if kind is None or not values:
            return False
        if len(values) == 1 and self._is_own(values[0]):
            return _COMPARABLE.get(self._type_of(values[0]).kind) is kind
        if not all(isinstance(part, _CONSTANT_PARTS) for value in values for part in value.walk()):
            return False
        # DuckDB gives NULL and a placeholder the type of the column.
        typed = (v for v in values if v.find(exp.Cast) or not v.find(exp.Null, exp.Placeholder))
        kinds = {_COMPARABLE.get(self._type_of(value).kind) for value in typed}
        return kinds <= {kind} or (kind is Kind.TIMESTAMP and kinds == {Kind.TEXT})
