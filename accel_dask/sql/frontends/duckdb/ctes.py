"""Determines which table names refer to CTEs. All other table names refer to datasets."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Self

from sqlglot import exp

from accel_dask.errors import UnsupportedQuery
from accel_dask.model.names import folded
from accel_dask.sql.nodes import outer_clauses

CTE: Final = "cte"
"""The `meta` key that stores the CTE to which a table node refers."""


@dataclass(frozen=True, slots=True, eq=False)
class _Reference:
    """A reference to a CTE that `Expr.copy` does not follow.

    sqlglot copies the values in `meta`. If each CTE of a chain reads the previous one twice, that
    would take exponential time.
    """

    cte: exp.CTE

    def __deepcopy__(self, _memo: object) -> Self:
        return self


def cte_of(table: exp.Table) -> exp.CTE | None:
    """Return the CTE that `table` refers to, or None for a dataset. Call `find_ctes` first."""
    found: _Reference | None = table.meta.get(CTE)
    return None if found is None else found.cte


def is_recursive(cte: exp.Expr) -> bool:
    return isinstance(cte.parent, exp.With) and bool(cte.parent.recursive)


def find_ctes(tree: exp.Expr) -> None:
    """Record the CTE that each table in `tree` refers to.

    Raises:
        UnsupportedQuery: If a reference within a recursive CTE is ambiguous, or is outside
            the parentheses around its WITH clause.
    """
    pending: list[tuple[exp.Expr, Mapping[str, exp.CTE | None]]] = [(tree, {})]
    while pending:
        node, visible = pending.pop()
        with_ = node.args.get("with_")
        if with_ is not None:
            _check_outer_clauses(node, {folded(cte.alias) for cte in with_.expressions})
        for cte in with_.expressions if with_ is not None else ():
            name, before = folded(cte.alias), visible
            visible = {**before, name: cte}
            layers = [cte.this]
            while isinstance(layers[-1], exp.Subquery):
                layers.append(layers[-1].this)
            body = layers[-1]
            # DuckDB treats a parenthesized UNION as recursive, but not a UNION BY NAME.
            if not is_recursive(cte) or not isinstance(body, exp.Union) or body.args.get("by_name"):
                pending.append((cte.this, before))
                continue
            if any(layer.args.get("with_") is not None for layer in layers):
                raise UnsupportedQuery(
                    "WITH inside a recursive CTE is not supported. Move the inner CTEs to the "
                    "outer WITH clause."
                )
            # The CTE is not visible in its own first branch.
            pending.append((body.this, {**before, name: None}))
            others = (
                child
                for layer in layers
                for child in layer.iter_expressions()
                if child is not layer.this
            )
            pending += [(child, visible) for child in others]
        if isinstance(node, exp.Table) and not node.db and folded(node.name) in visible:
            if (found := visible[folded(node.name)]) is None:
                raise UnsupportedQuery(
                    f"The recursive CTE {node.name} cannot refer to itself in the SELECT that "
                    "comes before its UNION. If you meant a table of the same name, rename the "
                    "CTE."
                )
            node.meta[CTE] = _Reference(found)
        pending += [(child, visible) for child in node.iter_expressions() if child is not with_]


def _check_outer_clauses(query: exp.Expr, ctes: set[str]) -> None:
    """Reject `(WITH c AS (...) SELECT ...) LIMIT (FROM c)`, in which DuckDB reads the CTE."""
    for clause in outer_clauses(query, "order", "limit", "offset"):
        for table in clause.find_all(exp.Table):
            if not table.db and folded(table.name) in ctes:
                raise UnsupportedQuery(
                    f"The CTE {table.name} cannot be read outside the parentheses around its WITH "
                    "clause. Move WITH in front of the parentheses."
                )
