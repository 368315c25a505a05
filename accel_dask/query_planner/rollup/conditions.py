"""Lets a rollup store a condition with a constant, such as `amount > 0`, as a dimension.

The constant is a parameter of the compiled statement. A match therefore holds only for the values
that give the stored condition, which the compilation records as an assumption.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence, Set
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.datasets.measures.expressions import typed
from accel_dask.model.datasets.measures.syntax import (
    Expression,
    UnsupportedExpression,
    parse_expression,
    sql_of,
)
from accel_dask.model.names import quoted
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.prune.bounds import unix_columns
from accel_dask.query_planner.rollup.arguments import Resolve, with_markers
from accel_dask.sql.assumptions import Assumptions
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.nodes import SEARCHES, own_nodes
from accel_dask.sql.templates import SqlTemplate
from accel_dask.sql.tree import Values, parameter_of
from accel_dask.sql.types import Type

Constants = Mapping[int, str]
"""The SQL of some parameters of a statement, by their numbers."""

_FEW_VALUES: Final = 1000
"""With so few values in a shard, such as ages or date keys, a column can be a dimension itself."""
COMPARISONS: Final = (exp.Predicate, *SEARCHES)
"""The nodes that are converted together with their parameters."""


class Condition(NamedTuple):
    """A comparison that has parameters, over the columns of one table."""

    sql: SqlTemplate
    columns: tuple[Expression, ...]

    @classmethod
    def of(cls, comparison: exp.Expr, resolve: Resolve) -> Condition:
        """Convert `comparison`, or raise `UnsupportedExpression` if no rollup can compute it."""
        node = with_markers(comparison, resolve)
        if not node.columns:
            raise UnsupportedExpression("it compares two constants")
        sql = sql_of(node, lambda column: quoted(column.value))
        return cls(SqlTemplate.parse(sql), tuple(node.columns))

    def given(self, values: Values | Constants) -> Expression | None:
        """Return the typed condition for `values`, or None if they are missing or unsupported."""
        columns = {column.value: column for column in self.columns}
        try:
            return typed(parse_expression(self.sql.fill(values)), lambda one: columns[one.value])
        except LookupError, UnsupportedExpression:
            return None

    def assumed(
        self, stored: Mapping[str, Set[str]], assumptions: Assumptions
    ) -> Expression | None:
        """Return the condition for the compiled statement's values, if a rollup stores it.

        `stored` is `Rollups.conditions`. The outcome is added to the `assumptions`.
        """
        keys, examples = stored.get(self.columns[0].value), assumptions.examples
        if not keys or max(self.sql.slots) >= len(examples):  # Derived values differ in each run.
            return None

        def stored_key(values: Values) -> str:
            found = self.given(values)
            return found.key if found and found.key in keys else ""

        sql, key = self.sql.fill(examples), stored_key(examples)
        assumptions.assume(
            lambda values: key if self.sql.fill(values) == sql else stored_key(values), (self, keys)
        )
        return self.given(examples) if key else None


def comparisons_of(node: exp.Expr) -> set[int]:
    """Return the ID of the nearest comparison around each parameter that is inside `node`."""
    parameters = (one for one in node.find_all(exp.Literal) if parameter_of(one) is not None)
    return {*map(id, filter(None, (one.find_ancestor(*COMPARISONS) for one in parameters)))}


def storable_parameters(names: Names, routes: Sequence[DatasetRoute]) -> dict[int, str]:
    """Find the parameters of the conditions that would be better dimensions than their columns.

    Such a condition selects a range or a pattern, or excludes some values, of a column with many
    values. Return the name of that column by the number of each parameter.
    """
    current = dict(zip(map(id, names.scans.values()), routes, strict=True))
    found, literals = dict[int, str](), len(names.parsed.assumptions.examples)
    for comparison in _comparisons(names):
        sources = filter(None, map(names.table_column, comparison.find_all(exp.Column)))
        columns = {one.name: (one, current[id(scan)]) for scan, one in sources}
        for name, (column, route) in columns.items():
            is_time = Type.of(column.type).is_time or name in route.derive(unix_columns)
            if (len(columns) > 1 or not is_time) and name in route.derive(_varied_columns):
                numbers = map(parameter_of, comparison.find_all(exp.Literal))
                found |= {n: name for n in numbers if n is not None and n < literals}
    return found


def _varied_columns(route: DatasetRoute) -> frozenset[str]:
    """Return the columns that have many values, or whose type has no such statistic."""
    counts = zip(route.columns, route.distinct_values, strict=False)
    return frozenset(column.name for column, count in counts if not 0 < count <= _FEW_VALUES)


def _comparisons(names: Names) -> Iterator[exp.Expr]:
    """Yield the comparisons in WHERE and ON, except those that select single values."""
    for clause in names.parsed.find_all(exp.Where, exp.Join):
        for node in own_nodes(clause):
            if isinstance(node, exp.EQ | exp.NullSafeEQ | exp.In):
                if node.args.get("negate") or isinstance(
                    node.find_ancestor(exp.Not, exp.Select), exp.Not
                ):
                    yield node
            elif isinstance(node, COMPARISONS) and not node.find(exp.Query):
                yield node
