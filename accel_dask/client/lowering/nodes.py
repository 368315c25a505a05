"""Immutable relational nodes. The module `rows` compiles them to SQL.

A source node (scan, aggregate, join, union, SQL text or derived table) defines its own columns.
Filter, sort and limit nodes keep the columns of their input. An expression therefore stays valid
when a filter, sort or limit is added.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from accel_dask.client.lowering.dtypes import DType, Kind
from accel_dask.client.lowering.expressions import Column, Expr, Key


@dataclass(frozen=True, slots=True, eq=False)
class Node:
    """The base class of relational nodes."""


@dataclass(frozen=True, slots=True, eq=False)
class Field:
    """A column of a table."""

    name: str
    dtype: DType
    may_nan: bool = True
    may_null: bool = True
    has_missing: bool | None = None
    """Whether the column had missing values when its schema was read, or None if unknown."""


@dataclass(frozen=True, slots=True, eq=False)
class Scan(Node):
    """A node that reads all rows of a dataset."""

    table: str
    fields: tuple[Field, ...]
    sort_by: tuple[str, ...] = ()
    """The columns in the dataset's `sort_by` setting, if any."""


@dataclass(frozen=True, slots=True, eq=False)
class Text(Node):
    """A node that reads the result of a query given as SQL text.

    The text is either the user's own query, or a generated query that lists local values.
    """

    sql: str
    fields: tuple[Field, ...]
    is_constant: bool = False
    """Whether the query reads no dataset. The columns of such a query never change."""
    sort_by: tuple[str, ...] = ()
    """The `sort_by` columns that the query inherits from its dataset.

    To inherit them, the query must read one dataset, and only filter rows and select columns. For
    any other query, the tuple is empty.
    """
    lists: tuple[Any, ...] = ()
    """The Arrow arrays that are bound to the parameters `$1`, `$2` and so on in `sql`."""


@dataclass(frozen=True, slots=True, eq=False)
class Filter(Node):
    """The rows for which `predicate` is true, with missing values treated as in pandas."""

    input: Node
    predicate: Expr


@dataclass(frozen=True, slots=True, eq=False)
class Sort(Node):
    """The rows sorted by `keys`."""

    input: Node
    keys: tuple[Key, ...]


@dataclass(frozen=True, slots=True, eq=False)
class Limit(Node):
    """The first `count` rows after skipping `offset` rows."""

    input: Node
    count: int | None
    offset: int = 0


@dataclass(frozen=True, slots=True, eq=False)
class Aggregate(Node):
    """An aggregation. It has one row per group, or a single row if there are no keys."""

    input: Node
    keys: tuple[tuple[str, Expr], ...]
    values: tuple[tuple[str, Expr], ...]
    """The value columns, each computed from `Aggregation` expressions."""


class JoinKind(StrEnum):
    INNER = "inner"
    LEFT = "left"
    RIGHT = "right"
    OUTER = "outer"


class Side(StrEnum):
    """The side of a join that an output column comes from."""

    LEFT = "left"
    RIGHT = "right"
    BOTH = "both"
    """The left value, or the right value if the left one is missing."""


@dataclass(frozen=True, slots=True, eq=False)
class JoinColumn:
    name: str
    side: Side
    left: Expr | None = None
    right: Expr | None = None


@dataclass(frozen=True, slots=True, eq=False)
class Join(Node):
    """A join on equal keys. As in pandas, missing keys match each other."""

    left: Node
    right: Node
    kind: JoinKind
    left_keys: tuple[Expr, ...]
    right_keys: tuple[Expr, ...]
    columns: tuple[JoinColumn, ...]


@dataclass(frozen=True, slots=True, eq=False)
class Branch:
    """One input of a union, with its columns in order."""

    rows: Node
    columns: tuple[Expr, ...]


@dataclass(frozen=True, slots=True, eq=False)
class Union(Node):
    """The rows of several nodes, stacked."""

    names: tuple[str, ...]
    branches: tuple[Branch, ...]


@dataclass(frozen=True, slots=True, eq=False)
class Derived(Node):
    """A subquery that computes named expressions, so that each is evaluated only once.

    To preserve the row order, the subquery also selects the sort keys as hidden columns.
    """

    input: Node
    columns: tuple[tuple[str, Expr], ...]
    order: tuple[tuple[str, bool, bool], ...] = ()
    """The sort keys, each as (column, ascending, nulls first)."""
    elements: str = ""
    """The column that holds the list elements. It is set only if the subquery unnests a list."""


def column(source: Node, name: str, dtype: DType, *, may_nan: bool, may_null: bool) -> Column:
    """Return a reference to a column of `source`."""
    is_float = dtype.kind is Kind.FLOAT
    return Column(dtype, source, name, is_float and may_nan, may_null)


def scan_columns(source: Scan | Text) -> tuple[Column, ...]:
    """Return references to all columns of `source`."""
    return tuple(
        column(source, field.name, field.dtype, may_nan=field.may_nan, may_null=field.may_null)
        for field in source.fields
    )


def described(expr: Expr) -> str:
    """Describe `expr` for an error message, as in `the string column 'name'`."""
    if isinstance(expr, Column) and isinstance(expr.source, Scan | Text):
        return f"the {expr.dtype.kind} column {expr.name!r}"
    return f"a column of type {expr.dtype.kind}"


def input_of(node: Node) -> Node | None:
    """Return the input of a filter, sort or limit node, or None for any other node."""
    return node.input if isinstance(node, Filter | Sort | Limit) else None


def source_of(node: Node) -> Node:
    """Return the source node beneath any filters, sorts and limits.

    If `node` is itself a source node, return `node`.
    """
    while (below := input_of(node)) is not None:
        node = below
    return node


def unsorted(node: Node) -> Node:
    """Return `node` without its outermost sorts."""
    while isinstance(node, Sort):
        node = node.input
    return node


def passes_through(node: Node, ancestor: Node) -> bool:
    """Return whether `node` is derived from `ancestor` by filters, sorts and limits alone."""
    below: Node | None = node
    while below is not None:
        if below is ancestor:
            return True
        below = input_of(below)
    return False


def order_of(node: Node, *, declared: bool = True) -> tuple[Key, ...]:
    """Return the keys by which the rows of `node` are sorted.

    If `declared` is true, the keys include the dataset's `sort_by` columns.
    """
    below: Node | None = node
    keys: list[Key] = []
    while below is not None:
        if isinstance(below, Sort):
            keys.extend(below.keys)
        elif isinstance(below, Derived):
            by_name = dict(below.columns)
            keys.extend(
                Key(_reference(below, name, by_name[name]), ascending, first)
                for name, ascending, first in below.order
            )
        elif isinstance(below, Scan | Text) and declared:
            by_field = {scan_column.name: scan_column for scan_column in scan_columns(below)}
            keys.extend(Key(by_field[name]) for name in below.sort_by if name in by_field)
        below = input_of(below)
    return tuple(keys)


def _reference(source: Node, name: str, expr: Expr) -> Column:
    return column(source, name, expr.dtype, may_nan=expr.may_nan, may_null=expr.may_null)


def derived_column(source: Derived, name: str) -> Column:
    return _reference(source, name, dict(source.columns)[name])


def aggregate_columns(source: Aggregate) -> dict[str, Column]:
    """Return references to the keys and values of `source`, by name."""
    named: list[tuple[str, Expr]] = [*source.keys, *source.values]
    return {name: column(source, name, expr.dtype, may_nan=expr.may_nan,
                         may_null=expr.may_null) for name, expr in named}  # fmt: skip


def identifying_columns(node: Node) -> tuple[Column, ...]:
    """Return the columns that tell the rows of `node` apart, whether or not a frame selects them.

    These are all columns of the source node, or only the keys if the source is an aggregation.
    """
    source = source_of(node)
    named: Iterable[tuple[str, Expr | None]]
    if isinstance(source, Scan | Text):
        return scan_columns(source)
    if isinstance(source, Join):
        named = [(one.name, one.left or one.right) for one in source.columns]
    elif isinstance(source, Union):
        named = zip(source.names, source.branches[0].columns, strict=True)
    else:
        assert isinstance(source, Aggregate | Derived)
        named = source.keys if isinstance(source, Aggregate) else source.columns
    return tuple(
        column(source, name, expr.dtype, may_nan=True, may_null=True)
        for name, expr in named
        if expr is not None
    )
