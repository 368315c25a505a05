"""Finds the conditions that an executor can apply to a table before it sends the table's rows.

A condition qualifies if it uses only constants and the table's own columns. It must also never
remove a row that the query needs.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sqlglot import exp

from accel_dask.sql.bind.binder import Bindings
from accel_dask.sql.bind.scans import Scan

_COMPARISONS: Final = (
    exp.EQ,
    exp.NEQ,
    exp.GT,
    exp.GTE,
    exp.LT,
    exp.LTE,
    exp.NullSafeEQ,
    exp.NullSafeNEQ,
)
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
_NUMBER, _TEXT, _TIME, _BOOL, _ANY = "number", "text", "time", "bool", "any"
_TIME_TYPES: Final = frozenset([exp.DType.DATE, exp.DType.TIMESTAMP, exp.DType.TIMESTAMPNTZ])


def row_filters(scan: Scan, bindings: Bindings) -> list[exp.Expr]:
    """Return the query's conditions that can be copied unchanged into a WHERE clause on `scan`."""
    table = scan.reference.node
    alias = table.args.get("alias")
    if alias is not None and alias.args.get("columns"):
        return []
    filters = {}
    for condition in bindings.filters:
        source = condition.resolver.source_of(table)
        if source is not None:
            reader = _Reader(partial(condition.resolver.type_in, source))
            if reader.can_push_down(condition.expression):
                filters[id(condition.expression)] = condition.expression
    return list(filters.values())


class _Reader:
    """Checks whether conditions refer to a single table."""

    def __init__(self, type_of: Callable[[exp.Expr], str]) -> None:
        """Create a reader for one table.

        `type_of` returns the type of a column of that table, and '' for any other expression.
        """
        self._type = type_of

    def can_push_down(self, node: exp.Expr) -> bool:
        """Return whether the condition `node` can be pushed down to the table.

        The condition must refer to no other table, and must never raise an error.
        """
        if isinstance(node, exp.And | exp.Or):
            return self.can_push_down(node.this) and self.can_push_down(node.expression)
        if isinstance(node, exp.Paren | exp.Not):
            return self.can_push_down(node.this)
        if isinstance(node, exp.Is):
            return bool(self._type(node.this)) and isinstance(node.expression, exp.Null)
        if isinstance(node, _COMPARISONS):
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
            is_text = self._type(node.this) == "VARCHAR"
            return is_text and isinstance(node.expression, exp.Literal)
        return False

    def _compares(self, column: exp.Expr, values: list[exp.Expr]) -> bool:
        kind = _class_of(self._type(column))
        if not kind or not values:
            return False
        if len(values) == 1 and isinstance(values[0], exp.Column):
            return _class_of(self._type(values[0])) == kind
        classes = {_constant_class(value) for value in values} - {_ANY}
        allowed = {_NUMBER: {_NUMBER}, _TEXT: {_TEXT}, _TIME: {_TIME, _TEXT}, _BOOL: {_BOOL}}
        return len(classes) <= 1 and classes <= allowed[kind]


def _class_of(kind: str) -> str:
    if kind in {"DATE", "TIMESTAMP", "TIMESTAMP_S", "TIMESTAMP_MS", "TIMESTAMP_NS"}:
        return _TIME
    if kind.endswith("INT") or kind in {"INTEGER", "FLOAT", "DOUBLE"} or kind[:7] == "DECIMAL":
        return _NUMBER
    return {"VARCHAR": _TEXT, "BOOLEAN": _BOOL}.get(kind, "")


def _constant_class(node: exp.Expr) -> str:
    """Return the category of a constant's type, such as "number" or "text", or '' if unknown."""
    if not all(isinstance(part, _CONSTANT_PARTS) for part in node.walk()):
        return ""
    while isinstance(node, exp.Paren | exp.Neg | exp.Add | exp.Sub):
        node = node.this
    if isinstance(node, exp.Literal):
        return _TEXT if node.is_string else _NUMBER
    if isinstance(node, exp.Cast):
        is_plain = isinstance(node.this, exp.Literal) and node.this.is_string
        return _TIME if is_plain and node.to.this in _TIME_TYPES else ""
    if isinstance(node, exp.Boolean):
        return _BOOL
    return _ANY if isinstance(node, exp.Null | exp.Placeholder) else ""
