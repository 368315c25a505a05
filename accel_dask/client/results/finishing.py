"""Finishing steps, which pandas applies to a fetched result."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import Any

from accel_dask.client.results.materialize import labels_index
from accel_dask.errors import ResultTooLarge, UnsupportedOperation


def with_empty_bins(
    frame: Any, freq: str, fills: Sequence[Any], cap: int
) -> Any:  # fmt: skip
    """Add a row to `frame` for each empty time bin.

    The bin labels are in the frame's index or in its first column.
    """
    import pandas as pd

    is_flat = frame.index.name is None
    name = frame.columns[0] if is_flat else frame.index.name
    indexed = frame.set_index(name) if is_flat else frame
    if not len(indexed):
        return frame
    complete_index = pd.date_range(
        indexed.index.min(), indexed.index.max(), freq=freq, name=name, unit=indexed.index.unit
    )
    if len(complete_index) > cap:
        raise ResultTooLarge(
            f"The frequency {freq} produces {len(complete_index):,} time bins, which exceeds "
            f"max_rows={cap:,}. Use longer bins, or filter to a shorter period."
        )
    if not indexed.index.isin(complete_index).all():
        raise UnsupportedOperation(
            f"The time bins for the frequency {freq} are not evenly spaced. This can happen at "
            "a daylight saving change. Call .dt.tz_convert('UTC') first."
        )
    full = indexed.reindex(complete_index)
    for i, fill in enumerate(fills if len(complete_index) > len(indexed) else ()):
        if fill is not None:
            filled = full.iloc[:, i].fillna(fill).astype(indexed.iloc[:, i].dtype)
            full.isetitem(i, filled)
    return full.reset_index() if is_flat else full


def with_every_category(*, sort: bool, ascending: bool) -> Callable[[Any], Any]:
    """Return a function that adds the unused categories to a `value_counts` result.

    Each added category has a count of 0.
    """

    def apply(frame: Any) -> Any:
        import numpy as np
        import pandas as pd

        index, counts = frame.index, frame.iloc[:, 0]
        codes = [*range(len(index.categories)), *([-1] if index.hasnans else [])]
        complete_index = pd.Categorical.from_codes(codes, dtype=index.dtype)
        values = np.zeros(len(codes), "float64" if counts.dtype.kind == "f" else "int64")
        values[index.codes] = counts
        full = pd.Series(
            values, pd.Index(complete_index, name=index.name), counts.dtype, counts.name
        )
        return full.sort_values(ascending=ascending, kind="stable") if sort else full

    return apply


def row_as_series(
    labels: Sequence[Hashable], name: Hashable = None, *, is_typed: bool = True
) -> Callable[[Any], Any]:
    """Return a function that turns a one-row pandas frame into a series indexed by `labels`.

    With `is_typed`, the series gets a nullable dtype if any column has one.
    """

    def apply(frame: Any) -> Any:
        return _transposed(frame.iloc[:, : len(labels)], labels, is_typed=is_typed).rename(name)

    return apply


def _transposed(row: Any, labels: Sequence[Hashable], *, is_typed: bool = True) -> Any:
    import pandas as pd

    is_nullable = any(getattr(dtype, "na_value", None) is pd.NA for dtype in row.dtypes)
    if not (is_nullable and is_typed):
        values = [row.iloc[0, i] for i in range(len(labels))]
        return pd.Series(values, index=list(labels))
    columns = [row.iloc[:, i] for i in range(len(labels))]
    return pd.concat(columns, ignore_index=True).set_axis(list(labels))


def row_as_table(
    columns: Sequence[Hashable],
    stats: Sequence[Sequence[Hashable]],
    order: Sequence[Sequence[Hashable]],
) -> Callable[[Any], Any]:
    """Return a function that reshapes a one-row pandas frame of statistics into a table.

    `stats[i]` lists the statistics that were computed for `columns[i]`. The table has one row per
    statistic, and the `order` argument gives the order of those rows.
    """

    def apply(frame: Any) -> Any:
        import pandas as pd

        made, at = [], 0
        for wanted in stats:
            made.append(_transposed(frame.iloc[:, at : at + len(wanted)], wanted))
            at += len(wanted)
        rows = list(dict.fromkeys(stat for one in order for stat in one))
        table = pd.concat([one.reindex(rows) for one in made], axis=1)
        table.columns = pd.Index(list(columns))
        return table

    return apply


def columns_in_rows(labels: Sequence[Hashable], quantiles: Sequence[float]) -> Callable[[Any], Any]:
    """Return a function that moves the quantiles of a pandas frame from columns into rows.

    The input frame has one column for each combination of label and quantile. The output frame has
    one column per label, and the quantiles form its last index level.
    """

    def apply(frame: Any) -> Any:
        import numpy as np
        import pandas as pd

        rows, quantile_count = len(frame), len(quantiles)
        by_row = np.arange(rows * quantile_count).reshape(quantile_count, rows).T.ravel()
        result = pd.DataFrame(
            {
                place: pd.concat(
                    [frame.iloc[:, place * quantile_count + i] for i in range(quantile_count)],
                    ignore_index=True,
                ).iloc[by_row]
                for place in range(len(labels))
            }
        )
        index = frame.index
        if not isinstance(index, pd.MultiIndex):
            index = pd.MultiIndex.from_arrays([index])
        quantile_codes, last = pd.Index(quantiles).factorize()
        result.index = pd.MultiIndex(
            [*index.levels, last],
            [
                *(np.repeat(codes, quantile_count) for codes in index.codes),
                np.tile(quantile_codes, rows),
            ],
            names=[*index.names, None],
        )
        return result.set_axis(labels_index(labels), axis=1)

    return apply


def row_as_matrix(labels: Sequence[Hashable]) -> Callable[[Any], Any]:
    """Return a function that builds a symmetric matrix from a one-row pandas frame.

    The row contains the upper triangle of the matrix.
    """

    def apply(frame: Any) -> Any:
        import numpy as np
        import pandas as pd

        size = len(labels)
        matrix = np.full((size, size), np.nan)
        values = iter(frame.iloc[0, i] for i in range(size * (size + 1) // 2))
        for i in range(size):
            for j in range(i, size):
                matrix[i, j] = matrix[j, i] = next(values)
            # The correlation of a column with itself is 1, up to rounding error.
            matrix[i, i] = np.round(matrix[i, i])
        return pd.DataFrame(matrix, index=list(labels), columns=list(labels))

    return apply
