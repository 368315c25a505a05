"""Enumerates the values of expressions over a short series or a VALUES list of constants."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import product
from math import prod
from typing import Final

from sqlglot import exp

from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.constants import (
    TIMES,
    TIMESTAMP,
    TIMESTAMPTZ,
    Constant,
    calendar_day,
    constant_of,
    operation_of,
    units_later,
)
from accel_dask.sql.frontends.duckdb.sized_calls import is_series
from accel_dask.sql.nodes import has_only, unparenthesized
from accel_dask.sql.tree import called

MAX_VALUES: Final = 10_000
"""The number of values, including intermediate ones, that are computed for one statement."""
_KINDS: Final = TIMES | {"integer", "interval"}
_STRICT_NODES: Final = (exp.Add, exp.Sub, exp.Mul, exp.Cast, exp.Interval)
_STRICT_CALLS: Final = frozenset(["date", "date_add", "date_trunc", "to_days", "to_hours"])
"""These operations return NULL for a NULL, so the padding of an outer join adds no value."""
_DAYS_IN_EVERY_MONTH: Final = 28


class KnownValues:
    """The enumerated expressions of one statement. They depend on no parameter."""

    def __init__(self, names: Names) -> None:
        self._bindings, self._left = names.bindings, MAX_VALUES
        self._known: dict[int, set[Constant]] = {}

    def times(self, node: exp.Expr) -> set[Constant]:
        """Return times of one kind that include every value of `node` except NULL, or nothing."""
        try:
            found = self._values(node) if self._bindings.is_complete else set()
        except (ValueError, ArithmeticError, RecursionError):
            return set()
        return found if all(one.kind in TIMES for one in found) else set()

    def _values(self, node: exp.Expr) -> set[Constant]:
        if id(node := unparenthesized(node)) not in self._known:
            self._spend(1)
            self._known[id(node)] = set(self._compute(node))
        return self._known[id(node)]

    def _compute(self, node: exp.Expr) -> Iterable[Constant]:
        if isinstance(node, exp.Column):
            return self._of_column(node)
        if isinstance(node, exp.Explode) and has_only(node, "this") and is_series(node.this):
            return self._series(node.this)
        is_strict = isinstance(node, _STRICT_NODES) or called(node) in _STRICT_CALLS
        if is_strict and (operation := operation_of(node)):
            function, operands = operation[0], [*map(self._values, operation[1])]
            self._spend(prod(map(len, operands)))
            return (function(*one) for one in product(*operands))
        if isinstance(node, exp.Table) and is_series(node.this):
            return self._series(node.this)
        return [_required(constant_of(node))]

    def _of_column(self, node: exp.Column) -> set[Constant]:
        key = self._bindings.find(node)
        column = key[0].columns.get(key[1]) if key else None
        nodes = (column.expressions or column.generators) if column else ()
        found = set[Constant]().union(*map(self._values, nodes))
        self._spend(len(found))
        if len(kinds := {one.kind for one in found}) != 1 or kinds - _KINDS:
            raise ValueError
        return found

    def _series(self, call: exp.Expr) -> list[Constant]:
        arguments = [_required(constant_of(one)) for one in call.expressions]
        kinds, numbers = [one.kind for one in arguments], [int(one.value) for one in arguments]
        start, stop, step = (0, numbers[0], 1) if len(numbers) == 1 else (*numbers, 1)[:3]
        if {*kinds} == {"integer"}:
            kind, bits = "integer", 64
        elif TIMES.issuperset(kinds[:2]) and kinds[2:] == ["interval"]:
            kind, bits = TIMESTAMPTZ if TIMESTAMPTZ in kinds else TIMESTAMP, 0
        else:
            raise ValueError
        months = arguments[-1].months
        # From the end of a month, the values depend on whether the steps are added one by one.
        if months and (step or calendar_day(start).day > _DAYS_IN_EVERY_MONTH):
            raise ValueError
        values, at = [], start
        while (stop - at) * (months or step) >= 0:
            self._spend(1)
            values.append(Constant(kind, at, bits))
            at = units_later(at, months, "month") + step
        return values

    def _spend(self, count: int) -> None:
        self._left -= count
        if self._left < 0:
            raise ValueError


def _required(constant: Constant | None) -> Constant:
    if constant is None:
        raise ValueError
    return constant
