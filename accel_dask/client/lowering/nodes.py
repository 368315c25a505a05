"""Rows and where they come from: frozen relational nodes, lowered to SQL by `lower`.

A *source* (scan, aggregate, join, union, text) has columns of its own. The others pass the rows
of their input on: filtered, sorted, limited; expressions over the input stay valid over them.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from accel_dask.client.lowering.dtypes import DType, Kind
from accel_dask.client.lowering.expressions import Column, Expr, Key


@dataclass(frozen=True, slots=True, eq=False)
class Node:
    """Base of all."""


@dataclass(frozen=True, slots=True, eq=False)
class Field:
    """A column of a table."""

    name: str
    dtype: DType
    may_nan: bool = True
    may_null: bool = True
    has_missing: bool | None = None
    """In the epoch that served when it was looked at; None: not known."""


@dataclass(frozen=True, slots=True, eq=False)
class Scan(Node):
    """A dataset."""

    table: str
    fields: tuple[Field, ...]
    sort_by: tuple[str, ...] = ()
    """The dataset's declared order; empty: none."""


@dataclass(frozen=True, slots=True, eq=False)
class Text(Node):
    """The rows of a query that the user wrote, or of values that go along."""

    sql: str
    fields: tuple[Field, ...]
    is_constant: bool = False
    """Whether it reads no dataset, so that its columns never change."""
    sort_by: tuple[str, ...] = ()
    """The declared order of the dataset that it only filters and projects; empty: none."""


@dataclass(frozen=True, slots=True, eq=False)
class Filter(Node):
    """The rows for which `predicate` is true, as pandas means it."""

    input: Node
    predicate: Expr


@dataclass(frozen=True, slots=True, eq=False)
class Sort(Node):
    """The rows in an order."""

    input: Node
    keys: tuple[Key, ...]


@dataclass(frozen=True, slots=True, eq=False)
class Limit(Node):
    """The first rows behind `offset`."""

    input: Node
    count: int | None
    offset: int = 0


@dataclass(frozen=True, slots=True, eq=False)
class Aggregate(Node):
    """One row per combination of keys; without keys one row."""

    input: Node
    keys: tuple[tuple[str, Expr], ...]
    values: tuple[tuple[str, Expr], ...]
    """Expressions over `Aggregation`s."""


class JoinKind(StrEnum):
    INNER = "inner"
    LEFT = "left"
    RIGHT = "right"
    OUTER = "outer"


class Side(StrEnum):
    """Which rows an output column of a join is of."""

    LEFT = "left"
    RIGHT = "right"
    BOTH = "both"
    """The left one's, where that is missing the right one's."""


@dataclass(frozen=True, slots=True, eq=False)
class JoinColumn:
    name: str
    side: Side
    left: Expr | None = None
    right: Expr | None = None


@dataclass(frozen=True, slots=True, eq=False)
class Join(Node):
    """Pairs of rows whose keys are equal; missing keys equal each other."""

    left: Node
    right: Node
    kind: JoinKind
    left_keys: tuple[Expr, ...]
    right_keys: tuple[Expr, ...]
    columns: tuple[JoinColumn, ...]


@dataclass(frozen=True, slots=True, eq=False)
class Branch:
    """The rows that one part of a union gives, and its columns in order."""

    rows: Node
    columns: tuple[Expr, ...]


@dataclass(frozen=True, slots=True, eq=False)
class Union(Node):
    """All rows of several others."""

    names: tuple[str, ...]
    branches: tuple[Branch, ...]


@dataclass(frozen=True, slots=True, eq=False)
class Derived(Node):
    """Named expressions over rows, computed once; their order is kept in hidden columns."""

    input: Node
    columns: tuple[tuple[str, Expr], ...]
    order: tuple[tuple[str, bool, bool], ...] = ()
    """Column, ascending, missing values first."""
    elements: str = ""
    """The column that has an element of a list in each row: rows are as many as elements."""


def column(source: Node, name: str, dtype: DType, *, may_nan: bool, may_null: bool) -> Column:
    """A reference to a column of `source`."""
    is_float = dtype.kind is Kind.FLOAT
    return Column(dtype, source, name, is_float and may_nan, may_null)


def scan_columns(source: Scan | Text) -> tuple[Column, ...]:
    """References to all columns of `source`."""
    return tuple(
        column(source, field.name, field.dtype, may_nan=field.may_nan, may_null=field.may_null)
        for field in source.fields
    )


def described(expr: Expr) -> str:
    """For messages: `the string column 'name'`, or `a string column` of one that was computed."""
    if isinstance(expr, Column) and isinstance(expr.source, Scan | Text):
        return f"the {expr.dtype.kind} column {expr.name!r}"
    return f"a {expr.dtype.kind} column"


def input_of(node: Node) -> Node | None:
    """The node whose rows `node` passes on; None for a source."""
    return node.input if isinstance(node, Filter | Sort | Limit) else None


def source_of(node: Node) -> Node:
    """The source that the rows of `node` are of."""
    while (below := input_of(node)) is not None:
        node = below
    return node


def unsorted(node: Node) -> Node:
    """The rows of `node`, whatever order they were put into."""
    while isinstance(node, Sort):
        node = node.input
    return node


def passes_on(node: Node, ancestor: Node) -> bool:
    """Whether the rows of `node` are rows of `ancestor`."""
    below: Node | None = node
    while below is not None:
        if below is ancestor:
            return True
        below = input_of(below)
    return False


def order_of(node: Node, *, declared: bool = True) -> tuple[Key, ...]:
    """The order that the rows of `node` are in, with `declared` also a dataset's own."""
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
    """References to the keys and values of `source`, by name."""
    named: list[tuple[str, Expr]] = [*source.keys, *source.values]
    return {name: column(source, name, expr.dtype, may_nan=expr.may_nan,
                         may_null=expr.may_null) for name, expr in named}  # fmt: skip
