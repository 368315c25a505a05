"""Moves the aggregates of a SELECT next to the tables of its subquery, where rollups can match.

Each rule takes an aggregating SELECT and one of its sources, and returns edits or raises `Unsafe`.
After the edits, `pull_up` can merge the subqueries that remain. The new statement can be slower
without rollups, so the planner keeps the original too.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from sqlglot import exp

from accel_dask.query_planner.distribute.blocks import BlockReader
from accel_dask.query_planner.distribute.clauses import (
    NotMergeable,
    sort_elements,
    value_parts,
)
from accel_dask.query_planner.distribute.two_phase import TwoPhaseAggregation
from accel_dask.sql.bind.identity import same_expression
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.bind.sources import Source
from accel_dask.sql.calls import (
    calls_and_columns,
    calls_in,
    distinct_argument,
    plain_arguments,
    row_of,
    without_filter,
)
from accel_dask.sql.compose import Sql, identifier, joined, listed, number
from accel_dask.sql.frontends.duckdb.implicit_names import is_part_of_name
from accel_dask.sql.nodes import (
    bare,
    clauses_of,
    has_only,
    opaque_part,
    unparenthesized,
)
from accel_dask.sql.printers.duckdb import SplicedText, numbered_marks
from accel_dask.sql.rewrites.inlining import body_of, projection_of, query_of, where_offset
from accel_dask.sql.rewrites.pull_up import (
    Unsafe,
    cte_removal,
    name_edits,
    references,
    replacing,
    require,
    required_span,
)
from accel_dask.sql.tree import Edit, is_fixed_number
from accel_dask.sql.types import UUID, Kind

_MAX_BRANCHES: Final = 5
_EXACT_KEYS: Final = frozenset([Kind.BOOLEAN, Kind.DECIMAL, Kind.ENUM, Kind.INTEGER, Kind.TEXT])
"""Equal values of these kinds are identical, unlike 0.0 and -0.0 or one month and 30 days."""
_MERGED_BY: Final = {"count": "sum", "count_star": "sum", "sum": "sum", "min": "min", "max": "max"}


def merged_aggregates(select: exp.Select, node: exp.Expr, names: Names) -> list[Edit]:
    """Remove the GROUP BY or DISTINCT of the source `node`, whose rows `select` aggregates again.

    `sum(n) FROM (SELECT k, sum(x) AS n FROM t GROUP BY k)` becomes `sum(n) FROM (SELECT k, x AS n
    FROM t)`. A `count(*)` of the groups becomes a distinct count of their key.
    """
    body = body_of(node)
    if body is None or not clauses_of(body, "group", "distinct") or select.args.get("joins"):
        raise Unsafe
    text, scope = _text(names), SelectScope(select, names)
    groups = _Groups(body, names.bindings.sources[id(node)], names)
    grouped = [groups.column(key) for key in _keys(scope)]
    calls = [call for part in value_parts(select) for call in calls_in(part)]
    require(calls or select.args.get("group"))
    edits, settled = list[Edit](), {*names.bindings.item_names}
    for call in calls:
        row, arguments = row_of(call), plain_arguments(call)
        name = groups.column(arguments[0]) if arguments else ""
        is_idempotent = row and arguments and row.ignores_duplicates
        if row and arguments and name and name not in groups.keys:
            groups.ungroup(name, row.name)
            settled.add(id(unparenthesized(arguments[0])))
        elif not (is_idempotent or distinct_argument(without_filter(call))):
            edits.append(replacing(call, groups.count(call, grouped)))
    for part in (*value_parts(select), *clauses_of(select, "where", "group")):
        require(not part.find(exp.Query))
        for one in (one for one in part.walk() if id(one) not in settled):
            require(not isinstance(one, exp.Star) or isinstance(one.parent, exp.Count))
            if isinstance(one, exp.Column):
                name = groups.column(one)
                require(name in groups.keys if name else scope.is_alias(one))
    return [*edits, *name_edits(select, edits, text, names), replacing(body, groups.rows())]


class _Groups:
    """A subquery with GROUP BY or DISTINCT, and the rows that can replace its groups."""

    def __init__(self, body: exp.Select, source: Source, names: Names) -> None:
        self._body, self._source, self._names, self._text = body, source, names, _text(names)
        scope, owner = SelectScope(body, names), body.parent
        require(not clauses_of(body, "with_", "having", "limit", "offset"))
        require(not any(one.find(exp.Query) for one in clauses_of(body, "where")))
        require(not isinstance(owner, exp.CTE) or references(owner, names.parsed) == 1)
        require(owner and not owner.alias_column_names and source.output.is_complete)
        require(source.output.names == names.columns_of(body).names)
        # The barriers of row policies assume that these groups are formed after all joins.
        require(not names.has_definitions or len(scope.sources) == len(scope.scans) == 1)
        self._keys = keys = _keys(scope)
        require(keys and all(_is_exact_key(key, names) for key in keys))
        require(all(_is_sort_key(one.this, keys, scope) for one in sort_elements(body)))
        self._items = dict(zip(source.output.names, map(bare, body.expressions), strict=True))
        self.keys: Final = {
            name: index
            for name, item in self._items.items()
            for index, key in enumerate(keys)
            if same_expression(item, key, scope)
        }
        """For each result column that is a grouping key, the index of that key."""
        self._values = {name: _sql(self._items[name], self._text) for name in self.keys}

    def column(self, node: exp.Expr) -> str:
        """Return the name of the result column that `node` is, or '' if it is none."""
        key = self._names.bindings.find(unparenthesized(node))
        return key[1] if key is not None and key[0] is self._source else ""

    def ungroup(self, name: str, function: str) -> None:
        """Give each row a value for the column `name`, so that `function` of it stays the same."""
        self._values[name] = self._row_value(self._items[name], function)

    def _row_value(self, item: exp.Expr, function: str) -> str:
        call, type_of = unparenthesized(item), self._names.type_of
        kind, inner = type_of(call), call.args.get("this")
        if function == "sum" and type(call) is exp.Cast:  # The translators cast sums of integers.
            require(kind.is_whole and type_of(call.this).kind is Kind.INTEGER)
            value = self._row_value(call.this, function)
            return value if kind.kind is Kind.INTEGER else Sql("CAST({} AS DECIMAL(38,0))", value)
        if function == "sum" and inner and type(call) is exp.Coalesce:
            require(kind.name and kind == type_of(inner) and all(map(_is_zero, call.expressions)))
            return Sql("coalesce({}, 0)", self._row_value(inner, function))
        row, arguments = row_of(call), plain_arguments(call)
        if row is None or arguments is None or _MERGED_BY.get(row.name) != function:
            raise Unsafe
        tests = [_sql(call.expression.this, self._text)] if isinstance(call, exp.Filter) else []
        values = [_sql(one, self._text) for one in arguments]
        if row.name == function:
            require(kind.name and type_of(arguments[0]).name)
            return Sql("CASE WHEN {} THEN {} END", *tests, *values) if tests else values[0]
        condition = joined(" AND ", [*tests, *(Sql("{} IS NOT NULL", x) for x in values)])
        return Sql("CASE WHEN {} THEN 1 ELSE 0 END", condition) if condition else number(1)

    def count(self, call: exp.Expr, grouped: Sequence[str]) -> str:
        """Return the SQL that counts the groups from the rows, for equal `grouped` columns."""
        others = {*range(len(self._keys))}.difference(map(self.keys.get, grouped))
        counted = [name for name, index in self.keys.items() if {index} == others]
        row, arguments = row_of(call), plain_arguments(call)
        if not counted or row is None or row.name != "count" or arguments is None:
            raise Unsafe
        require(not isinstance(call, exp.Filter))
        column = identifier(self._source.columns[counted[0]].spelling)
        if arguments and not isinstance(arguments[0], exp.Literal):
            require(self.column(arguments[0]) in counted)
            return Sql("count(DISTINCT {})", column)
        return Sql("(count(DISTINCT {0}) + CAST(count(*) > count({0}) AS BIGINT))", column)

    def rows(self) -> str:
        """Return a SELECT of the rows, which has the keys and the columns given to `ungroup`."""
        for item in (item for name, item in self._items.items() if name not in self._values):
            # DuckDB must still report an invalid item, and each parameter must still be used.
            require(self._names.type_of(item).name and not item.find(exp.Placeholder, exp.Window))
            require(calls_and_columns(item) == calls_in(item))
        require(self._values)
        columns = self._source.columns
        items = listed(_item(sql, columns[name].spelling) for name, sql in self._values.items())
        return Sql("SELECT {} {}", items, self._text.cut(*_source_span(self._body, self._text)))


def _is_zero(node: exp.Expr) -> bool:
    while type(node) in {exp.Cast, exp.Paren}:
        node = node.this
    return is_fixed_number(node) and node.name == "0"


def _is_exact_key(key: exp.Expr, names: Names) -> bool:
    kind = names.type_of(key)
    return bool(kind.name) and (kind.kind in _EXACT_KEYS or kind.is_time or kind == UUID)


def _is_sort_key(by: exp.Expr, keys: Sequence[exp.Expr], scope: SelectScope) -> bool:
    """Return whether `by` is certainly valid in the ORDER BY of a grouped subquery."""
    if isinstance(by, exp.Literal):
        return by.is_int and 0 < int(by.name) <= len(scope.select.expressions)
    is_name = id(by) in scope.names.bindings.item_names
    return is_name or any(same_expression(by, key, scope) for key in keys)


def aggregated_branches(select: exp.Select, node: exp.Expr, names: Names) -> list[Edit]:
    """Aggregate each branch of the UNION ALL `node` by itself, and let `select` merge the groups.

    Each branch gets a copy of the joins and of the WHERE clause.
    """
    union = query_of(node)
    if not isinstance(union, exp.Union):
        raise Unsafe
    text, scope, source = _text(names), SelectScope(select, names), names.bindings.sources[id(node)]
    members = names.bindings.scopes[id(select)].members
    require(any(one.source is source and one.is_certain for one in members))
    require(not any(join.args.get("method") for join in clauses_of(select, "joins")))
    require(scope.is_known and names.is_closed(union))
    require(len(branches := [*_branches(union)]) <= _MAX_BRANCHES)
    keys = _keys(scope)
    try:
        phases = TwoPhaseAggregation(scope, keys, text, names, exports_states=False)
    except NotMergeable:
        raise Unsafe from None
    require(not phases.needs_branches)
    require(not any(map(names.parsed.mentions, [*phases.keys, *phases.partials])))
    columns = listed(_item(sql, name) for name, sql in (phases.keys | phases.partials).items())
    start, end = _source_span(select, text)
    alias = Sql(" AS {}", identifier(node.alias_or_name)) if node.alias_or_name else ""
    partials = []
    for branch in branches:
        rows = replacing(node, Sql("({}){}", _conformed(branch, union, source, names), alias))
        group = _group_by([number(n + 1) for n in range(len(phases.keys))])
        partials.append(Sql("SELECT {} {}{}", columns, text.cut(start, end, [rows]), group))
    group = _group_by([*map(identifier, phases.keys)][: len(keys)])
    sql = Sql("FROM ({}) AS accel_parts{}", joined(" UNION ALL ", partials), group)
    end = max([end, *(required_span(one)[1] for one in clauses_of(select, "group"))])
    edits = [*phases.edits, *name_edits(select, phases.edits, text, names)]
    edits += cte_removal(union.parent, text) if isinstance(union.parent, exp.CTE) else ()
    return [*edits, Edit(start=start, end=end, replacement=sql)]


def _branches(query: exp.Expr) -> Iterator[exp.Expr]:
    pending = [query]
    while pending:
        node = pending.pop()
        if isinstance(node, exp.Union | exp.Subquery):
            require(has_only(node, "this", "expression"))
            pending += clauses_of(node, "expression", "this")
        else:
            yield node


def _conformed(branch: exp.Expr, union: exp.Expr, source: Source, names: Names) -> str:
    """Return a row-wise `branch` with the column names and types that `union` has as `source`."""

    def value_of(owner: Source, name: str) -> str:
        column = identifier(owner.columns[name].spelling)
        return Sql("{}.{}", identifier(owner.name), column) if owner.name else column

    found = projection_of(branch, names, value_of)
    if found is None or len(found.values) != len(source.output.columns):
        raise Unsafe
    items = []
    for index, (column, value) in enumerate(zip(source.output.columns, found.values, strict=True)):
        own, kind = (names.types.of_result(query, index) for query in (branch, union))
        require(kind.name and (own == kind or kind.kind is not Kind.ENUM))
        converted = value if own == kind else Sql("CAST({} AS {})", value, kind.name)
        items.append(_item(converted, column.spelling))
    where = Sql(" WHERE {}", *found.conditions) if found.conditions else ""
    return Sql("SELECT {} FROM {}{}", listed(items), found.source, where)


def _keys(scope: SelectScope) -> list[exp.Expr]:
    """Return the grouping keys of a SELECT whose text can be rewritten."""
    require(not opaque_part(scope.select) and not is_part_of_name(scope.select))
    try:
        return BlockReader(_text(scope.names), scope.names).grouping_keys(scope)
    except NotMergeable:
        raise Unsafe from None


def _text(names: Names) -> SplicedText:
    return SplicedText(names.parsed, numbered_marks(names.parsed))


def _source_span(select: exp.Select, text: SplicedText) -> tuple[int, int]:
    """Return the start of the FROM clause and the end of the joins and the WHERE clause."""
    if (where := where_offset(select, text)) is None:
        raise Unsafe
    return required_span(select.args["from_"])[0], where[1]


def _item(sql: str, name: str) -> str:
    require(name)
    return Sql("{} AS {}", sql, identifier(name))


def _group_by(keys: Sequence[str]) -> str:
    return Sql(" GROUP BY {}", listed(keys)) if keys else ""


def _sql(node: exp.Expr, text: SplicedText) -> str:
    sql = text.cut(*required_span(node))
    return sql if isinstance(node, exp.Column) else Sql("({})", sql)
