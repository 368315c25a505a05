"""Expands exact arithmetic on a dataset's columns and joined columns into a sum of products.

A joined column has one value for all rows of a group. `sum(price - products.cost * quantity)` is
therefore `sum(price) - products.cost * sum(quantity)`, if both sums cover only the rows in which
neither `price` nor `quantity` is NULL.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import reduce
from typing import Final, NamedTuple

from accel_dask.model.datasets.attributes import attribute_of
from accel_dask.model.datasets.measures.expressions import cast, typed
from accel_dask.model.datasets.measures.syntax import Expression, UnsupportedExpression, filtered
from accel_dask.sql.types import BIGINT, MAX_DIGITS, decimal

_MAX_TERMS: Final = 8
_MAX_DIGITS: Final = 32
"""With more digits, the sums of `a` and `b` could overflow even though `a - b` is small."""


class Term(NamedTuple):
    """A product in the expanded expression."""

    is_negative: bool
    fixed: tuple[Expression, ...]
    """The factors that use none of the dataset's columns."""
    own: tuple[Expression, ...]
    """The factors that use only the dataset's columns."""


def is_joined(column: Expression) -> bool:
    """Return whether `column` belongs to another table, or is an attribute from one."""
    return bool(column.table or attribute_of(column.value))


def terms_of(node: Expression) -> list[Term]:
    """Expand the typed expression `node`. It is NULL exactly if one of the factors is NULL.

    Raises:
        UnsupportedExpression: If another operation combines the two kinds of columns.
    """
    if not node.type.is_exact:
        raise UnsupportedExpression("only integers and decimals can be regrouped")
    are_joined = {*map(is_joined, node.columns)}
    if len(are_joined) < 2:
        return [Term(False, (), (node,)) if False in are_joined else Term(False, (node,), ())]
    match node.operator, [*map(terms_of, node.operands)]:
        case "CAST", [terms] if _unwidened(node) is not node:
            pass
        case "NEGATE", [operand]:
            terms = _negated(operand)
        case "+" | "-", [left, right]:
            terms = left + (right if node.operator == "+" else _negated(right))
        case "*", [left, right]:
            terms = [
                Term(a.is_negative != b.is_negative, a.fixed + b.fixed, a.own + b.own)
                for a in left
                for b in right
            ]
        case _:
            raise UnsupportedExpression("it is not a measure of the rollup")
    if len(terms) > _MAX_TERMS:
        raise UnsupportedExpression("it has too many terms")
    if terms[1:] and any(_digits_of(term, node) > _MAX_DIGITS for term in terms):
        raise UnsupportedExpression("its terms might overflow before they cancel")
    return terms


def own_product(
    factors: Sequence[Expression], terms: Sequence[Term], may_be_null: Callable[[Expression], bool]
) -> Expression:
    """Return the product of `factors` in the rows in which no own factor of `terms` is NULL."""
    first, *others = sorted(factors, key=lambda one: one.key)
    if others:  # The query might have multiplied by a wider factor first.
        first = cast(first, decimal(MAX_DIGITS, first.type.scale))
    product = reduce(lambda a, b: Expression("*", (a, b)), others, first)
    absent = {one.key: one for term in terms for one in term.own if may_be_null(one)}
    keys = sorted(absent.keys() - {one.key for one in factors})
    tests = [Expression("NOT", (Expression("IS NULL", (absent[key],)),)) for key in keys]
    if tests:
        product = filtered(product, reduce(lambda a, b: Expression("AND", (a, b)), tests))
    return typed(product, lambda column: column)


def _digits_of(term: Term, node: Expression) -> int:
    """Return the digits that `term` can be expected to need in the expansion of `node`."""
    kinds = [_unwidened(factor).type for factor in term.fixed + term.own]
    if node.operator == "*":
        return sum(kind.precision for kind in kinds)
    # Exports declare 38 digits for any number, but only integers such as Unix times are large.
    integers = (min(kind.precision, BIGINT.precision) for kind in kinds if kind.is_whole)
    return max(integers, default=0) + node.type.scale


def _unwidened(node: Expression) -> Expression:
    is_widened = node.operator == "CAST" and node.key == node.operands[0].key
    return _unwidened(node.operands[0]) if is_widened else node


def _negated(terms: Sequence[Term]) -> list[Term]:
    return [term._replace(is_negative=not term.is_negative) for term in terms]
