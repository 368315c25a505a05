"""Fixes the ORDER BY of a UNION, INTERSECT or EXCEPT after its branches have been rewritten.

DuckDB looks for each ORDER BY expression in the select lists of the branches. A rewritten branch
keeps its column names but not its expressions, so that search would fail. The ORDER BY expression
is therefore replaced with its column position.
"""

from __future__ import annotations

from collections.abc import Iterator

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.bind.result_columns import ordered_by
from accel_dask.sql.bind.scopes import Key, Names, SelectScope
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit


def order_edits(
    tree: exp.Expr, text: SplicedText, names: Names, replaced: frozenset[int]
) -> Iterator[Edit]:
    """Yield edits that replace the sort expressions of set operations with column positions.

    `replaced` contains the node ID of each SELECT whose select list was rewritten.
    """
    words = text.text.lower()
    if not any(word in words for word in ("union", "intersect", "except")):
        return  # avoid the cost of walking the tree
    for operation in tree.find_all(exp.SetOperation):
        order, selects = operation.args.get("order"), list(_selects(operation))
        if order is None or not any(id(select) in replaced for select in selects):
            continue
        for by in (ordered.this for ordered in order.expressions):
            if isinstance(by, exp.Var | exp.Star):
                continue
            span, place = text.span(by), _place_of(by, selects, names)
            if span is not None and place is not None:
                yield Edit(start=span[0], end=span[1], replacement=str(place))


def _selects(node: exp.Expr) -> Iterator[exp.Select]:
    """Yield the SELECTs of a set operation from left to right."""
    if isinstance(node, exp.SetOperation):
        yield from _selects(node.this)
        yield from _selects(node.expression)
    elif isinstance(node, exp.Subquery):
        yield from _selects(node.this)
    elif isinstance(node, exp.Select):
        yield node


def _place_of(by: exp.Expr, selects: list[exp.Select], names: Names) -> int | None:
    """Find the sort expression `by` in the select lists, and return its 1-based position.

    Return None if `by` is not found, or if it is already a position or a result column name.
    """
    if ordered_by(by, [folded(item.alias_or_name) for one in selects for item in one.expressions]):
        return None
    for select in selects:
        scope = SelectScope(select, names)
        wanted = _resolved(by, scope)
        for place, item in enumerate(_items(select, scope), 1):
            if item is not None and item == wanted:
                return place
    return None


def _items(select: exp.Select, scope: SelectScope) -> Iterator[exp.Expr | Key | None]:
    """Yield each select-list item, normalized by `_resolved` so that it can be compared.

    A `*` is expanded to its columns. The iteration stops at a `*` whose columns are unknown.
    """
    for item in select.expressions:
        if type(item) is exp.Star and not any(item.args.values()):
            for source in scope.sources:
                if source.name not in scope.scans:
                    return
                yield from ((source.name, name) for name in source.output.names)
        elif item.find(exp.Star) and not item.find(exp.Count):
            return
        else:
            yield _resolved(item.this if isinstance(item, exp.Alias) else item, scope)


def _resolved(node: exp.Expr, scope: SelectScope) -> exp.Expr | Key | None:
    """Normalize `node` so that `x` and `t.x` compare equal if they are the same column.

    A column is returned as its `Key`. Any other expression is copied, with all columns qualified.
    """
    if isinstance(node, exp.Column):
        return scope.resolve(node)

    def named(part: exp.Expr) -> exp.Expr:
        key = scope.resolve(part)
        return part if key is None else exp.column(key[1], key[0] or None, quoted=True)

    return node.transform(named)
