"""The immutable state of a frame or series, which consists of rows and labeled expressions."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass, replace
from numbers import Integral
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
"""The maximum number of nodes in a column's expression.

A larger expression is moved into a subquery. Without this limit, repeating `df["a"] = df.a + df.a`
would double the SQL each time.
"""


@dataclass(frozen=True, slots=True, eq=False)
class Item:
    """A column or index level of a frame."""

    label: Hashable
    expr: Expr
    is_group_key: bool = False
    """Whether this index level is a grouping key. If so, its missing values sort last."""


@dataclass(frozen=True, slots=True, eq=False)
class Finish:
    """A step that pandas applies to the fetched result, such as a pivot."""

    what: str
    """The step's name for use in error messages, such as `pivot_table`."""
    apply: Callable[[Any], Any]
    """The function to apply. It takes a pandas frame and returns a pandas frame or series."""


@dataclass(frozen=True, slots=True, eq=False)
class View:
    """The state of a frame or series: its rows, its columns and its index."""

    rows: Node
    columns: tuple[Item, ...]
    index: tuple[Item, ...] = ()
    finish: Finish | None = None
    has_row_level: bool = False
    """Whether pandas' version of this result has the row numbers as an extra index level.

    An example is the result of `groupby(...).rolling(...)`. Lazy frames omit that level, but
    methods such as `droplevel` must number the levels as if it were there.
    """

    @property
    def items(self) -> tuple[Item, ...]:
        return (*self.index, *self.columns)

    @property
    def labels(self) -> tuple[Hashable, ...]:
        return tuple(item.label for item in self.columns)

    def flat(self) -> View:
        """Return the view with its index moved to the first columns."""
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
                f"An object of type {type(label).__name__} cannot be used as a column label. "
                "Assign the values to a column first, and pass that column's label."
            )
        return next((item for item in self.columns if item.label == label), None)

    def find_in_index(self, label: Hashable) -> Item | None:
        return next((item for item in self.index if item.label == label), None)

    def get(self, label: Hashable) -> Item:
        """Return the column `label`.

        Raises:
            UnknownColumn: If there is no such column. The message suggests similar names.
        """
        item = self.find(label)
        if item is None:
            raise UnknownColumn(self.missing_column_message(label))
        return item

    def get_all(self, label: Hashable) -> list[Item]:
        """Return all columns that have the label `label`. See `get` for the error."""
        found = self.get(label).label
        return [item for item in self.columns if item.label == found]

    def missing_column_message(self, label: Hashable) -> str:
        """Return the error message for the unknown column `label`.

        The message can include a hint about recently added columns.
        """
        message, source = unknown_column(label, self.labels), nodes.source_of(self.rows)
        if not isinstance(source, Scan) or "Did you mean" in message:
            return message
        return (
            f"{message} If the column was added recently, call session.table({source.table!r}) "
            "again."
        )

    def with_columns(self, columns: Iterable[Item]) -> View:
        return replace(self, columns=tuple(columns))

    def with_column(self, label: Hashable, expr: Expr) -> View:
        """Return a view with the column `label` set to `expr`. A new column is added last."""
        item = Item(label, expr)
        if self.find(label) is None:
            result = self.with_columns((*self.columns, item))
        else:
            result = self.with_columns(item if c.label == label else c for c in self.columns)
        return materialized(result) if expr.size > MAX_SIZE else result

    def filtered(self, predicate: Expr) -> View:
        return replace(self, rows=Filter(self.rows, predicate))

    def sorted(self, keys: Sequence[Key]) -> View:
        return replace(self, rows=Sort(self.rows, tuple(keys)))

    def limited(self, count: int | None, offset: int = 0) -> View:
        return replace(self, rows=Limit(self.rows, count, offset))

    def ordered(self, what: str) -> View:
        """Return the view with a defined row order.

        The rows are sorted by any explicit sort keys, and then by the dataset's `sort_by` columns.
        The `what` argument names the operation in the error message.

        Raises:
            OrderRequired: If the rows are unordered.
        """
        required_order(self.rows, what)
        return self.with_ties_ordered()

    def with_ties_ordered(self) -> View:
        """Return the view with the dataset's `sort_by` columns added as the last sort keys.

        This resolves ties deterministically and in the same way as pandas.
        """
        keys, explicit = nodes.order_of(self.rows), nodes.order_of(self.rows, declared=False)
        known = {_column_of(key.expr) for key in explicit}
        if all(_column_of(key.expr) in known for key in keys[len(explicit) :]):
            return self
        return self.sorted(keys)

    def fully_ordered(self) -> View:
        """Return the view with its ties ordered by all columns, including unselected ones.

        Two views of the same rows thus get the same order, even if they select different columns.
        """
        exprs = [*nodes.identifying_columns(self.rows), *(item.expr for item in self.items)]
        ties = [Key(expr) for expr in exprs if expr.dtype.kind not in WITHOUT_ORDER]
        keys = [*nodes.order_of(self.rows), *ties]
        return self.sorted(keys) if keys else self


def is_positional(key: slice) -> bool:
    """Return whether the bounds of `key` are row positions rather than labels."""
    return all(one is None or isinstance(one, Integral) for one in (key.start, key.stop))


def _column_of(expr: Expr) -> object:
    return (expr.source, expr.name) if isinstance(expr, Column) else expr


def required_order(rows: Node, what: str) -> tuple[Key, ...]:
    """Return the sort keys of `rows`.

    Raises:
        OrderRequired: If the rows are unordered.
    """
    keys = nodes.order_of(rows)
    if not keys:
        raise OrderRequired(
            f"The result of {what} depends on row order, but these rows are unordered. Call "
            ".sort_values(...) first, or declare sort_by on the dataset."
        )
    return keys


def materialized(view: View) -> View:
    """Return an equivalent view in which a subquery computes each column once."""
    order = [(key.expr, key.is_ascending, key.nulls_first) for key in nodes.order_of(view.rows)]
    return _derived(view, [item.expr for item in view.items], order)


def _derived(
    view: View, exprs: Sequence[Expr], order: Sequence[tuple[Expr, bool, bool]], elements: str = ""
) -> View:
    """Compute `exprs` in a subquery, and return a copy of `view` that reads from the subquery."""
    columns = [(f"{i}", expr) for i, expr in enumerate(exprs)]
    columns += [(f"order{i}", expr) for i, (expr, _, _) in enumerate(order)]
    names = tuple((f"order{i}", ascending, first) for i, (_, ascending, first) in enumerate(order))
    source = Derived(view.rows, tuple(columns), names, elements)
    items = [
        replace(item, expr=nodes.derived_column(source, f"{i}"))
        for i, item in enumerate(view.items)
    ]
    # Keep the distinction between an order from `sort_values` and the dataset's declared order.
    count = len(view.index)
    result = replace(view, rows=source, columns=tuple(items[count:]), index=tuple(items[:count]))
    if nodes.order_of(view.rows, declared=False):
        return result.sorted(nodes.order_of(source))
    return result


def common_rows(rows: Node, other: Node, expr: Expr) -> Node | None:
    """Return a node from which both `expr` and the columns of `rows` can be read.

    `expr` is an expression over the node `other`. The returned node has the same rows and sort keys
    as `rows`. Return None if the rows of `rows` cannot be matched with those of `other`.
    """
    if other is rows or nodes.passes_through(rows, other) or not has_columns(expr):
        return rows
    below: Node | None = other
    while isinstance(below, Sort):
        below = below.input
        if below is rows:
            # `other` is `rows` in another order, as in `df["x"] = df.sort_values("t").y.shift()`.
            # pandas assigns each value to its original row.
            order = nodes.order_of(rows, declared=False)
            return Sort(other, order) if order else other
    return None


def aligned_rows(view: View, series: View) -> Node | None:
    """Return the `common_rows` of `view` and `series`, or None if their indexes differ.

    pandas matches rows by label. With different indexes, it would combine different source rows.
    """
    expr = series.columns[0].expr
    if has_columns(expr) and not have_same_index(view, series):
        return None
    return common_rows(view.rows, series.rows, expr)


def have_same_index(one: View, other: View) -> bool:
    """Return whether each row has the same label in two views of the same rows."""
    return [_column_of(item.expr) for item in one.index] == [
        _column_of(item.expr) for item in other.index
    ]


def are_separate_groupings(one: View, other: View) -> bool:
    """Return whether the two views are separate aggregations, each indexed by its group keys."""
    sources = [nodes.source_of(view.rows) for view in (one, other)]
    return (
        sources[0] is not sources[1]
        and len(one.index) == len(other.index)
        and all(map(_is_by_key, (one, other), sources))
    )


def _is_by_key(view: View, source: Node) -> bool:
    """Return whether the index consists of all group keys, and is therefore unique."""
    if not isinstance(source, Aggregate) or not view.index:
        return False
    labels = {
        item.expr.name
        for item in view.index
        if isinstance(item.expr, Column) and item.expr.source is source
    }
    return labels == {name for name, _ in source.keys}


def has_columns(expr: Expr) -> bool:
    """Return whether `expr` refers to any column."""
    return any(isinstance(node, Column) for node in walk(expr))


def not_aligned(what: str) -> AlignmentError:
    return AlignmentError(
        f"The operands of {what} do not come from the same rows. Unlike pandas, the client "
        "cannot align them by row number. Combine the columns before you filter or sort, or "
        "merge on a key. For per-group values, use groupby(...).transform(...)."
    )


def unknown_column(label: Hashable, labels: Sequence[Hashable]) -> str:
    """Return a message such as `There is no column 'dely'. Did you mean 'delay'?`."""
    known = [str(name) for name in labels]
    close = difflib.get_close_matches(str(label), known, n=3, cutoff=0.6)
    if not close:
        low = {name.lower(): name for name in known}
        close = [low[str(label).lower()]] if str(label).lower() in low else []
    if close:
        hint = f"Did you mean {' or '.join(repr(name) for name in close)}?"
    else:
        hint = (
            "The columns are "
            f"{', '.join(repr(label) for label in known[:20])}{', ...' * (len(known) > 20)}."
        )
    return f"There is no column {label!r}. {hint}"


def refuse_finished(view: View, what: str) -> None:
    """Raise an error if `view` ends with a step that runs in pandas.

    No SQL operation can follow such a step. `what` names the attempted operation in the error
    message.
    """
    if view.finish is not None:
        raise refused_after(view.finish.what, what)


def refused_after(finish: str, what: str) -> UnsupportedOperation:
    return UnsupportedOperation(
        f"The result of {finish} does not support {what}, because its last step runs in pandas "
        "after the query. Call .compute() first and continue in pandas."
    )


def key_expr(expr: Expr, what: str) -> Expr:
    """Return `expr` after checking that it can be a grouping, join or sort key."""
    kind = expr.dtype.kind
    if expr.dtype == INTERVAL:
        if what == "sort":
            return expr
        raise UnsupportedOperation(
            f"An interval column cannot be used as a key for {what}. Convert it to seconds first: "
            "in session.sql(...), select epoch(c), where c is the column."
        )
    if kind in WITHOUT_ORDER:
        as_text = "c::VARCHAR AS c_text in session.sql(...)"
        advice = {
            Kind.STRUCT: 'Select a field with .struct.field("name").',
            Kind.LIST: "Select an element with .list[0], or use .explode() to get one row per "
            "element.",
        }.get(kind, f"Convert it to a string first, with {as_text}.")
        raise UnsupportedOperation(
            f"A column of type {kind} cannot be used as a key for {what}. {advice}"
        )
    return expr


def exploded(view: View, item: Item) -> View:
    """Expand the list column `item` into one row per element, and return the new view.

    The order is preserved. An empty or missing list gives one row.
    """
    exprs, list_position = [one.expr for one in view.items], view.items.index(item)
    element = dtypes.of_arrow(item.expr.dtype.arrow.value_type)
    exprs[list_position] = call("elements", element, item.expr)
    order = [(key.expr, key.is_ascending, key.nulls_first) for key in nodes.order_of(view.rows)]
    if order:
        order.append((call("places", dtypes.INT, item.expr), True, False))
    return _derived(view, exprs, order, f"{list_position}")
