"""pandas' module-level functions for lazy frames: `import accel_dask.client.pandas as pd`.

`read_sql` and `read_table` use the most recently opened session by default.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import PurePath
from types import FunctionType
from typing import TYPE_CHECKING, Any, NoReturn

from accel_dask.client.display import notice
from accel_dask.client.frames.arguments import pandas_compatible_function
from accel_dask.client.frames.conversions import exact_times, times_of
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.frames.local_rows import as_lazy
from accel_dask.client.frames.series import column_in
from accel_dask.client.groups import cutting
from accel_dask.client.hybrid.dispatch import hybrid, hybrid_function
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.client.lowering.expressions import call, literal
from accel_dask.client.lowering.nodes import described
from accel_dask.client.session import Session, connect, newest_session
from accel_dask.client.unsupported import pandas_owner, refuse

if TYPE_CHECKING:
    from pandas import DateOffset, Grouper, NamedAgg, Timedelta, Timestamp, date_range

    from accel_dask.client.frames.frame import DataFrame
    from accel_dask.client.frames.series import Series

__all__ = [
    "DataFrame", "DateOffset", "Grouper", "NamedAgg", "Series", "Timedelta", "Timestamp",
    "concat", "crosstab", "cut", "date_range", "isna", "melt", "merge", "notna", "pivot_table",
    "qcut", "read_sql", "read_sql_query", "read_sql_table", "read_table", "to_datetime",
    "to_numeric", "use_session",
]  # fmt: skip

_DEFAULT: dict[str, Session] = {}

cut, qcut = hybrid(cutting.cut), hybrid(cutting.qcut)


def __getattr__(name: str) -> Any:
    """Return pandas' own attribute `name`. A function is wrapped to accept lazy frames too."""
    if name.startswith("_") and name != "__version__" or not hasattr(pandas_owner("module"), name):  # noqa: RUF021
        raise AttributeError(f"Module accel_dask.client.pandas has no attribute {name!r}.")
    if name.startswith("read_"):
        return _file_reader(name)
    theirs = getattr(pandas_owner("module"), name)
    return hybrid_function(name) if isinstance(theirs, FunctionType) else theirs


def _file_reader(name: str) -> Callable[..., NoReturn]:
    """Return a stand-in for the pandas file reader `name`, such as `read_csv`.

    The stand-in raises an error that suggests reading a dataset instead.
    """

    def refused(path: object = None, *_: object, **__: object) -> NoReturn:
        raise refuse(
            f"{name}({str(path)!r})" if isinstance(path, str | PurePath) else name,
            f"Read a dataset by name with pd.read_table({_dataset_of(path)!r}), or read a local "
            "file with pandas itself.",
        )

    return refused


def _dataset_of(path: object) -> str:
    """Guess the name of the dataset that corresponds to the files at `path`."""
    parts = PurePath(path).parts if isinstance(path, str | PurePath) else ()
    names = [part.partition(".")[0] for part in parts if not set(part) & set("*?[=:")]
    return next((name for name in reversed(names) if name.strip("/")), "name")


def use_session(session: Session) -> None:
    """Set the session that `read_sql` and `read_table` use by default.

    Examples:
        >>> pd.use_session(session)
        >>> len(pd.read_table("orders"))
        5
    """
    _DEFAULT["session"] = session


def _session(con: Any = None) -> Session:
    """Return the session to use for the `con` argument of `read_sql`.

    `con` can be a session or a gateway URL. Any other connection is ignored with a notice. By
    default, use the session from `use_session`, or else the newest open session. If neither exists,
    open a new session.
    """
    if isinstance(con, Session):
        return con
    chosen = _DEFAULT.get("session")
    if isinstance(con, str) and con.startswith("grpc"):
        is_there = chosen is not None and chosen._transport.where[0] == con
        return (chosen if is_there else newest_session(con)) or connect(con)
    session = chosen or newest_session() or connect()
    if con is not None:
        url, user, *_ = session._transport.where
        notice(f"The connection argument was ignored. The query runs at {url} as user {user}.")
    return session


@pandas_compatible_function("module", "read_table")
def read_table(name: str, /) -> DataFrame:
    """Return the dataset `name` as a lazy frame. Unlike in pandas, the argument is not a path.

    Examples:
        >>> pd.read_table("orders").shape
        (5, 4)
    """
    return _session().table(name)


@pandas_compatible_function("module", "read_sql")
def read_sql(sql: str, con: Any = None) -> DataFrame:
    """Read a SQL query or a dataset into a lazy frame.

    Args:
        sql: A query, or the name of a dataset.
        con: A session or a gateway URL. Any other connection is ignored with a notice.

    Examples:
        >>> pd.read_sql("SELECT max(amount) AS largest FROM orders").compute()
           largest
        0     40.0
    """
    session = _session(con)
    return session.sql(sql) if len(sql.split()) > 1 else session.table(sql.strip())


@pandas_compatible_function("module", "read_sql_query")
def read_sql_query(sql: str, con: Any = None) -> DataFrame:
    """Read a SQL query into a lazy frame. See `read_sql` for `con`.

    Examples:
        >>> pd.read_sql_query("SELECT count(*) AS n FROM orders", session).compute()
           n
        0  5
    """
    return _session(con).sql(sql)


@pandas_compatible_function("module", "read_sql_table")
def read_sql_table(
    table_name: str, con: Any = None, *, columns: Sequence[str] | None = None
) -> DataFrame:
    """Return a dataset, or some of its columns, as a lazy frame. See `read_sql` for `con`.

    Examples:
        >>> pd.read_sql_table("cities", columns=["city", "code"]).sort_values("city").compute()
           city    code
        0  Lima  PE-LIM
        1  Oslo   NO-03
        2  Rome   IT-62
    """
    table = _session(con).table(table_name)
    return table if columns is None else table[list(columns)]


@hybrid
@pandas_compatible_function("module", "concat")
def concat(objs: Sequence[Any], *, ignore_index: bool = False, axis: Any = 0) -> Any:
    """Concatenate frames or series by rows, or by columns if `axis` is 1.

    Unlike in pandas, the rows of the result have no defined order. With `axis=1`, the rows must be
    matched up, so either all objects must select the same rows from one frame, or each object must
    have an index.

    Examples:
        >>> pd.concat([orders.head(1), orders.tail(1)]).sort_values("id").compute()
           id  city  amount              placed
        0   1  Oslo    10.0 2025-01-30 09:15:00
        1   5  Oslo    15.0 2025-02-03 23:30:00
    """
    from accel_dask.client.frames.merging import concat as concat_frames
    from accel_dask.client.frames.merging import concat_columns

    if isinstance(objs, Mapping):
        raise refuse(
            "Calling concat() with a dict",
            "Add a column to each frame that holds the frame's dict key, and pass the frames as a "
            "list.",
        )

    if axis in {1, "columns"}:
        return concat_columns(list(objs), is_numbered=ignore_index)
    return concat_frames(list(objs), keeps_index=not ignore_index)


@hybrid
@pandas_compatible_function("module", "merge")
def merge(left: Any, right: Any, how: str = "inner", on: Any = None,
          **options: Any) -> DataFrame:  # fmt: skip
    """Join two frames. One of them can be a small pandas frame. See `DataFrame.merge`.

    Examples:
        >>> pd.merge(orders, cities, on="city")[["id", "code"]].head(2).compute()
           id   code
        0   1  NO-03
        1   2  IT-62
    """
    if isinstance(right, Lazy):
        with_index = options.get("left_index", False)
        left = as_lazy(left, right._session, "merge", with_index=with_index)
    result: DataFrame = left.merge(right, how, on, **options)
    return result


@hybrid
def melt(frame: DataFrame, *arguments: Any, **options: Any) -> DataFrame:
    """Unpivot columns into rows. See `DataFrame.melt`.

    Examples:
        >>> long = pd.melt(orders.head(1), id_vars="city", value_vars=["id", "amount"])
        >>> long.sort_values("value").compute()
           city variable  value
        0  Oslo       id    1.0
        1  Oslo   amount   10.0
    """
    return frame.melt(*arguments, **options)


@hybrid
def pivot_table(data: DataFrame, *arguments: Any, **options: Any) -> DataFrame:
    """Aggregate a frame into a pivot table. See `DataFrame.pivot_table`.

    Examples:
        >>> pd.pivot_table(orders, "amount", index="city", aggfunc="sum", margins=True).compute()
              amount
        city
        Oslo    25.0
        Rome    65.0
        All     90.0
    """
    return data.pivot_table(*arguments, **options)


@hybrid
@pandas_compatible_function("module", "crosstab")
def crosstab(
    index: Series, columns: Series, *, normalize: Any = False, margins: bool = False,
    margins_name: str = "All",
) -> DataFrame:  # fmt: skip
    """Count how often each combination of values occurs in two series.

    Both series must come from the same frame. `margins` adds totals, and `normalize` converts the
    counts to proportions.

    Examples:
        >>> pd.crosstab(orders.city, orders.placed.dt.month).compute()
        placed  1  2
        city
        Oslo    1  2
        Rome    1  1
    """
    from accel_dask.client.groups.pivoting import crosstab as crosstab_of

    return crosstab_of(index, columns, normalize, margins_name if margins else None)


@hybrid
def isna(obj: Any) -> Any:
    """Return whether values are missing. If `obj` is not lazy, pandas handles the call.

    Examples:
        >>> pd.isna(orders.amount).sum()
        np.int64(1)
    """
    return obj.isna()


@hybrid
def notna(obj: Any) -> Any:
    """Return whether values are not missing. If `obj` is not lazy, pandas handles the call.

    Examples:
        >>> pd.notna(orders.amount).sum()
        np.int64(4)
    """
    return obj.notna()


isnull, notnull = isna, notna


@hybrid
def unique(values: Any) -> Any:
    """Run a query and return the distinct values of a series. See `Series.unique`.

    Examples:
        >>> list(pd.unique(orders.city))
        ['Oslo', 'Rome']
    """
    return values.unique()


@hybrid
@pandas_compatible_function("module", "to_datetime")
def to_datetime(arg: Any, *, format: str | None = None, utc: bool = False) -> Any:  # noqa: A002 - pandas' name
    """Convert a series of strings or dates to timestamps.

    If `arg` is not a lazy series, pandas handles the call.

    Args:
        format: A `strptime` format without `%z`. The default is ISO 8601.
        utc: Whether to return UTC timestamps. Strings with a UTC offset require this option.

    Examples:
        >>> days = orders.placed.head(2).dt.strftime("%d/%m/%Y")
        >>> pd.to_datetime(days, format="%d/%m/%Y").compute()
        0   2025-01-30
        1   2025-01-31
        Name: placed, dtype: datetime64[us]
    """
    column = column_in(arg, "to_datetime")
    kind = column._expr.dtype.kind
    if kind is Kind.TIMESTAMPTZ:
        return column.dt.tz_convert("UTC") if utc else column
    if kind is Kind.STRING and format not in {None, "ISO8601", "mixed"}:
        if "%z" in str(format):
            raise refuse(
                "Calling to_datetime() with %z in its format",
                "Omit the `format` argument and pass utc=True. UTC offsets in the strings are "
                "then recognized.",
            )
        written = literal(format)
        made = call("function", dtypes.TIMESTAMP, column._expr, written, options=("strptime",))
        result = column._with(made)
    elif kind is Kind.STRING and utc:
        return column._with(exact_times(column._expr, dtypes.TIMESTAMPTZ))
    elif kind in {Kind.STRING, Kind.DATE}:
        result = column._with(times_of(column._expr))
    elif kind is Kind.TIMESTAMP:
        result = column
    else:
        raise refuse(
            f"Calling to_datetime() on {described(column._expr)}", "Pass a string or date column."
        )
    return result.dt.tz_localize("UTC") if utc else result


@hybrid
@pandas_compatible_function("module", "to_numeric")
def to_numeric(arg: Series) -> Series:
    """Convert a series of strings to floats. A numeric series is returned unchanged.

    Examples:
        >>> pd.to_numeric(cities.code.tail(2).str[3:]).compute()
        0     3.0
        1    62.0
        Name: code, dtype: float64
    """
    column = column_in(arg, "to_numeric")
    return column if column._expr.dtype.is_number else column.astype(float)
