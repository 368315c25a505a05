"""Finds the IN and EXISTS conditions of a SELECT that look up a row of one dataset."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from sqlglot import exp

from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.nodes import (
    bare,
    clauses_of,
    conditions_of,
    distinct_keys,
    has_only,
    limit_of,
    outermost,
    unparenthesized,
)


class SemiJoin(NamedTuple):
    """A condition such as `store IN (SELECT id FROM stores WHERE is_open)`."""

    test: exp.Expr
    """The whole condition, including the NOT of NOT IN or NOT EXISTS."""
    is_negated: bool
    table: exp.Expr
    conditions: list[exp.Expr]
    """The conjuncts of the subquery's WHERE clause. They have no subquery."""
    operands: tuple[exp.Expr, ...]
    """The two columns that IN compares, or nothing for EXISTS."""

    @property
    def is_filter(self) -> bool:
        """Whether the statement's result is the same if the match is NULL instead of false."""
        around = outermost(self.test, exp.And, exp.Or, exp.Paren).parent
        return not self.is_negated and type(around) is exp.Where


def semi_joins_of(select: exp.Select, names: Names) -> Iterator[SemiJoin]:
    """Yield the semi joins in the WHERE clause of `select`, in the order of the SQL text."""
    where = select.args.get("where") if names.parsed.find_all(exp.Select)[1:] else None
    for node in where.walk(bfs=False, prune=lambda x: isinstance(x, exp.Query)) if where else ():
        body = _subquery_of(node)
        if body is None or not _only_filters(body, names):
            continue
        items = [unparenthesized(bare(item)) for item in body.expressions]
        if type(node) is exp.Exists:
            operands: tuple[exp.Expr, ...] = ()
            is_valid = all(_is_harmless(item, names) for item in items)
            is_valid &= not body.args.get("limit") or bool(limit_of(body))
        else:
            operands = unparenthesized(node.this), *items
            is_valid = len(operands) == 2 and not body.args.get("limit")
        test = node.parent if type(node.parent) is exp.Not else node
        if is_valid:
            is_negated = (test is not node) != (type(node) is exp.NEQ)
            conditions = [one for part in clauses_of(body, "where") for one in conditions_of(part)]
            yield SemiJoin(test, is_negated, body.args["from_"].this, conditions, operands)


def _subquery_of(node: exp.Expr) -> exp.Select | None:
    """Return the SELECT of EXISTS, IN, `= ANY` or `<> ALL`."""
    right = node.args.get("expression")
    if type(node) is exp.Exists:
        query = node.this
    elif type(node) is exp.In and has_only(node, "this", "query"):
        query = node.args["query"]
    elif right and (type(node), type(right)) in {(exp.EQ, exp.Any), (exp.NEQ, exp.All)}:
        query = right.this
    else:
        return None
    if type(query) is exp.Subquery and has_only(query, "this"):
        query = query.this
    return query if type(query) is exp.Select else None


def _only_filters(body: exp.Select, names: Names) -> bool:
    """Return whether `body` reads one dataset, and has no subquery and no groups."""
    scope = SelectScope(body, names)
    return (
        has_only(body, "expressions", "from_", "where", "distinct", "limit")
        and not distinct_keys(body)
        and len(scope.scans) == 1
        and scope.is_plain
        and not any(part.find(exp.Query) for part in body.iter_expressions())
    )


def _is_harmless(item: exp.Expr, names: Names) -> bool:
    """Return whether an item of EXISTS is valid and no aggregate, so that it has no effect."""
    if type(item) is exp.Star:
        return has_only(item)
    is_null = type(item) is exp.Cast and type(item.this) is exp.Null
    is_constant = is_null or isinstance(item, exp.Literal | exp.Null | exp.Boolean)
    return is_constant or names.table_column(item) is not None
