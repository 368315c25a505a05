"""Expresses the result of a tile in terms of its merged keys and partial aggregates.

The aggregating SELECT can be the only source of an outer SELECT, which filters, sorts or computes
with its groups. Power BI writes its charts in that way.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.datasets.attributes import unquoted
from accel_dask.query_planner.distribute.clauses import (
    NotMergeable,
    sort_elements,
    span_of,
    value_parts,
)
from accel_dask.query_planner.distribute.items import item_name
from accel_dask.query_planner.distribute.ties import tie_breakers
from accel_dask.sql.bind.result_columns import is_by_all, ordered_by
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.calls import calls_in, row_of
from accel_dask.sql.frontends.duckdb.ctes import cte_of
from accel_dask.sql.frontends.duckdb.implicit_names import is_unnamed_field
from accel_dask.sql.nodes import (
    bare,
    clauses_of,
    conditions_of,
    count_of,
    has_only,
    opaque_part,
    unparenthesized,
)
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit

SET: Final = "accel_set"
"""The column of a shared scan that tells the groups of different tiles apart."""
_MAX_COUNT: Final = 2**63 - 1
"""DuckDB rejects a larger LIMIT or OFFSET."""
_OUTER_CLAUSES: Final = "with_", "expressions", "from_", "where", "order", "limit", "offset"
_SAFE: Final = (
    exp.Alias, exp.Cast, exp.Coalesce, exp.Column, exp.DataType, exp.DataTypeParam, exp.Having,
    exp.Identifier, exp.Literal, exp.Not, exp.Null, exp.Order, exp.Ordered, exp.Paren,
    exp.Predicate, exp.Where,
)  # fmt: skip
"""The nodes that hardly ever fail. Keeping them from other groups would cost a tenth of a scan."""


class Result(NamedTuple):
    """The SQL that computes the result of a SELECT from the merged groups."""

    items: Sequence[str]
    having: str
    """The condition that selects the groups, or ''."""
    order: Sequence[tuple[str, str]]
    """Each expression in ORDER BY, with its direction and the position of NULLs."""
    unused: Sequence[str] = ()
    """A subquery's items and sort keys, which are computed so that invalid ones fail the scan."""
    can_fail: bool = False
    """Whether an expression might fail for other groups, for example by dividing by zero."""


def grouping_select(names: Names) -> exp.Select | None:
    """Return the SELECT that groups the rows of a tile, or None if the statement is no tile."""
    select = outer = names.parsed.tree
    if not isinstance(outer, exp.Select) or not names.scans:
        return None
    ctes = [cte for clause in clauses_of(outer, "with_") for cte in clause.expressions]
    if not _aggregates(outer) and has_only(outer, *_OUTER_CLAUSES) and outer.args.get("from_"):
        source = outer.args["from_"].this
        query = cte_of(source) if isinstance(source, exp.Table) else source
        ctes = [cte for cte in ctes if cte is not query]
        select = query.this if isinstance(query, exp.CTE | exp.Subquery) else outer
    is_tile = isinstance(select, exp.Select) and _aggregates(select) and not ctes
    return select if is_tile and isinstance(select, exp.Select) else None


def _aggregates(select: exp.Select) -> bool:
    is_grouped = bool(clauses_of(select, "group", "distinct"))
    return is_grouped or any(map(calls_in, value_parts(select)))


def column_names(select: exp.Select, names: Names, text: SplicedText) -> tuple[str, ...]:
    """Return the names of the result columns of a tile whose `grouping_select` is `select`."""
    outer = names.parsed.tree
    assert isinstance(outer, exp.Select)
    if outer is select or not _is_star(outer):
        scope = SelectScope(outer, names)
        return tuple([unquoted(item_name(item, scope, text)) for item in outer.expressions])
    spellings = tuple([column.spelling for column in names.columns_of(outer).columns])
    if not all(spellings) or len(spellings) != len(select.expressions):
        raise NotMergeable("the columns that * stands for are unknown")
    return spellings


def _is_star(select: exp.Select) -> bool:
    return [type(x) is exp.Star and has_only(x) for x in select.expressions] == [True]


def limit_and_offset(names: Names) -> tuple[int | None, int]:
    """Return the LIMIT and the OFFSET of a tile, or raise NotMergeable."""
    counts = {one.key: count_of(one) for one in clauses_of(names.parsed.tree, "limit", "offset")}
    if any(count is None or count > _MAX_COUNT for count in counts.values()):
        raise NotMergeable("LIMIT or OFFSET is no integer, or is out of range")
    return counts.get("limit"), counts.get("offset") or 0


def result_of(select: exp.Select, names: Names, text: SplicedText, edits: list[Edit]) -> Result:
    """Return the result of a tile, given the `edits` that make `select` read the merged groups.

    Raises:
        NotMergeable: If a result row depends on more than the tile's groups.
    """
    outer = names.parsed.tree
    assert isinstance(outer, exp.Select)
    inner = _result(select, names, text, edits, select.args.get("having"), ())
    if outer is select:
        return inner
    scope, where = SelectScope(outer, names), outer.args.get("where")
    has_windows = [any(part.find(exp.Window) for part in value_parts(x)) for x in (select, outer)]
    is_plain = scope.is_plain and scope.is_known and not opaque_part(outer)
    if not is_plain or clauses_of(select, "limit", "offset"):
        raise NotMergeable("the outer query does not simply read all groups of its subquery")
    if where and (calls_in(where) or where.find(exp.Window)):
        raise NotMergeable("DuckDB rejects an aggregate or a window function in WHERE")
    if has_windows[1] and (has_windows[0] or inner.having):
        raise NotMergeable("the outer query has a window over a window or over selected groups")

    def position(node: exp.Expr) -> int:
        if (found := names.bindings.find(node)) is None or found[0] not in scope.sources:
            raise NotMergeable(f"{node.name} is not a column of the subquery")
        return found[0].output.names.index(found[1])

    def is_computed(node: exp.Expr, *kinds: type[exp.Expr]) -> bool:
        item = select.expressions[position(node)]
        return bool(calls_in(item) or item.find(exp.Window, *kinds))

    replaced = []
    parts = (*value_parts(outer), *clauses_of(outer, "where"))
    for node in (node for part in parts for node in part.find_all(exp.Column)):
        if id(node) in names.bindings.item_names:
            continue
        # A literal adapts its type to the other operands, whereas a subquery's column does not.
        is_item = isinstance(node.parent, exp.Alias | exp.Select)
        if is_unnamed_field(node) or not (is_item or is_computed(node, exp.Column)):
            raise NotMergeable("the outer query computes with a constant, or names a field")
        start, end = span_of(node, text)
        sql = inner.items[position(node)]
        replaced.append(Edit(start=start, end=end, replacement=sql if is_item else f"({sql})"))
    if where and not all(
        any(map(is_computed, x.find_all(exp.Column))) for x in conditions_of(where)
    ):
        raise NotMergeable("DuckDB can apply a condition of the outer query before it groups")
    own = _result(outer, names, text, replaced, where, inner.items if _is_star(outer) else ())
    having = " AND ".join([f"({sql})" for sql in (inner.having, own.having) if sql])
    unused = [*inner.items, *[by for by, _ in inner.order]]
    return Result(
        own.items, having, own.order or inner.order, unused, inner.can_fail or own.can_fail
    )


def _result(
    select: exp.Select,
    names: Names,
    text: SplicedText,
    edits: list[Edit],
    condition: exp.Expr | None,
    starred: Sequence[str],
) -> Result:
    parts = *value_parts(select), *filter(None, [condition])
    for part in parts:
        if part.find(exp.Query) or any(row.returns_rows for row in map(row_of, part.walk()) if row):
            raise NotMergeable("a subquery or a function that returns rows reads the groups")
    edits = [*_window_edits(select, text, is_filtered=condition is not None), *edits]

    def merged(node: exp.Expr) -> str:
        return text.cut(*span_of(node, text), edits)

    items = starred or [merged(bare(item)) for item in select.expressions]
    having = merged(condition.this) if condition else ""
    replaced = {(edit.start, edit.end) for edit in edits}
    nodes = (x for part in parts for x in part.walk(prune=lambda x: text.span(x) in replaced))
    can_fail = any(not isinstance(x, _SAFE) and text.span(x) not in replaced for x in nodes)
    return Result(items, having, [*_order(select, names, items, merged)], can_fail=can_fail)


def _window_edits(select: exp.Select, text: SplicedText, *, is_filtered: bool) -> Iterator[Edit]:
    """Yield the edits that confine each window of `select` to the tile's own groups."""
    for window in (one for part in value_parts(select) for one in part.find_all(exp.Window)):
        if is_filtered or select.args.get("distinct") or window.args.get("alias"):
            raise NotMergeable("a window has a name, or is combined with DISTINCT or a filter")
        by, row = clauses_of(window, "partition_by", "order"), row_of(window.this)
        needs_order = window.args.get("spec") or not (row and row.ignores_order)
        if needs_order and not window.args.get("order"):
            raise NotMergeable("a window function depends on the order of its input")
        if by and not (select.args.get("order") or text.parsed.tree.args.get("order")):
            raise NotMergeable("DuckDB returns the rows in the order of a window")
        at = span_of(by[0], text)[0] if by else span_of(window, text)[1] - 1
        sql = f" {SET}, " if window.args.get("partition_by") else f" PARTITION BY {SET} "
        yield Edit(start=at, end=at, replacement=sql)


def _order(
    select: exp.Select, names: Names, items: Sequence[str], merged: Callable[[exp.Expr], str]
) -> Iterator[tuple[str, str]]:
    for ordered in sort_elements(select):
        by, flags = ordered.this, ordered.args
        direction = "DESC" if flags.get("desc") else "ASC"
        direction += " NULLS FIRST" if flags.get("nulls_first") else " NULLS LAST"
        positions = ordered_by(by, names.columns_of(select).order_names)
        is_name = id(by) in names.bindings.item_names
        if is_by_all(by):
            yield from ((item, direction) for item in items)
        elif len(positions) == 1 and 1 <= positions[0] <= len(items):
            yield items[positions[0] - 1], direction
        elif positions or is_name or not unparenthesized(by).find(exp.Column, exp.AggFunc):
            raise NotMergeable("ORDER BY has a constant or an ambiguous name")
        else:
            yield merged(by), direction
    yield from ((items[position - 1], "ASC NULLS LAST") for position in tie_breakers(select, names))
