"""Errors for unsupported pandas features. Each error gives a reason and an alternative."""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from accel_dask.errors import UnsupportedAttribute, UnsupportedOperation

COMPUTE_FIRST: Final = (
    "Select the rows and columns that you need, call .compute() and continue in pandas."
)

_NEEDS_PYTHON: Final = frozenset(["apply", "applymap", "combine", "map"])
_NEEDS_POSITIONS: Final = frozenset([
    "argmax", "argmin", "argsort", "groups", "iat", "iloc", "indices", "searchsorted", "take",
])  # fmt: skip
_NEEDS_VALUES: Final = frozenset([
    "array", "boxplot", "item", "iterrows", "itertuples", "memory_usage", "nbytes", "style",
    "to_clipboard", "to_csv", "to_dict", "to_excel", "to_feather", "to_hdf", "to_html",
    "to_iceberg", "to_json", "to_latex", "to_list", "to_markdown", "to_numpy", "to_orc",
    "to_parquet", "to_pickle", "to_records", "to_sql", "to_stata", "to_string", "to_xarray",
    "to_xml", "tolist", "values",
])  # fmt: skip
_REMOVED_FROM_PANDAS: Final = frozenset(["applymap", "swapaxes"])
"""Methods of pandas 2 that existing scripts may still call."""

_EXPRESSIONS: Final = "Use arithmetic, where, mask, case_when, .str or .dt"
_GROUPER: Final = "Group by the key and the time: groupby([key, pd.Grouper(key='t', freq='MS')])."
_ALTERNATIVES: Final[dict[str, str]] = {
    "add_prefix": "Use .to_frame().add_prefix(...) to rename the column.",
    "add_suffix": "Use .to_frame().add_suffix(...) to rename the column.",
    "align": "Use merge on a key.",
    "apply": f"{_EXPRESSIONS}, or groupby.agg. Otherwise use .compute().apply(...).",
    "applymap": f"{_EXPRESSIONS}. Otherwise use .compute().map(...).",
    "asof": "Use merge on truncated timestamps.",
    "at_time": "Filter by .dt.hour and .dt.minute.",
    "autocorr": "Use s.corr(s.shift(lag)).",
    "between_time": "Filter by .dt.hour and .dt.minute.",
    "combine": "Use where or fillna.",
    "combine_first": "Use fillna on each column.",
    "compare": "Call .compute() on both objects first.",
    "convert_dtypes": "Use .compute(dtype_backend='numpy_nullable').",
    "corrwith": "Use Series.corr on each pair of columns.",
    "divmod": "Use // and %.",
    "dot": "Use (a * b).sum().",
    "equals": "Call .compute() on both objects first.",
    "eval": "Write the expression in Python and pass it to assign.",
    "ewm": "Use rolling or expanding, or call .compute() first.",
    "factorize": "Use rank(method='dense').",
    "first_valid_index": "Use dropna().head(1).",
    "get_dummies": "Use one comparison per value, or pivot_table.",
    "groups": "Use size() or get_group(key).",
    "hasnans": "Use isna().any().",
    "hist": "Use pd.cut and groupby(...).size().",
    "iat": "Filter by a key and call .compute().",
    "idxmax": "Use sort_values(..., ascending=False).head(1) or nlargest(1, ...).",
    "idxmin": "Use sort_values(...).head(1) or nsmallest(1, ...).",
    "iloc": "Use df[:n], df[labels], .head(n) or .tail(n), or fetch some rows first: "
    ".head(n).compute().iloc[...].",
    "index": "Use .reset_index() or .compute().index to get the keys of groups.",
    "indices": "Use size() or get_group(key).",
    "info": "Use df.dtypes and df.count().",
    "interpolate": "Use ffill, bfill or fillna with an aggregate, or call .compute() first.",
    "is_monotonic_decreasing": "Compare the column with shift(1).",
    "is_monotonic_increasing": "Compare the column with shift(1).",
    "iterrows": "Write expressions over columns, or use .compute().iterrows().",
    "itertuples": "Write expressions over columns, or use .compute().itertuples().",
    "last_valid_index": "Use dropna().tail(1).",
    "map": f"{_EXPRESSIONS}. Otherwise use .compute().map(...).",
    "memory_usage": "Use .explain() to see how much data the query reads.",
    "ngroup": "Use df[key].rank(method='dense').",
    "nth": "Use head(n), or filter by cumcount().",
    "ohlc": 'Use agg(["first", "max", "min", "last"]).',
    "pivot": "Use pivot_table.",
    "product": "Use prod.",
    "reindex": "Use merge with a frame of the keys.",
    "searchsorted": "Count the smaller values: (s < value).sum().",
    "stack": "Use melt.",
    "to_parquet": "Use pyarrow.parquet.write_table(df.to_arrow(), ...).",
    "to_sql": "Use .compute().to_sql(...) to write the rows, or .sql to see the query.",
    "transform": 'Use groupby(...).transform("mean") or .compute().transform(...).',
    "truncate": "Filter by the key.",
    "tz_convert": "Use .dt.tz_convert on the column.",
    "tz_localize": "Use .dt.tz_localize on the column.",
    "unstack": "Use pivot_table.",
    "update": "Use merge followed by fillna.",
    "values": "Use .to_arrow() or .compute().values.",
    "wide_to_long": "Use melt.",
    "DataFrame.cov": "Use Series.cov on each pair of columns.",
    "DataFrame.items": "Loop over df.columns.",
    "DataFrame.mode": "Use Series.mode on each column.",
    "DataFrameGroupBy.idxmax": "Use sort_values(column).groupby(key).tail(1) to get the rows.",
    "DataFrameGroupBy.idxmin": "Use sort_values(column).groupby(key).head(1) to get the rows.",
    "DataFrameGroupBy.resample": _GROUPER,
    "Series.dtypes": "Use .dtype.",
    "Series.info": "Use s.dtype and s.count().",
    "SeriesGroupBy.idxmax": "Use sort_values(column).groupby(key).tail(1) to get the rows.",
    "SeriesGroupBy.idxmin": "Use sort_values(column).groupby(key).head(1) to get the rows.",
    "SeriesGroupBy.resample": _GROUPER,
    "SeriesGroupBy.unique": "Use df[[key, column]].drop_duplicates().",
    "dt.round": "Use .dt.floor or .dt.ceil.",
    "dt.time": 'Use .dt.strftime("%H:%M:%S").',
    "dt.to_period": 'Use .dt.strftime("%Y-%m"), .dt.floor("D") or resample("MS").',
    "list.flatten": "Use .explode().dropna().",
    "str.index": "Use str.find.",
    "str.join": "Use + or str.cat to concatenate strings.",
    "str.partition": "Use .str.split(separator).str.get(i), or str.extract with groups.",
}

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
_PUBLIC_NAMES: Final = {
    "module": "pd", **{name: f"Series.{name}" for name in ("dt", "list", "str", "struct")},
}  # fmt: skip


def pandas_owner(owner: str) -> Any:
    """Return the pandas class, accessor or module that `owner` names."""
    import pandas as pd

    return _OWNERS[owner](pd)


def unsupported_attribute(name: str, *owners: str) -> UnsupportedAttribute | None:
    """Return the error for a pandas attribute that the client does not support.

    Return None if none of the pandas classes in `owners` has the attribute `name`.
    """
    owner = next((owner for owner in owners if hasattr(pandas_owner(owner), name)), None)
    if owner is None and name not in _REMOVED_FROM_PANDAS:
        return None
    owner = owner or owners[0]
    subject = f"{_PUBLIC_NAMES.get(owner, owner)}.{name}"
    return UnsupportedAttribute(f"{subject} {_reason(owner, name)}. {_alternative(owner, name)}")


def _reason(owner: str, name: str) -> str:
    if name in _NEEDS_PYTHON:
        return "is not supported, because a Python function cannot be translated to SQL"
    if name in _NEEDS_POSITIONS:
        return "is not supported, because the rows of a lazy frame are not numbered"
    if name in _NEEDS_VALUES and owner != "module":
        return "is not supported on a lazy frame, because it needs the values in local memory"
    return "is not implemented"


def _alternative(owner: str, name: str) -> str:
    if specific := _ALTERNATIVES.get(f"{owner}.{name}", _ALTERNATIVES.get(name)):
        return specific
    if owner == "module":
        return "Import it from pandas, and pass it the result of .compute() if it needs data."
    if owner == "str" and hasattr(str, name):
        return (
            "If the column has few distinct strings, map them with a dict: "
            f"s.map({{value: value.{name}(...) for value in s.dropna().unique()}})."
        )
    if owner in {"DataFrame", "Series"} and name in _NEEDS_VALUES:
        arguments = "(...)" if callable(getattr(pandas_owner(owner), name)) else ""
        return f"Use .compute().{name}{arguments}."
    return COMPUTE_FIRST


def refuse(what: str, advice: str) -> UnsupportedOperation:
    """Return an error that reports the operation `what` as unsupported and gives `advice`."""
    return UnsupportedOperation(f"{what} is not supported. {advice}")


def only_one(method: str, **arguments: Any) -> None:
    """Reject a call that passes more than one of the mutually exclusive `arguments`."""
    given = [name for name, value in arguments.items() if value is not None]
    if len(given) > 1:
        raise refuse(f"{method} with both {given[0]} and {given[1]}", "Pass only one of them.")


def is_whole_slice(key: Any) -> bool:
    """Return whether `key` is `:`."""
    return isinstance(key, slice) and all(one is None for one in (key.start, key.stop, key.step))


def refuse_assignment(owner: str, name: str) -> UnsupportedAttribute:
    """Return the error for an attribute assignment that would have no effect."""
    return UnsupportedAttribute(
        f"Assigning to {owner}.{name} is not supported. Create a new object instead, or call "
        ".compute() and assign to the attribute of the result."
    )


class ReadOnlyAttributes:
    """A mixin that rejects assignments to public attributes. Such assignments would do nothing."""

    def __setattr__(self, name: str, value: Any) -> None:
        if not name.startswith("_"):
            raise refuse_assignment(type(self).__name__, name)
        object.__setattr__(self, name, value)


def name_columns(error: UnsupportedOperation, *labels: Hashable) -> None:
    """Prefix the error's message with the column names in `labels`.

    The message is left unchanged if it already mentions one of the columns.
    """
    message = str(error)
    names = [repr(label) for label in dict.fromkeys(labels) if label is not None]
    if names and not any(name in message for name in names):
        plural = "s" if len(names) > 1 else ""
        error.args = (f"Column{plural} {' and '.join(names)}: {message}",)


@contextmanager
def naming(*labels: Hashable) -> Iterator[None]:
    """Add the column names `labels` to any `UnsupportedOperation` that the block raises."""
    try:
        yield
    except UnsupportedOperation as error:
        name_columns(error, *labels)
        raise
