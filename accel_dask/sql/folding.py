"""Simplifies an expression under assumptions about its operands.

If `t` is assumed to be finite, `CASE WHEN isinf(t) THEN 0 ELSE year(t) END` folds to `year(t)`. A
pass can thus consider the special cases of an expression one by one, however they are written.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.sql.bind.inference import declared_type
from accel_dask.sql.nodes import has_only, unparenthesized
from accel_dask.sql.tree import called
from accel_dask.sql.types import Kind

Folded = exp.Expr | int | None
"""A node of the original expression, 0 or 1 for a number or a truth value, or None for NULL."""

_MAX_DEPTH: Final = 12


class Folder(NamedTuple):
    """Folds expressions. A result can have a narrower type than its expression."""

    assume: Callable[[exp.Expr], Folded]
    """Returns the assumed value of a node, or the node itself."""
    is_integer: Callable[[exp.Expr], bool] = lambda _: False
    """Returns whether a node is certainly an integer, and not NULL."""

    def fold(self, node: exp.Expr, depth: int = 0) -> Folded:
        """Return the value of `node`, or the smallest part of it that has the same value."""
        node = unparenthesized(node)
        if (assumed := self.assume(node)) is not node or depth > _MAX_DEPTH:
            return assumed
        if branches := branches_of(node):
            for condition, result in branches:
                if holds := self.fold(condition, depth + 1) if condition else 1:
                    return self.fold(result, depth + 1) if holds == 1 else node
            return None
        if type(node) is exp.Cast and has_only(node, "this", "to"):
            value = self.fold(node.this, depth + 1)
            is_same = isinstance(value, int) and declared_type(node.to).kind is Kind.INTEGER
            return value if is_same or value is None else node
        if isinstance(node, exp.Null | exp.Not | exp.Connector | exp.Coalesce | exp.Add | exp.Mul):
            return self._applied(node, [self.fold(x, depth + 1) for x in node.iter_expressions()])
        return node

    def _applied(self, node: exp.Expr, operands: list[Folded]) -> Folded:
        match node, operands:
            case ((exp.Null() | exp.Coalesce()), _):
                others = [one for one in operands if one is not None]
                return node if others[1:] else next(iter(others), None)
            case ((exp.And() | exp.Or()), [int() | None, int() | None]):
                decisive = int(isinstance(node, exp.Or))
                unless_null = None if None in operands else 1 - decisive
                return decisive if decisive in operands else unless_null
            case ((exp.Not() | exp.Add() | exp.Mul()), _) if None in operands:
                return None
            case exp.Not(), [int() as truth]:
                return 1 - truth
            case (exp.Add(), [0, other] | [other, 0]) | (exp.Mul(), [1, other] | [other, 1]):
                return other
            case exp.Mul(), [0, exp.Expr() as factor] | [exp.Expr() as factor, 0]:
                return 0 if self.is_integer(factor) else node
            case _:
                return node


class TimeTest(NamedTuple):
    """A condition that tells ordinary times from infinite ones, or from NULL."""

    time: exp.Expr
    if_finite: int
    if_null: int | None


def time_test(node: exp.Expr) -> TimeTest | None:
    """Return `isfinite(t)`, `isinf(t)` or `t IS NULL` as a test. The type of `t` is not checked."""
    match called(node), [*node.iter_expressions()]:
        case ("isfinite" | "isinf") as name, [time]:
            return TimeTest(time, int(name == "isfinite"), None)
        case _, [time, exp.Null()] if type(node) is exp.Is and has_only(node, "this", "expression"):
            return TimeTest(time, 0, 1)
    return None


def is_conditional(node: exp.Expr) -> bool:
    """Return whether `node` is a searched CASE, an `if` or a `coalesce`."""
    return isinstance(node, exp.Coalesce) or bool(branches_of(node))


def results_of(node: exp.Expr) -> Iterator[exp.Expr]:
    """Yield the expressions from which a conditional expression selects, and takes its type."""
    node = unparenthesized(node)
    results = [result for _, result in branches_of(node)]
    for result in node.iter_expressions() if isinstance(node, exp.Coalesce) else results:
        yield from results_of(result)
    if not is_conditional(node):
        yield node


def branches_of(node: exp.Expr) -> list[tuple[exp.Expr | None, exp.Expr]]:
    """Return the conditions and results of a searched CASE or an `if`. ELSE has no condition."""
    if isinstance(node, exp.Case) and node.this is None:
        whens, default = node.args["ifs"], node.args.get("default")
    elif isinstance(node, exp.If):
        whens, default = [node], node.args.get("false")
    else:
        return []
    branches = [(when.this, when.args["true"]) for when in whens]
    return [*branches, (None, default)] if default else branches
