"""Finds the expressions of a SELECT that a rollup stores as dimensions, or could store.

An expression is replaced only around a column that the rollup lacks, and only the smallest stored
expression is replaced. A select-list item that is computed from grouping keys is therefore still
computed from those keys.

A rollup file exists only if its expressions succeeded for every row of its shard. Reading a stored
value therefore never hides an error.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import replace
from typing import Final

from sqlglot import exp

from accel_dask.model.datasets.measures import expressions
from accel_dask.model.datasets.measures.syntax import (
    CASTS,
    KEEPS_VALUES,
    Expression,
    UnsupportedExpression,
    is_filtered,
    is_strict,
)
from accel_dask.model.datasets.rollup import RollupTable
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import folded
from accel_dask.query_planner.rollup.aggregates import qualified
from accel_dask.query_planner.rollup.arguments import Resolve, row_expression
from accel_dask.query_planner.rollup.conditions import (
    COMPARISONS,
    Condition,
    Constants,
    comparisons_of,
)
from accel_dask.query_planner.rollup.polynomials import is_mixed
from accel_dask.query_planner.rollup.stored import has_period, is_epoch, rollups_of
from accel_dask.sql.bind.identity import notation, same_expression
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.calls import is_aggregate
from accel_dask.sql.compose import Sql
from accel_dask.sql.nodes import bare
from accel_dask.sql.tree import Edit, span_of
from accel_dask.sql.types import Kind

_CONNECTIVES: Final = frozenset(["AND", "NOT", "OR"])


class ComputedDimensions:
    """Replaces the expressions of one SELECT with the dimensions of one rollup at a time."""

    def __init__(
        self,
        scope: SelectScope,
        scan: Scan,
        names: Names,
        resolve: Resolve,
        constants: Constants | None,
    ) -> None:
        """See `RollupMatch` for `constants`."""
        self._constants = constants
        self._scope, self._resolve, self._parsed = scope, resolve, names.parsed
        self._table = folded(scan.reference.node.alias_or_name)
        self._is_optional = not names.bindings.keeps_rows(scan.reference.node, scope.select)
        self._item_names = names.bindings.item_names
        self._converted: dict[int, Expression | None] = {}
        self._stored: dict[str, Column] = {}
        self._route = scan.route
        self._edits: dict[int, Edit] = {}
        self._keys: dict[str, exp.Expr] = {}
        """For each dimension, the first replaced expression that might be a grouping key."""
        self.columns: set[str] = set()
        """The names of the rollup's columns that the replacements read."""

    def start(self, rollup: RollupTable) -> None:
        """Forget the replacements so far, and use the dimensions of `rollup` from now on."""
        self._stored = {node.key: column for column, node in rollup.computed}
        self._edits, self._keys, self.columns = {}, {}, set()

    def replace(self, column: exp.Column) -> bool:
        """Replace the smallest stored expression around `column`. Return False if there is none."""
        for node, (start, end), found in self._around(column) if self._stored else ():
            if (stored := self._column_for(found)) is None:
                continue
            # DuckDB compares grouping keys by their spelling, so two spellings must not become one.
            is_key = _clause_of(node) not in {"where", "joins", ""}
            first = self._keys.setdefault(stored.name, node) if is_key else node
            if first is not node and not self._is_same_key(first, node):
                return False
            sql = qualified(self._table, stored.name)
            if stored.type != found.type.name:
                sql = Sql("CAST({} AS {})", sql, found.type)
            self._edits[id(node)] = Edit(start=start, end=end, replacement=sql)
            self.columns.add(stored.name)
            return True
        return False

    def _is_same_key(self, one: exp.Expr, other: exp.Expr) -> bool:
        scope, parsed = self._scope, self._parsed
        return same_expression(one, other, scope) and (
            not parsed.find_all(exp.Cube, exp.GroupingSets, exp.Rollup)
            or notation(one, scope) == notation(other, scope)
        )

    def edits(self, outside: Sequence[Edit] = ()) -> list[Edit]:
        """Return the replacements so far, except those inside another one or inside `outside`."""
        own = self._edits.values()
        return [
            one
            for one in own
            if not any(
                other is not one and other.start <= one.start and one.end <= other.end
                for other in (*own, *outside)
            )
        ]

    def within(self, node: Expression) -> Expression:
        """Return the argument of an aggregate with stored expressions replaced by their columns."""
        if not self._stored:
            return node
        if (stored := self._column_for(node)) is not None:
            return expressions.cast(expressions.column(stored.name, stored.type), node.type)
        operands = tuple(map(self.within, node.operands))
        if operands == node.operands:
            return node
        return expressions.typed(replace(node, operands=operands), lambda column: column)

    def best_around(self, column: exp.Column) -> Expression | None:
        """Return the expression around `column` that would be the best dimension, if any.

        That is the largest one, apart from outer functions that would not make the rollup smaller.
        More queries can share the dimension without those, and a cast might fail on some rows.
        """
        found = [
            one
            for node, _, one in self._around(column)
            if expressions.can_group(one.type)
            and self._is_storable(one)
            and not has_period(one, self._route)
            # An aggregate separates a value such as `amount / rates.rate` into smaller parts.
            and (one.type.kind is Kind.BOOLEAN or _clause_of(node) or not is_mixed(one))
        ]
        return next(filter(_reduces, reversed(found)), None)

    def _column_for(self, node: Expression) -> Column | None:
        stored = self._stored.get(node.key)
        is_usable = stored is not None and (stored.type == node.type.name or node.type.is_exact)
        return stored if is_usable and self._is_storable(node) else None

    def _is_storable(self, node: Expression) -> bool:
        """Return whether `node` equals its dimension in the NULLs that an outer join adds."""
        return not self._is_optional or is_strict(node)

    def _around(self, column: exp.Column) -> Iterator[tuple[exp.Expr, tuple[int, int], Expression]]:
        """Yield the expressions around `column` that a rollup can compute, smallest first."""
        node: exp.Expr | None = column
        while node is not None and not isinstance(node, exp.Query):
            if node.arg_key != "ifs" and type(node) is not exp.Paren and (span := span_of(node)):
                if _is_fragment(node):
                    return
                if (found := self._expression(node)) is None:
                    # A parameter is converted together with its comparison.
                    if id(node.find_ancestor(*COMPARISONS)) not in comparisons_of(node):
                        return
                elif found.operator != "COLUMN" and not self._may_read_alias(node):
                    yield node, span, found
            node = node.parent

    def _expression(self, node: exp.Expr) -> Expression | None:
        if id(node) not in self._converted:
            try:
                found = row_expression(node, self._leaf, comparisons_of(node))
            except UnsupportedExpression:
                found = None
            self._converted[id(node)] = found
        return self._converted[id(node)]

    def _leaf(self, node: exp.Expr) -> Expression:
        """Convert a column, or a comparison that has parameters."""
        if isinstance(node, exp.Column):
            return self._own_column(node)
        condition = Condition.of(node, self._own_column)
        if self._constants is None:
            stored = self._route.derive(rollups_of).conditions
            found = condition.assumed(stored, self._parsed.assumptions)
        else:
            found = condition.given(self._constants)
        if found is None:
            raise UnsupportedExpression("it has a parameter")
        return found

    def _own_column(self, column: exp.Expr) -> Expression:
        found = self._resolve(column)
        if id(column) in self._item_names or any(one.table for one in found.columns):
            raise UnsupportedExpression("it uses an alias or a column of another table")
        return found

    def _may_read_alias(self, node: exp.Expr) -> bool:
        """Return whether a name in `node` might mean an alias that hides a column."""
        scope, names = self._scope, (one.parts[0].name for one in node.find_all(exp.Column))
        if _clause_of(node) in {
            "expressions",
            "group",
            "joins",
            "where",
            "",
        } or scope.aliases.isdisjoint(map(folded, names)):
            return False
        items = map(bare, scope.select.expressions) if type(node.parent) is exp.Ordered else ()
        return not any(same_expression(node, item, scope) for item in items)


def _is_fragment(node: exp.Expr) -> bool:
    """Return whether the syntax after a comparison might belong to it, as ESCAPE does to LIKE."""
    return isinstance(node, exp.Predicate) and isinstance(node.parent, exp.Escape | exp.Predicate)


def _clause_of(node: exp.Expr) -> str:
    """Return sqlglot's name for the clause that contains `node`, or '' inside an aggregate."""
    while node.parent is not None and not isinstance(node.parent, exp.Select):
        node = node.parent
        if is_aggregate(node) and node.find_ancestor(exp.Window) is None:
            return ""
    return node.arg_key or ""


def _reduces(node: Expression) -> bool:
    """Return whether the outermost operation of `node` is worth storing."""
    if node.operator in CASTS:
        source = node.operands[0].type
        is_rounded = source.kind is Kind.FLOAT or source.scale > node.type.scale
        is_coarser = source.is_time and node.type.kind not in {Kind.TIMESTAMP, Kind.TIMESTAMPTZ}
        return is_coarser or (is_rounded and node.type.is_exact)
    is_scaled = node.operator == "/" and not node.operands[1].columns
    is_time = node.operator in {"+", "-", "coalesce"} and node.type.is_time
    if is_time or is_scaled or is_epoch(node):  # The number of values stays about the same.
        return False
    if is_filtered(node) and node.operands[1].operator == "COLUMN":  # Store both parts instead.
        return False
    if node.operator == "coalesce":  # One dimension is smaller than one for each operand.
        is_several = node.type.kind is Kind.BOOLEAN or len({one.key for one in node.columns}) > 1
        return is_several and bool(node.operands[-1].columns)
    if node.operator == "NOT":  # `x IS NOT NULL` has no inner expression that could be replaced.
        return node.operands[0].operator in {"BETWEEN", "IN", "IS NULL", "GLOB", "ILIKE", "LIKE"}
    return node.operator not in _CONNECTIVES and node.operator not in KEEPS_VALUES


def independent(nodes: Mapping[str, Expression], columns: Set[str]) -> Iterator[Expression]:
    """Yield the `nodes` that cannot be computed from `columns` and the other nodes.

    `nodes` has expressions by their keys.
    """

    def is_derived(node: Expression) -> bool:
        if node.operator == "COLUMN":
            return node.value in columns
        return all(one.key in nodes or is_derived(one) for one in node.operands)

    return (node for node in nodes.values() if not is_derived(node))
