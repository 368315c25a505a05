"""Finds the aggregations whose result needs only a few of their groups.

There are two cases. If the groups are sorted by their keys, or not at all, each executor sends its
first groups. If they are sorted or filtered by an aggregate, called the *score*, the coordinator
finds the best groups with the threshold algorithm in `thresholds`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from enum import Enum, auto
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.query_planner.distribute.blocks import Block
from accel_dask.query_planner.distribute.clauses import (
    NotMergeable,
    sort_elements,
    source_parts,
    value_parts,
)
from accel_dask.query_planner.distribute.partitioning import check_repeatable
from accel_dask.query_planner.distribute.templates import Template
from accel_dask.query_planner.distribute.ties import tie_breakers
from accel_dask.query_planner.distribute.two_phase import KEY
from accel_dask.sql.bind.identity import same_expression
from accel_dask.sql.bind.result_columns import is_by_all, ordered_by
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.calls import (
    calls_in,
    distinct_argument,
    plain_arguments,
    row_of,
    without_filter,
)
from accel_dask.sql.nodes import (
    ASCENDING,
    Direction,
    bare,
    clauses_of,
    conjuncts_of,
    own_nodes,
    unparenthesized,
)
from accel_dask.sql.tree import called, is_fixed_number
from accel_dask.sql.types import DOUBLE, Kind


class Combination(Enum):
    """How a group's score follows from its scores in the parts."""

    COUNT = auto()
    """It is their sum, and none of them is negative."""
    SUM = auto()
    UNION = auto()
    """It lies between their maximum and their sum, as a distinct count does."""
    MAX = auto()
    MIN = auto()


_COMBINATIONS: Final = {
    "count": Combination.COUNT,
    "count_star": Combination.COUNT,
    "count_if": Combination.COUNT,
    "sum": Combination.SUM,
    "max": Combination.MAX,
    "min": Combination.MIN,
}
_TIMES: Final = frozenset([Kind.DATE, Kind.TIMESTAMP, Kind.TIMESTAMPTZ])
EXTREMES: Final = frozenset([Combination.MAX, Combination.MIN])


class FirstGroups(NamedTuple):
    """A requirement for the first groups in an order of their keys."""

    rows: int
    order: str
    """The elements of an ORDER BY clause on the partial results."""
    is_unique: bool
    """Whether no two rows of a part are equal in that order."""


class BestGroups(NamedTuple):
    """A requirement for the groups with the best scores. Only `MIN` prefers low scores."""

    score: str
    """The SQL of the aggregate."""
    combination: Combination
    is_integer: bool
    slack: str
    """The SQL of the largest difference between two scores that the query can round to a tie."""
    has_nulls_first: bool = False
    rows: int | None = None
    """The number of groups that are needed, or None if only `least` limits them."""
    least: str = ""
    """The SQL of a number that the score of every needed group reaches, or ''."""
    is_repeatable: bool = True
    """Whether a part sees the same rows each time. Otherwise its rounds must not be combined."""


class Selection(NamedTuple):
    """The means to fetch only the groups that a block needs, which pays if it has many."""

    needed: FirstGroups | BestGroups
    key_count: int
    key_columns: frozenset[tuple[int, str]] | None
    """The scan index and name of the keys' `varied_columns`, or None if one is unknown."""
    has_row_per_group: bool
    """Whether a part's query groups only by the keys, and not by the arguments of aggregates."""
    scored: Template
    """For `BestGroups`, a part's query with the score; see `Thresholds`."""
    wanted: Template
    """For `BestGroups`, a part's query that skips most rows outside `Run.candidates`."""
    slack: Template
    """`BestGroups.slack`, whose literals vary between runs. `least` is the counterpart."""
    least: Template


def needed_groups(
    block: Block, names: Names, sql_of: Callable[[exp.Expr], str], *, has_row_per_group: bool
) -> FirstGroups | BestGroups | None:
    """Return which groups the result of `block` needs, or None if it might need all of them.

    `sql_of` prints an expression for the parts. `has_row_per_group` is False if the parts also
    group by the arguments of aggregates.
    """
    if not block.keys or block.has_sets:
        return None
    reader = _Reader(block, names, sql_of)
    if first := reader.first_groups(has_row_per_group):
        return first
    best = reader.best_groups()
    try:
        check_repeatable([*source_parts(block.select), *block.ctes], block.computed)
    except NotMergeable:
        return best._replace(is_repeatable=False) if best and has_row_per_group else None
    return best


def varied_columns(key: exp.Expr, names: Names) -> list[exp.Column]:
    """Return the columns whose numbers of distinct values predict that of a grouping key.

    A condition has few values, and so has a function of a time, which is usually a period.
    """
    columns = [*key.find_all(exp.Column)]
    is_period = not isinstance(key, exp.Column) and all(
        names.type_of(column).kind in _TIMES for column in columns
    )
    return [] if is_period or names.type_of(key).kind is Kind.BOOLEAN else columns


class _Reader:
    def __init__(self, block: Block, names: Names, sql_of: Callable[[exp.Expr], str]) -> None:
        self._block, self._names, self._sql_of = block, names, sql_of
        select = self._select = block.select
        self._having = [one for c in clauses_of(select, "having") for one in conjuncts_of(c.this)]
        nodes = (node for part in value_parts(select) for node in own_nodes(part))
        needs_all = any(map(_reads_other_rows, nodes)) or (
            select.args.get("distinct") and select.args.get("group")
        )
        self._rows = None if needs_all else block.limit

    def first_groups(self, has_row_per_group: bool) -> FirstGroups | None:
        if not self._rows or self._having:
            return None
        keys, order = self._block.keys, dict[int, str]()
        for by, direction in self._sort_keys():
            found = (n for n, key in enumerate(keys) if by is not None and self._is_same(by, key))
            if (number := next(found, None)) is None:
                break
            order.setdefault(number, direction.sql)
        if not self._select.args.get("order"):
            order = dict.fromkeys(range(len(keys)), "")
        elements = ", ".join(f"{KEY}{number}{direction}" for number, direction in order.items())
        is_unique = has_row_per_group and len(order) == len(keys)
        return FirstGroups(self._rows, elements, is_unique) if order else None

    def best_groups(self) -> BestGroups | None:
        bounds = [*filter(None, map(self._lower_bound, self._having))]
        by, direction = next(self._sort_keys(), (None, ASCENDING))
        best = self._score(by, direction.nulls_first) if self._rows and by else None
        # A lower bound on the sort key removes only the last groups, so the LIMIT still applies.
        agreeing = [least for value, least in bounds if by and self._is_same(value, by)]
        if best and len(agreeing) == len(self._having):
            is_best_first = direction.is_descending != (best.combination is Combination.MIN)
            if is_best_first and not (agreeing and best.combination in EXTREMES):
                return best._replace(rows=self._rows, least=next(iter(agreeing), ""))
        for value, least in bounds:
            if (best := self._score(value, False)) and best.combination not in EXTREMES:
                return best._replace(least=least)
        return None

    def _sort_keys(self) -> Iterator[tuple[exp.Expr | None, Direction]]:
        """Yield each sort key and tie breaker, or None if it is unknown, and its direction."""
        select = self._select
        items = [bare(item) for item in select.expressions]
        for ordered in sort_elements(select):
            by, direction = ordered.this, Direction.of(ordered)
            positions = ordered_by(by, self._names.columns_of(select).order_names)
            if is_by_all(by):
                yield from ((item, direction) for item in items)
            elif positions:
                is_clear = len(positions) == 1 and 1 <= positions[0] <= len(items)
                yield (items[positions[0] - 1] if is_clear else None), direction
            else:
                yield (None if self._has_alias(by) else by), direction
        yield from ((items[at - 1], ASCENDING) for at in tie_breakers(select, self._names))

    def _has_alias(self, node: exp.Expr) -> bool:
        """Return whether `node` might use an alias outside an aggregate."""
        inside = {id(one) for call in calls_in(node) for one in call.walk()}
        outside = (one for one in own_nodes(node) if id(one) not in inside)
        return any(map(self._block.scope.names_other_item, outside))

    def _is_same(self, one: exp.Expr, other: exp.Expr) -> bool:
        return same_expression(one, other, self._block.scope)

    def _lower_bound(self, condition: exp.Expr) -> tuple[exp.Expr, str] | None:
        """Return the expression and the number's SQL of a HAVING condition such as `x > 5`."""
        if not isinstance(condition, exp.GT | exp.GTE | exp.LT | exp.LTE):
            return None
        sides = [unparenthesized(side) for side in (condition.this, condition.expression)]
        value, least = sides if isinstance(condition, exp.GT | exp.GTE) else reversed(sides)
        if not isinstance(least, exp.Literal) or least.is_string:
            return None
        if self._block.scope.names_other_item(value):
            named = ordered_by(value, self._names.columns_of(self._select).order_names)
            if len(named) != 1:
                return None
            value = bare(self._select.expressions[named[0] - 1])
        return value, self._sql_of(least)

    def _score(self, node: exp.Expr, has_nulls_first: bool) -> BestGroups | None:
        """Describe an aggregate, which can be rounded, cast or replaced with 0 if it is NULL."""
        node, type_of = unparenthesized(node), self._names.type_of
        if (row := row_of(node)) is not None and row.is_aggregate:
            combination = self._combination(node, row.name)
            if combination is None or type_of(node).parts:
                return None
            is_integer = type_of(node).kind is Kind.INTEGER
            return BestGroups(self._sql_of(node), combination, is_integer, "0", has_nulls_first)
        inner, *others = [*node.iter_expressions()] or [node]
        is_literal = all(isinstance(one, exp.Literal) and not one.is_string for one in others)
        if type(node) is exp.Cast and type_of(node).kind in {Kind.INTEGER, Kind.DECIMAL}:
            inner, unit = node.this, "0" if type_of(node.this).kind is Kind.INTEGER else "1"
        elif type(node) is exp.Cast and type_of(node) == DOUBLE:
            inner, unit = node.this, "0"
        elif called(node) == "round" and is_literal and inner is node.this:
            unit = f"pow(0.1, {self._sql_of(others[0])})" if others else "1"
        elif isinstance(node, exp.Coalesce) and [*map(_is_zero, node.expressions)] == [True]:
            inner, unit, has_nulls_first = node.this, "0", False
        else:
            return None
        best = self._score(inner, has_nulls_first)
        if best is None or best.combination in EXTREMES:
            return None
        return best if unit == "0" else best._replace(slack=f"{best.slack} + {unit}")

    def _combination(self, call: exp.Expr, name: str) -> Combination | None:
        if plain_arguments(call) is not None:
            return _COMBINATIONS.get(name)
        argument = distinct_argument(without_filter(call))
        if argument is None or name != "count":
            return None
        return Combination.COUNT if self._block.has_values_apart(argument) else Combination.UNION


def _is_zero(node: exp.Expr) -> bool:
    return is_fixed_number(node) and node.name == "0"


def _reads_other_rows(node: exp.Expr) -> bool:
    """Return whether `node` keeps a result row from corresponding to one group."""
    row = row_of(node)
    return isinstance(node, exp.Window | exp.Qualify) or (row is not None and row.returns_rows)
