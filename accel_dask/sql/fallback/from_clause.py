"""Compiles FROM and JOIN clauses for a fallback engine, and determines the visible columns."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final, Protocol

from sqlglot import exp

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import folded
from accel_dask.sql.bind.sources import Joined, merged_columns, star_of
from accel_dask.sql.fallback.coerce import compared
from accel_dask.sql.fallback.expressions import Reader
from accel_dask.sql.fallback.names_in_scope import Named, Scope
from accel_dask.sql.fallback.refusals import check_arguments, describe, refuse
from accel_dask.sql.fallback.tree import (
    Derived,
    Join,
    Node,
    Query,
    Scan,
    ScannedColumn,
    is_portable,
    reads_column,
)
from accel_dask.sql.types import BOOLEAN, NULL, Kind, Type

Relation = Scan | Derived
_KINDS: Final = {"": "INNER", "INNER": "INNER", "CROSS": "CROSS", "OUTER": "INNER"}


@dataclass(frozen=True, slots=True)
class FromClause:
    relation: Relation
    joins: tuple[Join, ...]
    scope: Scope


@dataclass(frozen=True, slots=True)
class Table:
    """A dataset with its columns and row filter."""

    dataset: DatasetId
    columns: tuple[Column, ...]
    row_filter: str | None = None


class Queries(Protocol):
    """The methods of `QueryReader` that are needed to compile a FROM clause."""

    @property
    def tenant(self) -> str: ...

    def read(self, node: exp.Expr) -> Query: ...

    def cte(self, node: exp.Table) -> Query | None: ...

    def table(self, node: exp.Table) -> Table | None: ...

    def row_filter(self, table: Table, scope: Scope) -> Node | None: ...

    def next_alias(self) -> str: ...


def full_size(kind: Type) -> int:
    """Return the maximum size of a value of the type `kind`.

    An integer's size is in bits, excluding the sign. A decimal's size is in digits.
    """
    return kind.bits - 1 if kind.kind is Kind.INTEGER else kind.precision


def with_column_names(query: Query, node: exp.Expr) -> Query:
    """Apply the column list of a CTE or subquery, as in `t(a, b)`, to its compiled `query`."""
    names = node.alias_column_names
    if len(names) > len(query.outputs):
        refuse(f"the column list of {node.alias}", "it has more names than there are columns")
    renamed = (replace(one, name=name) for one, name in zip(query.outputs, names, strict=False))
    return replace(query, outputs=(*renamed, *query.outputs[len(names) :]))


class FromReader:
    """Compiles the FROM clause of one SELECT."""

    def __init__(self, queries: Queries, reader_of: Callable[[Scope], Reader]) -> None:
        self._queries = queries
        self._reader_of = reader_of
        self._scope = Scope(Joined(), {})
        """The columns of the tables and joins that have been compiled so far."""

    def read(self, select: exp.Select) -> FromClause:
        from_ = select.args["from_"]
        check_arguments(from_, "this")
        relation = self._relation(from_.this)
        joins = tuple(self._join(one) for one in select.args.get("joins") or ())
        kinds = [join.kind for join in joins]
        if "CROSS" in kinds and {"RIGHT", "FULL"} & {*kinds[kinds.index("CROSS") :]}:
            refuse(
                "a RIGHT or FULL JOIN after a cross join", "a comma binds less tightly than JOIN"
            )
        return FromClause(relation, joins, self._scope)

    def _relation(self, node: exp.Expr) -> Relation:
        if isinstance(node, exp.Subquery):
            check_arguments(node, "this", "alias")
            return self._derived(with_column_names(self._queries.read(node.this), node), node.alias)
        if (alias := node.args.get("alias")) is not None:
            check_arguments(alias, "this")
        if not isinstance(node, exp.Table):
            return refuse(describe(node))
        check_arguments(node, "this", "db", "catalog", "alias")
        table = self._queries.table(node)
        if table is not None:
            return self._scan(table, node)
        query = self._queries.cte(node)
        if query is None:
            return refuse(f"the table {describe(node)}")
        return self._derived(query, node.alias_or_name)

    def _derived(self, query: Query, name: str) -> Derived:
        alias = self._queries.next_alias()
        columns = tuple(
            (
                output.name,
                Node(
                    "column",
                    output.type,
                    text=f"{alias}.c{index}",
                    size=_size(query, index),
                    is_exact=_is_exact(query, index),
                    is_constant=is_constant(query, index),
                ),
            )
            for index, output in enumerate(query.outputs)
        )
        self._scope = Scope.of(name, columns)
        return Derived(alias, query)

    def _scan(self, table: Table, named: exp.Table) -> Scan:
        alias = self._queries.next_alias()
        columns: list[Named] = []
        scanned = []
        for index, column in enumerate(table.columns):
            kind = Type.of(column.type)
            node = Node("unread", NULL, text=f"{column.name} of type {column.type}")
            if is_portable(kind):
                scanned.append(ScannedColumn(f"c{index}", column.name, kind))
                text = f"{alias}.c{index}"
                node = Node("column", kind, text=text, size=full_size(kind))
            columns.append((column.name, node))
        tenant = "" if named.alias else self._queries.tenant
        self._scope = Scope.of(named.alias_or_name, columns, tenant)
        row_filter = self._queries.row_filter(table, self._scope)
        return Scan(alias, table.dataset, tuple(scanned), row_filter)

    def _join(self, join: exp.Join) -> Join:
        check_arguments(join, "this", "side", "kind", "on", "using")
        side, kind = join.side.upper(), _KINDS.get(join.kind.upper())
        if kind is None or join.this.args.get("joins"):
            return refuse(
                f"{join.kind or side} JOIN", "only inner, outer and cross joins are supported"
            )
        kind = side or kind
        left = self._scope
        relation = self._relation(join.this)
        condition = self._using(join, left, self._scope)
        self._scope = _joined(left, self._scope, join, kind)
        if join.args.get("on") is not None:
            reader = self._reader_of(self._scope)
            condition = reader.row_condition(join.args["on"], "ON")
            _check_subqueries(condition)
        if condition is None:
            if side:
                refuse(f"a {side} JOIN without a condition")
            kind = "CROSS"
        return Join(kind, relation, condition)

    @staticmethod
    def _using(join: exp.Join, left: Scope, right: Scope) -> Node | None:
        condition: Node | None = None
        for identifier in join.args.get("using") or ():
            name = folded(identifier.name)
            pair = [scope.find(exp.column(identifier.copy())) for scope in (left, right)]
            if pair[0] is None or pair[1] is None:
                return refuse(f"USING ({name})", "both sides must have the column")
            ours, theirs = pair[0][1], pair[1][1]
            if not (ours.is_exact and theirs.is_exact) or ours.type != theirs.type:
                refuse(
                    f"USING ({name})",
                    "the columns must have the same type and must not be rounded doubles",
                )
            equal = Node("eq", BOOLEAN, compared(ours, theirs, "="))
            condition = equal if condition is None else Node("and", BOOLEAN, (condition, equal))
        return condition


def _check_subqueries(condition: Node) -> None:
    if condition.query is not None and (condition.args or condition.op != "scalar"):
        refuse("IN (SELECT ...), EXISTS or a correlated subquery in ON")
    for argument in condition.args:
        _check_subqueries(argument)


def _joined(left: Scope, right: Scope, join: exp.Join, how: str) -> Scope:
    names = [folded(name.name) for name in join.args.get("using") or ()]
    ours, theirs = left.joined, right.joined
    joined = Joined(
        (*ours.members, *theirs.members),
        merged={**ours.merged, **merged_columns(names, ours, theirs, how)},
        star=star_of(ours, theirs, names, how),
    )
    return Scope(joined, {**left.nodes, **right.nodes})


def _size(query: Query, index: int) -> int:
    items = getattr(query, "items", None)
    if items is not None:
        return int(items[index].node.size)
    return max(_size(branch, index) for branch in getattr(query, "branches", ())) or full_size(
        query.outputs[index].type
    )


def is_constant(query: Query, index: int) -> bool:
    items = getattr(query, "items", None)
    if items is not None:
        return not reads_column(items[index].node)
    return all(is_constant(branch, index) for branch in getattr(query, "branches", ()))


def _is_exact(query: Query, index: int) -> bool:
    items = getattr(query, "items", None)
    if items is not None:
        return bool(items[index].node.is_exact)
    return all(_is_exact(branch, index) for branch in getattr(query, "branches", ()))
