"""`cut` and `qcut`, which assign numbers and timestamps to bins.

pandas computes the edges and labels of the bins, and SQL assigns the values to them.
"""

from __future__ import annotations

from typing import Any, Final

from accel_dask.client.frames.arguments import pandas_compatible_function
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
    """Return the dtype to use when `pandas.cut` computes the bins for the column `expr`."""
    is_number = expr.dtype.is_number
    return "float64" if is_number else pandas_dtype(expr.dtype)


@pandas_compatible_function("module", "cut")
def cut(
    x: Series, bins: Any, *, right: bool = True, labels: Any = None, include_lowest: bool = False,
    precision: int = 3,
) -> Series:  # fmt: skip
    """Assign each value to a bin.

    Args:
        x: A lazy series of numbers, timestamps or durations.
        bins: A list of edges, or a number of equal-width bins. If it is a number, a query runs
            immediately to find the range of `x`. The result then always reads the same snapshot
            (epoch) as that query, so that the bins match the data.
        right: Whether each bin includes its right edge rather than its left edge.
        labels: The names of the bins, or False for bin numbers.

    Raises:
        UnsupportedOperation: If `x` has another type.

    Examples:
        >>> pd.cut(orders.amount, [0, 20, 50], labels=["small", "large"]).compute()
        0    small 1    large 2      NaN 3    large 4    small Name: amount, dtype: category
        Categories (2, str): ['small' < 'large']
    """
    import pandas as pd

    column_in(x, "cut")
    if x._expr.dtype.kind not in _CUT:
        raise refuse(
            f"Calling cut() on {described(x._expr)}",
            "Pass a numeric, timestamp or duration column.",
        )
    if isinstance(bins, pd.IntervalIndex):
        raise refuse("Calling cut() with an IntervalIndex", "Pass the bin edges as a list.")
    sample: list[Any] = []
    pins: Pins = ()
    if isinstance(bins, int):
        bounds = x.agg(["min", "max"]).compute()
        if bounds.isna().any():
            raise refuse(
                "Calling cut() with an integer for `bins` on a column that is empty or has only "
                "missing values",
                "Pass the bin edges as a list.",
            )
        sample = [bounds["min"], bounds["max"]]
        pins = epochs_of(bounds)
    made, edges = pd.cut(
        pd.Series(sample, dtype=_sample_dtype(x._expr)), bins, right=right, labels=labels,
        retbins=True, include_lowest=include_lowest, precision=precision,
    )  # fmt: skip
    coded = _coded(x._expr, list(edges), _categories(made), right=right, lowest=include_lowest)
    return x._with(pinned(coded, pins))


@pandas_compatible_function("module", "qcut")
def qcut(x: Series, q: Any, *, labels: Any = None, precision: int = 3,
         duplicates: str = "raise") -> Series:  # fmt: skip
    """Assign each value to a quantile bin.

    A query runs immediately to find the quantiles. The result then always reads the same snapshot
    (epoch) as that query, so that the bins match the data.

    Args:
        x: A lazy series.
        q: A number of bins, or a list of quantiles.
        duplicates: What to do if the bin edges are not unique: `"raise"` or `"drop"`.

    Examples:
        >>> pd.qcut(orders.amount, 2, labels=["low", "high"]).compute()
        0     low
        1    high
        2     NaN
        3    high
        4     low
        Name: amount, dtype: category
        Categories (2, str): ['low' < 'high']
    """
    import numpy as np
    import pandas as pd

    column_in(x, "qcut")
    at = np.linspace(0, 1, q + 1) if isinstance(q, int) else np.asarray(q)
    quantiles = x.quantile([float(share) for share in at]).compute()
    edges = list(quantiles)
    unique = list(dict.fromkeys(edges))
    if len(unique) < len(edges):
        if duplicates != "drop":
            raise ValueError(f"Bin edges must be unique: {edges}. Pass duplicates='drop'.")
        edges = unique
    made = pd.cut(
        pd.Series([], dtype=_sample_dtype(x._expr)), edges, labels=labels, include_lowest=True,
        precision=precision,
    )  # fmt: skip
    coded = _coded(x._expr, edges, _categories(made), right=True, lowest=True)
    return x._with(pinned(coded, epochs_of(quantiles)))


Pins = tuple[tuple[str, int], ...]


def epochs_of(result: Any) -> Pins:
    """Return the (dataset, epoch) pairs that a pandas result was read from.

    There are no pairs if the query ran on a fallback engine, an external database that has no
    epochs.
    """
    provenance = result.attrs["accel"]
    if provenance["route"] == "olap":
        return ()
    return tuple((used["dataset"], published_epoch(used)) for used in provenance["datasets"])


def pinned(coded: Expr, pins: Pins) -> Expr:
    """Mark the binning expression `coded` as valid only for the epochs in `pins`.

    The bin edges were computed from the data in those epochs, so the edges could be wrong for any
    other epoch.
    """
    return call("pinned", coded.dtype, coded, options=pins) if pins else coded


def _categories(made: Any) -> tuple[Any, ...] | None:
    """Return the categories of a `pandas.cut` result.

    Return None if the result contains bin numbers instead of categories.
    """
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
