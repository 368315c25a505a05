"""Determines which rows and columns other executors must send to the coordinating executor.

The sending executors apply a condition if the query needs only rows that satisfy it. If the
condition refers to no other table, the coordinator does not evaluate it again. Columns that only
this condition uses are then not sent.

The sending executors can also apply a join, in the form `key IN (SELECT ...)`. They do so only if
every executor has the other table of the join, and that table is filtered. The filter can be a
condition or another such join. `key IN (SELECT ...)` in the statement counts as a join.

If the other table is filtered but not on every executor, the coordinator can fetch its keys in an
earlier round and send them along.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import quoted
from accel_dask.query_planner.distribute.aggregates import aggregates_in_subquery
from accel_dask.query_planner.distribute.row_filters import row_filters
from accel_dask.query_planner.distribute.templates import Placeholders
from accel_dask.sql.bind.binder import join_type_of
from accel_dask.sql.bind.columns import UsedColumns
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.calls import calls_in
from accel_dask.sql.nodes import (
    bare,
    clauses_of,
    conjuncts_of,
    has_only,
    own_nodes,
    own_select,
    unparenthesized,
)
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.types import Type

_MAX_DEPTH: Final = 4
_INEXACT: Final = ("FLOAT", "DOUBLE", "INTERVAL")
_FILTERED: Final = ("distinct", "expressions", "from_", "joins", "where")
_AGGREGATED: Final = ("group", "having", "qualify", "limit", "offset")


@dataclass(frozen=True, slots=True)
class Condition:
    """A condition that a table's rows must satisfy to contribute to the result."""

    sql: str
    span: tuple[int, int] | None = None
    """The position of the condition in the SQL text.

    The sending executors apply the condition, so this text is removed from the coordinator's query.
    The position is None if the coordinator must evaluate the condition too.
    """


class KeyFetcher(NamedTuple):
    """Makes the keys of a table that is not on every executor available to all of them."""

    condition: Callable[[Scan, str, Scan, str], str]
    """Returns a condition for a table and its column, given the other table and its keys' query."""
    rounds: int = 2
    """The number of joins that a filter can cross in this way."""


class Conditions:
    """Finds the conditions that executors can apply to a table before they send its rows.

    `everywhere` contains the node IDs of the tables that every executor has in full.
    """

    def __init__(
        self,
        text: SplicedText,
        names: Names,
        everywhere: frozenset[int],
        placeholders: Placeholders,
    ) -> None:
        self._text = text
        self._names = names
        self._everywhere = everywhere
        self._placeholders = placeholders

    def of(self, scan: Scan, fetcher: KeyFetcher) -> list[Condition]:
        """Return the conditions on `scan`. Their SQL uses the query's alias for the table."""
        return [
            *self._own(scan),
            *self._joined(scan, frozenset([id(scan.reference.node)]), fetcher),
        ]

    def of_joins(self, scan: Scan) -> list[Condition]:
        """Return those conditions on `scan` that stand for joins."""
        return [*self._joined(scan, frozenset([id(scan.reference.node)]))]

    def _own(self, scan: Scan) -> Iterator[Condition]:
        for row_filter in row_filters(scan, self._names):
            span = self._text.span(row_filter)
            if span is not None:
                stays = row_filter.find(exp.Placeholder) is not None
                yield Condition(self._text.cut(*span), span=None if stays else span)

    def _joined(
        self, scan: Scan, seen: frozenset[int], fetcher: KeyFetcher | None = None
    ) -> Iterator[Condition]:
        """Yield a condition `key IN (SELECT ...)` for each join of `scan` with a filtered table.

        These conditions let executors skip the rows that have no match in the join.
        """
        select = own_select(scan.reference.node)
        if select is None or len(seen) > _MAX_DEPTH:
            return
        selects = {id(one): one for one in (select, *_outer(select))}
        if not all(SelectScope(one, self._names).is_plain for one in selects.values()):
            return
        for left, right, listed in self._equal_columns(self._required(scan, select)):
            for mine, other in ((left, right), (right, left)):
                column, partner = map(self._names.table_column, (mine, other))
                if column is None or column[0] is not scan or partner is None:
                    continue
                table = partner[0].reference.node
                is_near = id(own_select(table)) in {*selects, id(listed or select)}
                can_read = id(table) in self._everywhere or (fetcher and fetcher.rounds)
                if not is_near or id(table) in seen or not can_read:
                    continue
                condition = self._condition(*column, *partner, seen, fetcher)
                if condition is not None:
                    yield condition

    def _required(self, scan: Scan, select: exp.Select) -> list[exp.Expr]:
        """Return conditions without which a row of `scan` has no effect on its SELECT."""
        bindings, table = self._names.bindings, scan.reference.node
        if bindings.keeps_rows(table, select):
            where = select.args.get("where")
            certain = [condition.expression for condition in bindings.scopes[id(select)].certain]
            return [*certain, *(conjuncts_of(where.this) if where is not None else ())]
        join = table.parent
        if isinstance(join, exp.Join) and join_type_of(join) in {"LEFT", "SEMI", "ANTI"}:
            return [one for on in clauses_of(join, "on") for one in conjuncts_of(on)]
        return []

    def _equal_columns(
        self, conditions: list[exp.Expr]
    ) -> Iterator[tuple[exp.Column, exp.Column, exp.Select | None]]:
        """Yield the pairs of columns that are equal if `conditions` hold.

        For `a IN (SELECT b ...)`, the third element is the subquery, which has a row with `a = b`.
        """
        for node in conditions:
            if isinstance(node, exp.EQ):
                left, right = unparenthesized(node.left), unparenthesized(node.right)
                if isinstance(left, exp.Column) and isinstance(right, exp.Column):
                    yield left, right, None
            elif isinstance(node, exp.In) and has_only(node, "this", "query"):
                query = node.args["query"].this if node.args.get("query") else None
                if not isinstance(query, exp.Select) or not has_only(query, *_FILTERED):
                    continue
                if SelectScope(query, self._names).is_plain:
                    left, right = unparenthesized(node.this), bare(query.expressions[0])
                    if isinstance(left, exp.Column) and isinstance(right, exp.Column):
                        yield left, right, query

    def _condition(
        self,
        scan: Scan,
        column: Column,
        partner: Scan,
        other: Column,
        seen: frozenset[int],
        fetcher: KeyFetcher | None,
    ) -> Condition | None:
        if column.type != other.type or column.type in _INEXACT:
            return None
        is_here = id(partner.reference.node) in self._everywhere
        if fetcher and not is_here:
            fetcher = fetcher._replace(rounds=fetcher.rounds - 1)
        inner = [
            *self._own(partner),
            *self._joined(partner, seen | {id(partner.reference.node)}, fetcher),
        ]
        if not inner:
            return None
        name = quoted(partner.reference.node.alias_or_name)
        rows = self._placeholders.table(
            partner, UsedColumns(self._names).of(partner) if not is_here else None
        )
        where = " AND ".join(f"({one.sql})" for one in inner)
        partners = f"SELECT {name}.{quoted(other.name)} FROM {rows} AS {name} WHERE {where}"  # noqa: S608 - quoted names
        key = f"{quoted(scan.reference.node.alias_or_name)}.{quoted(column.name)}"
        if fetcher and not is_here:
            return Condition(fetcher.condition(scan, key, partner, partners))
        return Condition(f"{key} IN ({partners})")


def is_for_existence(scan: Scan, names: Names) -> bool:
    """Return whether duplicate rows of `scan` have no effect on the result."""
    table = scan.reference.node
    select = own_select(table)
    if select is None or select.args.get("sample"):
        return False
    join = table.parent
    is_semi = isinstance(join, exp.Join) and join.kind.upper() in {"SEMI", "ANTI"}
    return is_semi or ignores_duplicates(select, names)


def ignores_duplicates(select: exp.Select, names: Names) -> bool:
    """Return whether `select` is a subquery of IN or EXISTS that only filters and projects."""
    body: exp.Expr = select
    while isinstance(body.parent, exp.Subquery) and has_only(body.parent, "this"):
        body = body.parent
    is_list = isinstance(body.parent, exp.In) and body.arg_key == "query"
    if not is_list and not isinstance(body.parent, exp.Exists):
        return False
    if any(select.args.get(name) for name in _AGGREGATED) or aggregates_in_subquery(select, names):
        return False
    return not any(
        any(calls_in(item)) or any(isinstance(node, exp.Window) for node in own_nodes(item))
        for item in select.expressions
    )


def may_be_distinct(types: Iterator[str]) -> bool:
    """Return whether DISTINCT can be applied to columns of these types without losing information.

    Information is lost if two different values compare as equal, such as 0.0 and -0.0.
    """
    return not any(kind in _INEXACT or Type.of(kind).parts for kind in types)


def _outer(select: exp.Select) -> Iterator[exp.Select]:
    """Yield the outer SELECTs that use the subquery `select` in WHERE or in a select list.

    If an outer SELECT discards a row, the subquery's result for that row does not matter. The
    conditions of these outer SELECTs can therefore also be used to filter the subquery's tables.
    """
    node: exp.Expr = select
    while node.parent is not None:
        parent = node.parent
        if isinstance(parent, exp.Join | exp.From | exp.CTE | exp.With | exp.SetOperation):
            return
        if isinstance(parent, exp.Select):
            if node.arg_key not in {"where", "expressions"}:
                return
            yield parent
        node = parent
