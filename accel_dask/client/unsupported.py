"""What pandas has and frames here do not, each with what to write instead."""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from accel_dask.errors import UnsupportedAttribute, UnsupportedOperation

_PULL: Final = "or go on in pandas with the columns and rows that it needs: .compute()"

_REWRITES: Final[dict[str, str]] = {
    "apply": f"write where/mask/case_when, str. and dt. or groupby.agg, {_PULL}.apply(...)",
    "applymap": f"write expressions over the columns, {_PULL}.map(...)",
    "transform": f'use groupby(...).transform("mean") and the like, {_PULL}.transform(...)',
    "iterrows": f"write expressions over columns, {_PULL}.iterrows()",
    "itertuples": f"write expressions over columns, {_PULL}.itertuples()",
    "items": "loop over df.columns",
    "iloc": "use df[:n], df[labels], .head(n) or .tail(n), or bring a bounded part to pandas: "
    ".head(n).compute().iloc[...]",
    "iat": "filter by a key and compute",
    "T": "compute() first, then transpose",
    "transpose": "compute() first, then transpose",
    "values": "use .to_arrow() or .compute().values",
    "to_numpy": "use .compute().to_numpy()",
    "stack": "use melt",
    "interpolate": "fillna with an aggregate, or compute() first",
    "ewm": "use rolling or expanding, or compute() first",
    "asof": "use a merge on truncated times",
    "to_sql": "pandas' to_sql writes; the SQL of a frame is .sql",
    "to_csv": "use .compute().to_csv(...)",
    "to_parquet": "use pyarrow.parquet.write_table(df.to_arrow(), ...)",
    "reindex": "merge with a frame of the keys",
    "align": "merge on a key",
    "update": "merge, then fillna",
    "eval": "write the expression in Python, or use assign",
    "idxmax": "sort_values(...).head(1), or nlargest(1, ...)",
    "idxmin": "sort_values(...).head(1), or nsmallest(1, ...)",
    "swapaxes": "compute() first",
    "corrwith": "use corr",
    "hist": "use pd.cut and groupby(...).size()",
    "memory_usage": "it has none here; .explain() shows what is read",
    "info": "use .dtypes",
    "tolist": "use .compute().tolist()",
    "to_list": "use .compute().to_list()",
    "to_dict": "use .compute().to_dict()",
    "to_json": "use .compute().to_json()",
    "to_excel": "use .compute().to_excel()",
    "resample": "use df.resample(freq, on=column)",
    "searchsorted": "use comparisons",
    "factorize": "use rank(method='dense')",
    "get_dummies": "use where on each value, or pivot_table",
    "wide_to_long": "use melt",
    "unstack": "use pivot_table",
    "pivot": "use pivot_table",
    "truncate": "filter by the key",
    "squeeze": "compute() first",
    "array": "use .to_arrow()",
    "index": "rows have none; groups have their keys, which .compute().index gives",
    "groups": "use size(), or filter one key and compute",
    "indices": "use size(), or filter one key and compute",
    "ohlc": 'use agg(["first", "max", "min", "last"])',
    "nth": "use head(n), or filter by cumcount()",
    "describe": "use agg with the figures that are wanted",
    "ngroup": "rank the key: df[key].rank(method='dense')",
    "unique": "use drop_duplicates() of the key and the column",
    "dtypes": "use the frame's",
    "first_valid_index": "use dropna().head(1)",
    "last_valid_index": "use dropna().tail(1)",
    "is_monotonic_increasing": "compare with shift(1)",
    "is_monotonic_decreasing": "compare with shift(1)",
    "hasnans": "use isna().any()",
    "combine": "use where, or fillna",
    "equals": "compute() both first",
    "compare": "compute() both first",
    "style": "use .compute().style",
    "DataFrameGroupBy.resample": "group by both: groupby([key, pd.Grouper(key='t', freq='MS')])",
    "SeriesGroupBy.resample": "group by both: groupby([key, pd.Grouper(key='t', freq='MS')])",
    "SeriesGroupBy.idxmax": "sort_values(column).groupby(key).tail(1) has the rows",
    "SeriesGroupBy.idxmin": "sort_values(column).groupby(key).head(1) has the rows",
    "dt.to_period": 'write .dt.strftime("%Y-%m"), .dt.floor("D") or resample("MS")',
    "str.index": "use str.find",
    "list.flatten": "use .explode(), and .dropna() behind it",
    "str.join": "put texts together with +",
    "str.partition": "use .str.split(text).str.get(i), or str.extract with groups",
}  # fmt: skip

_OWNERS: Final = {
    "DataFrame": lambda pd: pd.DataFrame,
    "Series": lambda pd: pd.Series,
    "DataFrameGroupBy": lambda pd: pd.api.typing.DataFrameGroupBy,
    "SeriesGroupBy": lambda pd: pd.api.typing.SeriesGroupBy,
    "Rolling": lambda pd: pd.api.typing.Rolling,
    "Resampler": lambda pd: pd.api.typing.Resampler,
    "str": lambda pd: pd.Series.str,
    "dt": lambda pd: pd.Series.dt,
    "struct": lambda pd: pd.Series.struct,
    "list": lambda pd: pd.Series.list,
    "module": lambda pd: pd,
}


def of_pandas(owner: str) -> Any:
    """pandas' own class, accessor or module."""
    import pandas as pd

    return _OWNERS[owner](pd)


def rewrite(name: str, *owners: str) -> UnsupportedAttribute | None:
    """The error for the `name` of pandas' `owners`; None: they have no such thing."""
    advice = _REWRITES.get(f"{owners[0]}.{name}", _REWRITES.get(name))
    if advice is None:
        if not any(hasattr(of_pandas(owner), name) for owner in owners):
            return None
        advice = _PULL.removeprefix("or ")
        if owners[0] == "str" and hasattr(str, name):
            advice = (
                "of few different texts map each: "
                f"s.map({{one: one.{name}(...) for one in s.dropna().unique()}})"
            )
    return UnsupportedAttribute(f"{name} is not served, as it has no bounded SQL; {advice}")


def no_inplace(inplace: bool) -> None:
    """Raise for `inplace=True`."""
    if inplace:
        raise UnsupportedOperation(
            "inplace=True is not supported; assign the result: df = df.method(...)"
        )


def refuse(what: str, advice: str) -> UnsupportedOperation:
    return UnsupportedOperation(f"{what} is not served; {advice}")


def only_one(method: str, **arguments: Any) -> None:
    """Refuse a call that has more than one of `arguments`, which exclude each other."""
    given = [name for name, value in arguments.items() if value is not None]
    if len(given) > 1:
        raise refuse(f"{method} with both {given[0]} and {given[1]}", "pass only one of them")


def is_whole_slice(key: Any) -> bool:
    """Return whether `key` is `:`."""
    return isinstance(key, slice) and all(one is None for one in (key.start, key.stop, key.step))


def refuse_assignment(owner: str, name: str) -> UnsupportedAttribute:
    """Return the error for an assignment to an attribute that would have no effect."""
    return UnsupportedAttribute(
        f"assigning to {owner}.{name} is not supported; build a new object with the wanted value, "
        "or call .compute() and assign to the result"
    )


class ReadOnlyAttributes:
    """Refuses assignments to public attributes, which would otherwise have no effect."""

    def __setattr__(self, name: str, value: Any) -> None:
        if not name.startswith("_"):
            raise refuse_assignment(type(self).__name__, name)
        object.__setattr__(self, name, value)


def name_columns(error: UnsupportedOperation, *labels: Hashable) -> None:
    """Begin the text of `error` with the columns that it is about and does not name."""
    message = str(error)
    names = [repr(label) for label in dict.fromkeys(labels) if label is not None]
    if names and not any(name in message for name in names):
        plural = "s" if len(names) > 1 else ""
        error.args = (f"column{plural} {' and '.join(names)}: {message}",)


@contextmanager
def naming(*labels: Hashable) -> Iterator[None]:
    """`name_columns` of what is refused inside."""
    try:
        yield
    except UnsupportedOperation as error:
        name_columns(error, *labels)
        raise
