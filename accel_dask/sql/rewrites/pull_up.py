"""Pulls up a subquery or CTE that only joins, filters and projects into the SELECT that reads it.

`SELECT sum(x) FROM (SELECT a * b AS x FROM t WHERE c) AS s` becomes
`SELECT sum(s.a * s.b) FROM t AS s WHERE s.c`, which can read a rollup of `t`. This brings all
columns of `t` into scope, including hidden ones, so every name must be known to keep its meaning.
A subquery with `OFFSET 0`, the barrier of a row policy, is never pulled up. The ORDER BY of a
subquery is removed first, if no aggregate depends on the order of the rows.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from itertools import chain
from typing import Final

from sqlglot import exp

from accel_dask.errors import QueryError
from accel_dask.model.ids import TenantId
from accel_dask.model.names import folded
from accel_dask.model.routing import RoutingTable
from accel_dask.model.tenant import Quota
from accel_dask.sql.bind.resolve import bound, resolve
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.bind.sources import Source
from accel_dask.sql.calls import calls_in, is_aggregate, is_in_aggregate, row_of
from accel_dask.sql.compose import Sql, identifier
from accel_dask.sql.constants import is_constant
from accel_dask.sql.frontends.duckdb.ctes import cte_of
from accel_dask.sql.frontends.duckdb.implicit_names import is_part_of_name, is_window_part_of_name
from accel_dask.sql.frontends.duckdb.parameters import rewritten
from accel_dask.sql.functions.table import CLOCK_WORDS, SESSION_WORDS
from accel_dask.sql.nodes import (
    bare,
    clauses_of,
    conjuncts_of,
    has_only,
    is_read_as_set,
    opaque_part,
    unparenthesized,
)
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.printers.names import derived_name
from accel_dask.sql.rewrites.inlining import (
    CLAUSES,
    Inputs,
    Projection,
    body_of,
    conjunct_edits,
    numbers_rows,
    outer_sort_keys,
    projection_of,
    where_edits,
    where_offset,
)
from accel_dask.sql.tree import MAX_TEXT_BYTES, Edit, ParsedQuery, names_function, span_of
from accel_dask.sql.types import Kind

_MAX_SUBQUERIES: Final = 6
"""The most subqueries that are pulled up in one statement, which is bound again after each."""


class Unsafe(Exception):
    """Raised if pulling up a subquery might change the statement's meaning."""


Rule = Callable[[exp.Select, exp.Expr, Names], list[Edit]]
"""Returns edits for an aggregating SELECT and one of its sources, or raises `Unsafe`."""


def pulled_up(
    names: Names,
    tenant: TenantId,
    quota: Quota,
    routing: RoutingTable,
    rules: Sequence[Rule] = (),
    *,
    repeats: bool = False,
) -> Names:
    """Return the statement with the simple subqueries of its aggregating SELECTs pulled up.

    DuckDB reads the tables of a CTE only once, unless the CTE is NOT MATERIALIZED. Such a CTE is
    pulled up into several SELECTs only if `repeats` is true, and so is a subquery of a SELECT with
    `row_number`, or one whose WHERE has a subquery. Further `rules` can prepare a subquery for
    being pulled up.
    """
    with suppress(QueryError):  # The new statement can exceed a limit of the gate.
        for _ in range(_MAX_SUBQUERIES):
            if (edits := next(_alternatives(names, rules, repeats), None)) is None:
                break
            names = edited(names, edits, tenant, quota, routing)
    return names


def join_edits(names: Names) -> Iterator[Edit]:
    """Yield the edits that remove the parentheses from `FROM ((a JOIN b ON p) JOIN c ON q)`.

    Joins associate to the left anyway. Without the parentheses, the tables belong to the SELECT.
    """
    text = names.parsed.text
    for clause in names.parsed.find_all(exp.From):
        levels, node = list[list[exp.Expr]](), clause.this
        while _only_encloses(node):
            levels.append(clauses_of(node := node.this, "joins"))
        is_join = levels and levels[-1] and all(map(_is_complete, chain(*levels)))
        if not is_join or (span := span_of(clause.this)) is None or is_part_of_name(clause):
            continue
        start, end = span[0], 0
        for some in reversed(levels):
            start = text.index("(", start) + 1
            end = text.index(")", required_span(some[-1])[1] if some else end) + 1
            yield from (Edit(start=at - 1, end=at, replacement="") for at in (start, end))


def _only_encloses(node: exp.Expr) -> bool:
    """Return whether `node` is a pair of parentheses around sources, without an alias."""
    is_plain = isinstance(node, exp.Subquery) and has_only(node, "this", "joins")
    return is_plain and isinstance(node.this, exp.Table | exp.Subquery)


def _is_complete(join: exp.Expr) -> bool:
    """Return whether `join` has a span, and cannot take the condition of a later join."""
    is_closed = join.args.get("on") or join.args.get("using") or join.text("kind") == "CROSS"
    return bool(is_closed and span_of(join))


def edited(
    names: Names, edits: Sequence[Edit], tenant: TenantId, quota: Quota, routing: RoutingTable
) -> Names:
    """Apply `edits` and bind the result, or raise `QueryError` if the gate rejects it."""
    parsed = rewritten(names.parsed, edits, tenant, quota)
    return bound(parsed, resolve(parsed, tenant, routing), has_definitions=names.has_definitions)


def _alternatives(names: Names, rules: Sequence[Rule], repeats: bool) -> Iterator[list[Edit]]:
    """Yield the edits for each subquery that can be pulled up."""
    selects = names.parsed.find_all(exp.Select)
    for select in selects if selects[1:] and names.bindings.is_complete else ():
        calls = (call for item in select.expressions for call in calls_in(item))
        is_grouped = clauses_of(select, "group", "having", "distinct") or is_read_as_set(select)
        is_grouped = is_grouped or (repeats and numbers_rows(select, names.parsed))
        if not is_grouped and next(calls, None) is None:
            continue
        for clause in clauses_of(select, "from_", "joins"):
            body = body_of(clause.this)
            if body is not None and (repeats or not _is_shared(body.parent, names.parsed)):
                with suppress(Unsafe):
                    yield (
                        _hoisted(select, body, names)
                        or _unsorted(select, body, names)
                        or _edits(select, clause.this, body, names, repeats)
                    )
            for rule in rules:
                with suppress(Unsafe):
                    yield rule(select, clause.this, names)


def _hoisted(select: exp.Select, body: exp.Select, names: Names) -> list[Edit]:
    """Return the edits that move the WITH clause of the subquery `body` to `select`."""
    clause, outer = body.args.get("with_"), select.args.get("with_")
    if clause is None or not isinstance(body.parent, exp.Subquery):
        return []
    parsed, own = names.parsed, {folded(cte.alias) for cte in clause.expressions}
    text, inside = SplicedText(parsed), {*map(id, body.walk())}
    others = (one for one in parsed.find_all(exp.Table, exp.CTE) if id(one) not in inside)
    require(own.isdisjoint(folded(one.name or one.alias) for one in others))
    require(not clause.recursive and not (outer and outer.recursive) and names.is_closed(body))
    require(not isinstance(select.parent, exp.SetOperation) and not is_part_of_name(select))
    (start, end), at, first = required_span(clause), text.start_of(select), text.start_of(body)
    if at is None or first is None:
        raise Unsafe
    moved = Sql("{} ", text.cut(start, end))
    if outer is not None:
        at = required_span(outer)[1]
        moved = Sql(", {}", text.cut(required_span(clause.expressions[0])[0], end))
    return [Edit(start=at, end=at, replacement=moved), Edit(start=start, end=first, replacement="")]


def _unsorted(select: exp.Select, body: exp.Select, names: Names) -> list[Edit]:
    """Return the edit that removes an ORDER BY of `body` on which `select` does not depend.

    The ORDER BY can also belong to a subquery that `body` only filters and projects.
    """
    bodies = [body]
    while not body.args.get("order") and len(bodies) < _MAX_SUBQUERIES:
        is_wrapper = projection_of(body, names, lambda _, name: name) is not None
        if not is_wrapper or (inner := body_of(body.args["from_"].this)) is None:
            break
        bodies.append(body := inner)
    order = body.args.get("order")
    if order is None or not has_only(body, "expressions", "from_", "joins", "where", "order"):
        return []
    ctes = (one.parent for one in bodies if isinstance(one.parent, exp.CTE))
    require(all(references(cte, names.parsed) == 1 for cte in ctes))
    require(all(_is_valid_key(key.this, body, names) for key in order.expressions))
    require(_ignores_order(select) and not is_part_of_name(select))
    require(not any(map(calls_in, body.expressions)))
    text, (start, end) = SplicedText(names.parsed), required_span(body)
    last = max(required_span(one)[1] for one in body.iter_expressions() if one is not order)
    return [Edit(start=start, end=end, replacement=text.cut(start, last))]


def _is_valid_key(key: exp.Expr, body: exp.Select, names: Names) -> bool:
    """Return whether a sort key is a known column, so that removing it has no other effect."""
    return is_result_column(key, body, names) or names.bindings.find(key) is not None


def is_result_column(key: exp.Expr, select: exp.Select, names: Names) -> bool:
    """Return whether a sort key is the position or the name of a result column of `select`."""
    if isinstance(key, exp.Literal):
        return key.is_int and 0 < int(key.name) <= len(names.columns_of(select).columns)
    return id(key) in names.bindings.item_names


def _ignores_order(select: exp.Select) -> bool:
    """Return whether an aggregating SELECT has the same rows for every order of its input."""
    distinct, aggregates = select.args.get("distinct"), filter(is_aggregate, select.walk())
    takes_first = clauses_of(select, "limit", "offset") and not select.args.get("order")
    if takes_first or (distinct and distinct.args.get("on")) or select.find(exp.Window):
        return False
    return all((row := row_of(call)) and row.ignores_order for call in aggregates)


def _is_shared(owner: exp.Expr | None, parsed: ParsedQuery) -> bool:
    """Return whether `owner` is a CTE that DuckDB evaluates once for several references."""
    is_inlined = owner is None or owner.args.get("materialized") is False
    return not is_inlined and references(owner, parsed) > 1


def references(cte: exp.Expr | None, parsed: ParsedQuery) -> int:
    """Return the number of references to `cte`."""
    return sum(cte_of(table) is cte for table in parsed.find_all(exp.Table))


def _only_wraps(node: exp.Expr, names: Names, with_subqueries: bool, depth: int = 0) -> bool:
    """Return whether a source is a dataset, or only joins, filters and projects such sources."""
    body = body_of(node)
    if body is None or depth == _MAX_SUBQUERIES:
        return id(node) in names.scans
    found = projection_of(body, names, lambda _, name: name, with_subqueries=with_subqueries)
    return found is not None and all(
        _only_wraps(clause.this, names, with_subqueries, depth + 1)
        for clause in clauses_of(body, "from_", "joins")
    )


def require(condition: object) -> None:
    if not condition:
        raise Unsafe


def required_span(node: exp.Expr) -> tuple[int, int]:
    if (span := span_of(node)) is None:
        raise Unsafe
    return span


def replacing(node: exp.Expr, sql: str) -> Edit:
    start, end = required_span(node)
    return Edit(start=start, end=end, replacement=sql)


def _edits(
    select: exp.Select, node: exp.Expr, body: exp.Select, names: Names, repeats: bool
) -> list[Edit]:
    """Return the edits that pull up `body`, which is the source `node` of `select`."""
    bindings, text = names.bindings, SplicedText(names.parsed)
    scope, source = bindings.scopes[id(select)], bindings.sources[id(node)]
    joins, is_join = clauses_of(select, "joins"), bool(body.args.get("joins"))
    is_optional = not any(one.source is source and one.is_certain for one in scope.members)
    on = _left_join_condition(node) if is_optional else None
    require(not is_optional or (on and not is_join))
    require(has_only(select, *CLAUSES) and not opaque_part(select) and not is_part_of_name(select))
    # A subquery in WHERE might be that of a policy, which authorization has decided not to merge.
    with_subqueries = repeats and not is_optional and not names.has_definitions
    require(where_offset(select, text) and source.output.is_complete)
    require(_only_wraps(node, names, with_subqueries))
    require(not any(join.args.get("method") for join in joins))
    require(not (is_join and joins) or _can_start_joins(select, node, body, names))
    require(all(id(key) in bindings.item_names for key in outer_sort_keys(select)))
    # Dropping an unused item would drop its parameter.
    require(not any(item.find(exp.Placeholder) for item in body.expressions))
    inputs, first = SelectScope(body, names).sources, body.args["from_"].this
    alias = node.alias_or_name or first.alias_or_name
    require(
        sum(member.source.name in {source.name, folded(alias)} for member in scope.members) == 1
    )

    def value_of(owner: Source, name: str) -> str:
        table, column = owner.name if is_join else alias, owner.columns[name].spelling
        return Sql("{}.{}", identifier(table), identifier(column))

    found = projection_of(body, names, value_of, with_subqueries=with_subqueries)
    if found is None or len(found.values) != len(source.output.columns):
        raise Unsafe
    values = dict(_values(found, source, select, names))
    if on:
        values = dict(_null_if_padded(values, source, on, names))
    changed = {*source.columns, *(name for one in inputs for name in one.columns)}
    if is_join:
        changed.update(one.name for one in inputs)
    else:
        changed -= {
            name
            for name, column in inputs[0].columns.items()
            if values.get(name) == value_of(inputs[0], name)
            and source.columns[name].spelling == column.spelling
        }
    changed |= set() if source.name else {folded(alias)}
    for word in filter(names.parsed.mentions, CLOCK_WORDS | SESSION_WORDS):
        require(word not in changed and not SelectScope(select, names).may_have(word))
    require(names.parsed.omitted.operands.isdisjoint([*changed, folded(alias), "*"]))

    edits = list(column_edits(select, node, values, changed, names))
    # Many references to a long expression could fill the memory before the gate rejects them.
    require(sum(len(edit.replacement) for edit in edits) <= MAX_TEXT_BYTES)
    group = select.args.get("group")
    # DuckDB treats equal expressions as one grouping key, and sets them to NULL together.
    require(not (edits and group and group.find(exp.Rollup, exp.Cube, exp.GroupingSets)))
    require(not (edits and is_window_part_of_name(select)))
    edits += list(name_edits(select, edits, text, names))
    if isinstance(first, exp.Table):
        table = text.cut(required_span(first.parts[0])[0], required_span(first.parts[-1])[1])
    else:
        table = Sql("({})", text.cut(*required_span(first.this)))
    start, end = required_span(node)
    sql = found.source if is_join else Sql("{} AS {}", table, identifier(alias))
    edits.append(Edit(start=start, end=end, replacement=sql))
    edits += (
        conjunct_edits(required_span(on), found.conditions)
        if on
        else where_edits(select, found.conditions, text)
    )
    return [*edits, *cte_removal(body.parent, text)] if isinstance(body.parent, exp.CTE) else edits


def _left_join_condition(node: exp.Expr) -> exp.Expr | None:
    """Return the condition of the LEFT JOIN whose right side is the source `node`, if any."""
    join = node.parent
    is_left = isinstance(join, exp.Join) and join.side == "LEFT" and join.kind in {"", "OUTER"}
    return join.args.get("on") if join and is_left else None


def _null_if_padded(
    values: Mapping[str, str], source: Source, on: exp.Expr, names: Names
) -> Iterator[tuple[str, str]]:
    """Yield those `values` that are, or can be made, NULL in the rows that a left join adds."""
    copies = {name: value for name, value in values.items() if source.columns[name].copy_of}
    yield from copies.items()
    pairs = filter(None, map(names.equated_columns, conjuncts_of(on)))
    keys = (key for *both, matches_nulls in pairs if not matches_nulls for key in both)
    if key := next((copies[n] for owner, n in keys if owner is source and n in copies), None):
        for name in values.keys() - copies.keys():
            yield name, Sql("(CASE WHEN {} IS NOT NULL THEN {} END)", key, values[name])


def _values(
    found: Projection, source: Source, select: exp.Select, names: Names
) -> Iterator[tuple[str, str]]:
    """Yield the name and the SQL of each column of `source` that `select` can compute itself."""
    for index, (column, value) in enumerate(zip(source.output.columns, found.values, strict=True)):
        if index not in found.constants:
            yield column.name, value
            continue
        constant, key = column.expressions[0], (source, column.name)
        kind, columns = names.type_of(constant), select.find_all(exp.Column)
        uses = [node for node in columns if names.bindings.find(node) == key]
        is_plain = is_constant(constant.unalias()) and kind.name and kind.kind is not Kind.ENUM
        if is_plain and all(_takes_constant(node, uses, select, names) for node in uses):
            # Without the cast, a literal would adapt its type, or be a position in GROUP BY.
            yield column.name, Sql("CAST({} AS {})", value, kind.name)


def _takes_constant(
    column: exp.Column, uses: Sequence[exp.Column], select: exp.Select, names: Names
) -> bool:
    """Return whether DuckDB treats a constant in place of `column`, one of `uses`, as the column.

    Many functions have other rules for a constant argument, and a constant needs no GROUP BY.
    """
    if names.bindings.scopes[id(select)].outer and not names.is_closed(select):
        return False  # An aggregate could move to the outer query.
    is_filtered = column.find_ancestor(exp.Where) and not column.find_ancestor(exp.Filter)
    if isinstance(column.parent, exp.Predicate) and (is_filtered or is_in_aggregate(column)):
        return not column.find_ancestor(exp.Window)
    if isinstance(column.parent, exp.Count | exp.Max | exp.Min | exp.Sum):
        return column.arg_key == "this" and not column.find_ancestor(exp.Window)
    keys = [key for group in clauses_of(select, "group") for key in group.expressions]
    items = [bare(item) for item in select.expressions]
    grouped = [items[int(k.name) - 1 :][:1] if k.is_int else [k] for k in keys]
    is_grouped = any(key is use for one in grouped for key in one for use in uses)
    return is_grouped and any(column is node for node in (*keys, *items))


def _can_start_joins(select: exp.Select, node: exp.Expr, body: exp.Select, names: Names) -> bool:
    """Return whether the joins of `body`, the source `node`, can precede those of `select`."""
    inner = {source.name for source in SelectScope(body, names).sources}
    has_conditions = all(join.args.get("on") for join in body.args["joins"])
    is_distinct = inner.isdisjoint(source.name for source in SelectScope(select, names).sources[1:])
    return isinstance(node.parent, exp.From) and has_conditions and is_distinct


def column_edits(
    select: exp.Select, source: exp.Expr, values: Mapping[str, str], changed: Set[str], names: Names
) -> Iterator[Edit]:
    """Yield the edits that replace the columns of `source` whose names are among `changed`.

    Those are the names whose meaning differs between the subquery and its own sources.
    """
    bindings, wrapper = names.bindings, names.bindings.sources[id(source)]
    inputs = Inputs(select, names, may_be_mask=names.has_definitions)
    pending = [clause for clause in select.iter_expressions() if clause.arg_key != "with_"]
    while pending:
        node = pending.pop()
        if node is source or id(node) in bindings.item_names:
            continue
        require(not _may_fall_back(node, select, wrapper, changed, names))
        if isinstance(node, exp.TableAlias):
            continue
        if isinstance(node, exp.Identifier):  # such as a key of USING, or `x` in `x.lower()`
            is_alias = isinstance(node.parent, exp.Alias) and node.arg_key == "alias"
            is_own = is_alias or isinstance(node.parent, exp.Table) or names_function(node)
            require(is_own or folded(node.name) not in {*changed, wrapper.name})
        elif isinstance(node, exp.Star) and node.parent_select is select:
            require(isinstance(node.parent, exp.Count))
        elif not isinstance(node, exp.Column):
            pending += node.iter_expressions()
        elif (key := bindings.find(node)) is not None and key[0] is wrapper:
            if key[1] in changed:
                require(key[1] in values)
                require(inputs.can_replace(node))
                start, end = required_span(node)
                yield Edit(start=start, end=end, replacement=values[key[1]])
        elif (known := bindings.columns.get(id(node))) is None:
            raise Unsafe
        elif key is None:  # DuckDB's error for an unknown name would suggest hidden columns.
            is_alias = not node.table and folded(node.name) in known[1].aliases
            require(is_alias and folded(node.name) not in {*changed, wrapper.name})
        elif folded(node.parts[0].name) in changed:
            # A nested query's own table takes precedence. With hidden columns, do not rely on it.
            is_nested = node.parent_select is not select and known[1].key_of(node)
            require(is_nested and not names.has_definitions)


def _may_fall_back(
    node: exp.Expr, select: exp.Select, wrapper: Source, changed: Set[str], names: Names
) -> bool:
    """Return whether `node` lets a nested query read the row of `wrapper`, or one of `changed`.

    If DuckDB cannot use a query's own column, such as one in HAVING that is not grouped, it looks
    in the enclosing queries. By then, it may have qualified the column with the name of its table,
    which can be the name of a struct there.
    """
    if isinstance(node, exp.Table | exp.TableAlias):
        return node.parent_select is not select and folded(node.alias_or_name) in changed
    key = names.bindings.find(node) if isinstance(node, exp.Column) else None
    if key is None or key[0] is wrapper:
        return False
    is_row = key[1] == wrapper.name and not node.args.get("table")
    return is_row or (key[0].name == wrapper.name and key[1] in changed)


def name_edits(
    select: exp.Select, edits: list[Edit], text: SplicedText, names: Names
) -> Iterator[Edit]:
    """Yield the edits that keep the names of result columns when `edits` are applied."""
    scope, named = (
        SelectScope(select, names),
        {edit.end for edit in names.parsed.edits if edit.alias},
    )
    starts = sorted(edit.start for edit in edits)
    for item in select.expressions:
        start, end = required_span(item)
        if item.alias or end in named or bisect_left(starts, start) == bisect_left(starts, end):
            continue
        column = unparenthesized(item)
        name = (
            scope.spelling_of(column)
            if type(column) is exp.Column
            else derived_name(item, text.parsed)
        )
        if name is None or folded(name) in scope.aliases:
            raise Unsafe
        yield Edit(start=end, end=end, replacement=Sql(" AS {}", identifier(name)))


def cte_removal(cte: exp.CTE, text: SplicedText) -> list[Edit]:
    """Return the edit that removes `cte`, or none if the CTE still has another reference."""
    parsed, clause, index = text.parsed, cte.parent, cte.index or 0
    is_last = references(cte, parsed) == 1
    for table in cte.this.find_all(exp.Table):  # Another CTE could hide a table of the body.
        alike = (one for one in parsed.find_all(exp.CTE) if folded(one.alias) == folded(table.name))
        require(table.db or all((one is cte and is_last) or one is cte_of(table) for one in alike))
    if not is_last:
        return []
    assert clause is not None
    spans = [required_span(one) for one in clause.expressions]
    if index:
        start, end = spans[index - 1][1], spans[index][1]
    elif spans[1:]:
        start, end = spans[0][0], spans[1][0]
    else:
        start, end = required_span(clause)
        end += isinstance(clause.parent, exp.Select) and text.start_of(clause.parent) == end + 1
    return [Edit(start=start, end=end, replacement="")]
