"""Removes the branches of a conditional expression that apply only to infinite times.

`isinf` is not portable. However, a fallback engine either has no infinite times, or raises an error
if it must compute the year of one or subtract one. If the remaining expression does so, no row of
the result could have taken the removed branches.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from sqlglot import exp

from accel_dask.sql.bind.binder import Bindings
from accel_dask.sql.bind.inference import Inference
from accel_dask.sql.bind.nodes import flat
from accel_dask.sql.fallback.tree import Node
from accel_dask.sql.types import common_type

_STRICT: Final = frozenset(
    ["abs", "add", "add_days", "cast", "div", "intdiv", "mul", "neg", "shift", "sub", "trunc"]
)
"""The operations that evaluate all their operands. On a time, they preserve infinity."""


def for_finite_times(node: exp.Expr, read: Callable[[exp.Expr], Node]) -> Node | None:
    """Compile the only branch of `node` that finite times reach, or return None."""
    removed: list[exp.Expr] = []
    kept = list(_reached(node, removed))
    if len(kept) != 1 or not removed:
        return None
    value, types = read(kept[0]), Inference(Bindings())
    finite = list(_finite_operands(value, is_finite=False))
    if any(read(time) not in finite for one in removed for time in _tested_times(one.this)):
        return None
    kinds = [value.type, *(types.of(branch.args["true"]) for branch in removed)]
    return value if common_type(kinds) == value.type else None


def _reached(node: exp.Expr, removed: list[exp.Expr]) -> Iterator[exp.Expr]:
    """Yield the operands that can supply the value of `node`, and collect the other branches."""
    if isinstance(node, exp.Paren | exp.Coalesce):
        for operand in node.iter_expressions():
            yield from _reached(operand, removed)
    elif isinstance(node, exp.Case) and not node.this and _is_for_infinity(node):
        removed += node.args["ifs"]
        yield from _reached(node.args.get("default") or exp.Null(), removed)
    elif not isinstance(node, exp.Null):
        yield node


def _is_for_infinity(case: exp.Case) -> bool:
    tests = (test for branch in case.args["ifs"] for test in flat(branch.this, exp.Or))
    return all(isinstance(test, exp.IsInf) for test in tests)


def _tested_times(condition: exp.Expr) -> Iterator[exp.Expr]:
    for test in flat(condition, exp.Or):
        time = test.this
        while isinstance(time, exp.Paren | exp.DateTrunc | exp.TimestampTrunc):
            time = time.this
        yield time


def _finite_operands(node: Node, *, is_finite: bool) -> Iterator[Node]:
    """Yield the direct and indirect operands of `node` that raise an error if they are infinite."""
    if is_finite:
        yield node
    rejects = node.op == "days_between" or (node.op, node.text) == ("call", "year")
    for operand in node.args if rejects or node.op in _STRICT else ():
        yield from _finite_operands(operand, is_finite=is_finite or rejects)
