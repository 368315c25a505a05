"""The lazy `DataFrame`."""

from __future__ import annotations

import math
import re
import sys
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NoReturn

from accel_dask.client.columns.selection import (
    columns_under,
    distinct,
    duplicated,
    first_rows,
    is_mask,
    labels_in,
    last_rows,
    of_dtypes,
    present,
    row_count,
    sliced,
    subset_of,
)
from accel_dask.client.frames.arguments import pandas_compatible
from accel_dask.client.frames.assignments import assign_index, refused_selection
from accel_dask.client.frames.columnwise import ColumnWise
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
    WindowSpan,
    expanding_span,
    rolling_span,
    time_column,
)
from accel_dask.client.hybrid.dispatch import intercept
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.aggregates import function_name
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.client.lowering.expressions import Expr, Key, Literal, call, literal
from accel_dask.client.lowering.nodes import Node, described, identifying_columns
from accel_dask.client.lowering.view import (
    Item,
    View,
    aligned_rows,
    are_separate_groupings,
    exploded,
    is_positional,
    key_expr,
    not_aligned,
)
from accel_dask.client.lowering.windows import Over
from accel_dask.client.results.arrow_forms import as_narwhals
from accel_dask.client.results.materialize import expected_dtype, labels_index
from accel_dask.client.unsupported import (
    only_one,
    pandas_owner,
    refuse,
    refuse_assignment,
    unsupported_attribute,
)
from accel_dask.client.user_lines import TEMPORARY_REFCOUNT, user_variables, warn_if_chained
from accel_dask.errors import UnknownColumn, UnsupportedAttribute

if TYPE_CHECKING:
    from accel_dask.client.groups.groupby import DataFrameGroupBy


@pandas_compatible("DataFrame", Aggregates)
class DataFrame(Aggregates, ColumnWise):
    """A lazy table with the methods of `pandas.DataFrame`.

    `Session.table` and `Session.sql` return frames. Methods build up one SQL query, which runs when
    you call `compute()`. A frame has no index unless you group it or call `set_index`. Its rows are
    unordered unless you sort them or the dataset declares `sort_by`.

    Examples:
        >>> large = orders[orders.amount > 12]
        >>> large[["city", "amount"]].compute()
           city  amount
        0  Rome    25.0
        1  Rome    40.0
        2  Oslo    15.0
    """

    _columns_read: tuple[tuple[Hashable, ...], Any] | None = None
    """A cache for the `columns` property: the labels, and the pandas Index built from them."""

    # Metadata

    @property
    def columns(self) -> Any:
        """The column labels, as a pandas Index. Assign a list to rename the columns.

        Examples:
            >>> orders.columns
            Index(['id', 'city', 'amount', 'placed'], dtype='str')
        """
        labels = self._sql_view("columns").labels
        if self._columns_read is None or self._columns_read[0] != labels:
            self._columns_read = labels, labels_index(labels)
        return self._columns_read[1]

    @columns.setter
    def columns(self, labels: Any) -> None:
        if any(name is not None for name in getattr(labels, "names", ())):
            raise refuse(
                "Assigning a named Index to df.columns",
                "Assign a plain list instead: df.columns = list(labels).",
            )
        given, old = list(labels), self._view.columns
        if len(given) != len(old):
            raise ValueError(
                f"Cannot assign {len(given)} labels to a frame with {len(old)} columns. Pass one "
                "label for each column."
            )
        view = self._sql_view("assignment to .columns")
        self._view = view.with_columns(
            Item(label, item.expr) for label, item in zip(given, old, strict=True)
        )

    def _check_unchanged(self) -> None:
        """Raise an error if the user has modified `df.columns` in place.

        An assignment such as `df.columns.name = ...` cannot be intercepted, so it is detected here.
        """
        if self._columns_read is None:
            return
        labels, index = self._columns_read
        if any(name is not None for name in index.names) or not index.equals(labels_index(labels)):
            self._columns_read = None
            raise refuse(
                "Changing df.columns in place, as in df.columns.name = ...,",
                "To rename the columns, assign a list to df.columns. To set df.columns.name, call "
                ".compute() first.",
            )

    @property
    def dtypes(self) -> Any:
        """The pandas dtype that each column will have. Reading this property runs no query.

        An integer column of a dataset is reported as float if its statistics show missing values,
        because pandas stores them as NaN. Computed columns have no statistics, and are assumed to
        have no missing values.

        Examples:
            >>> orders.dtypes
            id                 int64
            city                 str
            amount           float64
            placed    datetime64[us]
            dtype: object
        """
        import pandas as pd

        view = self._sql_view("dtypes")
        result = {item.label: expected_dtype(item.expr) for item in view.columns}
        return pd.Series(result, dtype=object)

    def __repr__(self) -> str:
        shown = ", ".join(f"{i.label}: {i.expr.dtype.kind}" for i in self._view.columns[:20])
        more = ", ..." if len(self._view.columns) > 20 else ""
        return f"<accel DataFrame [{shown}{more}]; call .compute() to run it>"

    def __dir__(self) -> list[str]:
        names = [
            label for label in self._view.labels if isinstance(label, str) and label.isidentifier()
        ]
        return [*super().__dir__(), *names]

    def _ipython_key_completions_(self) -> list[Hashable]:
        return list(self._view.labels)

    def __iter__(self) -> Iterator[Hashable]:
        return iter(self._sql_view("iteration over columns").labels)

    def __contains__(self, label: Hashable) -> bool:
        return self._view.find(label) is not None

    @property
    def shape(self) -> tuple[int, int]:
        """The number of rows and columns. Reading this property runs a query.

        Examples:
            >>> orders.shape
            (5, 4)
        """
        return len(self), len(self._view.columns)

    def __bool__(self) -> NoReturn:
        raise ValueError(
            "A lazy DataFrame cannot be used as a boolean. To test whether it has rows, use .empty."
        )

    def __array__(self, *_: object, **__: object) -> NoReturn:
        raise refuse("Converting a lazy DataFrame to a NumPy array", "Call .compute() first.")

    @property
    def size(self) -> int:
        """The number of rows times the number of columns. Reading this property runs a query.

        Examples:
            >>> orders.size
            20
        """
        return len(self) * len(self._view.columns)

    @property
    def ndim(self) -> int:
        """The number of dimensions, which is always 2.

        Examples:
            >>> orders.ndim
            2
        """
        return 2

    def keys(self) -> Any:
        """Return the column labels.

        Examples:
            >>> orders.keys()
            Index(['id', 'city', 'amount', 'placed'], dtype='str')
        """
        return self.columns

    def get(self, key: Hashable, default: Any = None) -> Any:
        """Return the column `key`, or `default` if there is no such column.

        Examples:
            >>> orders.get("discount", 0)
            0
        """
        try:
            return self[key]
        except UnknownColumn:
            return default

    def __setattr__(self, name: str, value: Any) -> None:
        """Set an attribute. If `name` is an existing column, replace that column.

        As in pandas, a new column can be created only with `df[name] = ...`.
        """
        is_private = name.startswith("_") and (name in vars(self) or hasattr(type(self), name))
        if is_private or "_view" not in vars(self) or name == "columns":
            object.__setattr__(self, name, value)
        elif name == "index":
            assign_index(self, value)
        elif self._view.find(name) is not None:
            self[name] = value
        elif isinstance(value, Lazy):
            raise refuse(
                f"Creating a column by attribute assignment (df.{name} = value)",
                f"Write df[{name!r}] = value instead.",
            )
        elif hasattr(type(self), name) or hasattr(pandas_owner("DataFrame"), name):
            raise refuse_assignment("DataFrame", name)
        else:
            object.__setattr__(self, name, value)

    def __getattr__(self, name: str) -> Any:
        if name == "_view":
            raise AttributeError(name)
        if self._view.find(name) is not None or columns_under(self._view, name):
            return self[name]
        if name.startswith("_"):
            raise AttributeError(name)
        error = unsupported_attribute(name, "DataFrame")
        if error is not None:
            raise error
        raise UnsupportedAttribute(
            f"A lazy DataFrame has no attribute {name!r}. {self._view.missing_column_message(name)}"
        )

    # Columns

    def __getitem__(self, key: Any) -> Any:
        if isinstance(key, Series):
            return self._filtered(key)
        if isinstance(key, ColumnWise):
            return self.where(key)
        if isinstance(key, Lazy):
            key._sql_view("a filter")
        if callable(key):
            return self[key(self)]
        view = self._sql_view("column selection")
        key = labels_in(key)
        if isinstance(key, list):
            return self._like(
                view.with_columns(one for label in key for one in view.get_all(label))
            )
        if isinstance(key, slice):
            return self._like(sliced(view, key)) if is_positional(key) else rows_at(self, key)
        below = columns_under(view, key)
        if below:
            return self._like(view.with_columns(below))
        view = view.with_columns(view.get_all(key))
        return self._like(view) if len(view.columns) > 1 else Series(self._session, view)

    def __setitem__(self, label: Any, value: Any) -> None:
        """Set a column of this frame. Frames already derived from this one do not change."""
        warn_if_chained(sys.getrefcount(self) - TEMPORARY_REFCOUNT, self)
        parts = label if isinstance(label, tuple) else (label,)
        if not all(map(is_label, parts)):
            raise refused_selection(self)
        self._view = self._with_column(label, value)

    def __delitem__(self, label: Hashable) -> None:
        self._view = self.drop(columns=[label])._view

    def assign(self, **columns: Any) -> DataFrame:
        """Return a frame with added or replaced columns.

        Args:
            **columns: The value of each column: a scalar, a series that was computed from this
                frame's rows, or a function that takes the frame and returns one of these.

        Raises:
            AlignmentError: If a series does not have the same rows as this frame.

        Examples:
            >>> orders.assign(tax=orders.amount * 0.2)[["amount", "tax"]].compute()
               amount  tax
            0    10.0  2.0
            1    25.0  5.0
            2     NaN  NaN
            3    40.0  8.0
            4    15.0  3.0
        """
        result = self
        for label, value in columns.items():
            result = result._like(result._with_column(label, value))
        return result

    def _with_column(self, label: Hashable, given: Any) -> View:
        value = given(self) if callable(given) and not isinstance(given, Lazy) else given
        expr, rows = self._column_expr(value, f"the assignment to column {label!r}")
        return replace(self._sql_view("assign"), rows=rows).with_column(label, expr)

    def _column_expr(self, value: Any, what: str) -> tuple[Expr, Node]:
        """Convert `value` to an expression that can be assigned to a column of this frame.

        Return the expression, and the node of the query plan that supplies the rows for both the
        new column and the existing columns.
        """
        if isinstance(value, Series):
            value._sql_view(what)
            rows = aligned_rows(self._view, value._view)
            if rows is None:
                raise not_aligned(what)
            return value._expr, rows
        if isinstance(value, Lazy):
            value._sql_view(what)
            raise refuse(f"Using a frame in {what}", "Select one of its columns.")
        is_array = hasattr(value, "__array__") and getattr(value, "ndim", 0) > 0
        if is_array or isinstance(value, list | tuple | Mapping):
            raise refuse(
                f"Using a local list, dict or array in {what}",
                "Put the values in a pandas DataFrame or a dataset, and use merge.",
            )
        # Unlike None, NaN makes a column of floats.
        is_nan = isinstance(value, float) and math.isnan(value)
        return Literal(dtypes.FLOAT, None) if is_nan else literal(value), self._view.rows

    def insert(self, loc: int, column: Hashable, value: Any) -> None:
        """Insert a column at position `loc`, modifying this frame.

        Raises:
            ValueError: If the column already exists.
            IndexError: If `loc` is out of range.

        Examples:
            >>> df = orders[["city"]]
            >>> df.insert(0, "year", 2025)
            >>> df.head(2).compute()
               year  city
            0  2025  Oslo
            1  2025  Rome
        """
        if column in self:
            raise ValueError(f"Column {column!r} already exists.")
        if abs(loc) > len(self._view.columns):
            raise IndexError(
                f"Cannot insert at position {loc} in a frame with {len(self._view.columns)} "
                "columns."
            )
        made = self._with_column(column, value)
        *others, last = made.columns
        self._view = made.with_columns([*others[:loc], last, *others[loc:]])

    def pop(self, item: Hashable) -> Series:
        """Remove the column `item` from this frame and return it.

        Examples:
            >>> df = orders.copy()
            >>> df.pop("placed").name
            'placed'
            >>> list(df.columns)
            ['id', 'city', 'amount']
        """
        result: Series = self[item]
        self._view = self.drop(columns=[item])._view
        return result

    def add_prefix(self, prefix: Any) -> DataFrame:
        """Return a frame with `prefix` added to each column label.

        Examples:
            >>> cities[["city", "code"]].add_prefix("to_").compute()
              to_city to_code
            0    Lima  PE-LIM
            1    Oslo   NO-03
            2    Rome   IT-62
        """
        return self.rename(columns=lambda label: f"{prefix}{label}")

    def add_suffix(self, suffix: Any) -> DataFrame:
        """Return a frame with `suffix` added to each column label.

        Examples:
            >>> cities[["city", "code"]].add_suffix("_to").compute()
              city_to code_to
            0    Lima  PE-LIM
            1    Oslo   NO-03
            2    Rome   IT-62
        """
        return self.rename(columns=lambda label: f"{label}{suffix}")

    def drop(self, labels: Any = None, *, columns: Any = None, axis: Any = 0,
             errors: str = "raise") -> DataFrame:  # fmt: skip
        """Return a frame without the given columns.

        Raises:
            UnknownColumn: If a column does not exist, unless `errors` is `"ignore"`.

        Examples:
            >>> orders.drop(columns=["placed", "amount"]).head(2).compute()
               id  city
            0   1  Oslo
            1   2  Rome
        """
        only_one("drop", labels=labels, columns=columns)
        if columns is None and axis in {1, "columns"}:
            columns = labels
        if columns is None:
            raise refuse("Dropping rows by label", "Filter the rows by a condition instead.")
        columns = labels_in(columns)
        dropped = list(columns) if isinstance(columns, list | tuple | set) else [columns]
        view = self._sql_view("drop")
        for label in dropped if errors == "raise" else ():
            view.get(label)
        return self._like(view.with_columns(c for c in view.columns if c.label not in dropped))

    def rename(self, mapper: Any = None, *, columns: Any = None,
               axis: Any = 0) -> DataFrame:  # fmt: skip
        """Rename columns according to a dict or function.

        Examples:
            >>> orders.rename(columns={"amount": "total"}).columns
            Index(['id', 'city', 'total', 'placed'], dtype='str')
        """
        only_one("rename", mapper=mapper, columns=columns)
        if columns is None and axis in {1, "columns"}:
            columns = mapper
        if columns is None:
            raise refuse("Renaming index labels", "To rename columns, use rename(columns=...).")
        view = self._sql_view("rename")
        renamed: Callable[[Hashable], Hashable] = (
            columns if callable(columns) else lambda label: columns.get(label, label)
        )
        return self._like(view.with_columns(Item(renamed(c.label), c.expr) for c in view.columns))

    def set_axis(self, labels: Any, *, axis: Any = 0) -> DataFrame:
        """Return a frame with `labels` as its column labels. Only `axis=1` is supported.

        Examples:
            >>> cities[["city", "code"]].set_axis(["name", "region"], axis=1).compute()
               name  region
            0  Lima  PE-LIM
            1  Oslo   NO-03
            2  Rome   IT-62
        """
        if axis not in {1, "columns"}:
            raise refuse(
                "Calling set_axis() with axis=0",
                "Use set_axis(labels, axis=1) for columns, or set_index for rows.",
            )
        result = self.copy()
        result.columns = labels
        return result

    def filter(self, items: Any = None, *, like: str | None = None,
               regex: Any = None) -> DataFrame:  # fmt: skip
        """Select columns by label.

        Args:
            items: The labels to keep.
            like: Keep the labels that contain this substring.
            regex: Keep the labels that match this regular expression.

        Examples:
            >>> cities.filter(regex="^c").compute()
               city    code
            0  Lima  PE-LIM
            1  Oslo   NO-03
            2  Rome   IT-62
        """
        view = self._sql_view("filter")
        only_one("filter", items=items, like=like, regex=regex)
        if callable(items) or isinstance(items, Lazy) or is_mask(items):
            raise refuse("Calling filter() with a condition", "Write df[condition] instead.")
        if items is not None:
            selected = [view.get(one) for one in items if one in self]
        else:
            pattern = re.escape(like) if like is not None else regex or ""
            selected = [one for one in view.columns if re.search(pattern, str(one.label))]
        return self._like(view.with_columns(selected))

    def select_dtypes(self, include: Any = None, exclude: Any = None) -> DataFrame:
        """Select columns by dtype, such as `number`, `bool`, `str` or `datetime`.

        Examples:
            >>> orders.select_dtypes("number").head(2).compute()
               id  amount
            0   1    10.0
            1   2    25.0
        """
        view = self._sql_view("select_dtypes")
        return self._like(view.with_columns(of_dtypes(view, include, exclude)))

    def copy(self, deep: bool = True) -> DataFrame:
        """Return a frame that can be modified independently. `deep` has no effect.

        Examples:
            >>> df = orders.copy()
            >>> df["tax"] = 0.2
            >>> "tax" in df, "tax" in orders
            (True, False)
        """
        del deep  # With copy-on-write, pandas' shallow copies are independent too.
        return self._like(self._view)

    # Rows

    def _filtered(self, mask: Series) -> DataFrame:
        view = self._sql_view("a filter")
        mask._sql_view("a filter")
        if mask._expr.dtype.kind is not Kind.BOOL:
            raise refuse(
                f"Using {described(mask._expr)} as a filter condition",
                "Use a comparison that gives booleans, such as column != 0.",
            )
        rows = aligned_rows(view, mask._view)
        if rows is None and are_separate_groupings(view, mask._view):
            from accel_dask.client.frames.merging import filtered_by_groups

            return filtered_by_groups(self, mask)
        if rows is None:
            raise not_aligned("a filter")
        return self._like(replace(view, rows=rows).filtered(mask._expr))

    @property
    def loc(self) -> Loc:
        """The indexer for `df.loc[rows]` and `df.loc[rows, columns]`.

        Select rows with a boolean series or with index labels. Looking up a single label runs a
        query immediately, and raises `UnknownLabel` if no row has the label.

        Examples:
            >>> orders.loc[orders.city == "Rome", ["id", "amount"]].compute()
               id  amount
            0   2    25.0
            1   4    40.0
            >>> orders.set_index("id").loc[2, "city"]
            'Rome'
        """
        return Loc(self)

    at = loc

    def xs(self, key: Any, axis: Any = 0, level: Any = None) -> Any:
        """Return the rows that have the label `key` in one index level.

        `level` selects the level, and defaults to the first one.

        Examples:
            >>> orders.set_index(["city", "id"])[["amount"]].xs("Rome").compute()
                amount
            id
            2     25.0
            4     40.0
        """
        if axis not in {0, "index"}:
            raise refuse("Calling xs() with axis=1", "Select columns with df[label].")
        return cross_section(self, key, level)

    def query(self, expr: str, *, engine: str | None = None,
              parser: str = "pandas") -> DataFrame:  # fmt: skip
        """Return the rows for which the expression `expr` is true.

        The expression can use column names, backticks and `@variables`, as in pandas. `engine` has
        no effect.

        Examples:
            >>> orders.query("amount > 12 and city in ['Oslo', 'Lima']").compute()
               id  city  amount              placed
            0   5  Oslo    15.0 2025-02-03 23:30:00
        """
        from accel_dask.client.lowering.query_text import evaluate

        if engine not in {None, "python", "numexpr"} or parser != "pandas":
            raise refuse(f"query(engine={engine!r}, parser={parser!r})", "Omit both arguments.")
        return self._filtered(evaluate(self, expr, user_variables()))

    def dropna(self, *, how: str = "any", subset: Any = None) -> DataFrame:
        """Drop rows with missing values.

        Args:
            how: `"any"` drops a row if any value is missing, and `"all"` if all are missing.
            subset: The columns to check. The default is all columns.

        Examples:
            >>> orders.dropna(subset="amount")[["id", "amount"]].compute()
               id  amount
            0   1    10.0
            1   2    25.0
            2   4    40.0
            3   5    15.0
        """
        return self._like(present(self._sql_view("dropna"), how, subset))

    def sort_values(self, by: Any, *, ascending: Any = True, na_position: str = "last",
                    kind: str | None = None) -> DataFrame:  # fmt: skip
        """Sort the rows by one or more columns.

        Rows with equal values keep their order from any earlier sort. With `kind="stable"`, any
        remaining ties are ordered by the dataset's `sort_by` columns.

        Raises:
            OrderRequired: If a stable sort is requested for unordered rows.

        Examples:
            >>> orders.sort_values("amount", ascending=False)[["id", "amount"]].compute()
               id  amount
            0   4    40.0
            1   2    25.0
            2   5    15.0
            3   1    10.0
            4   3     NaN
        """
        by = labels_in(by)
        is_one = isinstance(by, tuple) and self._view.find(by) is not None
        labels = list(by) if isinstance(by, list | tuple) and not is_one else [by]
        directions = _directions(ascending, len(labels))
        view = self._sql_view("sort_values")
        if kind in {"stable", "mergesort"}:
            view = view.ordered(f"sort_values(kind={kind!r})")
        named = {item.label: item for item in view.index}
        keys = [
            Key(
                key_expr((view.find(label) or named.get(label) or view.get(label)).expr, "sort"),
                is_ascending, nulls_first=na_position == "first",
            )
            for label, is_ascending in zip(labels, directions, strict=True)
        ]  # fmt: skip
        return self._like(view.sorted(keys))

    def sort_index(self, *, ascending: Any = True) -> DataFrame:
        """Sort the rows by their index. The index must come from `groupby` or `set_index`.

        Examples:
            >>> cities.set_index("code")[["city"]].sort_index().compute()
                    city
            code
            IT-62   Rome
            NO-03   Oslo
            PE-LIM  Lima
        """
        view = self._sql_view("sort_index")
        if not view.index:
            raise refuse(
                "Calling sort_index() on a frame or series without an index",
                "Use sort_values() instead.",
            )
        keys = [
            Key(
                item.expr,
                is_ascending,
                nulls_first=len(view.index) > 1 and not is_ascending and item.is_group_key,
            )
            for item, is_ascending in zip(
                view.index, _directions(ascending, len(view.index)), strict=True
            )
        ]
        return self._like(view.sorted(keys))

    def head(self, n: int = 5) -> DataFrame:
        """Return the first `n` rows, or arbitrary rows if the frame is unordered.

        If the frame is sorted and several rows tie at position `n`, the keys of any earlier
        `sort_values` calls decide which of them are returned. The dataset's `sort_by` columns break
        any remaining tie.

        Examples:
            >>> orders.head(2).compute()
               id  city  amount              placed
            0   1  Oslo    10.0 2025-01-30 09:15:00
            1   2  Rome    25.0 2025-01-31 18:40:30
        """
        return self._like(first_rows(self._sql_view("head"), n))

    def tail(self, n: int = 5) -> DataFrame:
        """Return the last `n` rows.

        Raises:
            OrderRequired: If the rows are unordered.

        Examples:
            >>> orders.tail(2).compute()
               id  city  amount              placed
            0   4  Rome    40.0 2025-02-01 12:00:00
            1   5  Oslo    15.0 2025-02-03 23:30:00
        """
        return self._like(last_rows(self._sql_view("tail"), n))

    def peek(self, n: int = 5) -> DataFrame:
        """Return the first `n` rows that the query happens to find. pandas has no such method.

        Examples:
            >>> len(session.table("orders").peek(2))
            2
        """
        return self._like(self._sql_view("peek").limited(row_count(n, "peek")))

    def nlargest(self, n: int, columns: Any) -> DataFrame:
        """Return the `n` rows with the largest values in `columns`, in descending order.

        Ties are resolved as in `head`.

        Examples:
            >>> orders.nlargest(2, "amount").compute()
               id  city  amount              placed
            0   4  Rome    40.0 2025-02-01 12:00:00
            1   2  Rome    25.0 2025-01-31 18:40:30
        """
        return self.sort_values(columns, ascending=False).head(max(n, 0))

    def nsmallest(self, n: int, columns: Any) -> DataFrame:
        """Return the `n` rows with the smallest values in `columns`, in ascending order.

        Ties are resolved as in `head`.

        Examples:
            >>> orders.nsmallest(2, "amount").compute()
               id  city  amount              placed
            0   1  Oslo    10.0 2025-01-30 09:15:00
            1   5  Oslo    15.0 2025-02-03 23:30:00
        """
        return self.sort_values(columns).head(max(n, 0))

    def drop_duplicates(self, subset: Any = None, *, keep: Any = "first") -> DataFrame:
        """Remove duplicate rows.

        If the frame is sorted, the remaining rows stay in that order.

        Args:
            subset: The columns to compare. The default is all columns.
            keep: Which duplicate to keep: `"first"`, `"last"`, or False to drop all duplicates.

        Raises:
            OrderRequired: If the result depends on row order and the rows are unordered.

        Examples:
            >>> orders.drop_duplicates("city", keep="last").compute()
               id  city  amount              placed
            0   4  Rome    40.0 2025-02-01 12:00:00
            1   5  Oslo    15.0 2025-02-03 23:30:00
        """
        return self._like(distinct(self._sql_view("drop_duplicates"), subset, keep))

    def duplicated(self, subset: Any = None, *, keep: Any = "first") -> Series:
        """Return a boolean series that marks duplicate rows.

        Args:
            subset: The columns to compare. The default is all columns.
            keep: Which duplicate to leave unmarked: `"first"`, `"last"`, or False to mark all.

        Examples:
            >>> orders.duplicated("city").compute()
            0    False
            1    False
            2     True
            3     True
            4     True
            dtype: bool
        """
        view = self._sql_view("duplicated")
        return duplicated(self._session, view, [one.expr for one in subset_of(view, subset)], keep)

    def sample(self, n: int = 1, *, random_state: int | None = None) -> DataFrame:
        """Return `n` pseudorandom rows.

        The sample depends only on the data and `random_state`, so it is repeatable even if
        `random_state` is None. It is not the same sample that pandas draws for the same
        `random_state`.

        Examples:
            >>> len(orders.sample(3, random_state=1))
            3
        """
        view = self._sql_view("sample")
        # A hash of only the selected columns would put equal values next to each other.
        values = [*identifying_columns(view.rows), literal(int(random_state or 0))]
        row_hash = call("function", dtypes.INT, *values, options=("hash",))
        return self._like(view.sorted([Key(row_hash)]).limited(row_count(n, "sample")))

    def reset_index(self, level: Any = None, *, drop: bool = False) -> DataFrame:
        """Move the index into columns, or discard it if `drop` is true.

        If `level` is given, only those index levels are affected. Unlike in pandas, a frame that
        has no index does not gain a column of row numbers.

        Examples:
            >>> orders.groupby("city")[["amount"]].sum().reset_index().compute()
               city  amount
            0  Oslo    25.0
            1  Rome    65.0
        """
        view = self._view
        if drop:
            return self._like(without_levels(view, level))
        return self._like(levels_as_columns(view, level))

    def droplevel(self, level: Any) -> DataFrame:
        """Remove the given levels from the index.

        Examples:
            >>> orders.set_index(["city", "id"])[["amount"]].droplevel("city").head(2).compute()
                amount
            id
            1     10.0
            2     25.0
        """
        return self._like(without_levels(self._sql_view("droplevel"), level))

    def set_index(self, keys: Any, *, verify_integrity: bool = False) -> DataFrame:
        """Return a frame with the columns `keys` as its index.

        With `verify_integrity`, a query runs immediately, and duplicate keys raise `ValueError`.

        Examples:
            >>> cities.set_index("city")[["code"]].compute()
                    code
            city
            Lima  PE-LIM
            Oslo   NO-03
            Rome   IT-62
        """
        labels = list(keys) if isinstance(keys, list | tuple) else [keys]
        view = self._sql_view("set_index")
        index = tuple(view.get(label) for label in labels)
        if verify_integrity and self.duplicated(labels, keep=False).any():
            raise ValueError(
                f"Cannot use {labels} as the index with verify_integrity=True, because there "
                "are duplicate keys."
            )
        rest = tuple(item for item in view.columns if item.label not in labels)
        return self._like(replace(view, columns=rest, index=index))

    # Grouping, joining and reshaping

    def groupby(self, by: Any = None, *, level: Any = None, as_index: bool = True,
                sort: bool = True, dropna: bool = True,
                observed: bool = True) -> DataFrameGroupBy:  # fmt: skip
        """Group the rows for aggregation or for window functions.

        Args:
            by: A column label, a series over the same rows, a `Grouper`, or a list of these.
            level: The index levels to group by, instead of `by`.
            as_index: Whether the keys become the index of the result rather than columns.
            sort: Whether to sort the groups by key.
            dropna: Whether to drop the rows whose key is missing.

        Examples:
            >>> by_city = orders.groupby("city")
            >>> by_city.agg(orders=("id", "count"), total=("amount", "sum")).compute()
                  orders  total
            city
            Oslo       3   25.0
            Rome       2   65.0
        """
        from accel_dask.client.groups.group_keys import keys_of
        from accel_dask.client.groups.groupby import DataFrameGroupBy

        view = self._sql_view("groupby")
        keys = keys_of(self, by, level, sort=sort, dropna=dropna, as_index=as_index)
        if not observed and any(item.expr.dtype.kind is Kind.CATEGORY for item in keys.items):
            raise refuse(
                "Calling groupby(observed=False) with a categorical key",
                "Omit the `observed` argument. To include categories that have no rows, call "
                ".compute().reindex(labels) on the aggregated result.",
            )
        return DataFrameGroupBy(self._session, view, keys)

    def rolling(self, window: Any, min_periods: int | None = None, center: bool = False,
                on: Hashable = None, closed: str | None = None) -> MovingFrame:  # fmt: skip
        """Return a moving window over the rows.

        Args:
            window: A number of rows, or a duration such as `"7D"`.
            min_periods: How many values a window needs to produce a result.
            center: Whether to center a row-count window on the current row.
            on: The timestamp column for a duration window. The default is the index.
            closed: Only `"right"` is supported.

        Examples:
            >>> orders.rolling("2D", on="placed")["amount"].sum().compute()
            0    10.0
            1    35.0
            2    35.0
            3    65.0
            4    15.0
            Name: amount, dtype: float64
        """
        span = rolling_span(window, min_periods, center=center, closed=closed)
        return self._moving(span, self._view.get(on) if on is not None else None)

    def expanding(self, min_periods: int = 1) -> MovingFrame:
        """Return an expanding window, which covers all rows up to the current row.

        Examples:
            >>> orders[["id", "amount"]].expanding().max().compute()
                id  amount
            0  1.0    10.0
            1  2.0    25.0
            2  3.0    25.0
            3  4.0    40.0
            4  5.0    40.0
        """
        return self._moving(expanding_span(min_periods), None)

    def _moving(self, span: WindowSpan, on: Item | None) -> MovingFrame:
        view = self._sql_view("a window")
        time = time_column(span, on, view.index)

        def moving_of(item: Item) -> Moving:
            shown = Series(self._session, view.with_columns((item,)))
            when = time.expr if time is not None else None
            return Moving(Over(view.rows), item.expr, when, span, shown._with)

        def made(items: Sequence[Item]) -> DataFrame:
            return self._like(view.with_columns(items))

        return MovingFrame(view.columns, moving_of, made, on.label if on is not None else None)

    def resample(self, rule: Any, *, on: Hashable = None) -> DataFrameGroupBy:
        """Group the rows into time bins, including empty bins.

        With a frequency such as `"2W"` or `"14D"`, the boundaries of the bins depend on the
        earliest timestamp. A query then runs immediately to find that timestamp. The result always
        reads the same snapshot (epoch) as that query, so that the bins match the data.

        Args:
            rule: A frequency such as `"h"`, `"D"`, `"W"` or `"MS"`.
            on: The timestamp column. The default is the index.

        Examples:
            >>> orders.resample("D", on="placed").amount.sum().compute()
            placed
            2025-01-30    10.0
            2025-01-31    25.0
            2025-02-01    40.0
            2025-02-02     0.0
            2025-02-03    15.0
            Freq: D, Name: amount, dtype: float64
        """
        from accel_dask.client.groups.group_keys import Bins, keys_of
        from accel_dask.client.groups.groupby import DataFrameGroupBy

        if on is None and len(self._view.index) != 1:
            raise refuse(
                "Calling resample() with neither an `on` argument nor a single-level index",
                "Name the timestamp column: resample('D', on='ts').",
            )
        keys = keys_of(self, Bins(on, rule), is_resampled=True)
        return DataFrameGroupBy(self._session, self._sql_view("resample"), keys)

    def merge(self, right: DataFrame, how: str = "inner", on: Any = None, *, left_on: Any = None,
              right_on: Any = None, left_index: bool = False, right_index: bool = False,
              suffixes: tuple[str | None, str | None] = ("_x", "_y"), indicator: Any = False,
              validate: str | None = None) -> DataFrame:  # fmt: skip
        """Join this frame with `right` on equal keys.

        If the inputs are sorted, the result has the same row order as in pandas. Otherwise the
        result is unordered.

        Args:
            right: A lazy frame of the same session, or a pandas frame of up to 250,000 values.
            how: `"inner"`, `"left"`, `"right"` or `"outer"`. Cross joins are not supported.
            on: The key columns. The default is all columns that the frames have in common.
            indicator: Whether to add a `_merge` column that shows the source of each row.
            validate: A check such as `"many_to_one"`. The check queries the data when you call
                `merge`, and is not repeated by `compute()`.

        Raises:
            UnknownColumn: If a key does not exist.
            pandas.errors.MergeError: If the `validate` check fails.

        Examples:
            >>> orders.merge(cities, on="city")[["id", "city", "code"]].compute()
               id  city   code
            0   1  Oslo  NO-03
            1   2  Rome  IT-62
            2   3  Oslo  NO-03
            3   4  Rome  IT-62
            4   5  Oslo  NO-03
        """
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
        """Join this frame with the frame `other`.

        Rows are matched by index. With `on`, the given columns of this frame are matched with the
        index of `other`.

        Examples:
            >>> orders.join(cities.set_index("city"), on="city")[["id", "code"]].head(2).compute()
               id   code
            0   1  NO-03
            1   2  IT-62
        """
        only_one("join", suffixes=suffixes, lsuffix=lsuffix or None)
        only_one("join", suffixes=suffixes, rsuffix=rsuffix or None)
        return self.merge(
            other, how, left_on=on, left_index=on is None, right_index=True,
            suffixes=suffixes or (lsuffix, rsuffix), validate=validate,
        )  # fmt: skip

    def explode(self, column: Any) -> DataFrame:
        """Turn each element of the lists in `column` into a row, repeating the other columns.

        An empty or missing list gives one row with a missing value. Only one column can be exploded
        at a time.

        Examples:
            >>> cities[["city", "tags"]].explode("tags").compute()
               city   tags
            0  Lima  coast
            1  Oslo  coast
            2  Oslo  fjord
            3  Rome    NaN
        """
        view = self._sql_view("explode")
        if isinstance(column, list):
            if len(column) != 1:
                raise refuse(
                    "Calling explode() with several columns", "Explode one column at a time."
                )
            (column,) = column
        item = view.get(column)
        if item.expr.dtype.kind is Kind.MAP:
            raise refuse(
                "Calling explode() on a map column",
                "Use unnest(map_entries(m)) in session.sql(...).",
            )
        if item.expr.dtype.kind is not Kind.LIST:
            return self  # This matches pandas.
        return self._like(exploded(view, item))

    def melt(self, id_vars: Any = None, value_vars: Any = None, var_name: Hashable = "variable",
             value_name: Hashable = "value") -> DataFrame:  # fmt: skip
        """Unpivot the columns `value_vars` into rows. Unlike in pandas, the result is unordered.

        Examples:
            >>> cities.melt(id_vars="code", value_vars="city").sort_values("code").compute()
                 code variable value
            0   IT-62     city  Rome
            1   NO-03     city  Oslo
            2  PE-LIM     city  Lima
        """
        from accel_dask.client.frames.merging import melt

        return melt(self, id_vars, value_vars, var_name, value_name)

    def pivot_table(self, values: Any = None, index: Any = None, columns: Any = None,
                    aggfunc: Any = "mean", *, fill_value: Any = None, dropna: bool = True,
                    margins: bool = False, margins_name: str = "All") -> DataFrame:  # fmt: skip
        """Create a spreadsheet-style pivot table that aggregates `values`.

        `index` gives the row keys, and `columns` gives the column keys. One query computes the
        groups, and pandas arranges the result. `margins` adds totals. A list of aggregates in
        `aggfunc` is not supported.

        Examples:
            >>> df = orders.assign(month=orders.placed.dt.month)
            >>> df.pivot_table("amount", index="city", columns="month", aggfunc="sum").compute()
            month     1     2
            city
            Oslo   10.0  15.0
            Rome   25.0  40.0
        """
        from accel_dask.client.groups.pivoting import pivot_table

        return pivot_table(
            self, values, index, columns, aggfunc, fill_value=fill_value, dropna=dropna,
            margins=margins_name if margins else None,
        )  # fmt: skip

    def value_counts(self, subset: Any = None, *, normalize: bool = False, sort: bool = True,
                     ascending: bool = False, dropna: bool = True) -> Series:  # fmt: skip
        """Count how often each distinct row occurs, most frequent first.

        With `normalize`, return proportions instead of counts. Ties are sorted by value.

        Examples:
            >>> orders.value_counts("city").compute()
            city
            Oslo    3
            Rome    2
            Name: count, dtype: int64
        """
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
        """Aggregate the columns.

        `func` is an aggregate such as `"sum"`, or a list of aggregates. It can also be a dict that
        maps column labels to either of these. The result is a frame if `func` is a list or contains
        one, and a series otherwise.

        Examples:
            >>> orders[["id", "amount"]].agg(["min", "max"]).compute()
                 id  amount
            min   1    10.0
            max   5    40.0
        """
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
            view = self._sql_view("agg")
            names = {key: function_name(one, view.get(key).expr) for key, one in func.items()}
            return aggregate_columns_of(self, names)
        name = function_name(func, *(item.expr for item in self._view.columns))
        return reduce_frame(self, name, numeric_only=False)

    aggregate = agg

    def _reduce(self, func: str, *, numeric_only: bool = False, **options: Any) -> Series:
        from accel_dask.client.frames.summaries import reduce_frame

        return reduce_frame(self, func, numeric_only=numeric_only, **options)

    def quantile(self, q: Any = 0.5, *, numeric_only: bool = False) -> Series:
        """Return the quantile `q` of each column. A list of quantiles is not supported.

        Examples:
            >>> orders.quantile(0.5, numeric_only=True).compute()
            id         3.0
            amount    20.0
            Name: 0.5, dtype: float64
        """
        if not isinstance(q, float | int):
            raise refuse(
                "Calling DataFrame.quantile() with a list",
                "Select one column: df[name].quantile([...]).",
            )
        return self._reduce("quantile", numeric_only=numeric_only, q=float(q)).rename(q)

    def describe(self, percentiles: Sequence[float] | None = None) -> DataFrame:
        """Return summary statistics of the numeric and timestamp columns.

        Args:
            percentiles: The quantiles to include. The default is the quartiles.

        Examples:
            >>> orders[["id", "amount"]].describe().round(1).compute()
                    id  amount
            count  5.0     4.0
            mean   3.0    22.5
            std    1.6    13.2
            min    1.0    10.0
            25%    2.0    13.8
            50%    3.0    20.0
            75%    4.0    28.8
            max    5.0    40.0
        """
        from accel_dask.client.frames.summaries import describe_frame

        return describe_frame(self, percentiles)

    def corr(self, *, numeric_only: bool = False) -> DataFrame:
        """Return the Pearson correlation of each pair of numeric columns.

        Examples:
            >>> orders.corr(numeric_only=True).round(2).compute()
                      id  amount
            id      1.00    0.35
            amount  0.35    1.00
        """
        from accel_dask.client.frames.summaries import corr

        return corr(self, numeric_only=numeric_only)

    # Interoperability

    def __narwhals_dataframe__(self) -> Any:
        """Run the query. Altair, Plotly and itables call this through the narwhals library."""
        return as_narwhals(self.to_arrow())


def _directions(ascending: Any, count: int) -> list[bool]:
    """Expand `ascending` into a list of `count` booleans, one per sort key."""
    directions = list(ascending) if isinstance(ascending, list | tuple) else [ascending] * count
    if len(directions) != count or not all(
        isinstance(dtypes.plain(is_ascending), int) for is_ascending in directions
    ):
        raise ValueError(f"ascending must be a bool or a list of {count} bools, not {ascending!r}.")
    return [bool(is_ascending) for is_ascending in directions]


intercept(DataFrame)
