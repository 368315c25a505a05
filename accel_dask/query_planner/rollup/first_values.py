"""Finds the columns that a SELECT reads only from the first row in some order.

The latest reading of each device can be written with an aggregate such as `arg_max`, or in the ways
that `first_rows` recognizes. The first row of a device is also the first row of its own group in a
rollup. It is therefore enough to replace each column with the measure `first(column ORDER BY ...)`,
and to leave the rest of the SELECT as it is.

Duplicate rows have no effect on any of these forms, so a column can also be a dimension.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import filterfalse
from typing import Final

from sqlglot import exp

from accel_dask.model.datasets.attributes import attribute_of
from accel_dask.model.datasets.measures.expressions import can_group
from accel_dask.model.datasets.measures.measure import (
    FIRST,
    Measure,
    is_row_choice,
    order_of_choice,
)
from accel_dask.model.datasets.measures.syntax import Expression, SortKey, UnsupportedExpression
from accel_dask.model.names import folded
from accel_dask.query_planner.percentiles import percentile_of, subscript_of
from accel_dask.query_planner.rollup.arguments import Resolve, row_expression
from accel_dask.query_planner.rollup.first_rows import RowSelection, Sorted, row_selection_of
from accel_dask.sql.bind.identity import identity
from accel_dask.sql.bind.scopes import SelectScope
from accel_dask.sql.calls import calls_and_columns, row_of, without_filter
from accel_dask.sql.constants import constant_of
from accel_dask.sql.frontends.duckdb.implicit_names import is_unnamed_field
from accel_dask.sql.functions.records import RowChoice
from accel_dask.sql.functions.table import CLOCK_WORDS, SESSION_WORDS
from accel_dask.sql.nodes import clauses_of, own_nodes, unparenthesized
from accel_dask.sql.tree import called

_Order = tuple[SortKey, ...]

_ELEMENTS: Final = {1: RowChoice(), -1: RowChoice(is_reversed=True)}
"""The row that `list(x ORDER BY y)[n]` chooses, by the index `n`."""


class FirstValues:
    """The first values that one SELECT reads from one of its tables."""

    def __init__(self, scope: SelectScope, calls: Sequence[exp.Expr], resolve: Resolve) -> None:
        """Analyze the SELECT of `scope`, whose aggregates are `calls`."""
        self._scope, self._resolve = scope, resolve
        self.measures: Final[dict[int, tuple[exp.Column, Measure]]] = {}
        """Each column reference that a measure can replace, and that measure, by the node's ID."""
        self.calls: Final = {id(call) for call in calls if self._add_call(call)}
        """The IDs of the aggregates that choose a row."""
        is_grouped = calls or clauses_of(scope.select, "group", "having")
        found = None if is_grouped else row_selection_of(scope)
        self.keeps_first_rows: Final = found is not None
        """Whether the result depends only on the first row of each partition."""
        if found is not None:
            self._add_select(found)

    def _add_call(self, call: exp.Expr) -> bool:
        row, function = row_of(call), without_filter(call)
        choice = row and (_element_choice(call) if row.name == "list" else row.row_choice)
        if not choice or not called(function) or percentile_of(call, self._scope.names.type_of):
            return False
        arguments, keys = list(function.iter_expressions()), list[Sorted]()
        if arguments and isinstance(order := arguments[-1], exp.Order):
            arguments[-1], keys = order.this, [*map(Sorted.of, order.expressions)]
        is_plain = arguments and not isinstance(arguments[0], exp.Distinct)
        if not is_plain or not is_row_choice(choice, len(arguments), is_ordered=bool(keys)):
            return False
        with suppress(UnsupportedExpression):
            value = row_expression(arguments[0], self._resolve) if choice.skips_nulls else None
            found = self._converted(choice, value, keys or [Sorted(arguments[1])])
            self._add_columns(own_nodes(function), found)
        return True

    def _add_select(self, found: RowSelection) -> None:
        scope, select = self._scope, self._scope.select
        partition, order = found
        known = {identity(key, scope) for key in partition}
        types = {type(unparenthesized(key)) for key in partition}

        def is_key(node: exp.Expr) -> bool:
            return type(unparenthesized(node)) in types and identity(node, scope) in known

        keys = [*partition, *(key.node for key in order)]
        parts = clauses_of(select, "expressions", "qualify", "order")
        skipped = {*scope.names.bindings.item_names}
        skipped.update(id(one) for part in parts for one in own_nodes(part) if is_key(one))
        columns = [one for part in parts for one in calls_and_columns(part, skipped)]
        inputs = [one for key in keys for one in calls_and_columns(key)]
        filters = (
            x for part in clauses_of(select, "joins", "where") for x in calls_and_columns(part)
        )
        aliases = (x for x in filters if folded(x.name) in scope.aliases and not scope.resolve(x))
        # Through an alias, a key or a filter would read the first value instead of each row's.
        has_alias = not all(map(scope.resolve, inputs)) or any(aliases)
        has_alias |= not scope.aliases.isdisjoint(CLOCK_WORDS | SESSION_WORDS)  # Some are calls.
        if not has_alias and not any(map(self._is_ambiguous, columns + inputs)):
            with suppress(UnsupportedExpression):
                varying = [key for key in order if not is_key(key.node)]
                self._add_columns(columns, self._converted(RowChoice(), None, varying))

    def _is_ambiguous(self, column: exp.Expr) -> bool:
        """Return whether `column` is the name of an input, but might refer to another item."""
        scope, clauses = self._scope, (exp.Distinct, exp.Order, exp.Qualify, exp.Select, exp.Window)
        has_both = scope.resolve(column) and scope.names_other_item(column)
        return bool(has_both) and column.find_ancestor(*clauses) is not scope.select

    def _converted(
        self, choice: RowChoice, value: Expression | None, keys: Sequence[Sorted]
    ) -> _Order:
        """Return the order within a rollup's group, in which other tables' columns do not vary.

        Raises:
            UnsupportedExpression: If no rollup can sort by `keys`.
        """
        converted = [SortKey(row_expression(node, self._resolve), *rest) for node, *rest in keys]
        order = order_of_choice(choice, value, converted)
        owners = [{*map(_is_own, key.expression.columns)} for key in order]
        if {False, True} in owners:
            raise UnsupportedExpression("a sort key uses the columns of several tables")
        return tuple(key for key, are_own in zip(order, owners, strict=True) if True in are_own)

    def _add_columns(self, nodes: Iterable[exp.Expr], order: _Order) -> None:
        columns = (one for one in nodes if order and isinstance(one, exp.Column))
        for node in filterfalse(is_unnamed_field, columns):  # Such a field has the column's name.
            with suppress(UnsupportedExpression):
                column = self._resolve(node)
                if column.operator == "COLUMN" and _is_own(column) and can_group(column.type):
                    self.measures[id(node)] = node, Measure(FIRST, column, order=order)


def _is_own(column: Expression) -> bool:
    return not column.table and attribute_of(column.value) is None


def _element_choice(call: exp.Expr) -> RowChoice | None:
    element = subscript_of(call)
    index = element and constant_of(element[1])
    return _ELEMENTS.get(int(index.value)) if index and index.kind == "integer" else None
