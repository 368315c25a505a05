"""The lazy frame, with pandas' operators and methods."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NoReturn

from accel_dask.client.columns.selection import (
    distinct,
    duplicated,
    first_rows,
    is_by_place,
    is_mask,
    labelled_below,
    labels_in,
    last_rows,
    of_dtypes,
    present,
    row_count,
    sliced,
    subset_of,
)
from accel_dask.client.frames.arguments import explained
from accel_dask.client.frames.assignments import assign_in_pandas, assign_index
from accel_dask.client.frames.columnwise import ColumnWise
from accel_dask.client.frames.finished import answered, step_of_answer
from accel_dask.client.frames.labels import (
    Loc,
    cross_section,
    is_label,
    levels_as_columns,
    rows_at,
    without_levels,
)
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.frames.methods import Aggregates
from accel_dask.client.frames.series import Series
from accel_dask.client.groups.moving import (
    Moving,
    MovingFrame,
    Reach,
    expanding_reach,
    rolling_reach,
    time_column,
)
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.aggregates import function_name
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.client.lowering.expressions import Expr, Key, call, literal
from accel_dask.client.lowering.nodes import Node, described
from accel_dask.client.lowering.view import (
    Item,
    View,
    are_other_groups,
    exploded,
    key_expr,
    meeting,
    not_aligned,
)
from accel_dask.client.lowering.windows import Over
from accel_dask.client.results.arrow_forms import as_narwhals
from accel_dask.client.results.materialize import expected_dtype, labels_index
from accel_dask.client.unsupported import (
    no_inplace,
    of_pandas,
    only_one,
    refuse,
    refuse_assignment,
    rewrite,
)
from accel_dask.client.user_lines import OF_TEMPORARY, user_variables, warn_if_chained
from accel_dask.errors import UnknownColumn, UnsupportedAttribute

if TYPE_CHECKING:
    from accel_dask.client.groups.groupby import DataFrameGroupBy


@explained("DataFrame", Aggregates)
class DataFrame(Aggregates, ColumnWise):
    """Columns over some rows. Nothing runs before `compute()` or one of its kind."""

    _columns_read: tuple[tuple[Hashable, ...], Any] | None = None
    """The labels, and the index of them that `columns` last returned."""

    # What it is

    @property
    def columns(self) -> Any:
        """The labels, as pandas' index of them. Others can be assigned."""
        labels = self._ready("columns").labels
        if self._columns_read is None or self._columns_read[0] != labels:
            self._columns_read = labels, labels_index(labels)
        return self._columns_read[1]

    @columns.setter
    def columns(self, labels: Any) -> None:
        if any(name is not None for name in getattr(labels, "names", ())):
            raise refuse("a name for the axis of columns", "assign list(labels)")
        given, old = list(labels), self._view.columns
        if len(given) != len(old):
            raise ValueError(f"{len(given)} labels for {len(old)} columns")
        view = self._ready("assigning columns")
        self._view = view.with_columns(
            Item(label, item.expr) for label, item in zip(given, old, strict=True)
        )

    def _check_unchanged(self) -> None:
        """Refuse `df.columns.name = ...`, which cannot be intercepted when it happens."""
        if self._columns_read is None:
            return
        labels, index = self._columns_read
        if any(name is not None for name in index.names) or not index.equals(labels_index(labels)):
            self._columns_read = None
            raise refuse(
                "changing df.columns in place, as by df.columns.name = ...,",
                "assign a list to df.columns, or name the axis after .compute()",
            )

    @property
    def dtypes(self) -> Any:
        """The pandas dtypes that columns get. Of a dataset's columns statistics say whether values
        are missing, which makes integers floats; others are taken to have none missing."""
        import pandas as pd

        view = self._ready("dtypes")
        found = {item.label: expected_dtype(item.expr) for item in view.columns}
        return pd.Series(found, dtype=object)

    def __repr__(self) -> str:
        shown = ", ".join(f"{i.label}: {i.expr.dtype.kind}" for i in self._view.columns[:20])
        more = ", ..." if len(self._view.columns) > 20 else ""
        return f"<accel DataFrame [{shown}{more}]; .compute() runs it>"

    def __dir__(self) -> list[str]:
        names = [one for one in self._view.labels if isinstance(one, str) and one.isidentifier()]
        return [*super().__dir__(), *names]

    def _ipython_key_completions_(self) -> list[Hashable]:
        return list(self._view.labels)

    def __iter__(self) -> Iterator[Hashable]:
        return iter(self._ready("iterating columns").labels)

    def __contains__(self, label: Hashable) -> bool:
        return self._view.find(label) is not None

    @property
    def shape(self) -> tuple[int, int]:
        """Rows and columns: runs a query."""
        return len(self), len(self._view.columns)

    def __bool__(self) -> NoReturn:
        raise ValueError("a lazy DataFrame has no truth value; use .empty")

    def __array__(self, *_: object, **__: object) -> NoReturn:
        raise refuse("a lazy DataFrame as a NumPy array", ".compute() it first")

    @property
    def size(self) -> int:
        """Rows times columns: runs a query."""
        return len(self) * len(self._view.columns)

    @property
    def ndim(self) -> int:
        """2."""
        return 2

    def keys(self) -> Any:
        """The labels."""
        return self.columns

    def get(self, key: Hashable, default: Any = None) -> Any:
        """The column `key`, or `default` where there is none."""
        try:
            return self[key]
        except UnknownColumn:
            return default

    def __setattr__(self, name: str, value: Any) -> None:
        """As pandas: a column that is there is replaced; a new one is made by `df[name]` only."""
        is_private = name.startswith("_") and (name in vars(self) or hasattr(type(self), name))
        if is_private or "_view" not in vars(self) or name == "columns":
            object.__setattr__(self, name, value)
        elif name == "index":
            assign_index(self, value)
        elif self._view.find(name) is not None:
            self[name] = value
        elif isinstance(value, Lazy):
            raise refuse(f"making a column by df.{name} = ...", f"write df[{name!r}] = ...")
        elif hasattr(type(self), name) or hasattr(of_pandas("DataFrame"), name):
            raise refuse_assignment("DataFrame", name)
        else:
            object.__setattr__(self, name, value)

    def __getattr__(self, name: str) -> Any:
        if name == "_view":
            raise AttributeError(name)
        if self._view.find(name) is not None or labelled_below(self._view, name):
            return self[name]
        if name.startswith("_"):
            raise AttributeError(name)
        step = step_of_answer(self, name)
        if step is not None:
            return step
        error = rewrite(name, "DataFrame")
        if error is not None:
            raise error
        raise UnsupportedAttribute(f"a lazy DataFrame has no {name!r}: {self._view.lacks(name)}")

    # Columns

    def __getitem__(self, key: Any) -> Any:
        if isinstance(key, Series):
            return self._filtered(key)
        if isinstance(key, ColumnWise):
            return self.where(key)
        if isinstance(key, Lazy):
            key._ready("a filter")
        if callable(key):
            return self[key(self)]
        view = self._ready("selecting columns")
        key = labels_in(key)
        if isinstance(key, list):
            return self._like(view.with_columns(view.get(label) for label in key))
        if isinstance(key, slice):
            return self._like(sliced(view, key)) if is_by_place(key) else rows_at(self, key)
        below = labelled_below(view, key)
        if below:
            return self._like(view.with_columns(below))
        return Series(self._session, view.with_columns((view.get(key),)))

    def __setitem__(self, label: Any, value: Any) -> None:
        """As pandas: the name is bound to a frame with the column; others are not changed."""
        warn_if_chained(sys.getrefcount(self) - OF_TEMPORARY)
        parts = label if isinstance(label, tuple) else (label,)
        if all(map(is_label, parts)):
            self._view = self._with_column(label, value)
        else:
            assign_in_pandas(self, label, value)

    def __delitem__(self, label: Hashable) -> None:
        self._view = self.drop(columns=[label])._view

    def assign(self, **columns: Any) -> DataFrame:
        """With new columns: series of the same rows, values, or functions of the frame."""
        made = self
        for label, value in columns.items():
            made = made._like(made._with_column(label, value))
        return made

    def _with_column(self, label: Hashable, given: Any) -> View:
        value = given(self) if callable(given) and not isinstance(given, Lazy) else given
        expr, rows = self._column_expr(value, f"column {label!r}")
        return replace(self._ready("assign"), rows=rows).with_column(label, expr)

    def _column_expr(self, value: Any, what: str) -> tuple[Expr, Node]:
        """`value` as a column, and the rows over which it stands beside the others."""
        if isinstance(value, Series):
            value._ready(what)
            rows = meeting(self._view.rows, value._view.rows, value._expr)
            if rows is None:
                raise not_aligned(what)
            return value._expr, rows
        if isinstance(value, Lazy):
            value._ready(what)
            raise refuse(f"{what} from a frame", "name a column of it")
        is_array = hasattr(value, "__array__") and getattr(value, "ndim", 0) > 0
        if is_array or isinstance(value, list | tuple | Mapping):
            raise refuse(f"{what} from local values", "put them into a dataset, and merge")
        return literal(value), self._view.rows

    def insert(self, loc: int, column: Hashable, value: Any) -> None:
        """A new column at the place `loc`."""
        if column in self:
            raise ValueError(f"there is a column {column!r} already")
        if abs(loc) > len(self._view.columns):
            raise IndexError(f"insert at {loc} in a frame of {len(self._view.columns)} columns")
        made = self._with_column(column, value)
        *others, last = made.columns
        self._view = made.with_columns([*others[:loc], last, *others[loc:]])

    def pop(self, item: Hashable) -> Series:
        """The column `item`, which is taken out."""
        found: Series = self[item]
        self._view = self.drop(columns=[item])._view
        return found

    def add_prefix(self, prefix: Any) -> DataFrame:
        """With `prefix` before each label."""
        return self.rename(columns=lambda label: f"{prefix}{label}")

    def add_suffix(self, suffix: Any) -> DataFrame:
        """With `suffix` behind each label."""
        return self.rename(columns=lambda label: f"{label}{suffix}")

    def drop(self, labels: Any = None, *, columns: Any = None, axis: Any = 0,
             inplace: bool = False, errors: str = "raise") -> DataFrame:  # fmt: skip
        """Without some columns."""
        no_inplace(inplace)
        only_one("drop", labels=labels, columns=columns)
        if columns is None and axis in {1, "columns"}:
            columns = labels
        if columns is None:
            answer = answered(self, "drop")
            if answer is None:
                raise refuse("drop of rows by label", "filter by a comparison")
            return answer.drop(labels, errors=errors)  # type: ignore[no-any-return]
        columns = labels_in(columns)
        gone = list(columns) if isinstance(columns, list | tuple | set) else [columns]
        view = self._ready("drop")
        for label in gone if errors == "raise" else ():
            view.get(label)
        return self._like(view.with_columns(c for c in view.columns if c.label not in gone))

    def rename(self, mapper: Any = None, *, index: Any = None, columns: Any = None,
               axis: Any = 0, inplace: bool = False) -> DataFrame:  # fmt: skip
        """With other labels, by a dict or function: of columns, or of groups."""
        no_inplace(inplace)
        only_one("rename", mapper=mapper, columns=columns)
        only_one("rename", mapper=mapper, index=index)
        if columns is None and axis in {1, "columns"}:
            columns = mapper
        if columns is None or index is not None:
            answer = answered(self, "rename")
            if answer is None:
                raise refuse("rename(index=...) of rows without labels", "use rename(columns=...)")
            labels = mapper if index is None else index
            return answer.rename(index=labels, columns=columns)  # type: ignore[no-any-return]
        view = self._ready("rename")
        renamed: Callable[[Hashable], Hashable] = (
            columns if callable(columns) else lambda label: columns.get(label, label)
        )
        return self._like(view.with_columns(Item(renamed(c.label), c.expr) for c in view.columns))

    def set_axis(self, labels: Any, *, axis: Any = 0) -> DataFrame:
        """With `labels` for its columns (`axis=1`)."""
        if axis not in {1, "columns"}:
            raise refuse("set_axis of rows, which have no labels", "set_axis(labels, axis=1)")
        made = self.copy()
        made.columns = labels
        return made

    def filter(self, items: Any = None, *, like: str | None = None,
               regex: Any = None) -> DataFrame:  # fmt: skip
        """The columns of `items`, or those whose label holds `like`, or matches `regex`."""
        view = self._ready("filter")
        only_one("filter", items=items, like=like, regex=regex)
        if callable(items) or isinstance(items, Lazy) or is_mask(items):
            raise refuse("filter by a condition", "write df[condition]")
        if items is not None:
            kept = [view.get(one) for one in items if one in self]
        else:
            pattern = re.escape(like) if like is not None else regex or ""
            kept = [one for one in view.columns if re.search(pattern, str(one.label))]
        return self._like(view.with_columns(kept))

    def select_dtypes(self, include: Any = None, exclude: Any = None) -> DataFrame:
        """Return the columns of some types, such as `number`, `bool`, `str` or `datetime`."""
        view = self._ready("select_dtypes")
        return self._like(view.with_columns(of_dtypes(view, include, exclude)))

    def copy(self, deep: bool = True) -> DataFrame:
        """Return a frame that can be assigned to independently, whatever `deep` is."""
        del deep  # with copy-on-write, pandas' shallow copies are independent as well
        return self._like(self._view)

    # Rows

    def _filtered(self, mask: Series) -> DataFrame:
        view = self._ready("a filter")
        mask._ready("a filter")
        if mask._expr.dtype.kind is not Kind.BOOL:
            raise refuse(f"a filter by {described(mask._expr)}", "write a comparison")
        rows = meeting(view.rows, mask._view.rows, mask._expr)
        if rows is None and are_other_groups(view, mask._view):
            from accel_dask.client.frames.merging import filtered_by_groups

            return filtered_by_groups(self, mask)
        if rows is None:
            raise not_aligned("a filter")
        return self._like(replace(view, rows=rows).filtered(mask._expr))

    @property
    def loc(self) -> Loc:
        """`df.loc[rows]` and `df.loc[rows, columns]`: rows by a mask, or by labels of the index."""
        return Loc(self)

    at = loc

    def xs(self, key: Any, axis: Any = 0, level: Any = None) -> Any:
        """The rows with the label `key`, of the first level of the index or of `level`."""
        if axis not in {0, "index"}:
            raise refuse("xs of columns", "select them: df[label]")
        return cross_section(self, key, level)

    def query(self, expr: str, *, inplace: bool = False, engine: str | None = None,
              parser: str = "pandas") -> DataFrame:  # fmt: skip
        """The rows for which `expr` holds, such as `"delay > 10 and carrier in ['AA', 'UA']"`.
        `engine`, which is about speed in pandas, makes no difference."""
        from accel_dask.client.lowering.query_text import evaluate

        no_inplace(inplace)
        if engine not in {None, "python", "numexpr"} or parser != "pandas":
            raise refuse(f"query(engine={engine!r}, parser={parser!r})", "leave both out")
        return self._filtered(evaluate(self, expr, user_variables()))

    def dropna(self, *, how: str = "any", subset: Any = None) -> DataFrame:
        """Without rows where any (or all) of the columns are missing."""
        return self._like(present(self._ready("dropna"), how, subset))

    def sort_values(self, by: Any, *, ascending: Any = True, na_position: str = "last",
                    inplace: bool = False, kind: str | None = None) -> DataFrame:  # fmt: skip
        """In the order of some columns; ties in the order that the rows were sorted in before, if
        they were. `kind="stable"`: also in the dataset's declared order.

        Raises:
            OrderRequired: a stable order of rows that have none.
        """
        no_inplace(inplace)
        by = labels_in(by)
        is_one = isinstance(by, tuple) and self._view.find(by) is not None
        labels = list(by) if isinstance(by, list | tuple) and not is_one else [by]
        ups = _directions(ascending, len(labels))
        view = self._ready("sort_values")
        if kind in {"stable", "mergesort"}:
            view = view.ordered(f"sort_values(kind={kind!r})")
        named = {item.label: item for item in view.index}
        keys = [
            Key(
                key_expr((view.find(label) or named.get(label) or view.get(label)).expr, "sort"),
                up, nulls_first=na_position == "first",
            )
            for label, up in zip(labels, ups, strict=True)
        ]  # fmt: skip
        return self._like(view.sorted(keys))

    def sort_index(self, *, ascending: Any = True) -> DataFrame:
        """In the order of the index."""
        view = self._ready("sort_index")
        if not view.index:
            raise refuse("sort_index of rows that have no index", "use sort_values")
        keys = [
            Key(item.expr, up, nulls_first=len(view.index) > 1 and not up and item.is_group_key)
            for item, up in zip(view.index, _directions(ascending, len(view.index)), strict=True)
        ]
        return self._like(view.sorted(keys))

    def head(self, n: int = 5) -> DataFrame:
        """The first rows; of rows in no order any, as `peek`. Ties at the end of a sorted frame are
        chosen by the order it had before: sorted, or the dataset's declared one."""
        return self._like(first_rows(self._ready("head"), n))

    def tail(self, n: int = 5) -> DataFrame:
        """The last rows."""
        return self._like(last_rows(self._ready("tail"), n))

    def peek(self, n: int = 5) -> DataFrame:
        """Some rows, whichever are found first."""
        return self._like(self._ready("peek").limited(row_count(n, "peek")))

    def nlargest(self, n: int, columns: Any) -> DataFrame:
        """The `n` rows with the largest values, in descending order; ties as `head` has them."""
        return self.sort_values(columns, ascending=False).head(max(n, 0))

    def nsmallest(self, n: int, columns: Any) -> DataFrame:
        """The `n` rows with the smallest values, in order; ties as `head` has them."""
        return self.sort_values(columns).head(max(n, 0))

    def drop_duplicates(self, subset: Any = None, *, keep: Any = "first") -> DataFrame:
        """Each combination of values once: of all columns in the order in which they first appear,
        if rows are sorted; of some of them the first or last row in the order of rows."""
        return self._like(distinct(self._ready("drop_duplicates"), subset, keep))

    def duplicated(self, subset: Any = None, *, keep: Any = "first") -> Series:
        """Whether the values, of all columns or of some, came in a row before (`keep="last"`:
        come in one behind, `False`: are in any other)."""
        view = self._ready("duplicated")
        return duplicated(self._session, view, [one.expr for one in subset_of(view, subset)], keep)

    def sample(self, n: int = 1, *, random_state: int | None = None) -> DataFrame:
        """`n` rows by chance: the same for the same data and `random_state`."""
        view = self._ready("sample")
        values = [item.expr for item in view.columns] + [literal(int(random_state or 0))]
        chance = call("function", dtypes.INT, *values, options=("hash",))
        return self._like(view.sorted([Key(chance)]).limited(row_count(n, "sample")))

    def reset_index(self, level: Any = None, *, drop: bool = False) -> DataFrame:
        """The index, or some levels of it, as columns; with `drop` without them."""
        view = self._view
        if drop:
            return self._like(without_levels(view, level))
        return self._like(levels_as_columns(view, level))

    def droplevel(self, level: Any) -> DataFrame:
        """Without some levels of the index."""
        return self._like(without_levels(self._ready("droplevel"), level))

    def set_index(self, keys: Any, *, verify_integrity: bool = False) -> DataFrame:
        """Return the frame with some columns as the index. `verify_integrity` runs a query."""
        labels = list(keys) if isinstance(keys, list | tuple) else [keys]
        view = self._ready("set_index")
        index = tuple(view.get(label) for label in labels)
        if verify_integrity and self.duplicated(labels, keep=False).any():
            raise ValueError(f"Index has duplicate keys in {labels}")
        rest = tuple(item for item in view.columns if item.label not in labels)
        return self._like(replace(view, columns=rest, index=index))

    # Groups, joins, shapes

    def groupby(self, by: Any = None, *, level: Any = None, as_index: bool = True,
                sort: bool = True, dropna: bool = True,
                observed: bool = True) -> DataFrameGroupBy:  # fmt: skip
        """Grouped by a column, several, a series of the same rows, or a Grouper; or by a `level` of
        the index."""
        from accel_dask.client.groups.group_keys import keys_of
        from accel_dask.client.groups.groupby import DataFrameGroupBy

        view = self._ready("groupby")
        keys = keys_of(self, by, level, sort=sort, dropna=dropna, as_index=as_index)
        if not observed and any(one.expr.dtype.kind is Kind.CATEGORY for one in keys.items):
            raise refuse(
                "groupby(observed=False) by bins, which shows those without rows",
                "leave observed out, and .compute().reindex(labels)",
            )
        return DataFrameGroupBy(self._session, view, keys)

    def rolling(self, window: Any, min_periods: int | None = None, center: bool = False,
                on: Hashable = None, closed: str | None = None) -> MovingFrame:  # fmt: skip
        """A window of the last `window` rows, or of a time like `7D` by the column `on`; select
        columns of it: `df.rolling("7D", on="ts")["x"].mean()`."""
        reach = rolling_reach(window, min_periods, center=center, closed=closed)
        return self._moving(reach, self._view.get(on) if on is not None else None)

    def expanding(self, min_periods: int = 1) -> MovingFrame:
        """A window of all rows up to each."""
        return self._moving(expanding_reach(min_periods), None)

    def _moving(self, reach: Reach, on: Item | None) -> MovingFrame:
        view = self._ready("a window")
        time = time_column(reach, on, view.index)

        def moving_of(item: Item) -> Moving:
            shown = Series(self._session, view.with_columns((item,)))
            when = time.expr if time is not None else None
            return Moving(Over(view.rows), item.expr, when, reach, shown._with)

        def made(items: Sequence[Item]) -> DataFrame:
            return self._like(view.with_columns(items))

        return MovingFrame(view.columns, moving_of, made, on.label if on is not None else None)

    def resample(self, rule: Any, *, on: Hashable = None) -> DataFrameGroupBy:
        """Grouped by bins of time, empty ones included. Bins such as `2W` or `14D` begin with the
        first row: it is asked for now, and the frame holds for the epoch that told it."""
        from accel_dask.client.groups.group_keys import Bins, keys_of
        from accel_dask.client.groups.groupby import DataFrameGroupBy

        if on is None and len(self._view.index) != 1:
            raise refuse("resample without on=", "name the time column: resample('D', on='ts')")
        keys = keys_of(self, Bins(on, rule), is_resampled=True)
        return DataFrameGroupBy(self._session, self._ready("resample"), keys)

    def merge(self, right: DataFrame, how: str = "inner", on: Any = None, *, left_on: Any = None,
              right_on: Any = None, left_index: bool = False, right_index: bool = False,
              suffixes: tuple[str | None, str | None] = ("_x", "_y"), indicator: Any = False,
              validate: str | None = None) -> DataFrame:  # fmt: skip
        """Joined on keys with `right`, lazy or a small frame of pandas; `indicator=True` tells in
        `_merge` which sides a row is of. Sorted rows keep their order."""
        from accel_dask.client.frames.merging import merge, merge_indicated

        options: dict[str, Any] = {
            "left_on": left_on, "right_on": right_on, "left_index": left_index,
            "right_index": right_index, "suffixes": suffixes, "validate": validate,
        }  # fmt: skip
        if not indicator:
            return merge(self, right, how, on, **options)
        label = "_merge" if indicator is True else indicator
        return merge_indicated(self, right, how, on, label=label, **options)

    def join(self, other: Any, on: Any = None, how: str = "left", lsuffix: str = "",
             rsuffix: str = "", *, suffixes: tuple[str, str] | None = None,
             validate: str | None = None) -> DataFrame:  # fmt: skip
        """Joined with the index of `other` on its own, or on the columns `on`."""
        only_one("join", suffixes=suffixes, lsuffix=lsuffix or None)
        only_one("join", suffixes=suffixes, rsuffix=rsuffix or None)
        return self.merge(
            other, how, left_on=on, left_index=on is None, right_index=True,
            suffixes=suffixes or (lsuffix, rsuffix), validate=validate,
        )  # fmt: skip

    def explode(self, column: Any) -> DataFrame:
        """A row for each element of the lists in `column`; for a list without any, one in which it
        is missing. The other columns are repeated."""
        view = self._ready("explode")
        if isinstance(column, list):
            if len(column) != 1:
                raise refuse("explode of several columns", "explode them one after another")
            (column,) = column
        item = view.get(column)
        if item.expr.dtype.kind is Kind.MAP:
            raise refuse(
                "explode of maps", "write unnest(map_entries(m)) in the query of session.sql(...)"
            )
        if item.expr.dtype.kind is not Kind.LIST:
            return self  # as pandas does
        return self._like(exploded(view, item))

    def melt(self, id_vars: Any = None, value_vars: Any = None, var_name: Hashable = "variable",
             value_name: Hashable = "value") -> DataFrame:  # fmt: skip
        """From columns to rows."""
        from accel_dask.client.frames.merging import melt

        return melt(self, id_vars, value_vars, var_name, value_name)

    def pivot_table(self, values: Any = None, index: Any = None, columns: Any = None,
                    aggfunc: Any = "mean", *, fill_value: Any = None, dropna: bool = True,
                    margins: bool = False, margins_name: str = "All") -> DataFrame:  # fmt: skip
        """Aggregates laid out in rows and columns, with `margins` those of whole ones, too."""
        from accel_dask.client.groups.pivoting import pivot_table

        return pivot_table(
            self, values, index, columns, aggfunc, fill_value=fill_value, dropna=dropna,
            margins=margins_name if margins else None,
        )  # fmt: skip

    def value_counts(self, subset: Any = None, *, normalize: bool = False, sort: bool = True,
                     ascending: bool = False, dropna: bool = True) -> Series:  # fmt: skip
        """How often each combination of values comes, or its share, most frequent first."""
        labels = [item.label for item in subset_of(self._view, subset)]
        found = self.groupby(labels, dropna=dropna).size().rename("count")
        view = found._view
        if sort:
            keys = [Key(view.columns[0].expr, ascending), *(Key(item.expr) for item in view.index)]
            view = view.sorted(keys)
        if normalize:
            from accel_dask.client.groups.group_summaries import shares

            view = shares(view)
        return Series(self._session, view)

    # Aggregates

    def agg(self, func: Any) -> Any:
        """One aggregate of every column, or of some by a dict, as a series; several as a frame."""
        from accel_dask.client.frames.summaries import (
            aggregate_columns_of,
            aggregate_lists,
            reduce_frame,
        )

        if isinstance(func, list | tuple):
            return aggregate_lists(self, dict.fromkeys(self._view.labels, func))
        if isinstance(func, Mapping):
            if any(isinstance(one, list | tuple) for one in func.values()):
                return aggregate_lists(self, func)
            view = self._ready("agg")
            names = {key: function_name(one, view.get(key).expr) for key, one in func.items()}
            return aggregate_columns_of(self, names)
        name = function_name(func, *(item.expr for item in self._view.columns))
        return reduce_frame(self, name, numeric_only=False)

    aggregate = agg

    def _reduced(self, func: str, *, numeric_only: bool = False, **options: Any) -> Series:
        from accel_dask.client.frames.summaries import reduce_frame

        return reduce_frame(self, func, numeric_only=numeric_only, **options)

    def quantile(self, q: Any = 0.5, *, numeric_only: bool = False) -> Series:
        """The quantile `q` of every column."""
        if not isinstance(q, float | int):
            raise refuse("several quantiles of a frame", "ask one column: df[name].quantile([...])")
        return self._reduced("quantile", numeric_only=numeric_only, q=float(q)).rename(q)

    def describe(self, percentiles: Sequence[float] | None = None) -> DataFrame:
        """Count, mean, spread and quartiles, or other `percentiles`, of the columns of numbers and
        times."""
        from accel_dask.client.frames.summaries import describe_frame

        return describe_frame(self, percentiles)

    def corr(self, *, numeric_only: bool = False) -> DataFrame:
        """Pearson's correlation of the number columns."""
        from accel_dask.client.frames.summaries import corr

        return corr(self, numeric_only=numeric_only)

    # For others

    def __narwhals_dataframe__(self) -> Any:
        """For Altair, Plotly, itables and whoever else takes narwhals: the bounded answer."""
        return as_narwhals(self.to_arrow())


def _directions(ascending: Any, count: int) -> list[bool]:
    """Return whether each of `count` sort keys is ascending."""
    ups = list(ascending) if isinstance(ascending, list | tuple) else [ascending] * count
    if len(ups) != count or not all(isinstance(dtypes.plain(up), int) for up in ups):
        raise ValueError(f"ascending must be a bool, or a list of {count} of them: {ascending!r}")
    return [bool(up) for up in ups]
