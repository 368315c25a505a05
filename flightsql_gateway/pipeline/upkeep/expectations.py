"""Determines which parts of a result must be the same every time that a statement runs.

SQL leaves some parts of a result unspecified, or *open*. Examples are the order of rows, the choice
among ties at a LIMIT, the last digits of a floating-point sum, and the value of `first`.
Unrecognized constructs also count as open. Verification can therefore miss a wrong result, but does
not reject a correct one.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.bind.result_columns import ordered_by
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.calls import plain_arguments, returns_rows, row_of
from accel_dask.sql.compose import Sql, listed
from accel_dask.sql.functions.table import FUNCTIONS, names_where
from accel_dask.sql.nodes import bare, count_of, has_only
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit, called

_OVER_ROWS: Final = names_where(lambda row: row.is_aggregate or row.is_window)
"""The functions that combine several rows."""
_MAX_DIGITS: Final = 30


@dataclass(frozen=True, slots=True, kw_only=True)
class Expectation:
    """Describes how to verify a result: the SQL of a reference query, and what must match."""

    sql: str
    """The reference query. It is the statement with an extra column for each entry of
    `approximate`.

    Each extra column contains the tolerance for the corresponding approximate value.
    """
    approximate: tuple[int, ...] = ()
    """The indexes of the columns that have rounding errors."""
    ignored: frozenset[int] = field(default_factory=frozenset)
    """The indexes of the columns that are not compared, because their values are unspecified."""
    order: tuple[int, ...] = ()
    """The indexes of the sort columns. The list ends at the first sort key that is not a result
    column.
    """
    limit: int | None = None
    """The value of LIMIT. It is 0 if the value is unknown, and None if there is no LIMIT."""
    has_offset: bool = False


class _Statement(NamedTuple):
    """The outermost query of a statement."""

    tree: exp.Expr
    items: list[exp.Expr]
    """The expression of each result column. The list is empty if the expressions are unknown."""
    order_names: Sequence[str]
    """The names by which ORDER BY can refer to the result columns. Empty if they are unknown."""


def expectation_of(
    bound: Names, names: list[str], without_ties: Container[int] = ()
) -> Expectation | None:
    """Return which parts of a statement's result can be verified.

    Return None if two correct runs of the statement could return different rows. `names` are the
    column names of its result. `without_ties` has the IDs of the row choices that are assumed to
    have no ties; see `tie_queries`.
    """
    parsed, tree = bound.parsed, bound.parsed.tree
    nodes = [node for node in tree.walk() if id(node) not in without_ties]
    calls = [node for node in nodes if isinstance(node, exp.Func) and called(node) in _OVER_ROWS]
    if any(_is_open_construct(node, tree) for node in nodes):
        return None
    result = bound.columns_of(tree)
    order_names = result.order_names if result.are_all else ()
    statement = _Statement(tree, _items(tree, len(names)), order_names)
    open_items = _open_items(statement, [call for call in calls if not _is_exact(call, bound)])
    if open_items is None:
        return None
    text = SplicedText(parsed)
    end = text.span(statement.items[-1]) if open_items else None
    tolerances = {
        index: tolerance
        for index in sorted(open_items)
        if end and (tolerance := _tolerance(bare(statement.items[index]), text))
    }
    extra = Sql(", {}", listed(tolerances.values()))
    edits = [Edit(start=end[1], end=end[1], replacement=extra)] if end and tolerances else []
    limit = tree.args.get("limit")
    return Expectation(
        sql=SplicedText(parsed, edits).all(),
        approximate=tuple(tolerances),
        ignored=frozenset(open_items - tolerances.keys()),
        order=tuple(_order(statement, names)),
        limit=None if limit is None else count_of(limit) or 0,
        has_offset=bool(tree.args.get("offset")),
    )


def _is_open_construct(node: exp.Expr, tree: exp.Expr) -> bool:
    """Return whether `node` makes the rows of the statement `tree` unpredictable."""
    return bool(
        isinstance(node, exp.Collate | exp.Summarize)
        or (isinstance(node, exp.Join) and node.method in {"ASOF", "POSITIONAL"})
        or (isinstance(node, exp.Identifier) and folded(node.name) == "rowid")
        or (_omits_rows(node) and node.parent is not tree)
        or (isinstance(node, exp.Distinct) and node.args.get("on"))
        or (isinstance(node, exp.Array) and node.find(exp.Query))
        or (isinstance(node, exp.WindowSpec) and folded(node.text("kind")) == "rows")
    )


def _omits_rows(node: exp.Expr) -> bool:
    """Return whether `node` is a LIMIT or an OFFSET, except for a row policy's `OFFSET 0`."""
    return isinstance(node, exp.Limit) or (isinstance(node, exp.Offset) and count_of(node) != 0)


def _items(tree: exp.Expr, column_count: int) -> list[exp.Expr]:
    if not isinstance(tree, exp.Select) or len(tree.expressions) != column_count:
        return []
    expands = any(
        isinstance(node, exp.Columns)
        or returns_rows(node)
        or (isinstance(node, exp.Star) and not isinstance(node.parent, exp.Count))
        for item in tree.expressions
        for node in item.walk()
    )
    return [] if expands else list(tree.expressions)


def _is_exact(call: exp.Expr, bound: Names) -> bool:
    """Return whether the aggregate `call` has the same value for any order of its input rows."""
    row = FUNCTIONS[called(call)]
    if row.name == "list" and isinstance(order := call.this, exp.Order):
        return bool(order.expressions[0].this == order.this)  # as for PostgreSQL's percentiles
    if row.name == "sum":
        return bound.type_of(call).is_exact
    return row.ignores_order and not row.rounding_error


def _open_items(statement: _Statement, open_calls: list[exp.Expr]) -> set[int] | None:
    """Return the indexes of the result columns that contain any of `open_calls`.

    These calls have unspecified values. Return None if they also affect which rows the statement
    returns.
    """
    tree, items, _ = statement
    indexes = {id(item): index for index, item in enumerate(items)}
    found: set[int] = set()
    for call in open_calls:
        clause = _clause_of(call, tree)
        if call.parent_select is not tree:
            return None
        if id(clause) in indexes:
            found.add(indexes[id(clause)])
        elif not isinstance(clause, exp.Order):
            return None
    if open_calls and tree.args.get("distinct"):
        return None
    aliases = {folded(items[index].alias) for index in found}
    for name in tree.find_all(exp.Identifier):
        is_use = isinstance(name.parent, exp.Column | exp.Dot)
        may_be_alias = is_use and folded(name.name) in aliases and not _is_aggregated(name, tree)
        if may_be_alias and _clause_of(name, tree).arg_key not in {"order", "where", "joins"}:
            return None
    return found


def _clause_of(node: exp.Expr, tree: exp.Expr) -> exp.Expr:
    """Return the child of `tree` that contains `node`."""
    while node.parent is not None and node.parent is not tree:
        node = node.parent
    return node


def _is_aggregated(name: exp.Expr, tree: exp.Expr) -> bool:
    """Return whether `name` is inside an aggregate call of `tree`. Window functions do not count.

    Aggregates cannot be nested, so such a name cannot refer to the alias of another aggregate.
    """
    is_argument = name.find_ancestor(exp.AggFunc, exp.Filter) is not None
    return is_argument and name.find_ancestor(exp.Window, exp.Select) is tree


def _tolerance(node: exp.Expr, text: SplicedText) -> str:
    """Return SQL for the largest rounding error of `node`, or '' if that is unknown."""
    row, inner = row_of(node), node.args.get("this")
    if row is not None and row.rounding_error:
        arguments = plain_arguments(node)
        span = arguments and not arguments[0].find(exp.Placeholder) and text.span(arguments[0])
        size = span and Sql("abs(TRY_CAST({} AS DOUBLE))", text.cut(*span))
        return Sql(row.rounding_error, size) if size else ""
    if not isinstance(inner, exp.Expr):
        return ""
    if isinstance(node, exp.Round) and has_only(
        node, "this", "decimals", "casts_non_integer_decimals"
    ):
        digits = node.args.get("decimals") or exp.Literal.number(0)
        if not isinstance(digits, exp.Literal) or not digits.name.isdigit():
            return ""
        tolerance = _tolerance(inner, text)
        return tolerance and Sql("{} + 1.01e-{}", tolerance, min(int(digits.name), _MAX_DIGITS))
    keeps_value = (
        isinstance(node, exp.Paren)
        or (isinstance(node, exp.Cast) and node.to.is_type(exp.DType.DOUBLE))
        or (isinstance(node, exp.Coalesce) and all(e.is_number for e in node.expressions))
    )
    return _tolerance(inner, text) if keeps_value else ""


def _order(statement: _Statement, names: list[str]) -> Iterator[int]:
    """Yield the position in the result of each sort key, until a key is not a result column."""
    order = statement.tree.args.get("order")
    for ordered in order.expressions if order else ():
        key = ordered.this
        if isinstance(key, exp.Var) and folded(key.name) == "all":
            yield from range(len(names))
        elif (index := _column_of(key, statement, names)) is not None:
            yield index
        else:
            return


def _column_of(key: exp.Expr, statement: _Statement, names: list[str]) -> int | None:
    tree, items, order_names = statement
    if isinstance(key, exp.Literal) or (isinstance(key, exp.Column) and not key.table):
        positions = ordered_by(key, order_names)
        return positions[0] - 1 if len(positions) == 1 and 0 < positions[0] <= len(names) else None
    aliases = {folded(item.alias) for item in items}
    if key.find(exp.Placeholder) or any(
        folded(column.name) in aliases and not column.table and not _is_aggregated(column, tree)
        for column in key.find_all(exp.Column)
    ):
        return None
    return next((index for index, item in enumerate(items) if bare(item) == key), None)
