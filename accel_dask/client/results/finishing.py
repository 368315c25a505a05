"""Last steps on a fetched, bounded answer, in pandas."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import Any

from accel_dask.client.results.materialize import labels_index
from accel_dask.errors import ResultTooLarge, UnsupportedOperation


def with_empty_bins(
    frame: Any, freq: str, fills: Sequence[Any], cap: int
) -> Any:  # fmt: skip
    """`frame`, by bins of time in its index or first column, with the bins that have no rows."""
    import pandas as pd

    is_flat = frame.index.name is None
    name = frame.columns[0] if is_flat else frame.index.name
    indexed = frame.set_index(name) if is_flat else frame
    if not len(indexed):
        return frame
    every = pd.date_range(
        indexed.index.min(), indexed.index.max(), freq=freq, name=name, unit=indexed.index.unit
    )
    if len(every) > cap:
        raise ResultTooLarge(
            f"binning by {freq} makes {len(every):,} bins, more than max_rows={cap:,}; use longer "
            "bins, or filter to less time"
        )
    if not indexed.index.isin(every).all():
        raise UnsupportedOperation(
            f"bins of {freq} that do not follow each other evenly, as where clocks are changed; "
            "use .dt.tz_convert('UTC') first"
        )
    full = indexed.reindex(every)
    for i, fill in enumerate(fills if len(every) > len(indexed) else ()):
        if fill is not None:
            filled = full.iloc[:, i].fillna(fill).astype(indexed.iloc[:, i].dtype)
            full.isetitem(i, filled)
    return full.reset_index() if is_flat else full


def with_every_category(*, sort: bool, ascending: bool) -> Callable[[Any], Any]:
    """Counts by category, in a frame of one column, with those that no row has."""

    def apply(frame: Any) -> Any:
        import numpy as np
        import pandas as pd

        index, counts = frame.index, frame.iloc[:, 0]
        codes = [*range(len(index.categories)), *([-1] if index.hasnans else [])]
        every = pd.Categorical.from_codes(codes, dtype=index.dtype)
        values = np.zeros(len(codes), "float64" if counts.dtype.kind == "f" else "int64")
        values[index.codes] = counts
        full = pd.Series(values, pd.Index(every, name=index.name), counts.dtype, counts.name)
        return full.sort_values(ascending=ascending, kind="stable") if sort else full

    return apply


def row_as_series(
    labels: Sequence[Hashable], name: Hashable = None, *, is_typed: bool = True
) -> Callable[[Any], Any]:
    """One row as a series; with `is_typed` of a nullable type if a column is of one."""

    def apply(frame: Any) -> Any:
        return _turned(frame.iloc[:, : len(labels)], labels, is_typed=is_typed).rename(name)

    return apply


def _turned(row: Any, labels: Sequence[Hashable], *, is_typed: bool = True) -> Any:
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
    """One row of the `stats` of each of `columns` as a frame, a row for each of them, in the order
    in which they first come in `order`."""

    def apply(frame: Any) -> Any:
        import pandas as pd

        made, at = [], 0
        for wanted in stats:
            made.append(_turned(frame.iloc[:, at : at + len(wanted)], wanted))
            at += len(wanted)
        rows = list(dict.fromkeys(stat for one in order for stat in one))
        table = pd.concat([one.reindex(rows) for one in made], axis=1)
        table.columns = pd.Index(list(columns))
        return table

    return apply


def columns_in_rows(labels: Sequence[Hashable], figures: Sequence[float]) -> Callable[[Any], Any]:
    """A frame with the `figures` of each of `labels` side by side, as one with the figures below
    each other, which are the last level of its index."""

    def apply(frame: Any) -> Any:
        import numpy as np
        import pandas as pd

        rows, many = len(frame), len(figures)
        by_row = np.arange(rows * many).reshape(many, rows).T.ravel()
        made = pd.DataFrame(
            {
                place: pd.concat(
                    [frame.iloc[:, place * many + i] for i in range(many)], ignore_index=True
                ).iloc[by_row]
                for place in range(len(labels))
            }
        )
        index = frame.index
        if not isinstance(index, pd.MultiIndex):
            index = pd.MultiIndex.from_arrays([index])
        own, last = pd.Index(figures).factorize()
        made.index = pd.MultiIndex(
            [*index.levels, last],
            [*(np.repeat(codes, many) for codes in index.codes), np.tile(own, rows)],
            names=[*index.names, None],
        )
        return made.set_axis(labels_index(labels), axis=1)

    return apply


def row_as_matrix(labels: Sequence[Hashable]) -> Callable[[Any], Any]:
    """The upper triangle of a symmetric matrix, in one row, as the matrix."""

    def apply(frame: Any) -> Any:
        import numpy as np
        import pandas as pd

        size = len(labels)
        matrix = np.full((size, size), np.nan)
        values = iter(frame.iloc[0, i] for i in range(size * (size + 1) // 2))
        for i in range(size):
            for j in range(i, size):
                matrix[i, j] = matrix[j, i] = next(values)
            # Of a column with itself it is 1, but for the last digit.
            matrix[i, i] = np.round(matrix[i, i])
        return pd.DataFrame(matrix, index=list(labels), columns=list(labels))

    return apply
