"""Generates random arguments of aggregates, for the tests of rollup measures."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass

_NUMBERS = [
    "0",
    "1",
    "2",
    "-3",
    "100",
    "40000",
    "3000000000",
    "-2147483648",
    "0.5",
    "1.0",
    "-1.25",
    "1e0",
    "2.5e0",
]
_TYPES = [
    "SMALLINT", "INT", "BIGINT", "HUGEINT", "DOUBLE", "FLOAT", "DECIMAL(10,0)", "DECIMAL(12,1)",
    "DECIMAL(18,3)", "DECIMAL(38,0)", "DECIMAL(38,2)", "DECIMAL(38,4)",
]  # fmt: skip


@dataclass
class ExpressionWriter:
    """Writes numeric expressions. Equal seeds of `shape` give the same formula."""

    shape: random.Random
    numbers: Sequence[str]
    """The names of numeric columns."""
    conditions: Sequence[str]
    """Conditions on columns of other types."""
    spelling: random.Random | None = None
    """If set, casts and parentheses are added at random. Some of the casts change the value."""

    def number(self, depth: int) -> str:
        sql = self._number(depth)
        if self.spelling is not None and self.spelling.random() < 0.2:
            kind = self.spelling.choice(_TYPES)
            return self.spelling.choice([f"CAST({sql} AS {kind})", f"({sql})::{kind}", f"({sql})"])
        return sql

    def _number(self, depth: int) -> str:
        pick = self.shape.choice
        if depth == 0 or self.shape.random() < 0.15:
            return pick(self.numbers if self.shape.random() < 0.7 else _NUMBERS)
        a, b, c = (self.number(depth - 1) for _ in range(3))
        when, other = self.condition(depth - 1), self.condition(0)
        return pick(
            [
                f"({a} {pick('+-*')} {b})",
                f"({a} * {b})",
                f"{a} {pick('+-*')} {b} {pick('+-*')} {c}",
                f"({a} {pick(['/', '/', '//', '%'])} nullif({b}, 0))",
                f"CASE WHEN {when} THEN {a} END",
                f"CASE WHEN {when} THEN {a} ELSE {b} END",
                f"CASE WHEN {when} THEN {a} WHEN {other} THEN {b} ELSE {c} END",
                f"{pick(['coalesce', 'nullif', 'greatest', 'least'])}({a}, {b})",
                f"{pick(['coalesce', 'greatest'])}({a}, {b}, {c})",
                f"{pick(['abs', '- ', 'floor', 'round'])}({a})",
                f"CAST({a} AS {pick(_TYPES)})",
                f"({when})::INT",
            ]
        )

    def condition(self, depth: int) -> str:
        pick = self.shape.choice
        a, b = self.number(depth), self.number(0)
        return pick(
            [
                pick(self.conditions),
                pick(self.conditions),
                f"{a} {pick(['=', '<', '>=', '!='])} {b}",
                f"{a} {pick(['', 'NOT '])}BETWEEN 1 AND {b}",
                f"{a} {pick(['', 'NOT '])}IN (1, {b}, 2.5)",
                f"{a} IS {pick(['', 'NOT '])}NULL",
                f"NOT {pick(self.conditions)} {pick(['AND', 'OR'])} {a} > {b}",
            ]
        )
