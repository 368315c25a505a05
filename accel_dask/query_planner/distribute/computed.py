"""Finds the subqueries that the coordinator can evaluate once, for all executors.

An uncorrelated subquery over spread tables keeps its enclosing SELECT from being split, because no
single executor can evaluate it. If the coordinator computes it in an earlier round and sends the
result to the other executors, it is as good as a replicated table.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import IntEnum
from typing import Final

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.query_planner.distribute.clauses import NotMergeable, span_of
from accel_dask.query_planner.distribute.partitioning import Partitioning
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.calls import calls_in, returns_rows
from accel_dask.sql.frontends.duckdb.ctes import cte_of
from accel_dask.sql.frontends.duckdb.implicit_names import has_fixed_names
from accel_dask.sql.nodes import clauses_of, has_only, limit_of, opaque_part
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit

_MAX_LIMIT: Final = 100_000


class Size(IntEnum):
    """How large the result of a subquery can be. The planner prefers to send the smaller ones."""

    BOUNDED = 0
    """The subquery returns one value or row, or has a LIMIT."""
    GROUPS = 1
    """It has groups that only the coordinator can complete."""
    LIST = 2
    """It is any other list of IN."""


class Subqueries:
    """Examines the subqueries of one statement."""

    def __init__(self, names: Names, text: SplicedText, partitioning: Partitioning) -> None:
        self._names, self._text, self._partitioning = names, text, partitioning

    def computable(self, parts: list[exp.Expr], largest: Size) -> Iterator[exp.Expr]:
        """Yield the outermost queries in `parts` and their CTEs that are at most `largest`."""
        pending, seen = [*parts], {*self._partitioning.computed}
        while pending:
            if id(node := pending.pop()) in seen:
                continue
            seen.add(id(node))
            size = self._size(node) if isinstance(node, exp.Select | exp.SetOperation) else None
            if size is not None and size <= largest and self._can_move(node):
                yield node
            elif isinstance(node, exp.Table) and (cte := cte_of(node)) is not None:
                pending.append(cte)
            else:
                pending += [one for one in node.iter_expressions() if not isinstance(one, exp.With)]

    def _size(self, query: exp.Expr) -> Size | None:
        owner = query.parent.parent if isinstance(query.parent, exp.Subquery) else None
        is_grouped = bool(clauses_of(query, "group", "distinct"))
        has_calls = any(map(calls_in, clauses_of(query, "expressions")))
        limit = limit_of(query)
        if (
            isinstance(owner, exp.Binary)
            or (has_calls and not is_grouped)
            or (limit is not None and limit <= _MAX_LIMIT)
        ):
            return Size.BOUNDED
        if is_grouped and not self._partitioning.is_partitioned(query):
            return Size.GROUPS
        return Size.LIST if _is_list(query) else None

    def _can_move(self, query: exp.Expr) -> bool:
        """Return whether `query` reads a partitioned table, and means the same on its own."""
        names, partitioning = self._names, self._partitioning
        try:
            reads, ctes = partitioning.reads([query]), self.ctes(query)
            start, _ = self._span(query)
        except NotMergeable:
            return False
        bodies = [query, *(cte.this for cte in ctes)]
        return (
            bool(partitioning.scans(reads, are_partitioned=True))
            and isinstance(query.parent, exp.Subquery | exp.CTE | exp.Exists)
            and has_fixed_names(query, self._text)
            and not any(edit.start < start == edit.end for edit in self._text.edits)
            and len({folded(cte.alias) for cte in ctes}) == len(ctes)
            and all(map(names.is_closed, bodies))
            and not any(opaque_part(one) for body in bodies for one in body.find_all(exp.Select))
        )

    def _span(self, node: exp.Expr) -> tuple[int, int]:
        """Return the span of `node`. In an assembled tree, a SELECT may have none of its own."""
        text = self._text
        start = text.start_of(node) if isinstance(node, exp.Select) else None
        if text.span(node) or start is None or node.args.get("with_"):
            return span_of(node, text)
        clauses = (one for one in node.iter_expressions() if not isinstance(one, exp.Distinct))
        return start, max(span_of(one, text)[1] for one in clauses)

    def ctes(self, query: exp.Expr) -> list[exp.CTE]:
        """Return the CTEs outside `query` that it needs, in the order of the text."""
        found, pending = dict[int, exp.CTE](), [query]
        while pending:
            for cte in map(cte_of, pending.pop().find_all(exp.Table)):
                if cte is not None and id(cte) not in found:
                    found[id(cte)] = cte
                    pending.append(cte.this)
        bodies = (query, *(cte.this for cte in found.values()))
        nested = {id(cte) for body in bodies for cte in body.find_all(exp.CTE)}
        outer = (cte for node, cte in found.items() if node not in nested)
        return sorted(outer, key=lambda cte: span_of(cte, self._text))

    def replacement(self, query: exp.Expr, table: str) -> Edit:
        """Return the edit that reads the result of `query` from `table`.

        The edit includes the preceding parenthesis or space. It is thus not within the span of
        `query`, whose own text stays available, and it takes precedence over the edits there.
        """
        start, end = self._span(query)
        # DuckDB counts its check for a second row as a side effect, and then rejects a reference
        # to the alias of an enclosing subquery. An aggregate needs no check, like the original.
        columns = "first(COLUMNS(*))" if _is_scalar_aggregate(query) else "*"
        sql = f"{self._text.text[start - 1]}SELECT {columns} FROM {table}"  # noqa: S608
        return Edit(start=start - 1, end=end, replacement=sql)

    def sql(self, query: exp.Expr) -> str:
        """Return a statement that evaluates `query`. All edits inside must have been made."""
        text = self._text
        body, *ctes = (text.cut(*self._span(node)) for node in (query, *self.ctes(query)))
        distinct = "DISTINCT " * _is_list(query)
        return f"WITH {', '.join(ctes)} " * bool(ctes) + f"SELECT {distinct}* FROM ({body})"  # noqa: S608


def _is_scalar_aggregate(query: exp.Expr) -> bool:
    """Return whether `query` is a subquery outside FROM that always returns one row."""
    around, items = query.parent, clauses_of(query, "expressions")
    return (
        isinstance(around, exp.Subquery)
        and not isinstance(around.parent, exp.From | exp.Join)
        and has_only(query, "with_", "expressions", "from_", "joins", "where")
        and any(map(calls_in, items))
        and not any(returns_rows(node) for item in items for node in item.walk())
    )


def _is_list(query: exp.Expr) -> bool:
    """Return whether `query` is the subquery of an IN."""
    around = query.parent
    return around is not None and isinstance(around.parent, exp.In) and around.arg_key == "query"
