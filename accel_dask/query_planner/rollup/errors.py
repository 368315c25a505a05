"""Separates an aggregate's argument from the errors that it raises, such as a division by zero.

A measure is computed for every row, so one zero would prevent a rollup for `avg(a // b)`, even if
all queries have the condition `b > 0`. The measure therefore has NULL in place of the error, and
another measure counts the rows that would fail. A query raises the error if it selects such rows.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final, NamedTuple

from accel_dask.model.datasets.measures.expressions import typed
from accel_dask.model.datasets.measures.syntax import NULL, Expression, number
from accel_dask.sql.types import INTEGER

_ZERO: Final = number("0")
_DIVISION_BY_ZERO: Final = Expression("//", (number("1"), _ZERO), type=INTEGER)
_EAGER_OPERANDS: Final = {"coalesce": 1, "AND": 0, "OR": 0, "BETWEEN": 0, "IN": 0}
"""The number of leading operands that DuckDB always evaluates, for operators that can skip some."""

_Path = tuple[tuple[Expression, bool], ...]
"""The WHEN conditions that lead to a subexpression, and whether each of them is true there."""


class Check(NamedTuple):
    """A condition under which an expression fails."""

    condition: Expression
    failure: Expression
    """A constant that raises the error."""


def without_errors(node: Expression) -> tuple[Expression, list[Check]] | None:
    """Return the typed expression `node` with NULL in place of its errors, and their conditions.

    Return None if no error can be removed. An error remains if its condition is unknown, as that of
    an overflow is, or if the rows for which DuckDB evaluates it are unknown, as inside AND. It also
    remains in a branch of CASE that tests the failing operand, because that test is likely a guard.

    Raises:
        UnsupportedExpression: If a rollup cannot compute one of the new expressions.
    """
    checks: dict[tuple[tuple[str, str, bool], _Path], Check] = {}

    def visit(part: Expression, path: _Path, is_evaluated: bool) -> Expression:
        eager = _EAGER_OPERANDS.get(part.operator, len(part.operands)) if is_evaluated else 0
        operands: list[Expression] = []
        for n, one in enumerate(part.operands):
            tests = enumerate(operands[::2] if part.operator == "CASE" else ())
            branch = tuple((test, n == 2 * arm + 1) for arm, test in tests)
            operands.append(visit(one, path + branch, n < eager))
        part = replace(part, operands=tuple(operands))
        if not _can_fail(part):
            return part
        if part.operator == "CAST":  # It always fails, so the innermost test is its condition.
            if not path:
                return part
            path, (tested, is_true) = path[:-1], path[-1]
            untrue = Expression("NOT", (tested,)), Expression("IS NULL", (tested,))
            condition = tested if is_true else Expression("OR", untrue)
            failure, safe = part, replace(part, operands=(NULL,))
        else:
            (condition, failure), safe, tested = *_separated(part), part.operands[1]
        key = part.key, tested.key, condition is tested
        if any((key, path[:n]) in checks for n in range(len(path) + 1)):
            return safe
        guarded = {column.key for test, _ in path for column in test.columns}
        if not is_evaluated or not guarded.isdisjoint(_compared(tested)):
            return part
        for test, is_true in reversed(dict.fromkeys(path)):
            results = (condition, NULL) if is_true else (NULL, condition)
            condition = Expression("CASE", (test, *results))
        checks[key, path] = Check(condition, failure)
        return safe

    if not any(map(_can_fail, node.walk())):
        return None
    argument = visit(node, (), True)
    found = [Check(_typed(condition), failure) for condition, failure in checks.values()]
    return (_typed(argument), found) if found else None


def _can_fail(node: Expression) -> bool:
    """Return whether `node` is an exact division, or a cast of a string that is not a number."""
    if node.operator in {"//", "%"}:
        divisor = node.operands[1]
        is_guarded = divisor.operator == "nullif" and divisor.operands[1].key == "0"
        return node.type.is_exact and bool(divisor.columns) and not is_guarded
    if node.operator != "CAST" or not node.type.is_exact:
        return False
    text = node.operands[0]
    return text.operator == "STRING" and not any(map(str.isdigit, text.value))


def _compared(node: Expression) -> set[str]:
    """Return the keys of the columns whose values `node` reads, other than to test for NULL."""
    if not node.operands:
        return {one.key for one in node.columns}
    return set() if node.operator == "IS NULL" else set().union(*map(_compared, node.operands))


def _separated(division: Expression) -> tuple[Check, Expression]:
    """Return the check of `division`, and a division that returns NULL instead of failing."""
    dividend, divisor = division.operands
    condition = Expression("=", (divisor, _ZERO))
    if dividend.columns:
        has_value = Expression("NOT", (Expression("IS NULL", (dividend,)),))
        condition = Expression("AND", (condition, has_value))
    safe = replace(division, operands=(dividend, Expression("nullif", (divisor, _ZERO))))
    return Check(condition, _DIVISION_BY_ZERO), safe


def _typed(node: Expression) -> Expression:
    return typed(node, lambda column: column)
