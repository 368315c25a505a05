"""Which tables in a statement are CTEs of it: all others are datasets."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from sqlglot import exp

from accel_dask.errors import UnsupportedQuery
from accel_dask.model.names import folded

_CTE: Final = "cte"
"""Key in the `meta` of a table that names one."""


def cte_of(table: exp.Table) -> exp.CTE | None:
    """What `table` names, after `find_ctes`; None: a dataset."""
    found: exp.CTE | None = table.meta.get(_CTE)
    return found


def is_recursive(cte: exp.Expr) -> bool:
    return isinstance(cte.parent, exp.With) and bool(cte.parent.recursive)


def find_ctes(tree: exp.Expr) -> None:
    """Note of each table in `tree` which CTE it names.

    Raises:
        UnsupportedQuery: a recursive CTE whose parts do not tell.
    """
    pending: list[tuple[exp.Expr, Mapping[str, exp.CTE | None]]] = [(tree, {})]
    while pending:
        node, visible = pending.pop()
        with_ = node.args.get("with_")
        for cte in with_.expressions if with_ is not None else ():
            name, before = folded(cte.alias), visible
            visible = {**before, name: cte}
            layers = [cte.this]
            while isinstance(layers[-1], exp.Subquery):
                layers.append(layers[-1].this)
            body = layers[-1]
            # To DuckDB, a UNION in parentheses is recursive too, but a UNION BY NAME is not.
            if not is_recursive(cte) or not isinstance(body, exp.Union) or body.args.get("by_name"):
                pending.append((cte.this, before))
                continue
            if any(layer.args.get("with_") is not None for layer in layers):
                raise UnsupportedQuery("WITH inside a recursive CTE is not served here")
            # Its first branch does not see the CTE yet.
            pending.append((body.this, {**before, name: None}))
            others = (
                child
                for layer in layers
                for child in layer.iter_expressions()
                if child is not layer.this
            )
            pending += [(child, visible) for child in others]
        if isinstance(node, exp.Table) and not node.db and folded(node.name) in visible:
            node.meta[_CTE] = visible[folded(node.name)]
            if cte_of(node) is None:
                raise UnsupportedQuery(
                    f"the recursive CTE {node.name} is named in its own first branch; give it a "
                    "name that no table has"
                )
        pending += [(child, visible) for child in node.iter_expressions() if child is not with_]
