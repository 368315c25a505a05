"""What frames and series share: running them, and the forms that the answer comes in."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from typing import TYPE_CHECKING, Any, Self

import pyarrow as pa

from accel_dask.client.dask.collection import DaskCollection
from accel_dask.client.lowering.aggregates import count_rows
from accel_dask.client.lowering.expressions import Expr
from accel_dask.client.lowering.nodes import Node, source_of
from accel_dask.client.lowering.rows import Compiled, compile_rows
from accel_dask.client.lowering.view import View, refuse_finished
from accel_dask.client.results.arrow_forms import as_arrow
from accel_dask.errors import UnsupportedOperation

if TYPE_CHECKING:
    from accel_dask.client.session import Session


class Lazy(DaskCollection):
    """A view of a session's data that runs when it is asked to."""

    _is_series = False

    def __new__(cls, session: Session | None = None, view: View | None = None, **_: Any) -> Any:
        """A view whose last step is made here becomes a `Finished`, whoever makes it."""
        if session is None or view is None or view.finish is None:
            return object.__new__(cls)
        from accel_dask.client.frames.finished import finished

        return finished(session, view, is_series=cls._is_series)

    def __init__(self, session: Session, view: View | None = None, **_: Any) -> None:
        if view is None:
            raise UnsupportedOperation(
                f"a lazy {type(self).__name__} of local values; make it with pandas itself: merge, "
                "concat and map take small ones"
            )
        self._session = session
        self._max_rows: int | None = None
        self._fetched: tuple[View, int, pa.Table] | None = None
        self._view = view  # last: from now on a frame's attributes may be its columns

    def _repr_html_(self) -> str:
        from accel_dask.client.display import preview_html

        return preview_html(self)

    # What will run

    @property
    def sql(self) -> str:
        """The one SQL text that this compiles to."""
        return self._compiled().sql

    def explain(self) -> str:
        """The SQL, what is read, the bound, and how the gateway would answer it now."""
        return self._session.explain(self._compiled(), self._cap())

    def limit_rows(self, count: int) -> Self:
        """The same, whose answer may have up to `count` rows instead of the session's limit."""
        if count < 1:
            raise UnsupportedOperation(f"limit_rows({count}) is not supported; pass at least 1")
        made = self._like(self._view)
        made._max_rows = count
        return made

    def _cap(self) -> int:
        return self._max_rows or self._session.options.max_rows

    def _check_unchanged(self) -> None:
        """Raise if an object that an attribute returned was changed in place."""

    def _compiled(self) -> Compiled:
        self._check_unchanged()
        columns = [(_name(item.label), item.expr) for item in self._view.items]
        if not columns:
            raise UnsupportedOperation("a frame without columns is not asked for; name some")
        return compile_rows(self._view.rows, columns, self._cap())

    # Running it

    def compute(self, *, dtype_backend: str = "numpy") -> Any:
        """The answer as pandas. `dtype_backend`: `numpy`, `numpy_nullable` or `pyarrow`.

        Raises:
            ResultTooLarge: it has more rows than the session's `max_rows`.
            AccelError: as the gateway answered.
        """
        from accel_dask.client.results.materialize import to_pandas

        table, provenance = self._answer()
        return to_pandas(
            table, self._view, dtype_backend=dtype_backend, is_series=self._is_series,
            provenance=provenance,
        )  # fmt: skip

    def to_pandas(self, *, dtype_backend: str = "numpy") -> Any:
        """The same as `compute`."""
        return self.compute(dtype_backend=dtype_backend)

    def to_arrow(self) -> pa.Table:
        """The answer as an Arrow table; an index becomes its first columns."""
        if self._view.finish is not None:
            return _table_of(self.compute(), self._view.finish.what)
        table, _ = self._answer()
        return as_arrow(table, [item.expr.dtype for item in self._view.items])

    def to_polars(self) -> Any:
        """The answer as a Polars frame; needs Polars."""
        try:
            import polars as pl
        except ImportError as error:
            raise UnsupportedOperation("to_polars needs Polars: pip install polars") from error
        return pl.from_arrow(self.to_arrow())

    def to_pandas_batches(self, *, dtype_backend: str = "numpy") -> Iterator[Any]:
        """The answer as pandas frames, one after the other, while it arrives."""
        from accel_dask.client.results.materialize import to_pandas

        refuse_finished(self._view, "to_pandas_batches")
        for table, provenance in self._session.stream(self._compiled(), self._cap()):
            yield to_pandas(
                table, self._view, dtype_backend=dtype_backend, is_series=self._is_series,
                provenance=provenance,
            )  # fmt: skip

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """For whatever takes Arrow streams. Asked several times it sends one query."""
        view = self._view
        if self._fetched is None or self._fetched[0] is not view:
            self._fetched = (view, 0, self.to_arrow())
        return self._fetched[2].__arrow_c_stream__(requested_schema)

    def _answer(self) -> tuple[pa.Table, Any]:
        compiled = self._compiled()
        table, provenance = self._session.fetch(compiled, self._cap())
        return table.rename_columns(_labels(self._view)), provenance

    def __len__(self) -> int:
        return int(self._scalar(count_rows()))

    @property
    def empty(self) -> bool:
        """Whether there are no rows: runs a query."""
        return len(self) == 0

    @property
    def plot(self) -> Any:
        """pandas' plotting, of the answer."""
        return self.compute().plot

    def pipe(self, func: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """`func` of this and the arguments."""
        return piped(self, func, args, kwargs)

    def __copy__(self) -> Self:
        return self._like(self._view)

    def __deepcopy__(self, _memo: object) -> Self:
        """Return a copy that shares the session, which is a connection and not data."""
        return self._like(self._view)

    # For those that build upon it

    def _become(self, other: Lazy) -> None:
        """Replace the contents of this object, as an assignment does. After a step that pandas
        performs on the fetched result, the object has the class of such results."""
        object.__setattr__(self, "__class__", type(other))
        for name in [name for name in vars(self) if name.startswith("_")]:
            del vars(self)[name]
        vars(self).update(vars(other))

    def _update(self, operator: str, other: Any) -> Self:
        """Perform an in-place operator such as `+=`, which every reference to this object sees."""
        result = getattr(self, f"__{operator}__")(other)
        if source_of(result._view.rows) is not source_of(self._view.rows):
            raise UnsupportedOperation(
                "an in-place operator with separately computed groups is not supported; write "
                "a = a + b in place of a += b"
            )
        self._become(result.rename(self._view.labels[0]) if self._is_series else result)
        return self

    def _like(self, view: View) -> Self:
        self._check_unchanged()
        made = type(self)(self._session, view)
        made._max_rows = self._max_rows
        return made

    def _ready(self, what: str) -> View:
        """The view, if `what` can follow.

        Raises:
            UnsupportedOperation: it is finished on the client.
        """
        self._check_unchanged()
        refuse_finished(self._view, what)
        return self._view

    def _scalar(self, expr: Expr, rows: Node | None = None) -> Any:
        """The value of the aggregate `expr` over all rows: one query of one row."""
        from accel_dask.client.lowering.nodes import Aggregate, aggregate_columns
        from accel_dask.client.results.materialize import scalar

        source = Aggregate(rows or self._ready("an aggregate").rows, (), (("value", expr),))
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
    """Return `value.pipe(func, ...)`; `func` may be a function and the keyword for `value`."""
    if isinstance(func, tuple):
        function, keyword = func
        return function(*args, **kwargs, **{keyword: value})
    return func(value, *args, **kwargs)


def _name(label: Hashable) -> str:
    if isinstance(label, tuple):
        return "_".join(str(part) for part in label)
    return "value" if label is None else str(label)


def _labels(view: View) -> list[str]:
    """Names for Arrow: as they are, told apart only where they must be."""
    return [_name(item.label) for item in view.items]


def _table_of(answer: Any, what: str) -> pa.Table:
    """
    Raises:
        UnsupportedOperation: a column of it has values of several types, which Arrow has not.
    """
    frame = answer.to_frame() if answer.ndim == 1 else answer
    try:
        return pa.Table.from_pandas(frame, preserve_index=None)
    except (pa.ArrowInvalid, pa.ArrowTypeError) as error:
        raise UnsupportedOperation(
            f"an Arrow table of {what}, a column of which has numbers and times: ask for columns "
            "of one kind, or use .compute()"
        ) from error
