"""The finishing steps of `pivot_table` and `crosstab`."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from accel_dask.client.lowering.dtypes import DType
from accel_dask.client.results.materialize import pandas_dtype


@dataclass(frozen=True, slots=True)
class Pivot:
    """The labels and options of a pivot table."""

    index: Sequence[Hashable]
    columns: Sequence[Hashable]
    values: Sequence[Hashable]
    is_one: bool
    """Whether the `values` argument was a single label rather than a list.

    If so, the result's columns have no level for the name of the value column.
    """
    fill_value: Any = None
    dropna: bool = True
    margins: str | None = None
    """The label for the row and column of totals, or None for no totals."""


def pivoted(pivot: Pivot, dtypes: Sequence[DType]) -> Callable[[Any], Any]:
    """Return a function that arranges the fetched groups as pandas' `pivot_table` does.

    If totals were requested, the last fetched column gives the kind of each row: 0 for a cell, 1
    for a row total, 2 for a column total and 3 for the grand total.
    """
    rows, across = len(pivot.index), len(pivot.index) + len(pivot.columns)
    labels = (*pivot.index, *pivot.columns, *pivot.values)

    def apply(frame: Any) -> Any:
        import pandas as pd

        # Use positions as labels, because one column can be both a key and a value.
        frame = frame.set_axis(range(frame.shape[1]), axis=1)
        groups = frame if pivot.margins is None else _groups(frame, 0, dtypes)
        places = list(groups.columns)
        has_one = pivot.is_one and pivot.margins is None
        result = pd.pivot_table(
            groups, values=across if has_one else places[across:], index=places[:rows],
            columns=places[rows:across], aggfunc="first", fill_value=pivot.fill_value,
            dropna=pivot.dropna,
        )  # fmt: skip
        if pivot.margins is not None and (len(result) or not pivot.columns):
            margins = [_groups(frame, kind, dtypes) for kind in (1, 2, 3)]
            result = _with_margins(result, margins, places, pivot)
        names = dict(zip(places, labels, strict=True))

        def relabelled(index: Any) -> Any:
            """Replace the column positions in `index` with the original labels.

            The positions are in two places: the level names, and the entries of the unnamed level.
            That level lists the value columns.
            """
            if index.names[0] is None and isinstance(index, pd.MultiIndex):
                index = index.set_levels([names[level] for level in index.levels[0]], level=0)
            elif index.names[0] is None:
                index = index.map(names)
            return index.set_names([names.get(name) for name in index.names])

        result.index, result.columns = relabelled(result.index), relabelled(result.columns)
        if result.columns.names[0] is None:
            result = result.sort_index(axis=1, level=0, sort_remaining=False)
        elif result.index.names[0] is None:
            result = result.sort_index()
        if pivot.is_one and pivot.margins is not None and result.columns.nlevels > 1:
            result = result.droplevel(0, axis=1)
        return result

    return apply


def _groups(frame: Any, kind: int, dtypes: Sequence[DType]) -> Any:
    """Select the fetched rows of one `kind` for a pivot table.

    The kinds are cells, row totals, column totals and the grand total. This function also restores
    the dtypes of the key columns, because the NULL keys of totals turn integers into floats.
    """
    result = frame[frame.iloc[:, -1] == kind].iloc[:, :-1]
    for place, dtype in enumerate(dtypes):
        column, wanted = result.iloc[:, place], pandas_dtype(dtype)
        if column.dtype != wanted and column.notna().all():
            result.isetitem(place, column.astype(wanted))
    return result


def _with_margins(table: Any, margins: Sequence[Any], places: list[int], pivot: Pivot) -> Any:
    """Add the totals to the pivot `table`.

    The table gains one row of totals at the bottom, and one column of totals per value column.
    """
    import pandas as pd

    _check_is_free(pivot.margins, table)
    rows, across = len(pivot.index), len(pivot.index) + len(pivot.columns)
    row_keys, column_keys = places[:rows], places[rows:across]
    by_row, by_column = margins[0].set_index(row_keys), margins[1]
    total = margins[2].iloc[0]
    missing = float("nan") if pivot.fill_value is None else pivot.fill_value
    ends = [total[value] for value in table.columns] if not column_keys else []
    if column_keys:
        by_column, pieces = by_column.set_index(column_keys), []
        for value in dict.fromkeys(table.columns.get_level_values(0)):
            # Transposing gives the columns a common dtype, as in pandas.
            piece = table.T.loc[[value]].T
            # `table[value]` would be a Series if its only label were the empty string.
            ends += [*by_column[value].reindex(piece.columns.droplevel(0), fill_value=missing)]
            ends.append(total[value])
            piece[value, pivot.margins, *("",) * (len(column_keys) - 1)] = by_row[value]
            pieces.append(piece)
        table = pd.concat(pieces, axis=1)
    label: Any = (pivot.margins, *("",) * (rows - 1)) if rows > 1 else pivot.margins
    last = {
        place: _typed_cell(end, dtype)
        for place, (end, dtype) in enumerate(zip(ends, table.dtypes, strict=True))
    }
    row = pd.DataFrame(last).set_axis([label]).set_axis(table.columns, axis=1)
    return pd.concat([table, row]).rename_axis(index=table.index.names)


def _check_is_free(margins: Any, table: Any) -> None:
    """Check that no row or column has the label that is meant for the totals.

    Raises:
        ValueError: If the label is taken.
    """
    for index in (table.index, table.columns):
        if any(margins in index.get_level_values(level) for level in range(index.nlevels)):
            raise ValueError(
                f"The totals cannot be labeled {margins!r}, because a row or column already has "
                "that name. Pass a different margins_name."
            )


def _typed_cell(value: Any, dtype: Any) -> Any:
    """Return a one-element series that contains `value`.

    The series has the given `dtype` if that dtype can represent the value.
    """
    import pandas as pd

    result = pd.Series([value])
    try:
        typed = result.astype(dtype)
    except (TypeError, ValueError):
        return result
    return typed if typed.isna()[0] or typed[0] == value else result


def crossed(
    row_name: Hashable, column_name: Hashable, normalize: Any, margins: str | None
) -> Callable[[Any], Any]:
    """Return a function that arranges the counts of value pairs as pandas' `crosstab` does.

    `margins` is the label of the totals, or None for no totals.
    """

    def apply(frame: Any) -> Any:
        import pandas as pd

        count = partial(
            pd.crosstab, frame["row"], frame["column"], frame["count"], [row_name], [column_name],
            aggfunc="sum",
        )  # fmt: skip
        result = count()
        if margins is not None:
            _check_is_free(margins, result)
        if len(frame):
            result = count(
                margins=margins is not None, margins_name=margins or "", normalize=normalize
            )
        return result.fillna(0).astype("int64" if normalize is False else "float64")

    return apply
