"""The base class of frames and series. It runs their queries and converts the results."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from copy import copy
from typing import TYPE_CHECKING, Any, Self

import pyarrow as pa

from accel_dask.client.dask.collection import DaskCollection
from accel_dask.client.hashing import Cacheable
from accel_dask.client.lowering.aggregates import count_rows
from accel_dask.client.lowering.expressions import Expr
from accel_dask.client.lowering.nodes import Node, source_of
from accel_dask.client.lowering.rows import Compiled, compile_rows
from accel_dask.client.lowering.view import View, refuse_finished
from accel_dask.client.results.arrow_forms import as_arrow
from accel_dask.errors import UnsupportedOperation

if TYPE_CHECKING:
    from accel_dask.client.session import Session


class Lazy(DaskCollection, Cacheable):
    """The base class of lazy frames and series. Each runs one query when its result is needed."""

    _is_series = False

    def __new__(cls, session: Session | None = None, view: View | None = None, **_: Any) -> Any:
        """Create the object. Return a `Finished` if the last steps of `view` run in pandas."""
        if session is None or view is None or view.finish is None:
            return object.__new__(cls)
        from accel_dask.client.frames.finished import finished

        return finished(session, view, is_series=cls._is_series)

    def __init__(self, session: Session, view: View | None = None, **_: Any) -> None:
        if view is None:
            raise UnsupportedOperation(
                f"A lazy {type(self).__name__} cannot be created from local values. Create a "
                "pandas object instead. You can pass small pandas objects to merge(), concat() "
                "and map()."
            )
        self._session = session
        self._max_rows: int | None = None
        self._fetched: tuple[View, int, pa.Table] | None = None
        # Set this last. Once `_view` exists, `__setattr__` treats attribute names as column names.
        self._view = view

    def _repr_html_(self) -> str:
        from accel_dask.client.display import preview_html

        return preview_html(self)

    # Inspecting the query

    @property
    def sql(self) -> str:
        """The SQL query that `compute()` would send. Reading this property runs no query.

        Examples:
            >>> session.table("orders").city.sql
            'SELECT t0."city" FROM "orders" AS t0 LIMIT 10001'
        """
        return self._compiled().sql

    def explain(self) -> str:
        """Describe the query: its SQL, the columns it reads, its row limit and its plan.

        Examples:
            >>> print(session.table("orders").city.explain())  # doctest: +ELLIPSIS
            SQL      SELECT t0."city" FROM "orders" AS t0 LIMIT 10001
            reads    orders.city
            bound    at most 10,000 rows (more is an error)
            ...
        """
        return self._session.explain(self._compiled(), self._cap())

    def limit_rows(self, count: int) -> Self:
        """Return a copy that uses `count` as its row limit instead of `options.max_rows`.

        A larger result raises `ResultTooLarge` and is never truncated. Use `head` to truncate.

        Examples:
            >>> len(orders.limit_rows(100_000).compute())
            5
        """
        if count < 1:
            raise UnsupportedOperation(
                f"limit_rows({count}) is not supported. Pass a count of at least 1."
            )
        result = self._like(self._view)
        result._max_rows = count
        return result

    def _cap(self) -> int:
        return self._max_rows or self._session.options.max_rows

    def _check_unchanged(self) -> None:
        """Raise an error if the user has modified an attribute such as `columns` in place."""

    def _compiled(self) -> Compiled:
        self._check_unchanged()
        columns = [(_name(item.label), item.expr) for item in self._view.items]
        if not columns:
            raise UnsupportedOperation(
                "A frame without columns cannot be computed. Select at least one column."
            )
        return compile_rows(self._view.rows, columns, self._cap())

    # Running the query

    def compute(self, *, dtype_backend: str = "numpy") -> Any:
        """Run the query and return the result as a pandas DataFrame or Series.

        The result's `attrs["accel"]` records which epochs were read and where the query ran.

        Args:
            dtype_backend: `"numpy"`, `"numpy_nullable"` or `"pyarrow"`.

        Raises:
            ResultTooLarge: If the result has more than `options.max_rows` rows.
            AccelError: If the gateway rejects the query or the query fails.

        Examples:
            >>> orders[orders.city == "Rome"].compute()
               id  city  amount              placed
            0   2  Rome    25.0 2025-01-31 18:40:30
            1   4  Rome    40.0 2025-02-01 12:00:00
        """
        from accel_dask.client.results.materialize import to_pandas

        table, provenance = self._fetch()
        return to_pandas(
            table, self._view, dtype_backend=dtype_backend, is_series=self._is_series,
            provenance=provenance,
        )  # fmt: skip

    def to_pandas(self, *, dtype_backend: str = "numpy") -> Any:
        """Run the query and return a pandas object. This is an alias of `compute`.

        Examples:
            >>> orders.amount.head(3).to_pandas(dtype_backend="numpy_nullable")
            0    10.0
            1    25.0
            2    <NA>
            Name: amount, dtype: Float64
        """
        return self.compute(dtype_backend=dtype_backend)

    def to_arrow(self) -> pa.Table:
        """Run the query and return an Arrow table. Index levels become the first columns.

        Examples:
            >>> orders.groupby("city").amount.sum().to_arrow().to_pydict()
            {'city': ['Oslo', 'Rome'], 'amount': [25.0, 65.0]}
        """
        if self._view.finish is not None:
            return table_of(self.compute(), self._view.finish.what)
        table, _ = self._fetch()
        return as_arrow(table, [item.expr.dtype for item in self._view.items])

    def to_polars(self) -> Any:
        """Run the query and return a Polars DataFrame. Polars must be installed.

        Examples:
            >>> orders.groupby("city").amount.sum().to_polars().rows()
            [('Oslo', 25.0), ('Rome', 65.0)]
        """
        try:
            import polars as pl
        except ImportError as error:
            raise UnsupportedOperation(
                "to_polars requires Polars. Install it with: pip install polars"
            ) from error
        return pl.from_arrow(self.to_arrow())

    def to_pandas_batches(self, *, dtype_backend: str = "numpy") -> Iterator[Any]:
        """Run the query, and yield each batch of rows as a pandas object when it arrives.

        The row limit applies to the total of all batches.

        Examples:
            >>> sum(len(batch) for batch in orders.to_pandas_batches())
            5
        """
        from accel_dask.client.results.materialize import to_pandas

        refuse_finished(self._view, "to_pandas_batches")
        for table, provenance in self._session.stream(self._compiled(), self._cap()):
            yield to_pandas(
                table, self._view, dtype_backend=dtype_backend, is_series=self._is_series,
                provenance=provenance,
            )  # fmt: skip

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """Export the result as an Arrow stream. Only the first call runs the query."""
        view = self._view
        if self._fetched is None or self._fetched[0] is not view:
            self._fetched = (view, 0, self.to_arrow())
        return self._fetched[2].__arrow_c_stream__(requested_schema)

    def _fetch(self) -> tuple[pa.Table, Any]:
        compiled = self._compiled()
        table, provenance = self._session.fetch(compiled, self._cap())
        return table.rename_columns(_labels(self._view)), provenance

    def __len__(self) -> int:
        return int(self._scalar(count_rows()))

    @property
    def empty(self) -> bool:
        """Whether there are no rows. Reading this property runs a query.

        Examples:
            >>> orders[orders.amount > 100].empty
            True
        """
        return not self._view.columns or len(self) == 0

    @property
    def plot(self) -> Any:
        """The pandas plotting accessor of the result. Reading this property runs the query.

        Examples:
            >>> axes = orders.groupby("city").amount.sum().plot.bar()
            >>> axes.get_xlabel()
            'city'
        """
        return self.compute().plot

    def pipe(self, func: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Return `func(self, *args, **kwargs)`.

        Examples:
            >>> orders.pipe(lambda df, limit: df[df.amount > limit], 30).compute()
               id  city  amount              placed
            0   4  Rome    40.0 2025-02-01 12:00:00
        """
        return piped(copy(self), func, args, kwargs)  # pandas also passes a copy.

    def __copy__(self) -> Self:
        return self._like(self._view)

    def __deepcopy__(self, _memo: object) -> Self:
        """Return a copy of the frame that shares the original's session."""
        return self._like(self._view)

    # Helpers for subclasses

    def _replace_with(self, other: Lazy) -> None:
        """Turn this object into a copy of `other`. Assignments use this method."""
        for name in [name for name in vars(self) if name.startswith("_")]:
            del vars(self)[name]
        vars(self).update(vars(other))

    def _update(self, operator: str, other: Any) -> Self:
        """Apply an in-place operator such as `+=` by modifying this object."""
        result = getattr(self, f"__{operator}__")(other)
        if source_of(result._view.rows) is not source_of(self._view.rows):
            raise UnsupportedOperation(
                "An in-place operator cannot combine the results of two separate groupby "
                "aggregations. Write a = a + b instead of a += b."
            )
        self._replace_with(result.rename(self._view.labels[0]) if self._is_series else result)
        return self

    def _like(self, view: View) -> Self:
        self._check_unchanged()
        result = type(self)(self._session, view)
        result._max_rows = self._max_rows
        return result

    def _sql_view(self, what: str) -> View:
        """Return the object's `View`, after checking that SQL operations can still be added to it.

        `what` names the operation in the error message.

        Raises:
            UnsupportedOperation: If the view already ends with a step that runs in pandas.
        """
        self._check_unchanged()
        refuse_finished(self._view, what)
        return self._view

    def _scalar(self, expr: Expr, rows: Node | None = None) -> Any:
        """Run a single-row query and return the value of the aggregate `expr`."""
        from accel_dask.client.lowering.nodes import Aggregate, aggregate_columns
        from accel_dask.client.results.materialize import scalar

        source = Aggregate(rows or self._sql_view("an aggregate").rows, (), (("value", expr),))
        column = aggregate_columns(source)["value"]
        table, _ = self._session.fetch(compile_rows(source, [("value", column)]), 1)
        return scalar(table.column(0)[0].as_py(), expr.dtype)


def _in_place(operator: str) -> Callable[[Lazy, Any], Lazy]:
    def update(self: Lazy, other: Any) -> Lazy:
        return self._update(operator, other)

    return update


for _one in ("add", "sub", "mul", "truediv", "floordiv", "mod", "pow", "and", "or", "xor"):
    setattr(Lazy, f"__i{_one}__", _in_place(_one))


def piped(value: Any, func: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """Implement `pipe`: call `func` with `value` as its first argument.

    If `func` is a `(function, keyword)` pair, `value` is passed as that keyword argument instead.
    """
    if isinstance(func, tuple):
        function, keyword = func
        return function(*args, **kwargs, **{keyword: value})
    return func(value, *args, **kwargs)


def _name(label: Hashable) -> str:
    if isinstance(label, tuple):
        return "_".join(str(part) for part in label)
    return "value" if label is None else str(label)


def _labels(view: View) -> list[str]:
    """Return the Arrow column name of each index level and column."""
    return [_name(item.label) for item in view.items]


def table_of(result: Any, what: str) -> pa.Table:
    """Convert a pandas result to an Arrow table.

    Raises:
        UnsupportedOperation: If a column has mixed types. Arrow does not allow that.
    """
    frame = result.to_frame() if result.ndim == 1 else result
    try:
        return pa.Table.from_pandas(frame, preserve_index=None)
    except (pa.ArrowInvalid, pa.ArrowTypeError) as error:
        raise UnsupportedOperation(
            f"The result of {what} cannot be converted to Arrow, because a column mixes types "
            "such as numbers and timestamps. Select columns of one type, or use .compute()."
        ) from error
