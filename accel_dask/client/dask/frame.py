"""Implements `to_dask_dataframe()`. Each shard of an epoch becomes one Dask partition.

The frame's filters and columns are compiled to the SQL that each partition runs. The module `reads`
runs that SQL.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final

from accel_dask.client.dask.reads import ShardReader, compiled_of, read_series, read_shard
from accel_dask.client.dask.task_login import TaskLogin
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.client.lowering.expressions import (
    Aggregation,
    Column,
    Expr,
    InRows,
    Key,
    Window,
    walk,
)
from accel_dask.client.lowering.nodes import (
    Aggregate,
    Derived,
    Filter,
    Join,
    Limit,
    Node,
    Scan,
    Sort,
    Text,
    Union,
)
from accel_dask.client.lowering.view import View, refuse_finished
from accel_dask.client.results.provenance import published_epoch
from accel_dask.client.unsupported import refuse
from accel_dask.errors import EpochRetired, PermissionDenied, UnsupportedOperation
from accel_dask.model.serving.shard_ref import ShardRef

if TYPE_CHECKING:
    from accel_dask.client.frames.lazy import Lazy

_ADVICE: Final = (
    "Before the call, only filter rows and select columns. Do the remaining steps in Dask. "
    "Alternatively, compute the whole result in one task with dask.delayed(frame)."
)


def to_dask_dataframe(frame: Lazy, *, dtype_backend: str = "numpy") -> Any:
    """Implement `Lazy.to_dask_dataframe`."""
    try:
        import dask
        import dask.dataframe as dd
    except ImportError as error:
        raise UnsupportedOperation(
            "to_dask_dataframe requires Dask. Install it with: pip install dask"
        ) from error
    view = frame._view
    refuse_finished(view, "to_dask_dataframe")
    _check_row_by_row(view)
    session = frame._session
    compiled = compiled_of(view)
    pins = session._pins_of(compiled)
    try:
        listing = session._transport.action("accel.shards", {"sql": compiled.sql}, pins)
    except PermissionDenied as error:
        raise PermissionDenied(
            "to_dask_dataframe requires full access to a dataset (all of its rows and columns), "
            "and does not work for views. Compute the whole result in one task with "
            "dask.delayed(frame) instead."
        ) from error
    _check_pin(pins or {}, listing)
    view, shards, divisions = _divided(view, listing["shards"])
    reading = ShardReader(
        login=TaskLogin(session._transport.where),
        view=view,
        is_series=frame._is_series,
        dtype_backend=dtype_backend,
        timeout_ms=session.options.timeout_ms,
        missing=_missing_in(_scan_of(view.rows), shards),
        types=tuple(session._transport.describe(compiled.sql, pins).types),
    )
    if not shards:
        return dd.from_pandas(reading.empty(), npartitions=1)
    refs = [
        ShardRef(listing["tenant"], listing["dataset"], listing["epoch"], s["shard"])
        for s in shards
    ]
    # Dask would otherwise convert strings to a different dtype than `compute` returns.
    with dask.config.set({"dataframe.convert-string": False}):
        return dd.from_map(
            read_series if frame._is_series else read_shard,
            refs,
            args=[reading],
            meta=reading.empty(),
            divisions=divisions,
            label="accel-shard",
        )


# Checks that a frame can be read shard by shard


def _check_row_by_row(view: View) -> None:
    """Check that each row of `view` depends on exactly one row of the dataset.

    Raises:
        UnsupportedOperation: If the view combines rows or depends on their order.
    """
    node: Node = view.rows
    while not isinstance(node, Scan):
        match node:
            case Filter():
                _check_expr(node.predicate)
                node = node.input
            case Derived():
                for _, expr in node.columns:
                    _check_expr(expr)
                node = node.input
            case _:
                what = _NODE_DESCRIPTIONS.get(type(node), "these rows")
                raise refuse(f"Calling to_dask_dataframe() on {what}", _ADVICE)
    for item in view.items:
        _check_expr(item.expr)


def _check_expr(expr: Expr) -> None:
    for node in walk(expr):
        if isinstance(node, Window | Aggregation | InRows):
            what = (
                "windows or aggregates" if isinstance(node, Window | Aggregation) else "isin(rows)"
            )
            raise refuse(f"Calling to_dask_dataframe() with {what}", _ADVICE)


def _scan_of(node: Node) -> Scan:
    while not isinstance(node, Scan):
        assert isinstance(node, Filter | Derived | Sort)
        node = node.input
    return node


def _check_pin(pins: Mapping[str, int], listing: Mapping[str, Any]) -> None:
    pinned = pins.get(listing["dataset"])
    if pinned not in {None, published_epoch(listing)}:
        raise EpochRetired(
            f"The frame or the open snapshot is pinned to epoch {pinned} (one version of the "
            f"data), but dataset {listing['dataset']} now serves epoch {listing['epoch']}. Create "
            "the frame again."
        )


def _missing_in(scan: Scan, shards: Sequence[Mapping[str, Any]]) -> frozenset[str]:
    def has_missing(name: str) -> bool:
        return any(shard["stats"].get(name, {}).get("nulls") != 0 for shard in shards)

    return frozenset(
        field.name for field in scan.fields if field.may_null and has_missing(field.name)
    )


# Divisions


def _divided(
    view: View, shards: Sequence[Mapping[str, Any]]
) -> tuple[View, Sequence[Mapping[str, Any]], tuple[Any, ...] | None]:
    """Compute Dask's divisions, which are the index values at the partition boundaries.

    Return a tuple of the view, the shards and the divisions. Divisions exist only if the index is a
    column and no two shards overlap in that column. In that case, the returned view and shards are
    sorted by the column. Without divisions, the view and shards are unchanged and the third element
    is None.
    """
    column = view.index[0].expr if len(view.index) == 1 else None
    if not isinstance(column, Column) or not isinstance(column.source, Scan) or not shards:
        return view, shards, None
    bounded = []
    for shard in shards:
        stats = shard["stats"].get(column.name, {})
        if stats.get("nulls") != 0 or stats.get("lower") is None or stats.get("upper") is None:
            return view, shards, None
        read = _BOUNDS.get(column.dtype.kind)
        if read is None:
            return view, shards, None
        bounded.append((read(stats["lower"]), read(stats["upper"]), shard))
    bounded.sort(key=lambda one: one[:2])
    for (_, upper, _), (lower, _, _) in pairwise(bounded):
        if not upper < lower:
            return view, shards, None
    divisions = (*(lower for lower, _, _ in bounded), bounded[-1][1])
    return view.sorted([Key(column)]), [shard for _, _, shard in bounded], divisions


def _timestamp(text: str) -> Any:
    import pandas as pd

    return pd.Timestamp(text)


_BOUNDS: Final[Mapping[Kind, Callable[[str], Any]]] = {
    Kind.INT: int,
    Kind.STRING: str,
    Kind.DATE: _timestamp,
    Kind.TIMESTAMP: _timestamp,
}
_NODE_DESCRIPTIONS: Final[Mapping[type, str]] = {
    Aggregate: "groups",
    Join: "joined rows",
    Limit: "a limited number of rows",
    Sort: "sorted rows",
    Text: "the result of session.sql",
    Union: "concatenated rows",
}
