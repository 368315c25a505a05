"""Groups laid out in rows and columns, in pandas: `pivot_table` and `crosstab`."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import Any

from accel_dask.client.lowering.dtypes import DType
from accel_dask.client.results.materialize import pandas_dtype


@dataclass(frozen=True, slots=True)
class Pivot:
    """The labels of groups to lay out: of their keys, then of their values."""

    index: Sequence[Hashable]
    columns: Sequence[Hashable]
    values: Sequence[Hashable]
    is_one: bool
    """Whether one value was asked for by its label, which the answer then does not repeat."""
    fill_value: Any = None
    dropna: bool = True
    margins: str | None = None
    """What rows and columns of totals are called; None: there are none."""


def pivoted(pivot: Pivot, dtypes: Sequence[DType]) -> Callable[[Any], Any]:
    """Rows of groups as pandas' `pivot_table` lays them out. With margins a last column tells of
    which kind a group is: 0 of all keys, 1 of those of the index, 2 of the columns', 3 of none."""
    rows, across = len(pivot.index), len(pivot.index) + len(pivot.columns)
    labels = (*pivot.index, *pivot.columns, *pivot.values)

    def apply(frame: Any) -> Any:
        import pandas as pd

        # By place: one column may be a key and a value.
        frame = frame.set_axis(range(frame.shape[1]), axis=1)
        groups = frame if pivot.margins is None else _groups(frame, 0, dtypes)
        places = list(groups.columns)
        has_one = pivot.is_one and pivot.margins is None
        made = pd.pivot_table(
            groups, values=across if has_one else places[across:], index=places[:rows],
            columns=places[rows:across], aggfunc="first", fill_value=pivot.fill_value,
            dropna=pivot.dropna,
        )  # fmt: skip
        if pivot.margins is not None and (len(made) or not pivot.columns):
            margins = [_groups(frame, kind, dtypes) for kind in (1, 2, 3)]
            made = _with_margins(made, margins, places, pivot)
        names = dict(zip(places, labels, strict=True))

        def relabelled(index: Any) -> Any:
            """Places as labels; the level without a name is that of the values."""
            if index.names[0] is None and isinstance(index, pd.MultiIndex):
                index = index.set_levels([names[level] for level in index.levels[0]], level=0)
            elif index.names[0] is None:
                index = index.map(names)
            return index.set_names([names.get(name) for name in index.names])

        made.index, made.columns = relabelled(made.index), relabelled(made.columns)
        if made.columns.names[0] is None:
            made = made.sort_index(axis=1, level=0, sort_remaining=False)
        elif made.index.names[0] is None:
            made = made.sort_index()
        if pivot.is_one and pivot.margins is not None and made.columns.nlevels > 1:
            made = made.droplevel(0, axis=1)
        return made

    return apply


def _groups(frame: Any, kind: int, dtypes: Sequence[DType]) -> Any:
    """The groups of one kind. Keys that others have not came as missing, which changed types."""
    found = frame[frame.iloc[:, -1] == kind].iloc[:, :-1]
    for place, dtype in enumerate(dtypes):
        column, wanted = found.iloc[:, place], pandas_dtype(dtype)
        if column.dtype != wanted and column.notna().all():
            found.isetitem(place, column.astype(wanted))
    return found


def _with_margins(table: Any, margins: Sequence[Any], places: list[int], pivot: Pivot) -> Any:
    """`table` with a column of totals behind those of each value, and a row of them."""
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
            piece = table.T.loc[[value]].T  # in the one type that pandas gives all of them
            ends += [*by_column[value].reindex(table[value].columns, fill_value=missing)]
            ends.append(total[value])
            piece[value, pivot.margins, *("",) * (len(column_keys) - 1)] = by_row[value]
            pieces.append(piece)
        table = pd.concat(pieces, axis=1)
    label: Any = (pivot.margins, *("",) * (rows - 1)) if rows > 1 else pivot.margins
    last = {
        place: _alike(end, dtype)
        for place, (end, dtype) in enumerate(zip(ends, table.dtypes, strict=True))
    }
    row = pd.DataFrame(last).set_axis([label]).set_axis(table.columns, axis=1)
    return pd.concat([table, row]).rename_axis(index=table.index.names)


def _check_is_free(margins: Any, table: Any) -> None:
    """
    Raises:
        ValueError: a row or column is called as the totals would be.
    """
    for index in (table.index, table.columns):
        if any(margins in index.get_level_values(level) for level in range(index.nlevels)):
            raise ValueError(f"there is a key {margins!r} already; pass margins_name=...")


def _alike(value: Any, dtype: Any) -> Any:
    """A column of `value` alone, in the type of the column that it ends if that holds it."""
    import pandas as pd

    found = pd.Series([value])
    try:
        typed = found.astype(dtype)
    except (TypeError, ValueError):
        return found
    return typed if typed.isna()[0] or typed[0] == value else found


def crossed(
    row_name: Hashable, column_name: Hashable, normalize: Any, margins: str | None
) -> Callable[[Any], Any]:
    """Counts of pairs as pandas' `crosstab` lays them out. `margins`: what totals are called."""

    def apply(frame: Any) -> Any:
        import pandas as pd

        found = pd.crosstab(
            frame["row"], frame["column"], values=frame["count"], aggfunc="sum",
            rownames=[row_name], colnames=[column_name],
        ).fillna(0).astype("int64")  # fmt: skip
        if margins is not None:
            _check_is_free(margins, found)
        total = found.to_numpy().sum()
        # Shares of rows have no column of totals, which would be 1, nor those of columns a row.
        if margins is not None and total and normalize != "index":
            found = pd.concat([found, found.sum(axis=1).rename(margins)], axis=1)
        if margins is not None and total and normalize != "columns":
            found = pd.concat([found, found.sum().to_frame(margins).T])
        found = found.rename_axis(index=row_name, columns=column_name)
        if not normalize:
            return found
        if normalize == "index":
            return found.div(found.sum(axis=1), axis=0)
        if normalize == "columns":
            return found / found.sum(axis=0)
        return found / total

    return apply
