"""Rewrites an aggregate call so that it reads a rollup instead of the table's rows.

Each rollup row represents a group of dataset rows. An aggregate is computed from partial results
for these groups, such as sums and counts. Where possible, the partial result is a measure that the
rollup stores.

Other partial results are derived from *fixed* expressions. A fixed expression uses only dimensions
and the columns of joined tables, so it has one value for the whole group. For example, `p.kind = 1`
is fixed if `p` is a joined table. `sum(CASE WHEN p.kind = 1 THEN price END)` then needs only the
measure `sum(price)`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Protocol

from accel_dask.model.datasets.measures.expressions import cast
from accel_dask.model.datasets.measures.measure import (
    COUNT,
    Measure,
    stored_measures,
)
from accel_dask.model.datasets.measures.syntax import Expression, UnsupportedExpression, sql_of
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import quoted
from accel_dask.sql.functions.records import Function
from accel_dask.sql.types import Type


class Contents(Protocol):
    """The measures and dimensions that a rewrite can use."""

    def stored(self, measure: Measure) -> Column | None:
        """Return the rollup column that stores `measure`, or None if there is none."""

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
        return function.rollup.merged(results, suffix)

    def _partial(self, measure: Measure) -> str:
        """Return SQL that computes `measure` for one rollup row, cast to the measure's type."""
        function, node, kind = measure.function, measure.argument, measure.type
        is_own = node is None or all(not column.table for column in node.columns)
        if is_own and (column := self.contents.stored(measure)) is not None:
            self.measures.add(measure)
            name = f"{quoted(self.table)}.{quoted(column.name)}"
            return _converted(name, Type.of(column.type), kind)
        assert node is not None, "every rollup stores count(*)"
        if function == "count" and self._is_never_null(node):
            return self._partial(COUNT)
        if self._is_fixed(node):
            return self._of_fixed(function, node, kind)
        operands = node.operands
        if node.operator == "CAST" and (inner := Measure(function, operands[0])) == measure:
            return _converted(self._partial(inner), inner.type, kind)
        if node.operator == "CASE" and all(map(self._is_fixed, operands[:-1:2])):
            *results, otherwise = (
                self._partial(Measure(function, cast(result, node.type)))
                for result in (*operands[1::2], operands[-1])
            )
            arms = zip(map(self._fixed, operands[:-1:2]), results, strict=True)
            return f"CASE {' '.join(f'WHEN {c} THEN {r}' for c, r in arms)} ELSE {otherwise} END"
        if node.operator == "*" and node.type.is_exact and function in {"sum", "count"}:
            for factor, other in (operands, operands[::-1]):
                if self._is_fixed(factor):
                    part, value = self._partial(Measure(function, other)), self._fixed(factor)
                    if function == "count":
                        return _unless_null(value, part)
                    return f"CAST({part} * {value} AS {kind})"
        raise UnsupportedExpression("it is not a measure of the rollup")

    def _of_fixed(self, function: str, node: Expression, kind: Type) -> str:
        value = self._fixed(node)
        if function == "count":
            return _unless_null(value, self._partial(COUNT))
        if node.key == "NULL":
            return f"CAST(NULL AS {kind})"
        if function == "sum":
            return f"(CAST({value} AS {kind}) * {self._partial(COUNT)})"
        if function == "var_pop":
            # The variance is NaN, not 0, if the value is infinite.
            return f"(CAST({value} AS DOUBLE) - CAST({value} AS DOUBLE))"
        return _converted(value, node.type, kind)

    def _is_never_null(self, node: Expression) -> bool:
        if node.operator == "COLUMN":
            return not node.table and self.contents.is_never_null(node)
        return node.operator in {"NUMBER", "STRING"}

    def _is_fixed(self, node: Expression) -> bool:
        return all(column.table or self.contents.is_dimension(column) for column in node.columns)

    def _fixed(self, node: Expression) -> str:
        self.dimensions.update(column.value for column in node.columns if not column.table)
        return f"({sql_of(node, lambda c: f'{quoted(c.table or self.table)}.{quoted(c.value)}')})"


def _converted(sql: str, kind: Type, target: Type) -> str:
    return sql if kind == target else f"CAST({sql} AS {target})"


def _unless_null(value: str, count: str) -> str:
    return f"CASE WHEN {value} IS NULL THEN 0 ELSE {count} END"
