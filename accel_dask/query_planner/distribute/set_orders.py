"""Fixes the ORDER BY of a UNION, INTERSECT or EXCEPT after its branches have been rewritten.

DuckDB looks for each ORDER BY expression in the select lists of the branches. A rewritten branch
keeps its column names but not its expressions, so that search would fail. The ORDER BY expression
is therefore replaced with its column position.
"""

from __future__ import annotations

from collections.abc import Iterator

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.bind.identity import Identity, identity
from accel_dask.sql.bind.result_columns import ordered_by
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.nodes import bare
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit


def order_edits(text: SplicedText, names: Names, replaced: frozenset[int]) -> Iterator[Edit]:
    """Yield edits that replace the sort expressions of set operations with column positions.

    `replaced` contains the node ID of each SELECT whose select list was rewritten.
    """
    for operation in text.parsed.find_all(exp.SetOperation, exp.Subquery):
        order, selects = operation.args.get("order"), list(_selects(operation))
        if order is None or not any(id(select) in replaced for select in selects):
            continue
        for by in (ordered.this for ordered in order.expressions):
            if isinstance(by, exp.Var | exp.Star):
                continue
            span, position = text.span(by), _position_of(by, selects, names)
            if span is not None and position is not None:
                yield Edit(start=span[0], end=span[1], replacement=str(position))


def _selects(node: exp.Expr) -> Iterator[exp.Select]:
    """Yield the SELECTs of a set operation from left to right."""
    if isinstance(node, exp.SetOperation):
        yield from _selects(node.this)
        yield from _selects(node.expression)
    elif isinstance(node, exp.Subquery):
        yield from _selects(node.this)
    elif isinstance(node, exp.Select):
        yield node


def _position_of(by: exp.Expr, selects: list[exp.Select], names: Names) -> int | None:
    """Find the sort expression `by` in the select lists, and return its 1-based position.

    Return None if `by` is not found, or if it is already a position or a result column name.
    """
    if ordered_by(by, [folded(item.alias_or_name) for one in selects for item in one.expressions]):
        return None
    for select in selects:
        scope = SelectScope(select, names)
        wanted, items = identity(by, scope), list(_items(scope))
        if wanted in items:
            return items.index(wanted) + 1
    return None


def _items(scope: SelectScope) -> Iterator[Identity]:
    """Yield the identity of each result column, up to a `*` whose columns are unknown."""
    for item in scope.select.expressions:
        if type(item) is exp.Star and not any(item.args.values()):
            for source in scope.sources:
                if source.name not in scope.scans:
                    return
                yield from (((source.name, name),) for name in source.output.names)
        elif item.find(exp.Star) and not item.find(exp.Count):
            return
        else:
            yield identity(bare(item), scope)
