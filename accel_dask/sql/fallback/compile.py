"""Compiles a validated statement into a `PortableQuery`, which can be written in any dialect."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from typing import cast

from sqlglot import exp

from accel_dask.errors import NotPortable
from accel_dask.sql.fallback.from_clause import Table
from accel_dask.sql.fallback.refusals import describe, refuse
from accel_dask.sql.fallback.select import QueryReader
from accel_dask.sql.fallback.tree import (
    Block,
    Derived,
    Grouping,
    Item,
    Join,
    Node,
    OrderKey,
    Output,
    Query,
    Scan,
    UnionBlock,
)
from accel_dask.sql.printers.duckdb import placeholders
from accel_dask.sql.printers.names import derived_name
from accel_dask.sql.tree import ParsedQuery
from accel_dask.sql.types import TIMESTAMPTZ


@dataclass(frozen=True, slots=True)
class PortableQuery:
    """A dialect-independent query with its scans and expected result columns."""

    query: Query
    scans: tuple[Scan, ...]
    parameters: int
    """The number of parameter values that must be bound."""

    @property
    def outputs(self) -> tuple[Output, ...]:
        return self.query.outputs

    @property
    def max_rows(self) -> int | None:
        """The maximum number of rows that the query can return, or None if there is no maximum."""
        return self.query.max_rows


def compile_portable(
    parsed: ParsedQuery, tables: Mapping[int, Table], parameters: Sequence[Node] = ()
) -> PortableQuery:
    """Compile `parsed` into a portable query.

    `tables` maps the node ID of each table reference to its dataset. `parameters` contains the
    parameter values.

    Raises:
        NotPortable: If a fallback engine could return a different result than DuckDB. The message
            names the construct.
    """
    reader = QueryReader(
        tables=tables,
        name_of=lambda item: _name_of(parsed, item),
        tenant=next((str(table.dataset.tenant) for table in tables.values()), ""),
        parameters=_parameters(parsed, parameters),
    )
    try:
        query = reader.read(parsed.tree)
        query = _pruned(query, {node.text for node in _nodes(query) if node.op == "column"})
    except RecursionError as error:
        raise NotPortable(
            "The statement is nested too deeply for the fallback engine. Use fewer levels of "
            "subqueries and expressions."
        ) from error
    return PortableQuery(query, tuple(_scans(query)), parsed.parameters)


def _name_of(parsed: ParsedQuery, item: exp.Expr) -> str:
    """Return the name that DuckDB gives to a select-list item without an alias."""
    name = derived_name(item, parsed)
    return name or refuse(describe(item), "the column has no name; add an alias with AS")


def _parameters(parsed: ParsedQuery, values: Sequence[Node]) -> dict[int, Node]:
    """Map the node ID of each placeholder to its parameter value."""
    marks = placeholders(parsed)
    if len(marks) != len(parsed.marks):
        refuse("a parameter that is used several times")
    return {id(mark): values[number] for mark, number in marks if number < len(values)}


def _relations(block: Block) -> Iterator[Scan | Derived]:
    yield block.relation
    for join in block.joins:
        yield join.relation


def _own_nodes(query: Query) -> Iterator[Node]:
    yield from (key.node for key in query.order)
    if isinstance(query, UnionBlock):
        return
    yield from (item.node for item in query.items)
    if query.where is not None:
        yield query.where
    yield from (join.on for join in query.joins if join.on is not None)
    yield from (
        relation.row_filter
        for relation in _relations(query)
        if isinstance(relation, Scan) and relation.row_filter is not None
    )
    if query.grouping is not None:
        yield from (key.node for key in (*query.grouping.keys, *query.grouping.aggregates))
        if query.grouping.having is not None:
            yield query.grouping.having


def _inner(query: Query) -> Iterator[Query]:
    if isinstance(query, UnionBlock):
        yield from query.branches
        return
    yield from (relation.query for relation in _relations(query) if isinstance(relation, Derived))


def _nodes(query: Query) -> Iterator[Node]:
    """Yield all expression nodes in `query`, including those of its subqueries."""
    pending = list(_own_nodes(query))
    while pending:
        node = pending.pop()
        yield node
        pending += node.args
        if node.query is not None:
            yield from _nodes(node.query)
    for inner in _inner(query):
        yield from _nodes(inner)


def _pruned[T](part: T, used: set[str]) -> T:
    """Return a part of a query with the unused columns removed from all of its scans."""
    if isinstance(part, Scan):
        return cast("T", _pruned_scan(part, used))
    if isinstance(part, tuple):
        return cast("T", tuple(_pruned(one, used) for one in part))
    if not isinstance(part, Query | Derived | Join | Grouping | Item | OrderKey | Node):
        return part
    if isinstance(part, Node) and not (part.args or part.query):
        return part
    parts = {one.name: _pruned(getattr(part, one.name), used) for one in fields(part)}
    return replace(part, **parts)


def _pruned_scan(scan: Scan, used: set[str]) -> Scan:
    columns = tuple(column for column in scan.columns if f"{scan.alias}.{column.alias}" in used)
    if not scan.columns:
        refuse(f"{scan.dataset}, which has no column of a portable type")
    # If any column will do, prefer one that every dialect can read.
    any_column = min(scan.columns, key=lambda column: column.type == TIMESTAMPTZ)
    return replace(scan, columns=columns or (any_column,))


def _scans(query: Query) -> Iterator[Scan]:
    if isinstance(query, Block):
        yield from (relation for relation in _relations(query) if isinstance(relation, Scan))
    for inner in _inner(query):
        yield from _scans(inner)
    for node in _own_nodes(query):
        yield from _scans_in(node)


def _scans_in(node: Node) -> Iterator[Scan]:
    if node.query is not None:
        yield from _scans(node.query)
    for argument in node.args:
        yield from _scans_in(argument)
