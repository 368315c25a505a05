"""pandas' module-level functions, over lazy frames: `import accel_dask.client.pandas as pd`.

`read_sql` and `read_table` give frames of the newest open session.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import PurePath
from typing import TYPE_CHECKING, Any, NoReturn

from accel_dask.client.display import notice
from accel_dask.client.frames.arguments import explained_function
from accel_dask.client.frames.conversions import exact_times, times_of
from accel_dask.client.frames.frame import DataFrame
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.frames.local_rows import lazy_beside
from accel_dask.client.frames.series import Series, column_in
from accel_dask.client.groups.cutting import cut, qcut
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.client.lowering.expressions import call, literal
from accel_dask.client.lowering.nodes import described
from accel_dask.client.session import Session, connect, newest_session
from accel_dask.client.unsupported import of_pandas, refuse, rewrite

if TYPE_CHECKING:
    from pandas import DateOffset, Grouper, NamedAgg, Timedelta, Timestamp, date_range

__all__ = [
    "DataFrame", "DateOffset", "Grouper", "NamedAgg", "Series", "Timedelta", "Timestamp",
    "concat", "crosstab", "cut", "date_range", "isna", "melt", "merge", "notna", "pivot_table",
    "qcut", "read_sql", "read_sql_query", "read_sql_table", "read_table", "to_datetime",
    "to_numeric", "use_session",
]  # fmt: skip

_OF_PANDAS = frozenset([
    "BooleanDtype", "CategoricalDtype", "DateOffset", "Float64Dtype", "Grouper", "NamedAgg",
    "Index", "IndexSlice",
    "Int64Dtype", "Interval", "MultiIndex", "NA", "NaT", "Period", "StringDtype", "Timedelta",
    "Timestamp", "api", "bdate_range", "date_range", "errors", "get_option", "offsets",
    "option_context", "options", "period_range", "plotting", "reset_option", "set_option",
    "testing", "timedelta_range", "to_timedelta", "tseries",
])  # fmt: skip
_DEFAULT: dict[str, Session] = {}


def __getattr__(name: str) -> Any:
    """Values of pandas that are needed beside frames."""
    if name in _OF_PANDAS:
        import pandas as pd

        return getattr(pd, name)
    if name.startswith("read_") and rewrite(name, "module") is not None:
        return _file_reader(name)
    if not name.startswith("_") and (error := rewrite(name, "module")) is not None:
        raise error
    raise AttributeError(f"accel_dask.client.pandas has no {name!r}")


def _file_reader(name: str) -> Callable[..., NoReturn]:
    """pandas' function `name`, which says what to write for the file that it is given."""

    def refused(path: object = None, *_: object, **__: object) -> NoReturn:
        raise refuse(
            f"{name}({str(path)!r})" if isinstance(path, str | PurePath) else name,
            f"datasets are read by their names: pd.read_table({_dataset_of(path)!r}); a file of "
            "your own is read by pandas itself",
        )

    return refused


def _dataset_of(path: object) -> str:
    """What a dataset of the files at `path` is probably called."""
    parts = PurePath(path).parts if isinstance(path, str | PurePath) else ()
    names = [part.partition(".")[0] for part in parts if not set(part) & set("*?[=:")]
    return next((name for name in reversed(names) if name.strip("/")), "name")


def use_session(session: Session) -> None:
    """The session that `read_sql` and `read_table` use from now on."""
    _DEFAULT["session"] = session


def _session(con: Any = None) -> Session:
    """`con`, a session or a gateway's address; without it the session that was chosen, else the
    newest that is open, else a new one. Other connections, which scripts bring along, are not
    asked: a notice says so."""
    if isinstance(con, Session):
        return con
    chosen = _DEFAULT.get("session")
    if isinstance(con, str) and con.startswith("grpc"):
        is_there = chosen is not None and chosen._transport.where[0] == con
        return (chosen if is_there else newest_session(con)) or connect(con)
    session = chosen or newest_session() or connect()
    if con is not None:
        url, user, *_ = session._transport.where
        notice(f"the connection given is not asked: the answer is what {user} gets from {url}")
    return session


@explained_function("module", "read_table")
def read_table(name: str, /) -> DataFrame:
    """The dataset `name`."""
    return _session().table(name)


@explained_function("module", "read_sql")
def read_sql(sql: str, con: Any = None) -> DataFrame:
    """The answer to a query, or the dataset of that name. `con`: a session, or the address of a
    gateway; a connection to something else is left aside, with a notice."""
    session = _session(con)
    return session.sql(sql) if len(sql.split()) > 1 else session.table(sql.strip())


@explained_function("module", "read_sql_query")
def read_sql_query(sql: str, con: Any = None) -> DataFrame:
    """The answer to a query. `con`: as of `read_sql`."""
    return _session(con).sql(sql)


@explained_function("module", "read_sql_table")
def read_sql_table(
    table_name: str, con: Any = None, *, columns: Sequence[str] | None = None
) -> DataFrame:
    """The dataset of that name, or some columns of it. `con`: as of `read_sql`."""
    table = _session(con).table(table_name)
    return table if columns is None else table[list(columns)]


@explained_function("module", "concat")
def concat(objs: Sequence[Any], *, ignore_index: bool = False, axis: Any = 0) -> Any:
    """All rows of several frames; with `axis=1` all columns, of the same rows or groups."""
    from accel_dask.client.frames.merging import beside
    from accel_dask.client.frames.merging import concat as concat_frames

    if isinstance(objs, Mapping):
        raise refuse("concat of a dict", "assign a column with the key to each")

    if axis in {1, "columns"}:
        return beside(list(objs), is_numbered=ignore_index)
    return concat_frames(list(objs), keeps_index=not ignore_index)


@explained_function("module", "merge")
def merge(left: Any, right: Any, how: str = "inner", on: Any = None,
          **options: Any) -> DataFrame:  # fmt: skip
    """Two frames joined on keys; one of them may be a small one of pandas."""
    if isinstance(right, Lazy):
        with_index = options.get("left_index", False)
        left = lazy_beside(left, right._session, "merge", with_index=with_index)
    made: DataFrame = left.merge(right, how, on, **options)
    return made


def melt(frame: DataFrame, *arguments: Any, **options: Any) -> DataFrame:
    """From columns to rows."""
    return frame.melt(*arguments, **options)


def pivot_table(data: DataFrame, *arguments: Any, **options: Any) -> DataFrame:
    """Aggregates laid out in rows and columns."""
    return data.pivot_table(*arguments, **options)


@explained_function("module", "crosstab")
def crosstab(
    index: Series, columns: Series, *, normalize: Any = False, margins: bool = False,
    margins_name: str = "All",
) -> DataFrame:  # fmt: skip
    """How often each pair of values comes, with `margins` also each value."""
    from accel_dask.client.groups.pivoting import crosstab as crosstab_of

    return crosstab_of(index, columns, normalize, margins_name if margins else None)


def isna(obj: Any) -> Any:
    """Whether values are missing."""
    return obj.isna() if hasattr(obj, "_view") else of_pandas("module").isna(obj)


def notna(obj: Any) -> Any:
    """Whether values are there."""
    return obj.notna() if hasattr(obj, "_view") else of_pandas("module").notna(obj)


isnull, notnull = isna, notna


def unique(values: Any) -> Any:
    """Each value of a column once, in no order: runs a query."""
    return values.unique() if hasattr(values, "_view") else of_pandas("module").unique(values)


@explained_function("module", "to_datetime")
def to_datetime(arg: Any, *, format: str | None = None, utc: bool = False) -> Any:  # noqa: A002 - pandas' name
    """Texts or dates as timestamps; with `utc=True` as times of UTC, also where texts have
    offsets from it."""
    if not isinstance(arg, Lazy):
        import pandas as pd

        return pd.to_datetime(arg, format=format, utc=utc)
    column = column_in(arg, "to_datetime")
    kind = column._expr.dtype.kind
    if kind is Kind.TIMESTAMPTZ:
        return column.dt.tz_convert("UTC") if utc else column
    if kind is Kind.STRING and format not in {None, "ISO8601", "mixed"}:
        if "%z" in str(format):
            raise refuse(
                "to_datetime with %z in its format", "leave it out: utc=True reads offsets"
            )
        written = literal(format)
        made = call("function", dtypes.TIMESTAMP, column._expr, written, options=("strptime",))
        found = column._with(made)
    elif kind is Kind.STRING and utc:
        return column._with(exact_times(column._expr, dtypes.TIMESTAMPTZ))
    elif kind in {Kind.STRING, Kind.DATE}:
        found = column._with(times_of(column._expr))
    elif kind is Kind.TIMESTAMP:
        found = column
    else:
        raise refuse(f"to_datetime of {described(column._expr)}", "give texts or dates")
    return found.dt.tz_localize("UTC") if utc else found


@explained_function("module", "to_numeric")
def to_numeric(arg: Series) -> Series:
    """Texts as floats; numbers as they are."""
    column = column_in(arg, "to_numeric")
    return column if column._expr.dtype.is_number else column.astype(float)
