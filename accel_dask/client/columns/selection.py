"""Selection of rows and columns by mask, label, position or dtype."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, KeysView
from typing import TYPE_CHECKING, Any

from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.frames.series import Series
from accel_dask.client.lowering import dtypes, nodes
from accel_dask.client.lowering.appearance import ordered_by_appearance
from accel_dask.client.lowering.expressions import Expr, Key, call, literal
from accel_dask.client.lowering.nodes import Aggregate, aggregate_columns
from accel_dask.client.lowering.view import Item, View, key_expr, required_order
from accel_dask.client.lowering.windows import Over, reversed_keys
from accel_dask.client.results.materialize import expected_dtype, labels_index
from accel_dask.client.unsupported import refuse
from accel_dask.errors import UnknownColumn

if TYPE_CHECKING:
    from accel_dask.client.session import Session


def first_rows(view: View, n: int) -> View:
    """Return the first `n` rows, or all but the last `-n` rows if `n` is negative."""
    if n >= 0:
        return view.with_ties_ordered().limited(int(n))
    return _without_last(view, -n, required_order(view.rows, f"head({n})"))


def last_rows(view: View, n: int) -> View:
    """Return the last `n` rows, or all but the first `-n` rows if `n` is negative."""
    view = view.ordered("tail")
    keys = nodes.order_of(view.rows)
    if n >= 0:
        return view.sorted(reversed_keys(keys)).limited(int(n)).sorted(keys)
    return _without_last(view, -n, reversed_keys(keys))


def _without_last(view: View, n: int, keys: tuple[Key, ...]) -> View:
    from_end = Over(view.rows).window("row_number", dtypes.INT, order=reversed_keys(keys))
    return view.filtered(call("gt", dtypes.BOOL, from_end, literal(int(n)))).ordered("head")


def sliced(view: View, key: slice) -> View:
    """Return the rows `[start:stop]`.

    Raises:
        UnsupportedOperation: If the slice has a step.
        OrderRequired: If the slice skips rows and the rows are unordered.
    """
    start, stop = int(key.start or 0), None if key.stop is None else int(key.stop)
    if key.step not in {None, 1}:
        raise refuse(
            "Slicing rows with a step",
            "Omit the step. To reverse the order, use sort_values(). To skip rows, filter by a "
            "condition.",
        )
    if (start or stop is not None) and nodes.order_of(view.rows):
        view = view.fully_ordered()  # Otherwise, two adjacent slices could share tied rows.
    if start < 0:
        if stop is not None:
            raise refuse(
                "Slicing rows with both a negative start and a stop, as in df[-5:-2],",
                "Use tail(n).head(m).",
            )
        return last_rows(view, -start)
    if stop is None:
        return last_rows(view, -start) if start else view
    if stop < 0:
        return first_rows(sliced(view, slice(start, None)), stop)
    if not start:
        return first_rows(view, stop)
    return view.ordered("a slice").limited(max(stop - start, 0), start)


def present(view: View, how: str, subset: Any) -> View:
    """Implement `dropna` for the columns in `subset`.

    With `how="any"`, drop a row if any of these values is missing. Otherwise, drop it only if all
    of them are missing.
    """
    tests = [call("notna", dtypes.BOOL, item.expr) for item in subset_of(view, subset)]
    if not tests:
        return view
    result = tests[0]
    for test in tests[1:]:
        result = call("and" if how == "any" else "or", dtypes.BOOL, result, test)
    return view.filtered(result)


def distinct(view: View, subset: Any, keep: Any) -> View:
    """Implement `DataFrame.drop_duplicates`.

    Raises:
        OrderRequired: If the result depends on row order and the rows are unordered.
    """
    if subset is None and keep in {"first", "last"} and not view.index:
        names = [f"{i}:{item.label}" for i, item in enumerate(view.columns)]
        keys = [key_expr(item.expr, "drop_duplicates") for item in view.columns]
        keyed = Aggregate(view.rows, tuple(zip(names, keys, strict=True)), ())
        source, order = ordered_by_appearance(keyed) if keep == "first" else (keyed, ())
        found = aggregate_columns(source)
        labels = zip(names, view.labels, strict=True)
        result = View(source, tuple(Item(label, found[name]) for name, label in labels))
        return result.sorted(order) if order else result
    over = Over(view.rows, tuple(item.expr for item in subset_of(view, subset)))
    if keep is False:
        alike: Expr = over.window("size", dtypes.INT)
        return view.filtered(call("eq", dtypes.BOOL, alike, literal(1)))
    order = over.order("drop_duplicates with a subset")
    order = order if keep == "first" else reversed_keys(order)
    number = over.window("row_number", dtypes.INT, order=order)
    return view.filtered(call("eq", dtypes.BOOL, number, literal(1)))


def duplicated(session: Session, view: View, exprs: list[Expr], keep: Any) -> Series:
    """Return a boolean series that marks duplicate rows. Rows are compared by `exprs`.

    Raises:
        OrderRequired: If the result depends on row order and the rows are unordered.
    """
    over = Over(view.rows, tuple(key_expr(expr, "duplicated") for expr in exprs))
    if keep is False:
        number: Expr = over.window("size", dtypes.INT)
    else:
        order = over.order("duplicated() with keep='first' or keep='last'")
        order = order if keep == "first" else reversed_keys(order)
        number = over.window("row_number", dtypes.INT, order=order)
    result = call("gt", dtypes.BOOL, number, literal(1))
    return Series._of(session, view.rows, None, result, view.index)


def row_count(n: Any, what: str) -> int:
    if n < 0:
        raise refuse(f"Calling {what}({n}) with a negative row count", "Pass a count of 0 or more.")
    return int(n)


def column_labels(view: View, key: Any) -> Any:
    """Convert a slice or a mask in `.loc[:, key]` to column labels.

    Any other key is returned unchanged.

    Raises:
        UnknownColumn: If a bound of the slice is not a column.
    """
    if isinstance(key, Lazy):
        raise refuse("Selecting columns with a lazy series", "Pass a list of labels.")
    if not isinstance(key, slice) and not is_mask(key):
        return key
    import pandas as pd

    places = pd.Series(range(len(view.labels)), labels_index(view.labels))
    try:
        return [view.labels[place] for place in places.loc[key]]
    except KeyError as error:
        raise UnknownColumn(view.missing_column_message(error.args[0])) from error


def is_mask(key: Any) -> bool:
    """Return whether `key` is a sequence of booleans, which pandas reads as a mask, not labels."""
    if isinstance(key, list):
        return bool(key) and all(isinstance(dtypes.plain(one), bool) for one in key)
    return getattr(key, "ndim", 0) > 0 and str(getattr(key, "dtype", "")) in {"bool", "boolean"}


def subset_of(view: View, subset: Any) -> list[Item]:
    """Return the columns that `subset` names, or all columns if `subset` is None."""
    if subset is None:
        return list(view.columns)
    is_one = isinstance(subset, str) or not isinstance(subset, Iterable)
    if is_one or (isinstance(subset, tuple) and view.find(subset) is not None):
        return [view.get(subset)]
    return [view.get(label) for label in subset]


def columns_under(view: View, key: Any) -> list[Item]:
    """Return the columns that `df[key]` selects when the column labels are tuples.

    For example, the key `"a"` selects the column `("a", "sum")` and drops `"a"` from its label.
    """
    if isinstance(key, tuple) or view.find(key) is not None:
        return []
    columns = [
        column
        for column in view.columns
        if isinstance(column.label, tuple) and column.label[0] == key
    ]
    labels = [one.label[1:] for one in columns if isinstance(one.label, tuple)]
    return [
        Item(label if len(label) > 1 else label[0], one.expr)
        for label, one in zip(labels, columns, strict=True)
    ]


def labels_in(key: Any) -> Any:
    """Convert an array or index of labels to a list, and return any other key unchanged.

    Raises:
        UnsupportedOperation: If `key` is an in-memory list or array of booleans.
    """
    if is_mask(key):
        raise refuse(
            "Filtering by a local list or array of booleans",
            "Filter by a condition on the frame's columns, such as df[df.a > 0].",
        )
    is_array = hasattr(key, "__array__") and getattr(key, "ndim", 0) > 0
    return list(key) if is_array or isinstance(key, range | Iterator | KeysView) else key


def of_dtypes(view: View, include: Any, exclude: Any) -> list[Item]:
    """Return the columns that pandas' `select_dtypes` selects."""
    import pandas as pd

    empty = pd.DataFrame(
        {
            place: pd.Series(dtype=expected_dtype(item.expr))
            for place, item in enumerate(view.columns)
        }
    )
    return [view.columns[place] for place in empty.select_dtypes(include, exclude).columns]
