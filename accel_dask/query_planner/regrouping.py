"""Moves the aggregates of a SELECT next to the tables of its subquery, where rollups can match.

Each rule takes an aggregating SELECT and one of its sources, and returns edits or raises `Unsafe`.
After the edits, `pull_up` can merge the subqueries that remain. The new statement can be slower
without rollups, so the planner keeps the original too.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from sqlglot import exp

from accel_dask.model.datasets.measures.expressions import is_scalar
from accel_dask.model.names import folded
from accel_dask.query_planner.distribute.blocks import BlockReader
from accel_dask.query_planner.distribute.clauses import (
    NotMergeable,
    from_clauses,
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
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.rewrites.inlining import (
    body_of,
    outer_sort_keys,
    projection_of,
    query_of,
    where_offset,
)
from accel_dask.sql.rewrites.pull_up import (
    Unsafe,
    column_edits,
    cte_removal,
    is_result_column,
    name_edits,
    references,
    replacing,
    require,
    required_span,
)
from accel_dask.sql.tree import Edit, is_fixed_number
from accel_dask.sql.types import BIGINT, UUID, Kind

_MAX_BRANCHES: Final = 5
_MAX_PARTIALS: Final = 64
"""These limit the time to compile, because the statement is bound again for each branch."""
_EXACT_KEYS: Final = frozenset([Kind.BOOLEAN, Kind.DECIMAL, Kind.ENUM, Kind.INTEGER, Kind.TEXT])
"""Equal values of these kinds are identical, unlike 0.0 and -0.0 or one month and 30 days."""
_LIST: Final = "accel_element"
_MERGED_BY: Final = {"count": "sum", "count_star": "sum", "sum": "sum", "min": "min", "max": "max"}


def merged_aggregates(select: exp.Select, node: exp.Expr, names: Names) -> list[Edit]:
    """Remove the GROUP BY or DISTINCT of the source `node`, whose rows `select` aggregates again.

    `sum(n) FROM (SELECT k, sum(x) AS n FROM t GROUP BY k)` becomes `sum(n) FROM (SELECT k, x AS n
    FROM t)`. A `count(*)` of the groups becomes a distinct count of their key.
    """
    body = body_of(node)
    if body is None or not clauses_of(body, "group", "distinct") or select.args.get("joins"):
        raise Unsafe
    scope, groups = SelectScope(select, names), _Groups(body, node, names)
    grouped = [groups.position(key) for key in _grouping_keys(scope)]
    calls = [call for part in value_parts(select) for call in calls_in(part)]
    require(calls or select.args.get("group"))
    edits, values, merged = list[Edit](), dict[int, str](), set[int]()
    for call in calls:
        row, arguments = row_of(call), plain_arguments(call)
        position = groups.position(arguments[0]) if arguments else None
        is_idempotent = row and arguments and row.ignores_duplicates
        if row and arguments and position is not None and position not in groups.key_at:
            values[position] = groups.row_value(groups.items[position], row.name)
            merged.add(id(unparenthesized(arguments[0])))
        elif is_idempotent or distinct_argument(without_filter(call)):
            continue  # It does not matter how often each key occurs.
        else:
            edits.append(replacing(call, groups.count(call, grouped)))
    # Anywhere else, the SELECT can use only the keys, which are the same for the rows.
    for part in (*value_parts(select), *clauses_of(select, "where", "group")):
        require(not part.find(exp.Query))
        require(all(isinstance(star.parent, exp.Count) for star in part.find_all(exp.Star)))
        for column in part.find_all(exp.Column):
            if id(column) not in merged and id(column) not in names.bindings.item_names:
                position = groups.position(column)
                require(scope.is_alias(column) if position is None else position in groups.key_at)
    edits += list(name_edits(select, edits, SplicedText(names.parsed), names))
    return [*edits, replacing(body, groups.rows(values))]


class _Groups:
    """A subquery with GROUP BY or DISTINCT. Its columns are identified by their positions."""

    def __init__(self, body: exp.Select, node: exp.Expr, names: Names) -> None:
        self._body, self._names, self._text = body, names, SplicedText(names.parsed)
        self._source = names.bindings.sources[id(node)]
        scope, owner, output = SelectScope(body, names), body.parent, self._source.output
        require(not clauses_of(body, "with_", "having", "limit", "offset"))
        require(not any(one.find(exp.Query) for one in clauses_of(body, "where")))
        require(not isinstance(owner, exp.CTE) or references(owner, names.parsed) == 1)
        require(owner and not owner.alias_column_names and output.is_complete)
        require(output.names == names.columns_of(body).names)
        # A row policy with a join needs no barrier against expressions that read only groups.
        require(not names.has_definitions or len(scope.sources) == len(scope.scans) == 1)
        keys = _grouping_keys(scope)
        require(keys and all(_is_exact_key(key, names) for key in keys))
        require(all(_is_sort_key(one.this, keys, scope) for one in sort_elements(body)))
        self._key_count = len(keys)
        self.items: Final = [*map(bare, body.expressions)]
        calls = (call for item in self.items for call in calls_in(item))
        require(not any(map(calls_in, (one for call in calls for one in _operands(call)))))
        require(len(self.items) == len(output.columns))
        self.key_at: Final = {
            position: index
            for position, item in enumerate(self.items)
            for index, key in enumerate(keys)
            if same_expression(item, key, scope)
        }
        """For each column that is a grouping key, the index of that key."""

    def position(self, node: exp.Expr) -> int | None:
        """Return the position of the column that `node` is, or None for another expression."""
        key, source = self._names.bindings.find(unparenthesized(node)), self._source
        return source.output.names.index(key[1]) if key and key[0] is source else None

    def _name(self, position: int) -> str:
        column, generated = self._source.output.columns[position], f"accel_c{position}"
        require(column.name or not self._names.parsed.mentions(generated))
        return column.spelling if column.name else generated

    def row_value(self, item: exp.Expr, function: str) -> str:
        """Return a value for each row, whose aggregate `function` equals that of `item`."""
        call, type_of = unparenthesized(item), self._names.type_of
        kind, inner = type_of(call), call.args.get("this")
        if function == "sum" and type(call) is exp.Cast:
            require(kind.includes(BIGINT) and type_of(call.this).kind is Kind.INTEGER)
            value = self.row_value(call.this, function)
            return value if kind == BIGINT else Sql("CAST({} AS {})", value, kind.name)
        if function == "sum" and inner and type(call) is exp.Coalesce:
            require(kind.name and kind == type_of(inner) and all(map(_is_zero, call.expressions)))
            return Sql("coalesce({}, 0)", self.row_value(inner, function))
        row, arguments = row_of(call), plain_arguments(call)
        if row is None or arguments is None or _MERGED_BY.get(row.name) != function:
            raise Unsafe
        require(not any(one.is_star for one in arguments))
        tests = [_sql(call.expression.this, self._text)] if isinstance(call, exp.Filter) else []
        values = [_sql(one, self._text) for one in arguments]
        if row.name == function:
            require(kind.name and type_of(arguments[0]).name)
            return Sql("CASE WHEN {} THEN {} END", *tests, *values) if tests else values[0]
        condition = joined(" AND ", [*tests, *(Sql("{} IS NOT NULL", x) for x in values)])
        return Sql("CASE WHEN {} THEN 1 ELSE 0 END", condition) if condition else number(1)

    def count(self, call: exp.Expr, grouped: Sequence[int | None]) -> str:
        """Return SQL that computes a count of the groups from their rows.

        The outer SELECT groups by the columns `grouped`, which must include all keys but one.
        """
        fixed = {index for position, index in self.key_at.items() if position in grouped}
        counted = [position for position, index in self.key_at.items() if index not in fixed]
        row, arguments = row_of(call), plain_arguments(call)
        if not counted or row is None or row.name != "count" or arguments is None:
            raise Unsafe
        require(len(fixed) == self._key_count - 1 and not isinstance(call, exp.Filter))
        column = identifier(self._name(counted[0]))
        if arguments and not isinstance(arguments[0], exp.Literal):
            require(self.position(arguments[0]) in counted)
            return Sql("count(DISTINCT {})", column)
        # The second term counts the group whose key is NULL.
        return Sql("(count(DISTINCT {0}) + CAST(count(*) > count({0}) AS BIGINT))", column)

    def rows(self, values: Mapping[int, str]) -> str:
        """Return a SELECT of the rows, with the keys and with `values` in place of aggregates."""
        items = []
        for position, item in enumerate(self.items):
            if position in values or position in self.key_at:
                sql = values.get(position) or _sql(item, self._text)
                items.append(_item(sql, self._name(position)))
            else:  # Dropping the item must not drop a parameter, or hide an error.
                require(self._names.type_of(item).name and not item.find(exp.Placeholder))
                require(calls_and_columns(item) == calls_in(item) and not item.find(exp.Window))
                require(all(_is_valid_call(call, self._names) for call in calls_in(item)))
        require(items)
        source = self._text.cut(*_source_span(self._body, self._text))
        return Sql("SELECT {} {}", listed(items), source)


def _operands(call: exp.Expr) -> list[exp.Expr]:
    """Return the arguments of an aggregate, and the condition of its FILTER."""
    tests = [call.expression.this] if isinstance(call, exp.Filter) else []
    return [*without_filter(call).iter_expressions(), *tests]


def _is_valid_call(call: exp.Expr, names: Names) -> bool:
    """Return whether DuckDB certainly accepts an aggregate."""
    row, operands = row_of(call), [one for one in _operands(call) if not one.is_star]
    if row is None or row.name not in {*_MERGED_BY, "avg"} or operands[1:]:
        return False
    kinds = [names.type_of(one) for one in operands if names.bindings.find(one)]
    is_typed = row.name not in {"sum", "avg"} or (bool(kinds) and kinds[0].is_number)
    return len(kinds) == len(operands) and is_typed and not isinstance(call, exp.Filter)


def _is_zero(node: exp.Expr) -> bool:
    while type(node) in {exp.Cast, exp.Paren}:
        node = node.this
    return is_fixed_number(node) and node.name == "0"


def _is_exact_key(key: exp.Expr, names: Names) -> bool:
    kind = names.type_of(key)
    return bool(kind.name) and (kind.kind in _EXACT_KEYS or kind.is_time or kind == UUID)


def _is_sort_key(by: exp.Expr, keys: Sequence[exp.Expr], scope: SelectScope) -> bool:
    """Return whether `by` is certainly valid in the ORDER BY of a grouped subquery."""
    is_key = not isinstance(by, exp.Literal) and any(same_expression(by, k, scope) for k in keys)
    return is_key or is_result_column(by, scope.select, scope.names)


def joined_list(select: exp.Select, node: exp.Expr, names: Names) -> list[Edit]:
    """Move the `unnest` in the select list of the first source `node` to a join.

    `x FROM (SELECT unnest(l) AS x FROM t)` becomes `u.e FROM (SELECT l AS x FROM t) CROSS JOIN
    unnest(x) AS u(e)`.
    """
    body, parsed = body_of(node), names.parsed
    calls = [one for one in parsed.find_all(exp.Explode) if one.parent_select is body]
    if body is None or len(calls) != 1 or not isinstance(item := calls[0].parent, exp.Alias):
        raise Unsafe
    source, name, text = names.bindings.sources[id(node)], folded(item.alias), SplicedText(parsed)
    require(isinstance(node.parent, exp.From) and has_only(calls[0], "this"))
    require(has_only(body, "expressions", "from_", "joins", "where") and item.parent is body)
    require(not isinstance(body.parent, exp.CTE) or references(body.parent, parsed) == 1)
    require(source.output.is_complete and source.output.names == names.columns_of(body).names)
    require(is_scalar(names.type_of(calls[0].this).element) and not parsed.mentions(_LIST))
    # The alias must not be read inside the subquery, where it would become the whole list.
    require(all(map(names.bindings.find, body.find_all(exp.Column))))
    require(not opaque_part(select) and not is_part_of_name(select))
    require(all(id(key) in names.bindings.item_names for key in outer_sort_keys(select)))
    require(not any(join.args.get("method") for join in clauses_of(select, "joins")))
    require(parsed.omitted.operands.isdisjoint([name, source.name, "*"]))
    edits = [*column_edits(select, node, {name: f"{_LIST}.{_LIST}"}, {name}, names)]
    end = required_span(node)[1]
    join = Sql(" CROSS JOIN unnest({0}) AS {1}({1})", identifier(item.alias), _LIST)
    return [
        replacing(calls[0], _sql(calls[0].this, text)),
        Edit(start=end, end=end, replacement=join),
        *edits,
        *name_edits(select, edits, text, names),
    ]


def aggregated_branches(select: exp.Select, node: exp.Expr, names: Names) -> list[Edit]:
    """Aggregate each branch of the UNION ALL `node` by itself, and let `select` merge the groups.

    Each branch gets a copy of the joins and of the WHERE clause.
    """
    union = query_of(node)
    if not isinstance(union, exp.Union):
        raise Unsafe
    text, scope = SplicedText(names.parsed), SelectScope(select, names)
    source, members = names.bindings.sources[id(node)], names.bindings.scopes[id(select)].members
    # An outer join would add its rows of NULLs once for each branch.
    require(any(one.source is source and one.is_certain for one in members))
    require(sum(isinstance(query_of(one.this), exp.Union) for one in from_clauses(select)) == 1)
    require(not any(join.args.get("method") for join in clauses_of(select, "joins")))
    require(scope.is_known and names.is_closed(union))
    require(len(branches := [*_branches(union)]) <= _MAX_BRANCHES)
    keys = _grouping_keys(scope)
    try:
        phases = TwoPhaseAggregation(scope, keys, text, names, exports_states=False)
    except NotMergeable:
        raise Unsafe from None
    require(not phases.needs_branches and len(phases.partials) * len(branches) <= _MAX_PARTIALS)
    require(not any(map(names.parsed.mentions, [*phases.keys, *phases.partials])))
    columns = listed(_item(sql, name) for name, sql in (phases.keys | phases.partials).items())
    start, end = _source_span(select, text)
    alias = Sql(" AS {}", identifier(node.alias_or_name)) if node.alias_or_name else ""
    partials = []
    for branch in branches:
        rows = replacing(node, Sql("({}){}", _conformed(branch, union, source, names), alias))
        group = _group_by([number(n + 1) for n in range(len(phases.keys))])
        partials.append(Sql("SELECT {} {}{}", columns, text.cut(start, end, [rows]), group))
    # The remaining keys of the partial results are the arguments of DISTINCT aggregates.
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
            # A union in parentheses converts its branches to a common type of its own.
            is_nested = isinstance(node, exp.Subquery) and isinstance(node.this, exp.Union)
            require(has_only(node, "this", "expression") and not is_nested)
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


def _grouping_keys(scope: SelectScope) -> list[exp.Expr]:
    """Return the grouping keys of a SELECT whose text can be rewritten."""
    select, item_names = scope.select, scope.names.bindings.item_names
    require(not opaque_part(select) and not is_part_of_name(select))
    require(all(id(key) in item_names for key in outer_sort_keys(select)))
    try:
        return BlockReader(SplicedText(scope.names.parsed), scope.names).grouping_keys(scope)
    except NotMergeable:
        raise Unsafe from None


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
