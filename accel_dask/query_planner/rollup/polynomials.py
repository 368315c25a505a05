"""Separates a dataset's columns from joined columns in the argument of a sum.

A joined column has one value for all rows of a group. `sum(price - products.cost * quantity)` is
therefore `sum(price) - products.cost * sum(quantity)`, if both sums cover only the rows in which
neither `price` nor `quantity` is NULL.

Floating-point numbers are only regrouped within a product. That adds no more rounding error than
summing in another order does, whereas a difference of two large sums could lose all its digits.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import reduce
from itertools import chain
from typing import Final, NamedTuple

from accel_dask.model.datasets.attributes import attribute_of
from accel_dask.model.datasets.measures.expressions import cast, typed
from accel_dask.model.datasets.measures.syntax import (
    Expression,
    UnsupportedExpression,
    cast_to,
    filtered,
    number,
)
from accel_dask.sql.types import BIGINT, DOUBLE, MAX_DIGITS, decimal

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


class Scaled(NamedTuple):
    """A floating-point product that is `own`, multiplied or divided by each of `fixed`."""

    own: Expression
    fixed: Sequence[tuple[str, Expression]]
    """The operator and the value of each factor that uses none of the dataset's columns."""

    @property
    def has_finite_scale(self) -> bool:
        """Whether the product of the `fixed` factors is known to be finite."""
        divisors = (one for operator, one in self.fixed if operator == "/")
        is_exact = all(one.type.is_exact for _, one in self.fixed)
        return is_exact and all(one.operator == "NUMBER" and float(one.value) for one in divisors)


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
    if not is_mixed(node):
        is_fixed = all(map(is_joined, node.columns))
        return [Term(False, (node,), ()) if is_fixed else Term(False, (), (node,))]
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


def scaled(node: Expression) -> Scaled:
    """Regroup the typed expression `node`, which is a DOUBLE and has both kinds of columns.

    Raises:
        UnsupportedExpression: If it is not a product or a quotient.
    """
    own, fixed = list[tuple[str, Expression]](), list[tuple[str, Expression]]()
    for factor in _factors(node):
        (fixed if all(map(is_joined, factor[1].columns)) else own).append(factor)
    (operator, first), *others = sorted(own, key=lambda factor: (factor[0], factor[1].key))
    if operator == "/":
        first, others = cast(typed(number("1"), lambda column: column), DOUBLE), own
    product = reduce(
        lambda left, right: Expression(right[0], (cast_to(left, DOUBLE), right[1])), others, first
    )
    return Scaled(typed(product, lambda column: column), fixed)


def _factors(node: Expression) -> Iterator[tuple[str, Expression]]:
    """Yield each factor of `node` that has only one kind of columns, with its operator."""
    is_precise = node.type.is_exact or node.type == DOUBLE
    is_converted = node.operator == "CAST" and (node.type == DOUBLE or _unwidened(node) is not node)
    if not is_mixed(node) and node.type.is_number:
        yield "*", node
    elif is_converted or (is_precise and node.operator == "*"):
        yield from chain.from_iterable(map(_factors, node.operands))
    elif is_precise and node.operator == "/" and not is_mixed(node.operands[1]):
        yield from (*_factors(node.operands[0]), ("/", node.operands[1]))
    else:
        raise UnsupportedExpression("only a product of floating-point numbers can be regrouped")


def is_mixed(node: Expression) -> bool:
    """Return whether `node` has both columns of the dataset and joined columns."""
    return len({*map(is_joined, node.columns)}) == 2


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
