"""Defines the portable query, a syntax tree that can be written in any SQL dialect.

The tree is fully resolved. It uses generated names such as `t0` and `c1`, and all types are known.
`*` and USING have been expanded.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from accel_dask.model.ids import DatasetId
from accel_dask.sql.nodes import ASCENDING, Direction
from accel_dask.sql.types import BOOLEAN, DATE, DOUBLE, TIMESTAMP, TIMESTAMPTZ, VARCHAR, Kind, Type

AGGREGATES: Final = frozenset({"count_star", "count", "sum", "min", "max"})
NARROW_BITS: Final = 63
"""Integers of up to this many bits are computed as BIGINT, and wider ones as decimals."""


@dataclass(frozen=True, slots=True)
class Node:
    """An expression. `write.py` lists the possible values of `op`."""

    op: str
    type: Type
    args: tuple[Node, ...] = ()
    text: str = ""
    """The value of a literal, the name of a column or function, or a time unit such as DAY."""
    size: int = 0
    """The maximum size of the value: in bits for an integer, and in digits for a decimal."""
    is_exact: bool = True
    """Whether all databases compute exactly the same value for this expression.

    For example, this is False for a sum of DOUBLE values, whose rounding errors can differ.
    """
    is_adaptable: bool = False
    """Whether this is an integer literal, which takes the type of the other operand."""
    query: Query | None = None
    """The subquery. The outer columns of an `exists` or `scalar` subquery are in `args`."""
    is_constant: bool = False
    """Whether this is a subquery column that has the same value in every row."""
    numbers: tuple[int, ...] = ()
    """The arguments that must be literals, such as the 3 of `INTERVAL 3 DAY` or of `ntile(3)`."""
    direction: Direction = ASCENDING
    """The direction of a window's `sort_key`."""

    @property
    def is_wide(self) -> bool:
        """Whether this is an integer that fallback engines must compute as a decimal."""
        return self.type.kind is Kind.INTEGER and self.size > NARROW_BITS

    @property
    def digits(self) -> int:
        """The maximum number of decimal digits of an integer or decimal value."""
        return digits_of_bits(self.size) if self.type.kind is Kind.INTEGER else self.size


def is_portable(kind: Type) -> bool:
    """Return whether values of the type `kind` can be sent to a fallback engine."""
    is_signed = kind.is_exact and not kind.is_unsigned
    return is_signed or kind in {BOOLEAN, DOUBLE, VARCHAR, DATE, TIMESTAMP, TIMESTAMPTZ}


def signed(value: Node, op: str) -> Node:
    """Return the node that applies `neg` or `abs` to a number."""
    size = value.size
    if value.type.kind is Kind.INTEGER and size >= NARROW_BITS:
        size += 1  # the minimum integer has no negation of the same width
    return replace(value, op=op, args=(value,), text="", query=None, size=size, is_adaptable=False)


def contains_aggregate(node: Node) -> bool:
    return node.op in AGGREGATES or any(map(contains_aggregate, node.args))


def contains_window(node: Node) -> bool:
    return node.op == "window" or any(map(contains_window, node.args))


def reads_column(node: Node) -> bool:
    """Return whether the value of `node` may differ between rows."""
    is_variable = node.op == "window" or (node.op == "column" and not node.is_constant)
    return is_variable or any(map(reads_column, node.args))


def digits_of_bits(bits: int) -> int:
    return bits * 30103 // 100000 + 1


@dataclass(frozen=True, slots=True)
class Output:
    """A result column."""

    name: str
    type: Type


@dataclass(frozen=True, slots=True)
class ScannedColumn:
    alias: str
    name: str
    """The column's name in the dataset's source. The fallback engine uses the same name."""
    type: Type


@dataclass(frozen=True, slots=True)
class Scan:
    """A scan of a dataset's table at the fallback engine.

    The scan applies the dataset's row filter, so its rows match the dataset's rows in memory.
    """

    alias: str
    dataset: DatasetId
    columns: tuple[ScannedColumn, ...]
    """The columns that the query uses. There is always at least one."""
    row_filter: Node | None


@dataclass(frozen=True, slots=True)
class Derived:
    alias: str
    query: Query


@dataclass(frozen=True, slots=True)
class Join:
    kind: str
    """`INNER`, `LEFT`, `RIGHT`, `FULL` or `CROSS`."""
    relation: Scan | Derived
    on: Node | None


@dataclass(frozen=True, slots=True)
class Item:
    alias: str
    node: Node


@dataclass(frozen=True, slots=True)
class OrderKey:
    node: Node
    is_descending: bool
    nulls_first: bool


@dataclass(frozen=True, slots=True)
class Grouping:
    """The GROUP BY, aggregates and HAVING of a SELECT.

    These clauses are written as a subquery called `alias`. The select list reads from that
    subquery.
    """

    alias: str
    keys: tuple[Item, ...]
    aggregates: tuple[Item, ...]
    having: Node | None


@dataclass(frozen=True, slots=True)
class Block:
    """One SELECT."""

    relation: Scan | Derived
    joins: tuple[Join, ...]
    where: Node | None
    grouping: Grouping | None
    items: tuple[Item, ...]
    outputs: tuple[Output, ...]
    is_distinct: bool = False
    order: tuple[OrderKey, ...] = ()
    limit: int | None = None
    offset: int = 0
    has_windows: bool = False
    """Whether `relation` is the subquery that computes this SELECT's window functions."""

    @property
    def max_rows(self) -> int | None:
        """The maximum number of rows that the query can return, or None if there is no maximum."""
        if self.grouping is not None and not self.grouping.keys:
            return 1 if self.limit is None else min(self.limit, 1)
        return self.limit


@dataclass(frozen=True, slots=True)
class UnionBlock:
    """The union of `branches`. Each branch's columns are cast to the types in `outputs`."""

    branches: tuple[Query, ...]
    outputs: tuple[Output, ...]
    is_distinct: bool
    order: tuple[OrderKey, ...] = ()
    limit: int | None = None
    offset: int = 0

    @property
    def max_rows(self) -> int | None:
        return self.limit


Query = Block | UnionBlock
