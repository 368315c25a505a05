"""Removes the branches of a conditional expression that apply only to infinite times.

`isinf` is not portable. However, a fallback engine either has no infinite times, or raises an error
if it must compute the year of one or subtract one. If the remaining expression does so, no row of
the result could have taken the removed branches.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from functools import partial
from itertools import combinations
from typing import Final

from sqlglot import exp

from accel_dask.sql.bind.binder import Bindings
from accel_dask.sql.bind.inference import Inference
from accel_dask.sql.fallback.tree import Node
from accel_dask.sql.folding import Folded, Folder, results_of, time_test
from accel_dask.sql.types import common_type

_MAX_TIMES: Final = 4
_STRICT: Final = frozenset(
    ["abs", "add", "add_days", "cast", "div", "intdiv", "mul", "neg", "shift", "sub", "trunc"]
)
"""The operations that evaluate all their operands. On a time, they preserve infinity."""


def for_finite_times(node: exp.Expr, read: Callable[[exp.Expr], Node]) -> Node | None:
    """Compile the only branch of `node` that finite times reach, or return None."""
    times: set[exp.Expr] = set()

    def assumed(nulls: Collection[exp.Expr], part: exp.Expr) -> Folded:
        if (test := time_test(part)) is None or isinstance(part, exp.Is):
            return part
        time = test.time
        while isinstance(time, exp.Paren | exp.DateTrunc | exp.TimestampTrunc):
            time = time.this
        times.add(time)
        return test.if_null if time in nulls else test.if_finite

    kept, results = Folder(partial(assumed, ())).fold(node), [*results_of(node)]
    removed, tested = [one for one in results if one is not kept], [*times]
    if not isinstance(kept, exp.Expr) or kept is node or len(removed) == len(results):
        return None
    if not 0 < len(tested) <= _MAX_TIMES:
        return None
    # The remaining branch is NULL if any of the times is.
    subsets = (one for size in range(len(tested)) for one in combinations(tested, size + 1))
    if any(Folder(partial(assumed, nulls)).fold(node) not in (None, kept) for nulls in subsets):
        return None
    value, types = read(kept), Inference(Bindings())
    finite = list(_finite_operands(value, is_finite=False))
    if len(times) > len(tested) or any(read(time) not in finite for time in tested):
        return None
    return value if common_type([value.type, *map(types.of, removed)]) == value.type else None


def _finite_operands(node: Node, *, is_finite: bool) -> Iterator[Node]:
    """Yield the direct and indirect operands of `node` that raise an error if they are infinite."""
    if is_finite:
        yield node
    rejects = node.op == "days_between" or (node.op, node.text) == ("call", "year")
    for operand in node.args if rejects or node.op in _STRICT else ():
        yield from _finite_operands(operand, is_finite=is_finite or rejects)
