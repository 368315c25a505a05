"""Errors for unsupported pandas features. Each error gives a reason and an alternative."""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from accel_dask.errors import UnsupportedAttribute, UnsupportedOperation

COMPUTE_FIRST: Final = (
    "Select the rows and columns that you need, call .compute() and continue in pandas."
)

_NEEDS_PYTHON: Final = frozenset(["apply", "combine", "map"])
_NEEDS_POSITIONS: Final = frozenset(["iat", "iloc", "take"])
_NEEDS_VALUES: Final = ("iter", "to_", "tolist", "values")
"""The prefixes of the attributes of frames and series that read all values."""

_EXPRESSIONS: Final = "Use arithmetic, where, mask, case_when, .str or .dt."
_ALTERNATIVES: Final = {
    "apply": _EXPRESSIONS,
    "idxmax": "Use sort_values(..., ascending=False) and head(1).",
    "idxmin": "Use sort_values(...) and head(1).",
    "iloc": "Use df[:n], df[labels], .head(n) or .tail(n).",
    "info": "Use df.dtypes and df.count().",
    "map": _EXPRESSIONS,
    "pivot": "Use pivot_table.",
    "resample": "Use groupby([key, pd.Grouper(key='t', freq='MS')]).",
    "stack": "Use melt.",
    "to_period": 'Use .dt.strftime("%Y-%m"), .dt.floor("D") or resample("MS").',
    "to_sql": "Use .compute().to_sql(...) to write the rows, or .sql to see the query.",
    "unstack": "Use pivot_table.",
}
"""Alternatives to common methods that have no SQL form."""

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
    if owner is None:
        return None
    reason, advice = "is not implemented", COMPUTE_FIRST
    if name in _NEEDS_PYTHON:
        reason = "is not supported, because a Python function cannot be translated to SQL"
    elif name in _NEEDS_POSITIONS:
        reason = "is not supported, because the rows of a lazy frame are not numbered"
    elif owner in {"DataFrame", "Series"} and name.startswith(_NEEDS_VALUES):
        reason = "is not supported on a lazy frame, because it needs the values in local memory"
        advice = f"Use .compute().{name}{'' if name == 'values' else '(...)'}."
    elif owner == "str" and hasattr(str, name):
        advice = (
            "If the column has few distinct strings, map them with a dict: "
            f"s.map({{value: value.{name}(...) for value in s.dropna().unique()}})."
        )
    subject = f"{_PUBLIC_NAMES.get(owner, owner)}.{name}"
    return UnsupportedAttribute(f"{subject} {reason}. {_ALTERNATIVES.get(name, advice)}")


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
