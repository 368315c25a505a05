"""The steps that inlining a view, a grant or a subquery into a SELECT have in common.

See `accel_dask.access.merging` for views and grants, and `pull_up` for subqueries.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.bind.identity import has_ungrouped_column, may_add_keys
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.bind.sources import Key, Source
from accel_dask.sql.calls import is_aggregate, is_in_aggregate
from accel_dask.sql.compose import Sql, joined
from accel_dask.sql.frontends.duckdb.ctes import cte_of, is_recursive
from accel_dask.sql.frontends.duckdb.implicit_names import is_unnamed_field
from accel_dask.sql.functions.table import RANDOM_FUNCTIONS
from accel_dask.sql.nodes import (
    bare,
    clauses_of,
    has_only,
    opaque_part,
    own_nodes,
    own_select,
    unparenthesized,
)
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import HAS_COMMA, Edit, ParsedQuery, span_of

CLAUSES: Final = (
    "with_", "distinct", "expressions", "from_", "joins", "where", "group", "having", "qualify",
    "windows", "order", "limit", "offset",
)  # fmt: skip
"""The clauses that a SELECT can have if a table is to be inlined into it."""
_COLUMNS_FIRST: Final = frozenset(["expressions", "joins", "where", "group"])
"""The clauses in which a column takes precedence over an alias of the same name."""
_ROW_CHOICES: Final = (exp.Limit, exp.Offset, exp.TableSample, exp.Window)
_NOT_ROW_WISE: Final = (exp.Window, exp.Unnest, exp.Explode, exp.Dot, exp.Lambda)


class Projection(NamedTuple):
    """The clauses of a SELECT that only joins, filters and projects, with qualified columns."""

    source: str
    """The SQL after FROM."""
    values: Sequence[str]
    """The SQL of each result column. It needs no parentheses when it is used as an operand."""
    constants: frozenset[int]
    """The indexes of the `values` that read no column."""
    conditions: tuple[str, ...]


def body_of(node: exp.Expr) -> exp.Select | None:
    """Return the `query_of` a source if that is a SELECT."""
    query = query_of(node)
    return query if isinstance(query, exp.Select) else None


def query_of(node: exp.Expr) -> exp.Expr | None:
    """Return the query that a subquery in FROM or a reference to a CTE stands for."""
    owner = cte_of(node) if isinstance(node, exp.Table) else node
    if not isinstance(owner, exp.Subquery | exp.CTE) or is_recursive(owner):
        return None
    is_plain = has_only(node, "this", "alias") and has_only(owner, "this", "alias")
    return owner.this if is_plain else None


def readers_of(select: exp.Expr, names: Names) -> list[exp.Expr]:
    """Return the sources that stand for a subquery or CTE, or none if they might rename columns."""
    owner = select.parent
    if owner is None or owner.alias_column_names or not names.bindings.is_complete:
        return []
    found: list[exp.Expr] = [x for x in names.parsed.find_all(exp.Table) if cte_of(x) is owner]
    found = found or [owner]
    are_plain = all(
        query_of(x) is select and own_select(x) and not x.alias_column_names for x in found
    )
    return found if are_plain else []


def numbers_rows(select: exp.Select, parsed: ParsedQuery) -> bool:
    """Return whether `select` calls `row_number`."""
    return any(call.parent_select is select for call in parsed.calls.get("row_number", ()))


def projection_of(
    select: exp.Expr,
    names: Names,
    value_of: Callable[[Source, str], str],
    *,
    with_subqueries: bool = False,
) -> Projection | None:
    """Return the clauses of `select`, or None if it does more than join, filter and project.

    `value_of` returns the SQL for a column of one of its sources, which are not examined. If
    `with_subqueries` is set, WHERE can have subqueries that are uncorrelated and repeatable.
    """
    if not isinstance(select, exp.Select) or not _is_row_wise(select, names, with_subqueries):
        return None
    edits = list[Edit]()
    for column in own_nodes(select):
        is_listed = column.arg_key == "except_" or (column.parent is select and column.is_star)
        if isinstance(column, exp.Column) and not is_listed:
            known, span = names.bindings.columns.get(id(column)), span_of(column)
            if known is None or span is None or (key := known[1].key_of(column)) is None:
                return None
            edits.append(Edit(start=span[0], end=span[1], replacement=value_of(*key)))
    text, values, constants = SplicedText(names.parsed, edits), list[str](), set[int]()
    for item in select.expressions:
        if item.is_star:
            keys = starred(item, select, names)
            if not all(key and key[1] for key in keys):
                return None
            values += [value_of(*key) for key in keys if key]
        elif span := span_of(value := unparenthesized(bare(item))):
            constants |= set() if item.find(exp.Column) else {len(values)}
            sql = text.cut(*span)
            values.append(sql if isinstance(value, exp.Column) else Sql("({})", sql))
        else:
            return None
    sources = [select.args["from_"].this, *clauses_of(select, "joins")]
    where = select.args.get("where")
    first, last = span_of(sources[0]), span_of(sources[-1])
    condition = span_of(where.this) if where is not None else (0, 0)
    if first is None or last is None or condition is None:
        return None
    conditions = (Sql("({})", text.cut(*condition)),) if where is not None else ()
    return Projection(text.cut(first[0], last[1]), values, frozenset(constants), conditions)


def _is_row_wise(select: exp.Select, names: Names, with_subqueries: bool) -> bool:
    if not has_only(select, "expressions", "from_", "joins", "where") or opaque_part(select):
        return False
    scope, nodes = SelectScope(select, names), list(own_nodes(select))
    children = (child for node in nodes for child in node.iter_expressions())
    queries = (one for one in children if isinstance(one, exp.Query))
    nested = [one for one in queries if id(one) not in names.bindings.sources]
    return (
        bool(scope.sources)
        and names.bindings.is_complete
        and scope.is_plain
        and scope.is_known
        and not any(
            isinstance(node, _NOT_ROW_WISE) or is_aggregate(node) or is_unnamed_field(node)
            for node in nodes
        )
        and all(with_subqueries and _is_fixed_filter(one, names) for one in nested)
        and not any(map(names.parsed.mentions, RANDOM_FUNCTIONS))
    )


def _is_fixed_filter(query: exp.Expr, names: Names) -> bool:
    """Return whether `query` is in WHERE, and has the same rows wherever it is evaluated."""
    is_filter = isinstance(query.find_ancestor(exp.Where, exp.Select), exp.Where)
    return is_filter and names.is_closed(query) and not query.find(*_ROW_CHOICES)


def starred(item: exp.Expr, select: exp.Select, names: Names) -> list[Key | None]:
    """Return the source and name of each column that `*` or `t.*` expands to.

    If the columns cannot be determined, the list contains None.
    """
    star = item if isinstance(item, exp.Star) else item.this
    scope = names.bindings.scopes[id(select)]
    if not isinstance(star, exp.Star) or not has_only(star, "except_") or scope.star is None:
        return [None]
    if item is star:
        keys = [key for _, key in scope.starred()]
    else:
        sources = scope.named(folded(item.text("table")))
        keys = [(sources[0], name) for name in sources[0].columns] if sources else [None]
    # A qualified name would exclude the column of only one table.
    listed = [None if x.text("table") else folded(x.name) for x in clauses_of(star, "except_")]
    if len(excluded := {*listed} & {key[1] for key in keys if key}) < len(listed):
        return [None]
    return [key for key in keys if key is None or key[1] not in excluded] or [None]


def outer_sort_keys(select: exp.Select) -> Iterator[exp.Expr]:
    """Yield the ORDER BY expressions outside `select` that might read the tables inside it.

    An example is `x` in `(SELECT y FROM t) ORDER BY x`.
    """
    node = select.parent
    while node is not None and not isinstance(node, exp.Select):
        # In a function's argument, the parser makes ORDER BY the parent of the query.
        order = node if isinstance(node, exp.Order) else node.args.get("order")
        if order is not None:
            yield from (ordered.this for ordered in order.expressions)
        node = node.parent


def may_be_key(node: exp.Expr) -> bool:
    """Return whether `node` might be in a copy of a key, which must equal the others.

    That applies to grouping keys, and to the sort keys of a set operation.
    """
    while (parent := node.parent) is not None:
        order = None if isinstance(parent, exp.Select) else parent.args.get("order")
        if order is not None and order.find(exp.Select):
            return True
        if parent.args.get("group") and node.arg_key not in {"with_", "from_", "joins", "where"}:
            return True
        node = parent
    return False


class Inputs:
    """The input columns of one SELECT. What applies to all of them is analyzed only once."""

    def __init__(self, select: exp.Select, names: Names, *, may_be_mask: bool = True) -> None:
        self._select, self._names, self._may_be_mask = select, names, may_be_mask

    def can_replace(self, column: exp.Column) -> bool:
        """Return whether an expression can take the place of `column`.

        A mask is held to a stricter rule, because a mistake would group by the values it hides.
        """
        if column.find_ancestor(exp.Query) is not self._select or is_unnamed_field(column):
            return False
        scope, clause = self._scope, [column, *_ancestors(column, self._select)]
        if any(map(_cannot_be_parenthesized, clause)) or self._may_change_grouping:
            return False
        # DuckDB looks up an ungrouped column of HAVING in the enclosing queries, where a name in
        # the expression could be that of a hidden column.
        if clause[-1].arg_key == "having" and self._select.parent and not is_in_aggregate(column):
            return False
        if clause[-1].arg_key not in {"joins", "where"} and self._may_lose_key(column):
            return False
        if not scope.names_other_item(column):
            return True
        return clause[-1].arg_key in _COLUMNS_FIRST or any(map(is_aggregate, clause))

    def _may_lose_key(self, column: exp.Column) -> bool:
        """Return whether `column` is a grouping key and an operand of AND, OR or NOT.

        DuckDB would merge a condition in its place with that operator, and no longer find the key.
        """
        ancestors = _ancestors(column, self._select)
        around = next((one for one in ancestors if type(one) is not exp.Paren), None)
        is_operand = isinstance(around, exp.Connector | exp.Not) and not is_in_aggregate(column)
        return is_operand and self._scope.resolve(column) in self._keys

    @cached_property
    def _scope(self) -> SelectScope:
        return SelectScope(self._select, self._names)

    @cached_property
    def _may_change_grouping(self) -> bool:
        # DuckDB rejects an ungrouped column, but accepts a constant or a key in its place.
        scope = self._scope
        return may_add_keys(scope, trusts_keys=not self._may_be_mask) or has_ungrouped_column(scope)

    @cached_property
    def _keys(self) -> set[tuple[str, str] | None]:
        group = self._select.args.get("group")
        keys = (*group.expressions, *self._select.expressions) if group else ()
        return {self._scope.resolve(unparenthesized(bare(one))) for one in keys}


def _cannot_be_parenthesized(node: exp.Expr) -> bool:
    """Return whether the gate would misread a parenthesis at the start of `node`.

    This applies after GLOB and in a window's frame, because `glob` and `range` are also functions.
    """
    is_pattern = isinstance(node.parent, exp.Glob) and node.arg_key == "expression"
    return is_pattern or isinstance(node, exp.WindowSpec)


def _ancestors(node: exp.Expr, select: exp.Select) -> Iterator[exp.Expr]:
    while node.parent is not None and node.parent is not select:
        node = node.parent
        yield node


def where_offset(select: exp.Select, text: SplicedText) -> tuple[int, int] | None:
    """Return the start and end offsets of the WHERE condition in the statement's text.

    If `select` has no WHERE clause, both offsets are the position at which to insert one. Return
    None if the position cannot be determined.
    """
    source = text.span(select.args["from_"])
    if source is None:
        return None
    if (where := select.args.get("where")) is not None:
        span = text.span(where)
        return (span[0] + len("WHERE"), span[1]) if span else None
    last = (select.args.get("joins") or [select.args["from_"]])[-1]
    span = text.span(last)
    if span is None or text.start_of(select) in {None, source[0]}:  # FROM can precede SELECT.
        return None
    return None if last.meta_get(HAS_COMMA) else (span[1], span[1])


def where_edits(select: exp.Select, conditions: Sequence[str], text: SplicedText) -> list[Edit]:
    """Return the edits that add `conditions` to the WHERE clause of `select`."""
    if not conditions:
        return []
    span = where_offset(select, text)
    assert span is not None
    start, end = span
    if start < end:
        return conjunct_edits(span, conditions)
    return [Edit(start=end, end=end, replacement=Sql(" WHERE {} ", joined(" AND ", conditions)))]


def conjunct_edits(span: tuple[int, int], conditions: Sequence[str]) -> list[Edit]:
    """Return the edits that put `conditions` before the condition with the given `span`."""
    start, end = span
    before = Edit(start=start, end=start, replacement=Sql(" {} AND (", joined(" AND ", conditions)))
    return [before, Edit(start=end, end=end, replacement=")")] if conditions else []
