"""`cut` and `qcut`: numbers and times to bins, whose edges and labels are made by pandas itself."""

from __future__ import annotations

from typing import Any, Final

from accel_dask.client.frames.arguments import explained_function
from accel_dask.client.frames.series import Series, column_in
from accel_dask.client.lowering import dtypes, operations
from accel_dask.client.lowering.dtypes import DType, Kind
from accel_dask.client.lowering.expressions import Expr, Literal, call, literal
from accel_dask.client.lowering.nodes import described
from accel_dask.client.results.materialize import pandas_dtype
from accel_dask.client.results.provenance import published_epoch
from accel_dask.client.unsupported import refuse

_CUT: Final = frozenset([Kind.INT, Kind.FLOAT, Kind.DECIMAL, Kind.DURATION]) | dtypes.TIMES


def _sample_dtype(expr: Expr) -> Any:
    """The dtype of what pandas makes the edges and labels from."""
    is_number = expr.dtype.is_number
    return "float64" if is_number else pandas_dtype(expr.dtype)


@explained_function("module", "cut")
def cut(
    x: Series, bins: Any, *, right: bool = True, labels: Any = None, include_lowest: bool = False,
    precision: int = 3,
) -> Series:  # fmt: skip
    """The bin of each value; for a number of bins the least and greatest value are asked first,
    and the frame is pinned to the epoch that told them.

    Raises:
        UnsupportedOperation: not a column of numbers, times or durations.
    """
    import pandas as pd

    column_in(x, "cut")
    if x._expr.dtype.kind not in _CUT:
        raise refuse(f"cut of {described(x._expr)}", "cut numbers or times")
    if isinstance(bins, pd.IntervalIndex):
        raise refuse("cut by an IntervalIndex", "pass the edges as a list")
    sample: list[Any] = []
    pins: Pins = ()
    if isinstance(bins, int):
        bounds = x.agg(["min", "max"]).compute()
        if bounds.isna().any():
            raise refuse("cut of no values into a number of bins", "give the edges")
        sample = [bounds["min"], bounds["max"]]
        pins = epochs_of(bounds)
    made, edges = pd.cut(
        pd.Series(sample, dtype=_sample_dtype(x._expr)), bins, right=right, labels=labels,
        retbins=True, include_lowest=include_lowest, precision=precision,
    )  # fmt: skip
    coded = _coded(x._expr, list(edges), _categories(made), right=right, lowest=include_lowest)
    return x._with(pinned(coded, pins))


@explained_function("module", "qcut")
def qcut(x: Series, q: Any, *, labels: Any = None, precision: int = 3,
         duplicates: str = "raise") -> Series:  # fmt: skip
    """The quantile bin of each value; the quantiles are asked first, and the frame is pinned to the
    epoch that told them."""
    import numpy as np
    import pandas as pd

    column_in(x, "qcut")
    at = np.linspace(0, 1, q + 1) if isinstance(q, int) else np.asarray(q)
    told = x.quantile([float(share) for share in at]).compute()
    edges = list(told)
    unique = list(dict.fromkeys(edges))
    if len(unique) < len(edges):
        if duplicates != "drop":
            raise ValueError(f"Bin edges must be unique: {edges}; pass duplicates='drop'")
        edges = unique
    made = pd.cut(
        pd.Series([], dtype=_sample_dtype(x._expr)), edges, labels=labels, include_lowest=True,
        precision=precision,
    )  # fmt: skip
    coded = _coded(x._expr, edges, _categories(made), right=True, lowest=True)
    return x._with(pinned(coded, epochs_of(told)))


Pins = tuple[tuple[str, int], ...]


def epochs_of(answer: Any) -> Pins:
    """The epochs that `answer` is of; none if it did not come from memory."""
    told = answer.attrs["accel"]
    if told["route"] == "olap":
        return ()
    return tuple((used["dataset"], published_epoch(used)) for used in told["datasets"])


def pinned(coded: Expr, pins: Pins) -> Expr:
    """`coded`, which was made with values of these epochs, for queries of them only."""
    return call("pinned", coded.dtype, coded, options=pins) if pins else coded


def _categories(made: Any) -> tuple[Any, ...] | None:
    """None: the codes themselves are wanted."""
    return tuple(made.cat.categories) if hasattr(made, "cat") else None


def _coded(
    expr: Expr, edges: list[Any], categories: tuple[Any, ...] | None, *, right: bool, lowest: bool
) -> Expr:
    dtype = dtypes.INT if categories is None else DType(Kind.CATEGORY, "INTEGER", "", categories)
    operands: list[Expr] = []
    for code in range(len(edges) - 1):
        low, high = (
            literal(float(edge) if expr.dtype.is_number else edge)
            for edge in edges[code : code + 2]
        )
        closes_low = not right or (lowest and code == 0)
        operands.append(
            call(
                "and",
                dtypes.BOOL,
                operations.compare("ge" if closes_low else "gt", expr, low),
                operations.compare("le" if right else "lt", expr, high),
            )
        )
        operands.append(Literal(dtype, code))
    return call("case", dtype, *operands, Literal(dtypes.NULL, None))
