"""Copies parsed statements for callers that cannot share the cached syntax tree."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from sqlglot import exp

from accel_dask.sql.tree import FormFacts, ParsedQuery


def copy_parsed(parsed: ParsedQuery) -> ParsedQuery:
    """Return a deep copy of `parsed`, with its own syntax nodes.

    Another thread can change the original's literals during the copy. The caller must therefore set
    the copy's literals afterward. sqlglot's `copy` method is not used, because it would never
    terminate for a recursive CTE.
    """
    nodes = list(parsed.tree.walk())
    copies = {id(node): type(node)() for node in nodes}

    def copied(value: Any) -> Any:
        if isinstance(value, list):
            return [copied(item) for item in value]
        return copies[id(value)] if isinstance(value, exp.Expr) else value

    for node in nodes:
        copy = copies[id(node)]
        copy.args.update((key, copied(value)) for key, value in node.args.items())
        copy.meta.update((key, copied(value)) for key, value in node.meta.items())
        # sqlglot shares a few literals between trees, so a parent can belong to another tree.
        copy.parent = copies.get(id(node.parent))
        copy.arg_key, copy.index = node.arg_key, node.index
    return replace(
        parsed,
        tree=copied(parsed.tree),
        nodes=tuple(copies.values()),
        tables=tuple(replace(table, node=copied(table.node)) for table in parsed.tables),
        series=tuple(map(copied, parsed.series)),
        places=tuple(replace(place, node=copied(place.node)) for place in parsed.places),
        facts=FormFacts(),
    )
