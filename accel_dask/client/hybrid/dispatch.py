"""Intercepts the calls on lazy frames, and runs each call in SQL or in pandas.

`run` makes the decision. The rest of the module turns Python's attributes, operators and indexers
into calls of `run`. In strict mode, nothing is intercepted.
"""

from __future__ import annotations

import inspect
import itertools
import operator
import sys
from collections.abc import Callable, Iterator, KeysView, ValuesView
from copy import copy
from functools import cache, partial, wraps
from types import FunctionType, MethodType
from typing import Any, Final, TypeVar

from accel_dask.client import display
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.hybrid import fidelity, pushdowns, steps
from accel_dask.client.hybrid.steps import IN_SQL, Step, in_sql, is_small, step_of, substitute
from accel_dask.client.lowering.nodes import Aggregate, order_of, source_of
from accel_dask.client.lowering.view import is_positional
from accel_dask.client.unsupported import COMPUTE_FIRST, pandas_owner, refuse, unsupported_attribute
from accel_dask.client.user_lines import TEMPORARY_REFCOUNT, user_variables, warn_if_chained
from accel_dask.errors import (
    ByteLimit,
    ClientError,
    GatherLimit,
    InvalidQuery,
    ResultTooLarge,
    RowLimit,
    ScanLimit,
    UnknownColumn,
    UnsupportedOperation,
)

F = TypeVar("F", bound=Callable[..., Any])

_ALWAYS_SQL: Final = frozenset([
    "cache_key", "name", "ndim", "pipe", "sql", "to_arrow", "to_dask_dataframe",
    "to_pandas_batches", "to_polars",
])  # fmt: skip
_INDEXERS: Final = frozenset(["at", "iat", "iloc", "loc"])
_ARITHMETIC: Final = ("add", "sub", "mul", "truediv", "floordiv", "mod", "pow", "and", "or", "xor")
_MUTATORS: Final = frozenset([
    "delitem", "insert", "isetitem", "pop", "setattr", "setitem", "update",
    *(f"i{name}" for name in _ARITHMETIC),
])  # fmt: skip
_SPECIAL_METHODS: Final = (
    *(f"{prefix}{name}" for name in _ARITHMETIC for prefix in ("", "r", "i")),
    "abs", "array", "contains", "delitem", "divmod", "eq", "ge", "getitem", "gt", "invert", "iter",
    "le", "len", "lt", "matmul", "ne", "neg", "pos", "rdivmod", "rmatmul", "round",
)  # fmt: skip
_RETURN_SELF: Final = frozenset(
    ["bfill", "clip", "ffill", "fillna", "interpolate", "mask", "replace", "where"]
)
"""The pandas methods that return the modified object instead of None when `inplace` is true."""
_NOT_ALIGNING: Final = frozenset(["isin", "merge", "merge_asof", "merge_ordered"])
_PANDAS_NAMES: Final = {"limit_rows": "copy", "peek": "head"}
_PANDAS_STATE: Final = frozenset(["_attrs", "_flags", "_mgr", "_name"])
_FAILURES: Final = (ClientError, InvalidQuery, AttributeError, LookupError, TypeError, ValueError)
"""The errors after which a call that failed in SQL can be tried in pandas instead.

They include errors about arguments, because pandas might accept arguments that the client rejects.
"""


class Call:
    """A call that has lazy objects among its arguments."""

    def __init__(
        self, name: str, function: Callable[..., Any], args: tuple[Any, ...],
        kwargs: dict[str, Any], sql: Callable[..., Any] | None = None,
    ) -> None:  # fmt: skip
        """Describe a call of `function` with `args` and `kwargs`.

        If `sql` is given, it is called instead of `function` when the call runs in SQL.
        """
        self.name, self.function, self.sql = name, function, sql or function
        self.inputs: list[Step] = []
        self.is_mutating = name in _MUTATORS
        self.is_repeatable = name != "sample" and not (
            name == "query" and "@" in f"{args[1:]}{kwargs.get('expr')}"
        )
        """Whether a later replay would give the same result. A function can read variables."""
        self.has_computed_operand = False
        self.has_ordinary_arguments = True
        self.args, self.kwargs = substitute((args, kwargs), _listed)
        has_lazy_owner = bool(args) and isinstance(args[0], Lazy)
        self.recorded = substitute((self.args, self.kwargs), self._record)
        if has_lazy_owner and not isinstance(args[0], Lazy):
            self.inputs = []  # A pending change of an axis has made the owner a pandas object.

    def _record(self, value: Any) -> Any:
        if isinstance(value, type):
            return value
        if isinstance(value, Lazy):
            _apply_axis_changes(value)
        if isinstance(value, Lazy | Intermediate):
            self.inputs.append(step_of(value) if isinstance(value, Lazy) else value._step)
            return self.inputs[-1]
        self.has_ordinary_arguments &= fidelity.is_ordinary_argument(value)
        if isinstance(value, FunctionType | MethodType | partial):
            self.is_repeatable = False
        if hasattr(value, "iloc") and "accel" in value.attrs and value.index.names == [None]:
            self.has_computed_operand = True
        # The caller can modify an array or a set before the step is replayed.
        is_mutable = isinstance(value, set | dict | list) or getattr(value, "ndim", 0) > 0
        return copy(value) if is_mutable and self.name != "ufunc" else value

    @property
    def is_faithful(self) -> bool:
        return self.has_ordinary_arguments and all(step.is_faithful for step in self.inputs)


def _listed(value: Any) -> Any:
    """Turn an iterator or a view of a dict into a list, and return any other value unchanged.

    A call can run twice, first in SQL and then in pandas. The first run would exhaust an iterator,
    and the dict can change between the runs. Files are iterators too, but they are not converted.
    """
    is_standard = type(value).__module__ in {"builtins", "collections", "itertools"}
    if not is_standard or isinstance(value, itertools.count | itertools.cycle | itertools.repeat):
        return value
    return list(value) if isinstance(value, Iterator | KeysView | ValuesView) else value


def run(call: Call) -> Any:
    """Run `call` in SQL if that gives pandas' result, and otherwise in pandas.

    Raises:
        ClientError: If the call has no SQL form and its input is too large to fetch.
    """
    if not call.inputs:
        return call.function(*call.args, **call.kwargs)
    is_immediate = call.name == "plot" or (
        call.name in fidelity.REDUCTIONS and not call.is_faithful
    )
    if (is_immediate or not call.is_repeatable) and is_small(call.inputs):
        return _in_pandas(call)
    try:
        with in_sql():
            args, kwargs = substitute((call.args, call.kwargs), _unwrapped)
            result = call.sql(*args, **kwargs)
    except _FAILURES as error:
        failure = error
    else:
        return _after_success(call, result)
    return _after_failure(call, failure)


def _after_success(call: Call, result: Any) -> Any:
    """Return the final result of a call that succeeded in SQL.

    If the call returned a lazy object or modified one, record the call so that pandas can repeat it
    later. Otherwise, the call returned a computed value. If pandas might give a different value and
    the inputs are small enough to fetch, run the call again in pandas.
    """
    if call.is_mutating:
        _attach(call, call.args[0], partial(_on_copy, call.function))
        is_new = isinstance(result, Lazy) and result is not call.args[0]
        return _attach(call, result, call.function) if is_new else result
    if _needs_fetched_order(call, result) and all(map(steps.can_fetch, call.inputs)):
        return _in_pandas(call)
    if isinstance(result, Lazy) or _is_intermediate(result):
        return _attach(call, result, call.function)
    if not _is_exact_value(call) and is_small(call.inputs):
        with _UnlessOverQuota(call.inputs):
            return _in_pandas(call)
    return result


class _UnlessOverQuota:
    """Leaves a `with` block if the tenant's quota forbids fetching the datasets of `inputs`.

    These datasets count as large from then on, so the caller can use the result from SQL.
    """

    def __init__(self, inputs: list[Step]) -> None:
        self._sources = [source for step in inputs for source in step.sources]

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: object, _traceback: object) -> bool:
        if not isinstance(error, ByteLimit | GatherLimit | RowLimit | ScanLimit):
            return False
        for source in self._sources:
            source.is_dataset = False
        return True


def _needs_fetched_order(call: Call, result: Any) -> bool:
    """Return whether the lazy `result` could disagree with the fetched rows of the call's input.

    In SQL, `df[:n]` could overlap a `df[n:]` that pandas reads. A call that cannot be replayed is
    fetched separately from its input, so its rows could arrive in another order.
    """
    owner = call.args[0] if call.args else None
    if not (isinstance(owner, Lazy) and isinstance(result, Lazy)):
        return False
    view = owner._view
    # Sorted groups have no ties, because their keys are the last sort keys. This also holds for
    # groups that are not in pandas' order, such as those of `value_counts`.
    if view.finish is not None or (
        isinstance(source_of(view.rows), Aggregate) and order_of(view.rows)
    ):
        return False
    if not call.is_repeatable:
        return fidelity.is_rearranged(view)
    key = call.args[1] if call.name in {"getitem", "iloc"} else None
    rows = key[0] if isinstance(key, tuple) and key else key
    is_sliced = (
        isinstance(rows, slice) and is_positional(rows) and result._view.rows is not view.rows
    )
    return is_sliced and not is_small(call.inputs)


def _unwrapped(value: Any) -> Any:
    return value._target if isinstance(value, Intermediate) else value


def _is_intermediate(value: Any) -> bool:
    return type(value).__module__.startswith("accel_dask.client.") and not hasattr(
        type(value), "iloc"
    )


def _on_copy(function: Callable[..., Any], owner: Any, /, *args: Any, **kwargs: Any) -> Any:
    function(owner, *args, **kwargs)  # A replay passes copies of its cached values.
    return owner


def _views(inputs: list[Step] | tuple[Step, ...]) -> list[Any]:
    return [
        view
        for step in inputs
        for view in (_views(step.inputs) if step.frame is None else [step.frame._view])
    ]


def _attach(call: Call, result: Any, function: Callable[..., Any]) -> Any:
    """Record that `call` produced `result`, so that pandas can repeat the call later."""
    is_frame = isinstance(result, Lazy)
    if is_frame and not call.is_repeatable:
        vars(result)["_step"] = None
        return result
    if is_frame and not call.is_mutating and any(result is one for one in call.args):
        result = steps.private_copy(result)
    views = _views(call.inputs)
    is_faithful = call.is_faithful and fidelity.is_faithful(call.name, views, call.kwargs)
    if is_faithful and is_frame:
        is_faithful = fidelity.is_faithful_result(
            call.name, views, result._view, is_series=result._is_series
        )
    step = Step(
        call.name, steps.private_copy(result) if is_frame else None, function, call.recorded,
        tuple(call.inputs), tuple({one: None for given in call.inputs for one in given.sources}),
        tuple({one: None for given in call.inputs for one in given.joins}),
        is_faithful=is_faithful,
    )  # fmt: skip
    if not is_frame:
        return _intermediate_class(type(result).__name__)(result, step)
    if call.name in {"join", "merge"}:
        step.joins += (step,)
    for given in call.inputs:
        if given.frame is not None and given.frame._view.rows is result._view.rows:
            step.size = given.size
    vars(result)["_step"] = step
    return result


def _is_exact_value(call: Call) -> bool:
    """Return whether SQL and pandas give the same value for `call`."""
    frame = call.inputs[0].frame
    if not call.is_faithful or frame is None:
        return False
    if call.name in {"dtype", "dtypes"}:
        return fidelity.has_stored_dtypes(frame._view)
    if call.name in fidelity.LABELS:
        return not frame._is_series
    return call.name in fidelity.REDUCTIONS and fidelity.is_exact_reduction(call.name, frame._view)


def _after_failure(call: Call, error: Exception) -> Any:
    """Handle a call that raised `error` when it was tried in SQL.

    If the call reads only small datasets, run it in pandas. For larger datasets, raise `error`
    unless it means that the client cannot express the call in SQL. In that case, run the call in
    pandas if its inputs are small enough to fetch. Failing that, use an implementation from
    `pushdowns.FOR_LARGE_FRAMES` if there is one, or raise `error`.
    """
    if is_small(call.inputs):
        try:
            return _in_pandas(call)
        except KeyError:
            if isinstance(error, UnknownColumn):  # This error suggests similar names.
                raise error from None
            raise
    if not isinstance(error, ClientError) or isinstance(error, KeyError):
        raise error
    if all(map(steps.fits, call.inputs)):
        return _in_pandas(call)
    pushdown = pushdowns.FOR_LARGE_FRAMES.get(call.name)
    if pushdown is not None and isinstance(call.args[0], Lazy) and _accepts(pushdown, call):
        try:
            with in_sql():
                result = pushdown(*call.args, **call.kwargs)
        except UnsupportedOperation:
            pass  # The error below also gives the size.
        else:
            return _as_local(result)
    # A publish can have made the input smaller since it was counted.
    if all(steps.fits(step, recount=True) for step in call.inputs):
        return _in_pandas(call)
    largest = max(_sized(call.inputs), key=lambda step: step.size.rows)
    reason = str(error).removesuffix(f" {COMPUTE_FIRST}")  # The advice below replaces this one.
    message = (
        f"{reason} The step cannot run in pandas either, because its input has "
        f"{largest.size.rows:,} rows, which exceeds "
        f"max_local_rows={largest.frame._session.options.max_local_rows:,}. Filter or aggregate "
        "first, raise session.options.max_local_rows, or use .to_dask_dataframe()."
    )
    error.args = (message,)
    raise error


def _accepts(function: Callable[..., Any], call: Call) -> bool:
    try:
        inspect.signature(function).bind(*call.args, **call.kwargs)
    except TypeError:
        return False
    return True


def _sized(inputs: list[Step] | tuple[Step, ...]) -> list[Step]:
    return [
        one for step in inputs for one in (_sized(step.inputs) if step.frame is None else [step])
    ]


def _as_local(value: Any) -> Any:
    from accel_dask.client.hybrid.local import as_local

    return as_local(value)


def _in_pandas(call: Call, shown_name: str = "") -> Any:
    """Fetch the inputs of `call`, and run the call in pandas.

    If `shown_name` is given, the notice and `explain` use it instead of the call's name.
    """
    from accel_dask.client.hybrid.local import set_origin

    name = shown_name or call.name
    plan = steps.replay_plan(call.inputs)
    fetched = [step for step, is_fetched in plan.items() if is_fetched]
    numbering = _checked_numbering(call, fetched)
    session = fetched[0].frame._session
    args, kwargs = substitute(call.recorded, steps.replay(plan))
    session.pandas_steps += 1
    if session.pandas_steps == 1:
        display.notice(
            f"The step {name!r} runs in pandas, on {sum(one.size.rows for one in fetched):,} "
            "fetched rows, so that its result is exactly as in pandas. This notice is shown once. "
            "Use .explain() for details, or set session.options.strict = True to run only SQL."
        )
    if call.name in {"eval", "query"} and "local_dict" not in kwargs:
        kwargs["local_dict"] = user_variables()
    result = _as_local(call.function(*args, **kwargs))
    origin = _describe(name, fetched)
    if call.is_mutating and isinstance(call.args[0], Lazy):
        _become(call.args[0], args[0])
        set_origin(call.args[0], origin, numbering)
        return call.args[0] if result is args[0] else result
    set_origin(result, origin, numbering)
    return result


def as_pandas(frame: Lazy) -> Any:
    """Return `frame` as a pandas object that remembers which queries numbered its rows."""
    return run(Call("alignment", lambda value: value, (frame,), {}, _refused))


def _checked_numbering(call: Call, fetched: list[Step]) -> frozenset[str]:
    """Return the SQL of each fetched input that pandas will give a new index of row numbers.

    These are the results of queries that have no index. Their rows are numbered from 0, so the same
    number in two such results does not identify the same row.

    Raises:
        AlignmentError: If `call` would match up the rows of different queries by these numbers.
    """
    from accel_dask.client.hybrid.local import check_numbering, misaligned

    renumbered = [step for step in fetched if not (step.is_dataset or step.frame._view.index)]
    renumbered = [step for step in renumbered if step.frame._view.finish is None]
    numbering = frozenset(map(_fetch_sql, renumbered))
    if not renumbered or _is_stacking(call.name, call.kwargs) or call.name in _NOT_ALIGNING:
        return numbering
    if len(renumbered) > 1 and len(call.inputs) > 1 or call.has_computed_operand:  # noqa: RUF021
        raise misaligned(call.name)
    operands: list[Any] = []
    substitute((call.args, call.kwargs), operands.append)
    check_numbering(call.name, operands, numbering)
    return numbering


def _is_stacking(name: str, options: dict[str, Any]) -> bool:
    return name == "concat" and options.get("axis", 0) in {0, "index"}


def _fetch_sql(step: Step) -> str:
    if vars(step.frame).get("_fetch_sql") is None:
        with in_sql():
            vars(step.frame)["_fetch_sql"] = steps.fetched_frame(step).sql
    return str(step.frame._fetch_sql)


def _describe(name: str, fetched: list[Step]) -> str:
    lines = [f"pandas   {name}, and the steps between the fetched rows and {name}"]
    lines += [f"fetches  {step.size.rows:,} rows: {_fetch_sql(step)}" for step in fetched]
    return "\n".join(lines)


def _become(frame: Any, value: Any) -> None:
    """Turn `frame` into `value`, so that every variable that refers to `frame` sees the change."""
    state = dict(vars(value))
    own = {name: one for name, one in vars(frame).items() if not name.startswith("_")}
    vars(frame).clear()
    object.__setattr__(frame, "__class__", type(value))
    vars(frame).update(own | state)


# Results


def _needs_pandas(frame: Lazy) -> bool:
    """Return whether the operations that built `frame` should be repeated in pandas.

    This is the case if SQL might give different values, row order or index labels than pandas, and
    the input is small enough to fetch.
    """
    step, view = step_of(frame), frame._view
    is_faithful = step.is_faithful and (
        step.function is None
        or fidelity.has_ordinary_expressions(view.rows, [item.expr for item in view.items])
    )
    if is_faithful and fidelity.is_in_group_order(view):
        return False
    if not is_small([step]):
        return False
    is_stored = all(
        one.size.shards <= 1 and not one.frame._view.rows.sort_by for one in step.sources
    )
    return not (is_faithful and is_stored and fidelity.is_in_stored_order(view))


def _replayed(frame: Lazy) -> Any:
    step = step_of(frame)
    name = "compute" if step.function is None else step.name
    return _in_pandas(Call("replay", lambda same: same, (frame,), {}), name)


def _compute(frame: Any, *, dtype_backend: str = "numpy") -> Any:
    if dtype_backend != "numpy" or not _needs_pandas(frame):
        try:
            with in_sql():
                return frame.compute(dtype_backend=dtype_backend)
        except InvalidQuery:  # For example, DuckDB rejects a value that pandas accepts.
            if dtype_backend != "numpy" or not is_small([step_of(frame)]):
                raise
    with _UnlessOverQuota([step_of(frame)]):
        result = _computed_in_pandas(frame)
        if len(result) > frame._cap():
            raise ResultTooLarge(
                f"The result has {len(result):,} rows, which exceeds max_rows={frame._cap():,}. "
                "Aggregate or filter first, or set session.options.max_rows = n."
            )
        return result
    with in_sql():
        return frame.compute()


def _computed_in_pandas(frame: Lazy) -> Any:
    result = _replayed(frame).compute()
    if frame._session.last_query is not None:
        result.attrs["accel"] = frame._session.last_query.as_dict()
    return result


def _explain(frame: Any) -> str:
    step = step_of(frame)
    if _needs_pandas(frame):
        return display.Text(_describe(step.name, list(step.sources)))
    with in_sql():
        return display.Text(frame.explain())


def _whole(frame: Any) -> Any:
    """Compute all rows of `frame`.

    If the frame's input is small enough to fetch, the usual limit on result rows is relaxed, so
    that the whole result can be returned.
    """
    widened = copy(frame)
    if _needs_pandas(frame):
        with _UnlessOverQuota([step_of(frame)]):
            return _computed_in_pandas(frame)
    if is_small([step_of(frame)]):
        widened._max_rows = _local_limit(frame)
    return _compute(widened)


def _local_limit(frame: Lazy) -> int:
    return frame._session.options.max_local_rows


def _text(frame: Any) -> str:
    try:
        return str(_whole(frame))
    except ResultTooLarge:
        return f"{_compute(frame.head())}\n[more rows]"


def _html(frame: Any) -> str:
    if frame._session.options.preview_rows and _needs_pandas(frame):
        with _UnlessOverQuota([step_of(frame)]):
            return display.fetched_html(_replayed(frame))
    with in_sql():
        return display.preview_html(frame)


def _narwhals(frame: Any) -> Any:
    import narwhals as nw

    # A library can pair these rows with a series that it reads in the order of the fetched rows.
    step = step_of(frame)
    is_ordered = fidelity.is_in_group_order(frame._view) or is_small([step])
    rows = _whole(frame) if is_ordered or not steps.can_fetch(step) else _replayed(frame).compute()
    return nw.from_native(rows, eager_only=True)._compliant_frame


def _copy(frame: Any, _memo: object = None) -> Any:
    _apply_axis_changes(frame)
    if not isinstance(frame, Lazy):
        return copy(frame)
    copied = steps.private_copy(frame)
    vars(copied)["_step"] = step_of(frame)
    return copied


_RESULTS: Final[dict[str, Callable[..., Any]]] = {
    "compute": _compute, "explain": _explain, "to_pandas": _compute, "_repr_html_": _html,
    "__narwhals_dataframe__": _narwhals,
}  # fmt: skip


# Attributes


def _is_hybrid(frame: Any) -> bool:
    if IN_SQL.get():
        return False
    state = object.__getattribute__(frame, "__dict__")
    return "_view" in state and not state["_session"].options.strict


def _method(name: str) -> Callable[..., Any]:
    def call(owner: Any, /, *args: Any, **kwargs: Any) -> Any:
        own = name if isinstance(owner, Lazy) else _PANDAS_NAMES.get(name, name)
        if own == "copy" != name:
            return owner
        return getattr(owner, own)(*args, **kwargs)

    return call


def _call_method(owner: Any, name: str, /, *args: Any, **kwargs: Any) -> Any:
    if isinstance(owner, Lazy) and kwargs.get("inplace") is True and _has_inplace(owner, name):
        del kwargs["inplace"]
        _become(owner, _call_method(owner, name, *args, **kwargs))
        return owner if name in _RETURN_SELF else None
    return run(Call(name.strip("_"), _method(name), (owner, *args), kwargs))


def _has_inplace(frame: Lazy, name: str) -> bool:
    method = getattr(_pandas_class(frame), name, None)
    return method is not None and "inplace" in inspect.signature(method).parameters


def _bound(owner: Any, name: str, documented: Any) -> Callable[..., Any]:
    @wraps(documented)
    def call(*args: Any, **kwargs: Any) -> Any:
        return _call_method(owner, name, *args, **kwargs)

    return call


def _pandas_class(frame: Lazy) -> Any:
    return pandas_owner("Series" if frame._is_series else "DataFrame")


def _attribute(frame: Any, name: str) -> Any:
    """Return the public attribute `name` of `frame`."""
    if name in _INDEXERS:
        return Indexer(frame, name)
    own = inspect.getattr_static(type(frame), name, None)
    theirs = inspect.getattr_static(_pandas_class(frame), name, None)
    if isinstance(own or theirs, FunctionType):
        return _bound(frame, name, MethodType(own or theirs, frame))
    view = frame._view
    if own is None and theirs is None:
        is_known = view.finish is None and step_of(frame).is_faithful
        with in_sql():
            if is_known and not (frame._is_series and view.index):
                getattr(frame, name)  # Raise AttributeError without a query.
    # As in pandas, a column does not hide an attribute such as `index`.
    sql = _refused if theirs and not own and view.find(name) and not frame._is_series else None
    step_name = name if own or theirs else "getattr"
    result = run(Call(step_name, operator.attrgetter(name), (frame,), {}, sql))
    if name in {"columns", "index"} and isinstance(result, pandas_owner("module").Index):
        lent, numbering = vars(frame).get("_lent") or {}, vars(result).get("_numbering")
        # Return the same object again, because Plotly recognizes an index by its identity.
        result = (
            lent[name][0] if name in lent and lent[name][0].identical(result) else result.view()
        )
        vars(result)["_numbering"] = numbering if name == "index" else None
        vars(frame)["_lent"] = {**lent, name: (result, list(result.names))}
    return result


def _apply_axis_changes(frame: Any) -> None:
    """Update `frame` if the user has renamed its index or columns, as in `df.index.name = ...`.

    Such an assignment changes only the pandas Index that `df.index` returned. The frame is not
    notified, so this function looks for the change afterward.
    """
    for axis, (labels, names) in (vars(frame).get("_lent") or {}).items():
        if list(labels.names) != names:
            vars(frame)["_lent"] = None
            _become(frame, frame.rename_axis(**{axis: list(labels.names)}))


def _getattribute(frame: Any, name: str) -> Any:
    if name[0] == "_" and name != "__class__" and name not in _RESULTS:
        return object.__getattribute__(frame, name)
    if not _is_hybrid(frame) or name in _ALWAYS_SQL:
        return object.__getattribute__(frame, name)
    if name == "__class__":
        # With this, isinstance() accepts the frame as a pandas object. Libraries then use its
        # labels, instead of converting it to an array and matching rows by position.
        return _pandas_class(frame)
    _apply_axis_changes(frame)
    if not isinstance(frame, Lazy):
        return getattr(frame, name)
    if name == "__narwhals_dataframe__" and frame._is_series:
        raise AttributeError(name)
    original = inspect.getattr_static(type(frame), name, None)
    if original is None:
        return object.__getattribute__(frame, name)
    if name in _RESULTS:
        return wraps(original)(partial(_RESULTS[name], frame))
    return _attribute(frame, name)


def _missing_attribute(frame: Any, name: str) -> Any:
    if not name.startswith("_") or (frame._view.find(name) and not frame._is_series):
        return _attribute(frame, name)
    # pandas reads the private attributes of its operands.
    theirs = inspect.getattr_static(_pandas_class(frame), name, None)
    if name.startswith("_repr_") or (theirs is None and name not in _PANDAS_STATE):
        raise AttributeError(name)
    if isinstance(theirs, str | int):
        return theirs
    return run(Call("pandas' own code", operator.attrgetter(name), (frame,), {}, _refused))


def _refused(*_: Any, **__: Any) -> Any:
    raise refuse("Passing a lazy frame to this function", "Call .compute() first.")


class Indexer:
    """The `loc`, `iloc`, `at` or `iat` indexer of a lazy frame or series."""

    def __init__(self, owner: Any, kind: str, axis: Any = None) -> None:
        self._owner, self._kind, self._axis = owner, kind, axis

    def __call__(self, axis: Any = None) -> Indexer:
        return Indexer(self._owner, self._kind, axis)

    def __getitem__(self, key: Any) -> Any:
        indexer = partial(_indexer, self._kind, self._axis)
        sql = pushdowns.by_position if self._kind == "iloc" and self._axis is None else None
        return run(
            Call(self._kind, lambda owner, at: indexer(owner)[at], (self._owner, key), {}, sql)
        )

    def __setitem__(self, key: Any, value: Any) -> None:
        # Do not count the two references that come from this indexer and from the argument.
        warn_if_chained(sys.getrefcount(self._owner) - 2, self._owner)
        indexer = partial(_indexer, self._kind, self._axis)

        def assign(owner: Any, at: Any, new: Any) -> None:
            indexer(owner)[at] = new

        run(Call("setitem", assign, (self._owner, key, value), {}))


def _indexer(kind: str, axis: Any, owner: Any) -> Any:
    return getattr(owner, kind) if axis is None else getattr(owner, kind)(axis=axis)


class Intermediate:
    """A lazy object that is neither a frame nor a series, such as a `groupby` or `.str`."""

    def __init__(self, target: Any, step: Step) -> None:
        self._target, self._step = target, step

    def __repr__(self) -> str:
        return repr(self._target)

    def __dir__(self) -> list[str]:
        return dir(self._target)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        own = inspect.getattr_static(type(self._target), name, None)
        if isinstance(own, FunctionType):
            return _bound(self, name, MethodType(own, self._target))
        is_column = own is None and self._step.name == "groupby"
        call = Call("getattr" if is_column else name, operator.attrgetter(name), (self,), {})
        result = run(call)
        return _bound(self, name, result) if isinstance(result, FunctionType) else result

    def __getitem__(self, key: Any) -> Any:
        # `.str[0]` selects characters, whereas the other intermediates select columns.
        name = "get" if self._step.name == "str" else "getitem"
        return run(Call(name, operator.getitem, (self, key), {}))

    def __iter__(self) -> Any:
        return run(Call("iter", iter, (self,), {}))

    def __len__(self) -> int:
        return int(run(Call("len", len, (self,), {})))


@cache
def _intermediate_class(name: str) -> type[Intermediate]:
    """Return a subclass of `Intermediate`, so that `type()` shows `name`."""
    return type(name, (Intermediate,), {})


# Installation


def _special(name: str, original: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(original)
    def call(self: Any, *args: Any, **kwargs: Any) -> Any:
        if not _is_hybrid(self):
            return original(self, *args, **kwargs)
        return _call_method(self, name, *args, **kwargs)

    return call


def _apply_ufunc(ufunc: Any, method: str, /, *inputs: Any, **options: Any) -> Any:
    return getattr(ufunc, method)(*inputs, **options)


def _array_function(self: Any, function: Any, _types: Any, args: Any, kwargs: Any) -> Any:
    """Run a NumPy function. Only `numpy.where` has a SQL form."""
    implementation = getattr(function, "_implementation", function)
    if not _is_hybrid(self) or function.__name__ != "where":
        return implementation(*args, **kwargs)
    return run(Call("np.where", function, args, kwargs, _refused))


def _new(cls: type) -> Any:
    return object.__new__(cls)


def intercept(cls: Any) -> None:  # noqa: C901 - one short function for each special method
    """Patch the lazy class `cls`, so that each call on its objects runs in SQL or in pandas."""
    names = ("getattr", "setattr", "setitem", "array_ufunc", "copy", "dir", "reduce_ex")
    old = {name: getattr(cls, f"__{name}__", _refused) for name in names}

    def get_missing(self: Any, name: str) -> Any:
        return _missing_attribute(self, name) if _is_hybrid(self) else old["getattr"](self, name)

    def set_attribute(self: Any, name: str, value: Any) -> None:
        if name.startswith("_") or not _is_hybrid(self):
            old["setattr"](self, name, value)
        else:
            run(Call("setattr", setattr, (self, name, value), {}))

    def set_item(self: Any, key: Any, value: Any) -> None:
        warn_if_chained(sys.getrefcount(self) - TEMPORARY_REFCOUNT, self)
        if _is_hybrid(self):
            run(Call("setitem", operator.setitem, (self, key, value), {}))
        else:
            old["setitem"](self, key, value)

    def array_ufunc(self: Any, ufunc: Any, method: str, *inputs: Any, **options: Any) -> Any:
        if not _is_hybrid(self):
            return old["array_ufunc"](self, ufunc, method, *inputs, **options)
        return run(Call("ufunc", partial(_apply_ufunc, ufunc, method), inputs, options))

    def copied(self: Any, _memo: object = None) -> Any:
        return _copy(self) if _is_hybrid(self) else old["copy"](self)

    def names_of(self: Any) -> list[str]:
        with in_sql():
            own = list(old["dir"](self))
        return sorted({*own, *(dir(_pandas_class(self)) if _is_hybrid(self) else ())})

    def reduced(self: Any, protocol: int) -> Any:
        # `pickle` rejects the default form if `__class__` differs from the object's type.
        with in_sql():
            create, *rest = old["reduce_ex"](self, protocol)
        return (_new if create.__name__ == "__newobj__" else create, *rest)

    cls.__dir__, cls.__reduce_ex__ = names_of, reduced
    for name in _SPECIAL_METHODS:
        if original := getattr(cls, f"__{name}__", None):
            setattr(cls, f"__{name}__", _special(f"__{name}__", original))
    cls.__getattribute__, cls.__getattr__ = _getattribute, get_missing
    cls.__setattr__, cls.__setitem__ = set_attribute, set_item
    cls.__array_ufunc__, cls.__array_function__ = array_ufunc, _array_function
    cls.__copy__ = cls.__deepcopy__ = copied
    cls.__str__ = lambda self: _text(self) if _is_hybrid(self) else repr(self)


def hybrid_function(name: str, own: Callable[..., Any] | None = None) -> Callable[..., Any]:
    """Wrap pandas' function `name` to accept lazy frames. `own` implements it in SQL."""

    def refused(*_: Any, **__: Any) -> Any:
        raise unsupported_attribute(name, "module") or AttributeError(name)

    @wraps(own or getattr(pandas_owner("module"), name))
    def call(*args: Any, **kwargs: Any) -> Any:
        args, kwargs = substitute((args, kwargs), _listed)
        operands: list[Any] = []
        substitute((args, kwargs), operands.append)
        if any(isinstance(one, Lazy) and not _is_hybrid(one) for one in operands):
            return (own or refused)(*args, **kwargs)
        theirs = getattr(pandas_owner("module"), name)
        if not any(isinstance(one, Lazy) for one in operands):
            if name == "crosstab" or (name == "concat" and not _is_stacking(name, kwargs)):
                from accel_dask.client.hybrid.local import check_numbering

                check_numbering(name, operands)
            return theirs(*args, **kwargs)
        return run(Call(name, theirs, args, kwargs, own or refused))

    return call


def hybrid(own: F) -> F:
    """Make a function of `accel_dask.client.pandas` fall back to its namesake in pandas."""
    return hybrid_function(own.__name__, own)  # type: ignore[return-value]
