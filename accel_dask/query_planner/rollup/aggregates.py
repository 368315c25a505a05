"""Rewrites an aggregate call so that it reads a rollup instead of the table's rows.

Each rollup row represents a group of dataset rows. An aggregate is computed from partial results
for these groups, such as sums and counts. Where possible, the partial result is a measure that the
rollup stores.

Other partial results are derived from *fixed* expressions. A fixed expression uses only dimensions
and the columns of joined tables, so it has one value for the whole group. For example, `p.kind = 1`
is fixed if `p` is a joined table. `sum(CASE WHEN p.kind = 1 THEN price END)` then needs only the
measure `sum(price)`.

A condition on a truncated time column is also fixed, if the query reads the buckets that it divides
from the dataset's rows. That is how a tile compares two periods.

An argument that chooses between two constants needs only the number of rows that satisfy its
condition. For example, `sum(CASE WHEN x IS NOT NULL THEN 1 ELSE 0 END)` needs only `count(x)`.

An argument that can raise an error is stored without that error if possible; see `errors`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import reduce
from typing import Final, NamedTuple, Protocol

from accel_dask.model.datasets.measures.expressions import cast, typed
from accel_dask.model.datasets.measures.measure import (
    COUNT,
    Measure,
    bitmap_measures,
    exact_form,
    measure_of,
    stored_measures,
)
from accel_dask.model.datasets.measures.syntax import (
    Expression,
    UnsupportedExpression,
    is_filtered,
    is_strict,
    number,
    pieces_of,
)
from accel_dask.model.datasets.snapshot import Column
from accel_dask.query_planner.rollup.errors import Check, without_errors
from accel_dask.query_planner.rollup.polynomials import (
    Scaled,
    Term,
    is_mixed,
    own_product,
    scaled,
    terms_of,
)
from accel_dask.sql import compose
from accel_dask.sql.compose import Sql, String, concatenated, identifier, joined
from accel_dask.sql.functions.records import Function
from accel_dask.sql.types import DOUBLE, Type

_ZERO, _ONE = (typed(number(digit), lambda column: column) for digit in "01")
_COUNTS: Final = (
    "count(*) FILTER (WHERE {x})",
    "sum({x})",
    "sum(CASE WHEN {x} THEN 1 ELSE 0 END)",
    "sum(CASE WHEN {x} THEN 1 END)",
)
"""The measures that count the rows that satisfy the condition `{x}`. A sum can be NULL for none."""


class _Choice(NamedTuple):
    """An expression that is one constant where `condition` is true, and another elsewhere."""

    condition: Expression
    then: Expression
    otherwise: Expression

    @property
    def tests_null(self) -> bool:
        return self.condition.operator == "IS NULL"

    @property
    def non_null_count(self) -> Measure:
        """The measure `count(x)`, for the condition `x IS NULL`."""
        return Measure("count", self.condition.operands[0])


def _choice_of(measure: Measure) -> _Choice | None:
    """Return the argument of a count or sum as a `_Choice`, or None if it is not one."""
    node = measure.argument
    if node is None or measure.function not in {"count", "sum"}:
        return None
    while node.operator == "CAST" and Measure(measure.function, node.operands[0]) == measure:
        node = node.operands[0]
    is_case = node.operator == "CASE" and len(node.operands) == 3
    found = _Choice(*node.operands) if is_case else _Choice(node, _ONE, _ZERO)
    positive = found
    while positive.condition.operator == "NOT":
        positive = _Choice(positive.condition.operands[0], positive.otherwise, positive.then)
    if positive.tests_null:  # Only a condition that is never NULL can be negated or summed.
        found = positive
    if not (is_case or found.tests_null) or found.then.columns or found.otherwise.columns:
        return None
    if is_case:
        return _Choice(found.condition, *(cast(value, node.type) for value in found[1:]))
    return found


class Contents(Protocol):
    """The measures and dimensions that a rewrite can use."""

    @property
    def is_optional(self) -> bool:
        """Whether an outer join can put a row of NULLs in place of a row of the rollup."""

    def stored(self, measure: Measure) -> Column | None:
        """Return the rollup column that stores `measure`, or None if there is none."""

    def bitmap(self, argument: Expression) -> Measure | None:
        """Return the stored bitmap of the values of `argument`, or None if there is none."""

    def is_dimension(self, column: Expression) -> bool:
        """Return whether the dataset column `column` is an untruncated dimension of the rollup."""

    def is_never_null(self, column: Expression) -> bool:
        """Return whether the dataset column `column` has a value in every row."""


@dataclass(slots=True)
class AggregateRewrite:
    """Generates the SQL for one aggregate call, and records what that SQL reads."""

    table: str
    """The name or alias of the rollup's dataset in the SELECT."""
    contents: Contents
    conditions: Mapping[str, str] = field(default_factory=dict)
    """The SQL of the conditions that the argument has as columns, by the key of the column."""
    measures: set[Measure] = field(default_factory=set)
    dimensions: set[str] = field(default_factory=set)
    """The names of the dimensions that are read."""

    def sql(self, function: Function, argument: Expression | None, suffix: str) -> str:
        """Return SQL with the same value and type as `function(argument)`.

        `suffix` is a FILTER clause or an empty string. The clause must use only fixed expressions.

        Raises:
            UnsupportedExpression: If the rollup lacks a measure that the aggregate needs.
        """
        results = [self._partial(measure) for measure in stored_measures(function, argument)]
        assert function.rollup is not None
        return Sql(function.rollup.formula, *results, filter=suffix)

    def distinct_count(self, node: Expression, suffix: str) -> str:
        """Return SQL that computes `count(DISTINCT node)` from a bitmap; see `sql`."""
        wanted, template, condition = node, "{1}", ""
        if is_filtered(node) and self._is_fixed(node.operands[0]):
            wanted, template = node.operands[1], "CASE WHEN {0} THEN {1} END"
            condition = self._fixed(node.operands[0])
        if not self._can_be_stored(wanted) or (bitmap := self.contents.bitmap(wanted)) is None:
            raise UnsupportedExpression("the rollup has no bitmap of its values")
        assert bitmap.argument is not None
        measures = bitmap_measures(bitmap.argument, bitmap.values)
        self.measures.update(measures)
        bits, *value = (
            Sql(template, condition, qualified(self.table, self._column(one).name))
            for one in measures
        )
        if bitmap.dictionary:
            return Sql("coalesce(bit_count(bit_or({}){}), 0)", bits, suffix)
        single = Sql("bitstring_agg(CAST({} AS BIGINT){}){}", *value, bitmap.bounds_sql, suffix)
        template = "coalesce(bit_count({0} | coalesce(bit_or({1}){2}, {0})), 0)"
        return Sql(template, single, bits, suffix)

    def _column(self, measure: Measure) -> Column:
        if (column := self.contents.stored(measure)) is None:
            raise UnsupportedExpression("it is not a measure of the rollup")
        return column

    def _partial(self, measure: Measure) -> str:
        """Return SQL that computes `measure` for one rollup row, cast to the measure's type."""
        function, node, kind = measure.function, measure.argument, measure.type
        # This comes first, because `_stored` would add a measure that can fail to `measures`.
        if node and kind.is_number and self._can_be_stored(node):
            with suppress(UnsupportedExpression):
                if found := without_errors(node):
                    return self._with_errors(measure, *found)
        choice = _choice_of(measure)
        # Prefer `count(x)` to a measure with the query's spelling, because it serves more queries.
        if choice and choice.tests_null and self._stored(choice.non_null_count):
            return self._of_choice(function, choice, kind)
        if exact := exact_form(measure):  # It serves more queries, too.
            with suppress(UnsupportedExpression):
                return _converted(self._partial(exact), exact.type, kind)
        if stored := self._stored(measure):
            return stored
        assert node is not None, "every rollup stores count(*)"
        if function == "count" and (self._is_required(node) or self._is_never_null(node)):
            return self._stored(COUNT, counts_padding=self._is_never_null(node))
        if self._is_fixed(node):
            return self._of_fixed(function, node, kind)
        if choice and not self._is_fixed(choice.condition):
            return self._of_choice(function, choice, kind)
        return self._of_operands(measure, node)

    def _with_errors(self, measure: Measure, argument: Expression, checks: Sequence[Check]) -> str:
        """Return SQL for `measure`, given the result of `without_errors` for its argument."""
        errors = []
        for condition, failure in checks:
            rows = self._partial(measure_of(_COUNTS[0], condition))
            error = _converted(self._fixed(failure), failure.type, measure.type)
            errors.append(Sql("WHEN {} > 0 THEN {}", rows, error))
        value = self._partial(Measure(measure.function, argument))
        return Sql("CASE {} ELSE {} END", joined(" ", errors), value)

    def _of_operands(self, measure: Measure, node: Expression) -> str:
        """Return SQL that derives `measure` from measures of the operands of its argument."""
        function, operands, kind = measure.function, node.operands, measure.type
        if node.operator == "CAST" and (inner := Measure(function, operands[0])) == measure:
            return _converted(self._partial(inner), inner.type, kind)
        if node.operator == "CASE" and all(map(self._is_fixed, operands[:-1:2])):
            *results, otherwise = (
                self._partial(Measure(function, cast(result, node.type)))
                for result in (*operands[1::2], operands[-1])
            )
            arms = zip(map(self._fixed, operands[:-1:2]), results, strict=True)
            cases = joined(" ", [Sql("WHEN {} THEN {}", *arm) for arm in arms])
            return Sql("CASE {} ELSE {} END", cases, otherwise)
        if node.operator == "*" and node.type.is_exact and function in {"sum", "count"}:
            factor, other = operands if self._is_fixed(operands[0]) else operands[::-1]
            with suppress(UnsupportedExpression):
                value, part = self._fixed(factor), self._partial(Measure(function, other))
                if function == "count":
                    return _unless_null(value, part)
                return Sql("CAST({} * {} AS {})", part, value, kind)
        if function not in {"sum", "count"} or not is_mixed(node):
            raise UnsupportedExpression("it is not a measure of the rollup")
        if node.type == DOUBLE:
            return self._of_scaled(function, scaled(node))
        return self._of_terms(function, terms_of(node), kind)

    def _of_scaled(self, function: str, product: Scaled) -> str:
        """Return SQL for the count or sum of a floating-point product over one group's rows."""
        scale: str = "CAST(1 AS DOUBLE)"
        for operator, factor in product.fixed:
            scale = Sql("({} {} {})", scale, operator, self._fixed(factor))
        total = self._partial(Measure(function, cast(product.own, DOUBLE)))
        if function == "count":
            return _unless_null(scale, total)
        if product.has_finite_scale:
            return Sql("({} * {})", scale, total)
        # With an infinite scale, the sum is NaN unless all values have one sign and none is zero.
        low, high = (self._partial(Measure(name, product.own)) for name in ("min", "max"))
        template = "CASE WHEN isinf({0}) THEN {0} * {2} + {0} * {3} ELSE {0} * {1} END"
        return Sql(template, scale, total, low, high)

    def _of_terms(self, function: str, terms: Sequence[Term], kind: Type) -> str:
        """Return SQL for the count or sum of a sum of `terms` over the rows of one group."""

        def part(function: str, own: Sequence[Expression]) -> str:
            product = own_product(own, terms, lambda one: not self._is_never_null(one))
            return self._partial(Measure(function, product))

        def rows() -> str:
            return part("count", next(term.own[:1] for term in terms if term.own))

        if function == "count":
            fixed = {one.key: self._fixed(one) for term in terms for one in term.fixed}
            return reduce(lambda n, x: _unless_null(x, n), fixed.values(), rows())
        sums = []
        for is_negative, factors, own in terms:
            # If no row counts, the sum of another term is NULL, and so is the whole sum.
            total = part("sum", own) if own else Sql("CAST({} AS DECIMAL(38,0))", rows())
            product = joined(" * ", [total, *map(self._fixed, factors)])
            sums.append(Sql("-CAST({} AS {})" if is_negative else "CAST({} AS {})", product, kind))
        return Sql("({})", joined(" + ", sums))

    def _stored(self, measure: Measure, *, counts_padding: bool = True) -> str:
        """Return SQL that reads `measure`, or an empty string if the rollup does not store it.

        `counts_padding` is whether `count(*)` includes the rows of NULLs that an outer join adds.
        """
        node = measure.argument
        if not self._can_be_stored(node) or (column := self.contents.stored(measure)) is None:
            return ""
        self.measures.add(measure)
        sql = _converted(qualified(self.table, column.name), Type.of(column.type), measure.type)
        if self.contents.is_optional and measure.function == "count":
            return Sql(
                "coalesce({}, 1)" if node is None and counts_padding else "coalesce({}, 0)", sql
            )
        return sql

    def row_count(self) -> str:
        """Return SQL for the number of rows that one row of the rollup stands for."""
        return self._partial(COUNT)

    def _can_be_stored(self, node: Expression | None) -> bool:
        """Return whether a measure of the argument `node` has the right value in every row."""
        if node is None:
            return True
        is_own = not any(column.table for column in node.columns)
        return is_own and (not self.contents.is_optional or is_strict(node))

    def _of_choice(self, function: str, choice: _Choice, kind: Type) -> str:
        """Return SQL for the count or sum of `choice` over the rows of one group."""
        rows, values = self._partial(COUNT), choice[1:]
        if choice.tests_null:
            hits, values = self._partial(choice.non_null_count), values[::-1]
        else:
            counts = (self._stored(measure_of(one, choice.condition)) for one in _COUNTS)
            if not (hits := next(filter(None, counts), "")):
                raise UnsupportedExpression("the rollup does not count its condition")
            hits = Sql("coalesce(CAST({} AS BIGINT), 0)", hits)
        arms = list(zip(values, (hits, Sql("({} - {})", rows, hits)), strict=True))
        if function == "count":
            return Sql("({} + {})", *[self._of_fixed(function, v, kind, n) for v, n in arms])
        if kind.is_exact and all(map(self._is_never_null, values)):
            terms = [self._of_fixed(function, v, kind, n) for v, n in arms if v.key != "0"]
            return Sql("({})", joined(" + ", terms) or f"CAST(0 AS {kind})")
        # A value that is NULL, or that no row has, must not contribute to the sum.
        first, second = (
            self._of_fixed(function, v, kind, Sql("nullif({}, 0)", n)) for v, n in arms
        )
        return Sql("coalesce({0} + {1}, {0}, {1})", first, second)

    def _of_fixed(self, function: str, node: Expression, kind: Type, rows: str = "") -> str:
        """Return SQL for `function(node)` over `rows` rows, or by default over the whole group."""
        value = self._fixed(node)
        if function == "count":
            return _unless_null(value, rows or self._partial(COUNT))
        if node.key == "NULL":
            return f"CAST(NULL AS {kind})"
        if function == "sum":
            rows = rows or self._partial(COUNT)
            template = "CAST({2} AS {1})" if node.key == "1" else "(CAST({0} AS {1}) * {2})"
            return Sql(template, value, kind, rows)
        if function == "var_pop":
            # The variance is NaN, not 0, if the value is infinite.
            return Sql("(CAST({0} AS DOUBLE) - CAST({0} AS DOUBLE))", value)
        return _converted(value, node.type, kind)

    def _is_never_null(self, node: Expression) -> bool:
        if node.operator == "COLUMN":
            return self._is_required(node) and not self.contents.is_optional
        if node.operator == "CAST":
            return self._is_never_null(node.operands[0])
        return node.operator in {"NUMBER", "STRING"}

    def _is_required(self, node: Expression) -> bool:
        """Return whether `node` is a column that only an outer join can make NULL."""
        return node.operator == "COLUMN" and not node.table and self.contents.is_never_null(node)

    def _is_fixed(self, node: Expression) -> bool:
        return all(column.table or self.contents.is_dimension(column) for column in node.columns)

    def _fixed(self, node: Expression) -> str:
        if not self._is_fixed(node):
            raise UnsupportedExpression("it uses a column that is not a dimension")
        self.dimensions.update(column.value for column in node.columns if not column.table)
        return concatenated("(", *map(self._piece, pieces_of(node)), ")")

    def _piece(self, piece: str | Expression) -> str:
        if isinstance(piece, str):
            return piece
        if piece.operator == "COLUMN":
            condition = self.conditions.get(piece.key)
            return condition or qualified(piece.table or self.table, piece.value)
        return String(piece.value) if piece.operator == "STRING" else compose.number(piece.value)


def qualified(table: str, column: str) -> str:
    """Return the SQL that reads a column of `table`."""
    return Sql("{}.{}", identifier(table), identifier(column))


def _converted(sql: str, kind: Type, target: Type) -> str:
    return sql if kind == target else Sql("CAST({} AS {})", sql, target)


def _unless_null(value: str, count: str) -> str:
    return Sql("CASE WHEN {} IS NULL THEN 0 ELSE {} END", value, count)
