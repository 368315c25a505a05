"""Replaces `current_user` and similar words with the client session's values.

DuckDB would otherwise return the values of its own internal session. A word is replaced only if no
column has that name.
"""

from __future__ import annotations

from collections.abc import Iterator

from sqlglot import exp

from accel_dask.model.ids import TenantId
from accel_dask.model.names import folded
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.frontends.duckdb.implicit_names import name_preserving_edits
from accel_dask.sql.frontends.duckdb.source import session_value
from accel_dask.sql.functions.table import SESSION_WORDS
from accel_dask.sql.nodes import column_at
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit


def session_edits(names: Names, tenant: TenantId) -> list[Edit]:
    """Return edits that replace words such as `current_user` with the session's values."""
    parsed = names.parsed
    if SESSION_WORDS.isdisjoint(parsed.identifiers):
        return []
    text = SplicedText(parsed)
    edits = []
    for column in _session_references(parsed.tree, names):
        span = text.span(column.this)
        if span is not None:
            value = session_value(folded(column.name), tenant)
            edits.append(Edit(start=span[0], end=span[1], replacement=value))
    return [*edits, *name_preserving_edits(parsed, edits)]


def _session_references(tree: exp.Expr, names: Names) -> Iterator[exp.Column]:
    given = {folded(column.name) for scan in names.scans.values() for column in scan.route.columns}
    given.update(
        folded(word.name)
        for word in tree.find_all(exp.Identifier)
        if not isinstance(word.parent, exp.Column | exp.Dot)
    )
    for node in tree.find_all(exp.Column, exp.Dot):
        column, parent = column_at(node), node.parent
        # In EXCLUDE and RENAME, a name always refers to a column.
        is_of_star = isinstance(parent, exp.Star) or (parent and parent.arg_key == "rename")
        if column is None or column.table or is_of_star:
            continue
        name, place = folded(column.name), names.bindings.columns.get(id(node))
        is_free = name not in given or (place is not None and not place[1].may_have(name))
        if name in SESSION_WORDS and is_free:
            yield column
