"""Compares expressions by what they refer to, regardless of how they are spelled."""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from itertools import zip_longest
from typing import Final

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.bind.scopes import SelectScope
from accel_dask.sql.calls import calls_and_columns, calls_in
from accel_dask.sql.nodes import bare, clauses_of, own_nodes, unparenthesized
from accel_dask.sql.printers.names import derived_name
from accel_dask.sql.tree import called

Identity = tuple[Hashable, ...]
_KEY_LISTS: Final = (exp.Group, exp.Cube, exp.Rollup, exp.GroupingSets, exp.Tuple)


def identity(node: exp.Expr, scope: SelectScope | None) -> Identity:
    """Return a value that is equal for two spellings of the expression `node` of one SELECT.

    Parentheses, the qualifiers and letter case of names, and the syntax of a cast make no
    difference. DuckDB ignores the same differences when it matches an expression with a grouping
    key. The identity of a resolved column is `(key,)`, where `key` is its `Key`.

    A name is resolved as a column if possible. The caller must exclude aliases that hide a column.
    A constant expression needs no `scope`.
    """
    return tuple(_symbols(node, scope))


def same_expression(one: exp.Expr, other: exp.Expr, scope: SelectScope) -> bool:
    """Return whether two expressions have the same `identity`, stopping at the first difference."""
    return all(a == b for a, b in zip_longest(_symbols(one, scope), _symbols(other, scope)))


def may_add_keys(scope: SelectScope, *, trusts_keys: bool = True) -> bool:
    """Return whether HAVING might add columns to the keys of GROUP BY ALL.

    DuckDB groups by each column that is in neither an aggregate nor a key. It does not recognize
    every key: `x::INT` is not `x::INT4`, and `(a AND b) AND c` has no part `a AND b`. Only a column
    or a call with the same `notation` therefore counts as a key. Without `trusts_keys`, none does.
    """
    select = scope.select
    group, having = select.args.get("group"), select.args.get("having")
    if having is None or group is None or not group.args.get("all"):
        return False

    items = [unparenthesized(bare(item)) for item in select.expressions] if trusts_keys else []
    known = {(identity(item, scope), own) for item in items if (own := notation(item, scope))}

    def is_key(node: exp.Expr) -> bool:
        if isinstance(node, exp.Connector) or not (called(node) or type(node) is exp.Column):
            return False
        is_item = (identity(node, scope), notation(node, scope)) in known
        return is_item and not any(map(scope.names_other_item, node.walk()))

    keys = {id(node) for node in having.walk() if known and is_key(node)}
    return any(map(scope.resolve, calls_and_columns(having, keys)))


def has_ungrouped_column(scope: SelectScope) -> bool:
    """Return whether a SELECT aggregates, and has a column in neither an aggregate nor a key.

    Subqueries and doubtful names are not examined.
    """
    select, group = scope.select, scope.select.args.get("group")
    parts = clauses_of(select, "expressions", "distinct", "having", "windows", "qualify", "order")
    if not clauses_of(select, "group", "having") and not any(map(calls_in, parts)):
        return False
    keys = [one for one in group.walk() if isinstance(one.parent, _KEY_LISTS)] if group else []
    names = {folded(unparenthesized(key).name) for key in keys}
    is_by_all = group is not None and group.args.get("all")
    for position, item in enumerate(select.expressions, 1):
        if is_by_all or str(position) in names or (item.alias and folded(item.alias) in names):
            keys.append(bare(item))
    kinds, known = {type(unparenthesized(key)) for key in keys}, {identity(k, scope) for k in keys}
    nodes = (node for part in parts for node in own_nodes(part) if type(node) in kinds)
    grouped = {id(node) for node in nodes if identity(node, scope) in known}
    columns = (one for part in parts for one in calls_and_columns(part, grouped))
    inputs = filter(scope.names.bindings.find, columns)
    return any(scope.resolve(one) and not scope.names_other_item(one) for one in inputs)


def notation(node: exp.Expr, scope: SelectScope) -> str | None:
    """Return the notation by which DuckDB recognizes the key of a grouping set, if it is known.

    `x::INT` and `x::INT4` have one `identity`, but are two keys, each of which is NULL in different
    rows. Conversely, `ifnull(x, 0)` and `coalesce(x, 0)` are one key. The letter case of a struct
    field matters, but that of a column does not.
    """

    def name(column: exp.Column) -> str:
        return repr((identity(column, scope), scope.written_fields(column)))

    return derived_name(node, scope.names.parsed, name)


def _symbols(root: exp.Expr, scope: SelectScope | None) -> Iterator[Hashable]:
    """Yield a symbol for each node and each value of the tree `root`, in prefix order."""
    pending: list[tuple[object, bool]] = [(root, False)]
    while pending:
        node, is_nested = pending.pop()
        if isinstance(node, exp.Expr):
            node = unparenthesized(node)
        if isinstance(node, list):
            yield len(node)
            pending += [(item, is_nested) for item in node]
        elif not isinstance(node, exp.Expr):
            yield node.lower() if isinstance(node, str) else node
        elif isinstance(node, exp.Column) and isinstance(node.this, exp.Identifier):
            # The names in a subquery belong to another scope.
            key = None if is_nested or scope is None else scope.underlying(node)
            yield key or (exp.Column, *(folded(part.name) for part in node.parts))
        elif isinstance(node, exp.Placeholder):
            yield exp.Placeholder, node.this or id(node)
        elif isinstance(node, exp.Literal | exp.Identifier):
            yield type(node).__name__, node.is_string, node.this
        else:
            names = sorted(name for name, value in node.args.items() if value)
            # sqlglot uses one node type for several functions.
            yield type(node), "" if isinstance(node, exp.Cast) else called(node), *names
            is_nested = is_nested or isinstance(node, exp.Query)
            pending += [(node.args[name], is_nested) for name in names]
