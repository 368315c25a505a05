"""Guesses how many distinct values an expression has, until a loader has measured that number.

The functions in this module have no side effects.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import lru_cache
from typing import Final

from accel_dask.model.datasets.measures.syntax import (
    KEEPS_VALUES,
    Expression,
    parse_expression,
)
from accel_dask.model.datasets.rollup import Dimension
from accel_dask.sql.functions.table import names_where
from accel_dask.sql.types import BOOLEAN

_ASSUMED_VALUES: Final = 20
"""The assumed number of values of a JSON field or a similar expression.

Dashboards mostly group and filter by expressions that have few values. The guess must be low,
because only a rollup that is built can correct it.
"""
_CONDITIONS: Final = frozenset([
    "=", "<>", "<", "<=", ">", ">=", "AND", "BETWEEN", "ILIKE", "IN", "IS NULL", "LIKE", "NOT",
    "OR", "GLOB", *names_where(lambda row: row.returns == BOOLEAN),
])  # fmt: skip

_parsed = lru_cache(maxsize=4096)(parse_expression)


def guessed_values(dimension: Dimension, of_column: Callable[[str], float]) -> float:
    """Guess the number of distinct values of an expression, given that of each column."""

    def guess(node: Expression) -> float:
        if node.operator == "COLUMN":
            return of_column(node.value)
        if node.operator == "CASE":
            return sum(map(guess, (*node.operands[1::2], node.operands[-1])))
        combinations = math.prod(map(guess, node.operands))
        if node.operator == "coalesce":
            return sum(map(guess, node.operands))
        if node.operator in {"+", "-", "*", "/", "CAST", *KEEPS_VALUES}:
            return combinations
        return min(combinations, 2 if node.operator in _CONDITIONS else _ASSUMED_VALUES)

    return min(guess(_parsed(dimension.expression)), math.prod(map(of_column, dimension.inputs)))
