"""Optimizes LIMIT without ORDER BY.

Such a query can return any of the matching rows, so it can finish without reading all shards.
"""

from __future__ import annotations

from typing import Final

from sqlglot import exp

from accel_dask.sql.calls import row_of
from accel_dask.sql.frontends.duckdb.ctes import cte_of, is_recursive
from accel_dask.sql.nodes import clauses_of, has_only, limit_of, own_select
from accel_dask.sql.tree import ParsedQuery

_TAIL: Final = ("with_", "limit", "offset")


def enough_rows(query: exp.Expr) -> int | None:
    """Return how many rows of `query` are needed to satisfy a LIMIT, or None if all are needed.

    The count includes the OFFSET. The LIMIT can be on `query` itself or on an enclosing query. An
    enclosing query must be a plain SELECT or a UNION ALL, and must not filter or aggregate. If
    `query` is a CTE, it must be referenced only once.
    """
    node: exp.Expr | None = query
    while node is not None and not node.args.get("order"):
        if clauses_of(node, "limit", "offset"):
            return limit_of(node)
        node = _reader_of(node)
    return None


def may_skip_parts(parsed: ParsedQuery) -> bool:
    """Return whether the statement might stop reading a table early because of a LIMIT."""
    selects = filter(None, (own_select(table.node) for table in parsed.tables))
    return any(is_projection(one) and enough_rows(one) is not None for one in selects)


def is_projection(select: exp.Select) -> bool:
    """Return whether `select` produces one result row for each row that passes FROM and WHERE."""
    if not has_only(select, "expressions", "from_", "joins", "where", *_TAIL):
        return False
    return all(_is_per_row(node) for item in select.expressions for node in item.walk())


def _reader_of(node: exp.Expr) -> exp.Expr | None:
    """Return the enclosing query or table reference that receives the rows of `node`.

    Return None if the enclosing query may filter or combine the rows, or if the rows are read in
    several places.
    """
    match parent := node.parent:
        case exp.Subquery() if node.arg_key == "this":
            return parent if has_only(parent, "this", "alias", *_TAIL) else None
        case exp.Union():
            return parent if has_only(parent, "this", "expression", "by_name", *_TAIL) else None
        case exp.CTE():
            readers = [one for one in parent.root().find_all(exp.Table) if cte_of(one) is parent]
            is_only = len(readers) == 1 and has_only(readers[0], "this", "alias")
            return readers[0] if is_only and not is_recursive(parent) else None
        case exp.From() if isinstance(select := parent.parent, exp.Select):
            is_filtered = select.args.get("where") or select.args.get("joins")
            return select if not is_filtered and is_projection(select) else None
        case _:
            return None


def _is_per_row(node: exp.Expr) -> bool:
    # A subquery may aggregate the rows of the enclosing query.
    if isinstance(node, exp.Query | exp.Window | exp.Unnest):
        return False
    row = row_of(node)
    return row is None or not (row.is_aggregate or row.returns_rows)
