"""What a frame or series stands on: rows, and labelled expressions over them. Pure."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from accel_dask.client.lowering import dtypes, nodes
from accel_dask.client.lowering.dtypes import INTERVAL, WITHOUT_ORDER, Kind
from accel_dask.client.lowering.expressions import Column, Expr, Key, call, walk
from accel_dask.client.lowering.nodes import Aggregate, Derived, Filter, Limit, Node, Scan, Sort
from accel_dask.errors import (
    AlignmentError,
    OrderRequired,
    UnknownColumn,
    UnsupportedOperation,
)

MAX_SIZE: Final = 150
"""Nodes of an expression from which on it is computed in a subquery of its own, so that
expressions that use one another several times do not grow without end."""


@dataclass(frozen=True, slots=True, eq=False)
class Item:
    """A column of a frame."""

    label: Hashable
    expr: Expr
    is_group_key: bool = False
    """Whether it is a level of the index of groups: there a missing key stands behind all others
    where levels are laid out or sorted, as if it were the greatest."""


@dataclass(frozen=True, slots=True, eq=False)
class Finish:
    """A last step on the fetched, bounded answer, such as pivoting it."""

    what: str
    """For messages, such as `pivot_table`."""
    apply: Callable[[Any], Any]
    """Takes and gives a pandas frame or series."""


@dataclass(frozen=True, slots=True, eq=False)
class View:
    """Rows and what is shown of them."""

    rows: Node
    columns: tuple[Item, ...]
    index: tuple[Item, ...] = ()
    finish: Finish | None = None
    has_row_level: bool = False
    """Whether pandas has the number of the row as one more level of the index: rows have none
    here, but it counts as a level where levels are dropped."""

    @property
    def items(self) -> tuple[Item, ...]:
        return (*self.index, *self.columns)

    @property
    def labels(self) -> tuple[Hashable, ...]:
        return tuple(item.label for item in self.columns)

    def flat(self) -> View:
        """With its index as the first columns."""
        depth = {len(label) if isinstance(label, tuple) else 1 for label in self.labels}
        levels = depth.pop() if len(depth) == 1 else 1
        taken = [
            Item((item.label, *[""] * (levels - 1)) if levels > 1 else item.label, item.expr)
            for item in self.index
        ]
        return replace(self, columns=(*taken, *self.columns), index=())

    def find(self, label: object) -> Item | None:
        if type(label).__hash__ is None or isinstance(label, slice):
            raise UnsupportedOperation(
                f"a {type(label).__name__} in place of a column label is not supported; assign the "
                "values to a column first, and pass its label"
            )
        return next((item for item in self.columns if item.label == label), None)

    def find_in_index(self, label: Hashable) -> Item | None:
        return next((item for item in self.index if item.label == label), None)

    def get(self, label: Hashable) -> Item:
        """The column `label`.

        Raises:
            UnknownColumn: there is none; similar ones are named.
        """
        item = self.find(label)
        if item is None:
            raise UnknownColumn(self.lacks(label))
        return item

    def lacks(self, label: Hashable) -> str:
        """That there is no column `label`; and what to do if its dataset got it since."""
        told, source = unknown_column(label, self.labels), nodes.source_of(self.rows)
        if not isinstance(source, Scan) or "did you mean" in told:
            return told
        return f"{told}. Is it new? session.table({source.table!r}) has those of now"

    def with_columns(self, columns: Iterable[Item]) -> View:
        return replace(self, columns=tuple(columns))

    def with_column(self, label: Hashable, expr: Expr) -> View:
        """With `label` replaced in its place, or added at the end."""
        item = Item(label, expr)
        if self.find(label) is None:
            made = self.with_columns((*self.columns, item))
        else:
            made = self.with_columns(item if c.label == label else c for c in self.columns)
        return settled(made) if expr.size > MAX_SIZE else made

    def filtered(self, predicate: Expr) -> View:
        return replace(self, rows=Filter(self.rows, predicate))

    def sorted(self, keys: Sequence[Key]) -> View:
        return replace(self, rows=Sort(self.rows, tuple(keys)))

    def limited(self, count: int | None, offset: int = 0) -> View:
        return replace(self, rows=Limit(self.rows, count, offset))

    def ordered(self, what: str) -> View:
        """With its order, if it is a dataset's own, made explicit.

        Raises:
            OrderRequired: it has none.
        """
        required_order(self.rows, what)
        return self.with_ties_ordered()

    def with_ties_ordered(self) -> View:
        """With its dataset's own order, if it has one, made explicit behind all others: so that
        what is chosen of ties is the same each time, and as pandas would choose."""
        keys, explicit = nodes.order_of(self.rows), nodes.order_of(self.rows, declared=False)
        known = {_column_of(key) for key in explicit}
        if all(_column_of(key) in known for key in keys[len(explicit) :]):
            return self
        return self.sorted(keys)


def _column_of(key: Key) -> object:
    expr = key.expr
    return (expr.source, expr.name) if isinstance(expr, Column) else expr


def required_order(rows: Node, what: str) -> tuple[Key, ...]:
    """The order of `rows`.

    Raises:
        OrderRequired: they have none.
    """
    keys = nodes.order_of(rows)
    if not keys:
        raise OrderRequired(
            f"{what} depends on the order of rows, and these have none: call "
            ".sort_values(...) first, or declare the dataset's sort_by"
        )
    return keys


def settled(view: View) -> View:
    """The same view with every column computed once, in a subquery."""
    order = [(key.expr, key.is_ascending, key.nulls_first) for key in nodes.order_of(view.rows)]
    return _derived(view, [item.expr for item in view.items], order)


def _derived(
    view: View, exprs: Sequence[Expr], order: Sequence[tuple[Expr, bool, bool]], elements: str = ""
) -> View:
    """`view` with `exprs` in place of its own, computed in a subquery."""
    columns = [(f"{i}", expr) for i, expr in enumerate(exprs)]
    columns += [(f"order{i}", expr) for i, (expr, _, _) in enumerate(order)]
    names = tuple((f"order{i}", ascending, first) for i, (_, ascending, first) in enumerate(order))
    source = Derived(view.rows, tuple(columns), names, elements)
    items = [
        replace(item, expr=nodes.derived_column(source, f"{i}"))
        for i, item in enumerate(view.items)
    ]
    # The explicit order of the rows goes on; a dataset's own stays what it was: implied.
    count = len(view.index)
    made = replace(view, rows=source, columns=tuple(items[count:]), index=tuple(items[:count]))
    if nodes.order_of(view.rows, declared=False):
        return made.sorted(nodes.order_of(source))
    return made


def meeting(rows: Node, other: Node, expr: Expr) -> Node | None:
    """The rows over which `expr`, a value of each row of `other`, stands beside values of `rows`,
    in the order of `rows`; None: they are not the same rows."""
    if other is rows or nodes.passes_on(rows, other) or not walk_columns(expr):
        return rows
    below: Node | None = other
    while isinstance(below, Sort):
        below = below.input
        if below is rows:
            # `df["x"] = df.sort_values("t").y.shift()`: pandas puts values back by index.
            order = nodes.order_of(rows, declared=False)
            return Sort(other, order) if order else other
    return None


def are_other_groups(one: View, other: View) -> bool:
    """Whether both are groups, each with its keys as the index, that were made apart."""
    sources = [nodes.source_of(view.rows) for view in (one, other)]
    return (
        sources[0] is not sources[1]
        and len(one.index) == len(other.index)
        and all(map(_is_by_key, (one, other), sources))
    )


def _is_by_key(view: View, source: Node) -> bool:
    """Whether no two rows have the same labels."""
    if not isinstance(source, Aggregate) or not view.index:
        return False
    labels = {
        item.expr.name
        for item in view.index
        if isinstance(item.expr, Column) and item.expr.source is source
    }
    return labels == {name for name, _ in source.keys}


def walk_columns(expr: Expr) -> bool:
    """Whether any column is in `expr`."""
    return any(isinstance(node, Column) for node in walk(expr))


def not_aligned(what: str) -> AlignmentError:
    return AlignmentError(
        f"{what}: the two are not of the same rows. pandas would align them by index; here rows "
        "have no index. Filter or sort after combining them, use merge on a key, or for values of "
        "whole groups groupby(...).transform(...)"
    )


def unknown_column(label: Hashable, labels: Sequence[Hashable]) -> str:
    """`no column 'dely'; did you mean 'delay'?`"""
    known = [str(name) for name in labels]
    close = difflib.get_close_matches(str(label), known, n=3, cutoff=0.6)
    if not close:
        low = {name.lower(): name for name in known}
        close = [low[str(label).lower()]] if str(label).lower() in low else []
    if close:
        hint = f"did you mean {' or '.join(repr(name) for name in close)}?"
    else:
        hint = f"columns: {', '.join(repr(label) for label in known[:20])}"
    return f"no column {label!r}; {hint}"


def refuse_finished(view: View, what: str) -> None:
    """Raise if `view` is finished on the client, so that nothing can follow in SQL."""
    if view.finish is not None:
        raise refused_after(view.finish.what, what)


def refused_after(finish: str, what: str) -> UnsupportedOperation:
    return UnsupportedOperation(
        f"{what} after {finish}, whose last step is made on the fetched answer: call .compute() "
        "on it first, and go on with what it gives"
    )


def key_expr(expr: Expr, what: str) -> Expr:
    """Checks that `expr` can be grouped, joined or sorted by."""
    kind = expr.dtype.kind
    if expr.dtype == INTERVAL:
        if what == "sort":
            return expr
        raise UnsupportedOperation(
            f"{what} by an interval is not supported; select its seconds with epoch(c) in "
            "session.sql(...)"
        )
    if kind in WITHOUT_ORDER:
        as_text = "c::VARCHAR AS c_text in the query of session.sql(...)"
        advice = {
            Kind.STRUCT: 'take a field, .struct.field("name")',
            Kind.LIST: "take an element, .list[0], or have a row for each with .explode()",
        }.get(kind, f"have it as a text first, with {as_text}")
        raise UnsupportedOperation(f"{what} by a {kind} column is not served; {advice}")
    return expr


def exploded(view: View, item: Item) -> View:
    """With a row for each element of the lists in the column `item`, and one for lists that are
    empty or missing, in the order of the rows and of the elements."""
    exprs, of_lists = [one.expr for one in view.items], view.items.index(item)
    element = dtypes.of_arrow(item.expr.dtype.arrow.value_type)
    exprs[of_lists] = call("elements", element, item.expr)
    order = [(key.expr, key.is_ascending, key.nulls_first) for key in nodes.order_of(view.rows)]
    if order:
        order.append((call("places", dtypes.INT, item.expr), True, False))
    return _derived(view, exprs, order, f"{of_lists}")
