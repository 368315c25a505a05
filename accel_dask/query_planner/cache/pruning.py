"""Selects the shards for a cached statement form with new literals, without running the planner."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from sqlglot import exp

from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.prune.bounds import TableShards
from accel_dask.query_planner.prune.conditions import predicate_of
from accel_dask.query_planner.prune.filters import filtered_by
from accel_dask.query_planner.prune.predicates import (
    HIGHEST,
    LOWEST,
    And,
    Comparison,
    Predicate,
    operands,
)
from accel_dask.query_planner.prune.shards import BOUNDS
from accel_dask.sql.bind.binder import Bindings, Filter
from accel_dask.sql.bind.sources import Operand
from accel_dask.sql.constants import Range, cast_constant, literal_constant, ranges_for
from accel_dask.sql.frontends.duckdb.places import set_value
from accel_dask.sql.lexer.fingerprint import DUCKDB
from accel_dask.sql.tree import ValuePlace

Values = Sequence[str]
"""The replaceable literals of a statement. Each is SQL text, such as `42` or `'abc'`."""
ShardMasks = tuple[int, ...]
"""The shards to read, as one mask for each table of a statement.

A mask is an integer with one byte per shard. The lowest bit of a byte is set if the shard may
contain a matching row.
"""

_Masks = Sequence[tuple[int, int]]
"""The shards that might satisfy one condition. Each item is (table number, shard mask)."""
_Bounds = Sequence[tuple[Any, Any]]
"""The lower and upper bound of a column in each shard."""

_MAY_MATCH: Final[dict[str, Callable[[_Bounds, Any, Any], Sequence[int]]]] = {
    "=": lambda bounds, low, high: [lower <= high and upper >= low for lower, upper in bounds],
    "<": lambda bounds, _, high: [lower < high for lower, _ in bounds],
    "<=": lambda bounds, _, high: [lower <= high for lower, _ in bounds],
    ">": lambda bounds, low, _: [upper > low for _, upper in bounds],
    ">=": lambda bounds, low, _: [upper >= low for _, upper in bounds],
}
"""Maps each comparison operator to a function that finds the shards with possible matches.

The functions are faster equivalents of `Comparison.truths`, and must select the same shards.
"""

_MAX_MEMO_ENTRIES: Final = 100
_MAX_MEMO_LENGTH: Final = 200
"""A pruning result is cached only if its literals have at most this many characters in total."""


class FormPruning:
    """Selects the shards that a statement reads, given the values of its literals.

    An instance belongs to one statement form. It becomes invalid when a dataset's route changes.
    """

    def __init__(
        self, bindings: Bindings, routes: Mapping[int, DatasetRoute], places: Sequence[ValuePlace]
    ) -> None:
        """Analyze the conditions in `bindings`. `routes` is keyed by the ID of each table node."""
        tables = [
            TableShards(number, routes[id(node)], BOUNDS)
            for number, node in enumerate(bindings.nodes)
        ]
        self._constant_masks = [
            _mask([shard.rows != 0 for shard in table.route.shards]) for table in tables
        ]
        self._conditions: list[_Condition] = []
        numbers = {id(place.node): number for number, place in enumerate(places)}
        for found in bindings.filters:
            own = sorted(numbers[id(n)] for n in found.expression.walk() if id(n) in numbers)
            condition = _Condition(found, {number: places[number] for number in own}, tables)
            if own:
                self._conditions.append(condition)
            else:
                for table, mask in condition.masks((), has_tree=True) or ():
                    self._constant_masks[table] &= mask

    def masks(self, values: Values, *, has_tree: bool) -> ShardMasks | None:
        """Return the shards to read for the literals `values`, or None if they are unknown.

        Set `has_tree` if the caller has exclusive use of the shared syntax tree. Some conditions
        require this, because they are evaluated by writing their literals into the tree.
        """
        masks = self._constant_masks.copy()
        for condition in self._conditions:
            found = condition.masks(values, has_tree=has_tree)
            if found is None:
                return None
            for table, mask in found:
                masks[table] &= mask
        return tuple(masks)


class _ShardTest(NamedTuple):
    """A test that compares a constant with one column's minimum and maximum in each shard."""

    table: int
    position: int
    """The index of the constant among the condition's literals."""
    may_match: Callable[[_Bounds, Any, Any], Sequence[int]]
    bounds: _Bounds
    common: _Bounds
    """The highest minimum and the lowest maximum of the column, across all shards.

    The constant is compared with this pair first. If that test finds a possible match, then every
    shard has a possible match, and the shards need not be tested one by one.
    """


class _Condition:
    """One condition of a statement form. The condition can be evaluated with different literals."""

    def __init__(
        self, condition: Filter, places: Mapping[int, ValuePlace], tables: Sequence[TableShards]
    ) -> None:
        """Analyze `condition`.

        `places` gives the location of each literal in the condition, in the order of the SQL text.
        Each key is the literal's index in `Values`.
        """
        self._condition = condition
        self._numbers = tuple(places)
        self._places = tuple(places.values())
        self._tables = tables
        self._memo: dict[tuple[str, ...], _Masks] = {}
        predicate = predicate_of(condition.expression, condition.resolver.operand)
        self._operands = tuple(operands(predicate))
        parents = (place.node.parent for place in self._places)
        self._casts = [node.to if isinstance(node, exp.Cast) else None for node in parents]
        self._tests = self._simple_tests(predicate)

    def masks(self, values: Values, *, has_tree: bool) -> _Masks | None:
        own = tuple([values[number] for number in self._numbers])
        masks = self._memo.get(own)
        if masks is not None:
            return masks
        if self._tests is not None:
            masks = self._from_tests(self._tests, own)
        if masks is None and has_tree:
            masks = self._from_tree(own)
        if masks is not None and sum(map(len, own)) <= _MAX_MEMO_LENGTH:
            if len(self._memo) >= _MAX_MEMO_ENTRIES:
                self._memo.clear()
            self._memo[own] = masks
        return masks

    def _from_tree(self, own: Values) -> _Masks | None:
        for place, value in zip(self._places, own, strict=True):
            set_value(place, value)
        predicate = predicate_of(self._condition.expression, self._condition.resolver.operand)
        if tuple(operands(predicate)) != self._operands:
            return None  # The cached plan would list the wrong pruning columns.
        return [
            (table, _mask(predicate.truths(self._tables[table])))
            for table in filtered_by(self._condition, predicate)
        ]

    def _from_tests(self, tests: Sequence[_ShardTest], own: Values) -> _Masks | None:
        ranges = self._ranges(self._operands[0], own)
        if ranges is None:
            return None
        return [
            (table, _mask(may_match(bounds, *ranges[position])))
            for table, position, may_match, bounds, common in tests
            if not may_match(common, *ranges[position])[0]
        ]

    def _ranges(self, operand: Operand, own: Values) -> list[Range] | None:
        """Convert the literals in `own` to value ranges, for comparison with shard statistics.

        `operand` is the column that the literals are compared with. Return None if it is uncertain
        how DuckDB would convert one of the literals.
        """
        constants = []
        try:
            for value, cast in zip(own, self._casts, strict=True):
                constant = literal_constant(DUCKDB.value(value), is_string=value[0] == "'")
                if constant is not None and cast is not None:
                    constant = cast_constant(constant, cast)
                if constant is None:
                    return None
                constants.append(constant)
        except (ValueError, OverflowError):
            return None
        return ranges_for(operand.kind, operand.scale, constants)

    def _simple_tests(self, predicate: Predicate) -> list[_ShardTest] | None:
        """Return tests that evaluate the condition without using the syntax tree.

        This is possible only if the condition directly compares one column with literals, as in `x
        < 5` or `x BETWEEN 1 AND 9`. Return None for any other condition.
        """
        expression = self._condition.expression.unnest()
        parts = predicate.parts if isinstance(predicate, And) else (predicate,)
        comparisons = [part for part in parts if isinstance(part, Comparison)]
        if not len(parts) == len(comparisons) == len(self._places) or len(set(self._operands)) != 1:
            return None
        if not isinstance(expression, exp.EQ | exp.LT | exp.LTE | exp.GT | exp.GTE | exp.Between):
            return None
        for place in self._places:
            parent = place.node.parent
            if (parent.parent if isinstance(parent, exp.Cast) else parent) is not expression:
                return None
        return [
            self._test(table, position, comparison)
            for table in filtered_by(self._condition, predicate)
            for position, comparison in enumerate(comparisons)
        ]

    def _test(self, table: int, position: int, comparison: Comparison) -> _ShardTest:
        found = self._tables[table].bounds(comparison.operand)
        assert found is not None
        bounds = tuple(zip(found.lowers, found.uppers, strict=True))
        common = max(found.lowers, default=LOWEST), min(found.uppers, default=HIGHEST)
        return _ShardTest(table, position, _MAY_MATCH[comparison.operator], bounds, (common,))


def _mask(truths: Sequence[int]) -> int:
    return int.from_bytes(bytes(truths))
