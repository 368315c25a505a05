"""Translates all clauses of a SELECT except FROM. Names are resolved as in MySQL."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace
from sqlglot import exp

from accel_dask.errors import InvalidQuery, TextLimit
from accel_dask.model.names import folded
from accel_dask.sql.compose import Sql, listed, number
from accel_dask.sql.frontends.constructs import Aggregate
from accel_dask.sql.frontends.mysql.calls import direction, sorted_by
from accel_dask.sql.frontends.mysql.coercions import as_condition, as_integer, as_shown, comparable
from accel_dask.sql.frontends.mysql.parse import WRITTEN, only, refused
from accel_dask.sql.frontends.mysql.rounding import (
    has_aggregate,
    is_pushed_down,
    reads_only_aggregates,
)
from accel_dask.sql.frontends.mysql.scope import Named, Scope, Subqueries
from accel_dask.sql.frontends.mysql.values import NULL, Kind, Value, clause, constant_integer

MAX_COLUMNS: Final = 4096
DEPTH: Final = "\0depth"
"""The name of the hidden column that counts the iterations of a recursive CTE."""
_ALL_ROWS: Final = 2**60


def selected(node: exp.Expr, scope: Scope, per_row: Sequence[Named] = ()) -> list[Named]:
    """Translate the select list, and name its columns as MySQL does.

    The select list of a grouped query is translated more than once. In the last call,
    `scope.groups` is set, and `per_row` is the previous call's result, which ignored the grouping.
    """
    found: list[Named] = []
    for item in node.expressions:
        if isinstance(item, exp.Star):
            only(item)
            more = scope.visible
        elif isinstance(item, exp.Column) and isinstance(item.this, exp.Star):
            only(item.this)
            scope.translator.spend(len(scope.columns))
            more = [column for column in scope.columns if column.table == folded(item.table)]
        elif scope.groups and scope.groups.is_key(per_row[len(found)].value):
            more = [_per_group(per_row[len(found)], scope)]
        elif scope.groups and reads_only_aggregates(item):
            more = [per_row[len(found)]]
        else:
            more = [_computed(item, scope)]
        if item.is_star and isinstance(item, exp.Star | exp.Column):
            more = [_per_group(column, scope) for column in more if column.name != DEPTH]
        if not more:
            raise InvalidQuery("The * in the select list does not match any table in FROM.")
        if scope.rounding.is_grouped and not has_aggregate(item):
            more = [column._replace(value=as_shown(column.value)) for column in more]
        found.extend(more)
        if len(found) > MAX_COLUMNS:
            raise TextLimit(
                f"The SELECT exceeds the limit of {MAX_COLUMNS:,} columns. Select fewer columns."
            )
    if not found:
        raise InvalidQuery("Syntax error: the select list is empty.")
    return found


def _per_group(column: Named, scope: Scope) -> Named:
    value = scope.groups.per_group(column.value) if scope.groups else column.value
    return column if value == column.value else column._replace(value=value, unrounded=None)


def _computed(item: exp.Expr, scope: Scope) -> Named:
    counts = scope.reference_counts()
    value = scope.value(item.unalias())
    columns = [column for level in scope.referenced_since(counts) for column in level]
    inputs = {column.subqueries for column in columns}
    unrounded = next((column.unrounded for column in columns if column.value == value), None)
    subqueries = Subqueries.NONE
    if Subqueries.IN_CONSTANT in inputs or item.find(exp.Select):
        subqueries = Subqueries.PER_ROW if Subqueries.NONE in inputs else Subqueries.IN_CONSTANT
    is_computed = not isinstance(item.unalias().unnest(), exp.Column)
    return Named("", _name(item), value, subqueries, unrounded, is_computed)


def _name(item: exp.Expr) -> str:
    if isinstance(item, exp.Alias | exp.Subquery) and item.alias:
        return item.alias
    bare = item.unnest()
    return (
        bare.name if isinstance(bare, exp.Column) or bare.is_string else item.meta.get(WRITTEN, "")
    )


def conditions(condition: exp.Expr, scope: Scope) -> list[str]:
    """Translate a WHERE or ON condition to a list of predicates that must all be true.

    If a predicate refers only to the columns of one subquery in FROM, MySQL evaluates it inside
    that subquery. The predicate then sees the subquery's aggregates before they are rounded. To
    match MySQL, such a predicate is translated to use the unrounded values.
    """
    unrounded = {column.value.sql: column.unrounded for column in scope.columns if column.unrounded}
    if not unrounded:
        return [as_condition(scope.value(condition)).sql]
    tests, condition = [], condition.unnest()
    for term in condition.flatten() if isinstance(condition, exp.And) else [condition]:
        counts = scope.reference_counts()
        value = scope.value(term)
        own, *outer = scope.referenced_since(counts)
        if len({column.table for column in own}) == 1 and not any(outer) and is_pushed_down(term):
            value = replace(scope, keys=unrounded).value(term)
        tests.append(as_condition(value).sql)
    return tests


def _key(node: exp.Expr, scope: Scope) -> Value:
    while isinstance(node, exp.Paren):
        node = node.this
    value = as_shown(scope.value(node))
    scope.translator.spend(len(scope.aliases))
    if not (isinstance(node, exp.Literal) and isinstance(value.constant, int)):
        return value
    if not 1 <= value.constant <= len(scope.aliases):
        raise InvalidQuery(
            f"Unknown column position {value}. The select list has {len(scope.aliases)} columns."
        )
    return scope.aliases[value.constant - 1].value


def _reference(key: Value, outputs: Sequence[Named]) -> str:
    """Return the SQL for the expression `key` in a GROUP BY or ORDER BY clause.

    If the expression is in the select list, return its position. Otherwise return its SQL. A
    constant is wrapped in a CAST, so that DuckDB does not mistake it for a position.
    """
    for position, output in enumerate(outputs, 1):
        if output.value.sql == key.sql:
            return number(position)
    return "CAST(0 AS INTEGER)" if key.is_constant else key.sql


def _repeatable(value: Value, key: Value) -> Value:
    """Return `key`, the expression by which `value` is grouped or sorted.

    Reject the query if `key` differs from `value` and contains RAND(). The two expressions would
    each call RAND(), and get different numbers.
    """
    if key.sql != value.sql and key.random_calls:
        raise refused(
            "grouping or sorting by a string that depends on RAND()",
            "compute the string in a subquery",
        )
    return key


def group_keys(node: exp.Expr, scope: Scope) -> list[Value]:
    """Translate the GROUP BY expressions, and return them without duplicates.

    A name that matches both a column and an alias refers to the column, unless several tables have
    such a column.
    """
    group = node.args.get("group") or exp.Group()
    only(group, "expressions", "rollup")
    keys = []
    for key in group.expressions:
        scope.translator.spend(len(scope.visible))
        is_ambiguous = sum(folded(column.name) == folded(key.name) for column in scope.visible) > 1
        keys.append((is_ambiguous and _selected_by_name(key, scope)) or _key(key, scope))
    return list(dict.fromkeys(keys))


def _selected_by_name(key: exp.Expr, scope: Scope) -> Value | None:
    """Return the item of the select list that `key` names, if `key` is an unqualified name."""
    bare = key.unnest()
    is_name = isinstance(bare, exp.Column) and not bare.table
    alias = scope.find(scope.aliases, "", bare.name) if is_name else None
    return alias.value if alias else None


def unrounded_keys(node: exp.Expr, scope: Scope, keys: Sequence[Value]) -> dict[str, Value]:
    """Return the unrounded values of the GROUP BY columns that result from a division.

    MySQL groups by the rounded value of such a column. The select list, however, uses the unrounded
    value from one row of the group. The result maps each column's SQL to that unrounded value.
    """
    found = {}
    for column in scope.columns if keys else ():
        value, key = column.value, as_shown(column.value)
        if key != value and key in keys:
            sql: str = Aggregate("min({})", value)
            if node.args["group"].args.get("rollup"):
                sql = Sql("CASE WHEN grouping({}) = 0 THEN {} END", key, sql)
            found[value.sql] = Value(sql, value.type, shown=key.sql)
    return found


def grouping(
    node: exp.Expr, scope: Scope, keys: Sequence[Value], exact: Sequence[Named]
) -> tuple[str, list[str], str]:
    """Return the keys of GROUP BY, the conditions of HAVING, and the order that ROLLUP implies.

    A name in HAVING can match both a column and an alias. The name refers to the column if that
    column is in GROUP BY, and otherwise to the alias. `exact` contains the selected expressions
    before they are rounded for display.
    """
    group = node.args.get("group") or exp.Group()
    # The cheaper `group_key` cannot be used in two cases. GROUPING() must repeat a key exactly, and
    # DuckDB recognizes a key that contains a subquery only by its position in the select list.
    is_literal = any(key.group_key for key in keys) and count_calls(node, "GROUPING")
    distinct_keys = [_repeatable(key, key.distinct_key) for key in keys]
    # A constant gets no position, because DuckDB would take every equal constant for that key.
    sql = listed(
        _reference(key, () if key.is_constant else scope.aliases)
        if is_literal or not key.group_key or key.has_subquery
        else key.group_key
        for key in distinct_keys
    )
    order, tests = list[str](), []
    if rollup := group.args.get("rollup"):
        only(rollup[0])
        if len(keys) < len(group.expressions) or any(key.is_constant for key in keys):
            raise refused(
                "WITH ROLLUP on a GROUP BY key that is constant or appears twice",
                "remove the key from GROUP BY",
            )
        sql = Sql("ROLLUP ({})", listed(map(str, distinct_keys)))
        tests.append("count(*) > 0")  # MySQL returns no total row for empty input
        if not node.args.get("order"):  # MySQL returns each total after its group
            for key in keys:
                value = _per_group(Named("", "", key), scope).value.sort_key
                order += Sql("grouping({})", key.distinct_key), Sql("{} NULLS FIRST", value)
    if having := node.args.get("having"):
        preferred = [column for column in scope.visible if as_shown(column.value) in keys]
        grouped = {folded(column.name) for column in preferred}
        preferred += [
            shown if shown.value in keys else alias
            for alias, shown in zip(exact, scope.aliases, strict=True)
            if folded(alias.name) not in grouped
        ]
        rounding = scope.rounding
        if rounding.accumulates:  # HAVING is evaluated before the results are stored for windows
            rounding = replace(rounding, stores_results=False)
        inner = replace(scope, preferred=preferred, rounding=rounding)
        tests.append(as_condition(inner.value(having.this)).sql)
    return sql, tests, listed(order)


def count_calls(node: exp.Expr, name: str) -> int:
    """Count how many times `node` calls the function `name`."""
    return sum(call.name.upper() == name for call in node.find_all(exp.Anonymous))


def sort_keys(node: exp.Expr, scope: Scope) -> list[tuple[Value, str]]:
    """Return the expressions and directions of ORDER BY.

    A name that matches both an alias and a column refers to the alias.
    """
    keys, scope = [], replace(scope, groups=scope.groups and scope.groups.unchecked())
    for ordered in (node.args.get("order") or exp.Order()).expressions:
        key = _selected_by_name(ordered.this, scope) or _key(ordered.this, scope)
        comparable(key)
        if not key.is_constant:
            keys.append((key, direction(ordered)))
    return keys


def order_before_windows(node: exp.Expr, scope: Scope, keys: Sequence[tuple[Value, str]]) -> str:
    """Return the `ordering` of `keys` if it applies before the window functions, or "".

    SQL does not define the order of the rows in a window without ORDER BY. MySQL usually sorts
    first if no window needs a sort of its own, and users rely on this to number the rows of a
    result with `ROW_NUMBER() OVER ()`.
    """
    if not scope.rounding.has_windows or scope.groups or node.args.get("distinct"):
        return ""
    windows = (window for window in node.find_all(exp.Window) if window.parent_select is node)
    if any(window.args.get("partition_by") or window.args.get("order") for window in windows):
        return ""
    if any(key.has_window or key.has_subquery or key.random_calls for key, _ in keys):
        return ""
    return ordering(keys, ())


def ordering(keys: Sequence[tuple[Value, str]], outputs: Sequence[Named]) -> str:
    """Return the items of ORDER BY for the result of `sort_keys`."""
    return sorted_by((_reference(_repeatable(x, x.sort_key), outputs), how) for x, how in keys)


def limit(node: exp.Expr, scope: Scope) -> str:
    sql = ""
    for word in ("limit", "offset"):
        if given := node.args.get(word):
            only(given, "expression")
            count = scope.value(given.expression)
            if count == NULL and scope.translator.context.parameters is None:
                continue
            # MySQL users write the largest 64-bit number to mean no limit.
            if count.kind is Kind.DECIMAL and count.constant == 2**64 - 1:
                rows = _ALL_ROWS
            else:
                rows = min(
                    constant_integer(as_integer(count), f"a value for {word.upper()}"), _ALL_ROWS
                )
            if rows < _ALL_ROWS or word == "offset":
                sql += clause(word.upper(), number(rows))
    return sql
