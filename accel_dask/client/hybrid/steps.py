"""Records the calls that built a lazy frame, and replays them in pandas.

The replay fetches the earliest frames in the chain of calls that have at most
`options.max_local_rows` rows, and runs the later calls in pandas. A small dataset is therefore
fetched whole, so the row labels and the order of tied rows are the same as in pandas.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from typing import Any, Final

from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.hybrid.fidelity import is_in_group_order
from accel_dask.client.lowering.aggregates import count_rows
from accel_dask.client.lowering.expressions import InRows, walk
from accel_dask.client.lowering.nodes import Limit, Scan, Text, order_of, source_of
from accel_dask.client.results.provenance import Provenance
from accel_dask.errors import (
    FallbackForbidden,
    GatherLimit,
    InvalidQuery,
    ScanLimit,
    UnsupportedQuery,
)

RECOUNT_SECONDS = 0.1
"""How long a row count is reused. A loop over cells would otherwise send one query per cell."""

IN_SQL: Final = ContextVar("IN_SQL", default=False)
"""Whether the client is building or running SQL. Its own calls on frames are not intercepted."""
_NOT_COUNTED: Final = (FallbackForbidden, GatherLimit, ScanLimit)
"""The errors with which the limits of a tenant can reject a query that counts rows."""


@contextmanager
def in_sql() -> Iterator[None]:
    """Turn off hybrid execution for the calls inside the `with` block."""
    token = IN_SQL.set(True)
    try:
        yield
    finally:
        IN_SQL.reset(token)


@dataclass(slots=True)
class Size:
    """The most recent row count of a frame. Steps that have the same rows share this object."""

    rows: int = -1
    shards: int = 0
    version: object = None
    """A value that changes whenever the rows might have changed."""
    counted_at: float = 0.0
    pins: object = None
    uploads: int = 0
    """How many publishes and drops the session had made when the rows were counted.

    If the session has made more since then, `rows` is outdated.
    """


@dataclass(slots=True, eq=False)
class Step:
    """A recorded call, or a source of rows if `function` is None."""

    name: str
    frame: Any
    """A private copy of the lazy result. It is None for an intermediate such as a `groupby`."""
    function: Callable[..., Any] | None = None
    arguments: tuple[tuple[Any, ...], dict[str, Any]] = ((), {})
    """The arguments of the call, with a `Step` in place of each lazy object."""
    inputs: tuple[Step, ...] = ()
    sources: tuple[Step, ...] = ()
    joins: tuple[Step, ...] = ()
    """The merges that lead to this step. A merge of small datasets can be too large for pandas."""
    is_faithful: bool = True
    is_dataset: bool = False
    size: Size = field(default_factory=Size)
    cached: tuple[frozenset[object], Any] | None = None
    """A pair: the version of the input data, and the pandas value that was computed from it."""
    provenance: Provenance | None = None
    """The provenance of the query that last fetched the rows of this step."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the step as None, so that a pickled frame never contains fetched rows."""
        return type(None), ()


def private_copy(frame: Lazy) -> Any:
    """Return a copy of `frame` that later assignments to `frame` do not affect."""
    copied = object.__new__(type(frame))
    vars(copied).update(vars(frame), _step=None, _lent=None, _fetched=None)
    return copied


def step_of(frame: Lazy) -> Step:
    """Return the step that produced `frame`. A frame without a recorded step is a source."""
    step: Step | None = vars(frame).get("_step")
    if step is None or step.frame._view is not frame._view:
        step = Step("source", private_copy(frame))
        step.sources = (step,)
        vars(frame)["_step"] = step
    return step


def dataset_step(frame: Lazy, known: Step | None) -> Step:
    """Return the step of `frame`, and record in it that the frame reads a whole dataset.

    If the existing step `known` has the same `Scan` node as `frame`, that step is reused.
    """
    if known is None or known.frame._view.rows is not frame._view.rows:
        known = step_of(frame)
        known.is_dataset = True
    vars(frame).update(_view=known.frame._view, _step=known)
    return known


def substitute(value: Any, change: Callable[[Any], Any]) -> Any:
    """Apply `change` to `value`, or to its elements if it is a list, tuple, dict or slice."""
    if type(value) in {list, tuple}:
        return type(value)([substitute(one, change) for one in value])
    if type(value) is dict:
        return {key: substitute(one, change) for key, one in value.items()}
    if type(value) is slice:
        return slice(*substitute((value.start, value.stop, value.step), change))
    return change(value)


def fits(step: Step, *, recount: bool = False) -> bool:
    """Return whether the rows of `step` can be fetched. This can run a query that counts them.

    A large frame is counted again only if `recount` is true, so that its later queries have no
    extra cost.
    """
    if step.frame is None:
        return all(fits(one, recount=recount) for one in step.inputs)
    session, size = step.frame._session, step.size
    limit, pins = _row_limit(step.frame), session._snapshots.current()
    is_recent = time.monotonic() - size.counted_at < RECOUNT_SECONDS and size.pins == pins
    is_outdated = (recount or size.rows <= limit) and not is_recent
    if size.rows < 0 or size.uploads != session._uploads or is_outdated:
        before, uploads = session.last_query, session._uploads
        with in_sql():
            size.rows = int(step.frame._scalar(count_rows(), step.frame._view.rows))
        counted, session.last_query = session.last_query, before
        size.shards = sum(dataset.total_shards for dataset in counted.datasets)
        is_versioned = counted.epochs and counted.route != "olap" and size.rows <= limit
        # A new mask or row policy can change the rows without changing their number.
        size.version = (
            (counted.epochs, size.rows, session._transport.action("accel.access_version", {}))
            if is_versioned
            else object()
        )
        size.counted_at, size.pins, size.uploads = time.monotonic(), pins, uploads
    return bool(size.rows <= limit)


def can_fetch(step: Step) -> bool:
    """Like `fits`, but return False if the tenant's limits do not allow counting the rows."""
    try:
        return fits(step)
    except _NOT_COUNTED:
        return False


def _row_limit(frame: Lazy) -> int:
    """Return how many rows of `frame` can be fetched for a step in pandas.

    If the frame has its own labels and order, a step can use every row that `compute` may return.
    """
    view, limit = frame._view, frame._session.options.max_local_rows
    is_defined = view.finish or (view.index and order_of(view.rows, declared=False))
    return max(limit, frame._cap()) if is_defined else limit


def is_small(steps: Sequence[Step]) -> bool:
    """Return whether `steps` read only small datasets. Their merges must also be small."""
    sources = {source: None for step in steps for source in step.sources}
    if not all(source.is_dataset for source in sources):
        return False
    for source in sources:
        try:
            if not fits(source):
                return False
        except _NOT_COUNTED:  # Queries on parts of the dataset can still run.
            source.is_dataset = False
            return False
    return not any(_is_large_join(join) for step in steps for join in step.joins)


def _is_large_join(step: Step) -> bool:
    try:
        return not fits(step)
    except (InvalidQuery, UnsupportedQuery, FallbackForbidden):  # Only pandas can run this merge.
        return False


def replay_plan(steps: Sequence[Step]) -> dict[Step, bool]:
    """Decide how to obtain the pandas value of `steps` and of the steps that they depend on.

    A step maps to True if its rows are fetched with SQL, and to False if it is replayed in pandas.
    In the dict, a replayed step comes after its inputs.
    """
    replays_all = is_small(steps)
    plan: dict[Step, bool] = {}
    pending = list(steps)
    while pending:  # A loop can build a chain that is too long for recursion.
        step = pending[-1]
        is_fetched = step.function is None or not (
            replays_all or (not _is_summary(step) and all(map(fits, step.inputs)))
        )
        missing = [] if is_fetched else [one for one in step.inputs if one not in plan]
        if missing:
            pending += missing
        else:
            plan[pending.pop()] = is_fetched
    return plan


def _is_summary(step: Step) -> bool:
    """Return whether `step` is an aggregate that SQL computes, so that its input is not needed."""
    if step.frame is None:
        return False
    view = step.frame._view
    return bool(view.finish or (view.index and step.is_faithful and is_in_group_order(view)))


def replay(plan: dict[Step, bool]) -> Callable[[Any], Any]:
    """Run `plan`, and return a function that replaces a step with its pandas value."""
    from accel_dask.client.hybrid.local import as_local

    values: dict[Step, tuple[frozenset[object], Any]] = {}

    def value_of(given: Any) -> Any:
        return detached(values[given][1] if isinstance(given, Step) else given)

    for step, is_fetched in plan.items():
        version = (
            frozenset([(step, _version(step), _pins(step))])
            if is_fetched
            else frozenset().union(*(values[one][0] for one in step.inputs))
        )
        cached = step.cached
        if cached is None or cached[0] != version:
            if is_fetched:
                value = _fetch(step)
            else:
                assert step.function is not None
                args, kwargs = substitute(step.arguments, value_of)
                value = step.function(*args, **kwargs)
            cached = step.cached = version, as_local(value)
        elif is_fetched and step.provenance is not None:
            step.frame._session.last_query = replace(step.provenance, is_cached=True, total_ms=0.0)
        values[step] = cached
    return value_of


def _version(step: Step) -> object:
    """Return a value that changes whenever the fetched rows of `step` might have changed."""
    # The query that counts the rows omits the datasets that only a column's `isin` reads.
    exprs = walk(*(item.expr for item in step.frame._view.items))
    return object() if any(isinstance(expr, InRows) for expr in exprs) else step.size.version


def _pins(step: Step) -> object:
    """Return the epochs that this thread has pinned with `Session.snapshot()`.

    Threads that share a step can have pinned different epochs.
    """
    return frozenset((step.frame._session._snapshots.current() or {}).items())


def detached(value: Any) -> Any:
    """Return a copy of a pandas object that shares its data until either one is modified."""
    import pandas as pd

    is_pandas = issubclass(type(value), pd.DataFrame | pd.Series)
    return value.copy(deep=False) if is_pandas else value


def fetched_frame(step: Step) -> Any:
    """Return the lazy frame that fetches the rows of `step` in their defined order."""
    frame, view = private_copy(step.frame), step.frame._view
    source = source_of(view.rows)
    is_stored = step.is_dataset and step.size.shards <= 1
    has_own_order = view.finish or isinstance(source, Text) or isinstance(view.rows, Limit)
    if not (has_own_order or (is_stored and isinstance(source, Scan) and not source.sort_by)):
        frame._view = view.fully_ordered()
    frame._max_rows = _row_limit(frame)
    return frame


def _fetch(step: Step) -> Any:
    with in_sql():
        value = fetched_frame(step).compute()
    step.provenance = step.frame._session.last_query
    value.attrs.clear()
    return value
