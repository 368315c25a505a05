"""Binds calls by pandas' signatures, so that no argument is ignored or mistaken for another.

Positional arguments get the names that pandas gives them. An argument that has pandas' default, or
cannot change the result, is dropped. Any other is passed on if the method has a parameter of that
name and type, and is otherwise refused by name.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache, wraps
from inspect import Parameter
from numbers import Integral, Real
from typing import Any, Final, TypeVar

from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.unsupported import name_columns, of_pandas, refuse
from accel_dask.errors import UnsupportedOperation

C = TypeVar("C", bound=type)
F = TypeVar("F", bound=Callable[..., Any])

_OF_ONE_COLUMN: Final = frozenset(["Series", "dt", "str", "struct", "list"])
_WITHOUT_EFFECT: Final[Mapping[str, tuple[Any, ...]]] = {
    "copy": (True, False, None),
    "engine": ("cython", "numba"),
    "group_keys": (True, False),  # affects only groupby.apply, which is refused
    "inplace": (False,),
    "verify_integrity": (False,),
    "map.engine": (),
    "concat.sort": (False,),
}
"""Values that never change the result, by parameter or by `method.parameter`."""
_AXES: Final[Mapping[Any, int]] = {0: 0, "index": 0, "rows": 0, 1: 1, "columns": 1}
_IMPLIED_AXIS: Final = {
    "add_prefix": 1, "add_suffix": 1, "filter": 1, "bfill": 0, "ffill": 0, "sample": 0,
}  # fmt: skip
"""The axis that `axis=None` means in these methods of a frame."""
_CHOICES: Final[Mapping[str, tuple[Any, ...]]] = {
    "axis": tuple(_AXES),
    "dropna.how": ("any", "all"),
    "duplicates": ("raise", "drop"),
    "errors": ("raise", "ignore"),
    "inclusive": ("both", "neither", "left", "right"),
    "keep": ("first", "last", False),
    "kind": (None, "quicksort", "mergesort", "heapsort", "stable"),
    "na_position": ("first", "last"),
}
"""The valid values of a parameter, or of `method.parameter`."""
_TYPES: Final[Mapping[str, type]] = {
    "str": str, "Word": str, "int": Integral, "bool": Integral, "float": Real,
    "tuple[str, ...]": tuple, "None": type(None),
}  # fmt: skip
"""The annotations that arguments are checked against."""
_ADVICE: Final = {
    "sum.axis": "add the columns up; a missing value counts as 0 then, as in pandas: "
    "df.a.fillna(0) + df.b.fillna(0)",
    "any.axis": "combine the columns: df.a | df.b",
    "all.axis": "combine the columns: df.a & df.b",
    "inplace": "assign the result: df = df.method(...)",
    "label": "leave it out, and move the answer's labels: .compute().shift(-1, freq=rule), or 1",
    "level": "reset_index(), then name the column",
    "key": "assign a column and sort by it",
    "frac": "say how many rows: sample(n)",
    "chunksize": "leave it out: .to_pandas_batches() gives the answer in parts",
    "index_col": "leave it out: rows have no index",
    "params": "filter the answer: df[df.column == value]",
    "parse_dates": "leave it out: columns of dates are dates already; .dt and to_datetime make "
    "others",
    "flags": "put them into the pattern: (?i)...",
    "fill_value": "fill both first, which gives that value also where both are missing: "
    "a.fillna(0) - b.fillna(0)",
    "crosstab.values": "use pivot_table(df, values, index, columns, aggfunc)",
    "crosstab.aggfunc": "use pivot_table(df, values, index, columns, aggfunc)",
    "crosstab.dropna": "group by both: "
    "df.groupby([a, b], dropna=False).size().unstack(fill_value=0)",
    "corr.method": "for Spearman's correlate ranks: df[[a, b]].dropna().rank().corr()",
    "describe.include": "describe() tells of numbers and times, value_counts() of texts",
    "describe.exclude": "select the columns first: df[[...]].describe()",
    "split.n": "take what is behind the first '-' by .str.extract('-(.*)', expand=False)",
}
_GO_ON: Final = "or go on in pandas with the columns and rows that it needs: .compute()"


def explained(owner: str, *shared: type) -> Callable[[C], C]:
    """A class whose public methods, and those that it has of the classes `shared`, say which
    argument of pandas' `owner` they do not have."""

    def wrap(cls: C) -> C:
        for name in {name: None for one in (cls, *shared) for name in vars(one)}:
            method = inspect.getattr_static(cls, name)
            if inspect.isfunction(method) and not name.startswith("_"):
                setattr(cls, name, explained_function(owner, name)(method))
        return cls

    return wrap


def explained_function(owner: str, name: str) -> Callable[[F], F]:
    """Return the same decorator for one function; `owner` may be `module`. A refusal by a method of
    a column also names the column."""

    def wrap(function: F) -> F:
        own = inspect.signature(function).parameters
        if any(one.kind is Parameter.VAR_POSITIONAL for one in own.values()):
            return function  # it passes its arguments on, or refuses all of them
        signatures = cache(lambda: _Signatures(owner, name, own, _parameters(owner, name)))

        @wraps(function)
        def call(*args: Any, **kwargs: Any) -> Any:
            try:
                return signatures().call(function, args, kwargs)
            except UnsupportedOperation as error:
                if owner in _OF_ONE_COLUMN:
                    name_columns(error, (args[0] if owner == "Series" else args[0]._series).name)
                raise

        return call  # type: ignore[return-value]

    return wrap


def _parameters(owner: str, name: str) -> Mapping[str, Parameter] | None:
    """Return the parameters of pandas' method, or None if pandas has no such method."""
    method = getattr(of_pandas(owner), name, None)
    # Where positional use is deprecated, pandas' wrapper shows a parameter as keyword-only.
    return inspect.signature(inspect.unwrap(method)).parameters if callable(method) else None


def _positional(parameters: Mapping[str, Parameter]) -> list[Parameter]:
    return [one for one in parameters.values() if one.kind <= Parameter.POSITIONAL_OR_KEYWORD]


def _is_among(value: Any, values: tuple[Any, ...]) -> bool:
    """Compare by type as well, and never by the `==` of an array or a lazy series."""
    return any(
        value is one or (isinstance(value, type(one)) and bool(value == one)) for one in values
    )


@dataclass(frozen=True, slots=True)
class _Signatures:
    """The parameters of a method here and in pandas."""

    owner: str
    name: str
    own: Mapping[str, Parameter]
    pandas: Mapping[str, Parameter] | None

    def call(
        self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        """Call `function` with the meaning that the arguments have in pandas."""
        places, named = self._by_name(args)
        for twice in named.keys() & kwargs.keys():
            raise TypeError(f"{self.name}() got multiple values for argument {twice!r}")
        given = named | kwargs
        kept = {key: value for key, value in given.items() if not self._is_moot(key, given)}
        resets_index = self._is_pandas_only("ignore_index") and kept.get("ignore_index") is True
        if resets_index:
            del kept["ignore_index"]
        result = function(*places, **{key: self._checked(key, one) for key, one in kept.items()})
        if resets_index:
            return result.reset_index(drop=True)
        # A result can be assigned to, which must not change the object that it came from.
        is_operand = isinstance(result, Lazy) and bool(args) and result is args[0]
        return result._like(result._view) if is_operand else result

    def _by_name(self, args: tuple[Any, ...]) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Split `args` into those that stay positional and those that are passed by name."""
        own, names = _positional(self.own), _positional(self.pandas or {})
        if len(args) > max(len(own), len(names)):
            raise refuse(f"{self.name} with so many arguments", f"{self._takes()}; name them")
        # Where pandas takes fewer by position, the call can only mean the signature here.
        names = names if len(args) <= len(names) else own
        count = sum(
            one.name == "self" or Parameter.POSITIONAL_ONLY in {one.kind, other.kind}
            for one, other in zip(own, names, strict=False)
        )
        pairs = zip(names[count:], args[count:], strict=False)
        return args[:count], {parameter.name: value for parameter, value in pairs}

    def _is_pandas_only(self, key: str) -> bool:
        return key in (self.pandas or ()) and key not in self.own

    def _is_moot(self, key: str, given: Mapping[str, Any]) -> bool:
        """Return whether the result is the same without the argument `key`."""
        value, theirs = given[key], (self.pandas or {}).get(key)
        if theirs is None or theirs.kind in {Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD}:
            return False
        if key in self.own:
            is_optional = self.own[key].default is not Parameter.empty
            return is_optional and _is_among(value, (theirs.default,))
        if key == "axis" and _is_among(value, tuple(_AXES)):
            return self._is_usual_axis(_AXES[value], theirs.default, given)
        harmless = _WITHOUT_EFFECT.get(f"{self.name}.{key}", _WITHOUT_EFFECT.get(key, ()))
        return key == "engine_kwargs" or _is_among(value, (theirs.default, *harmless))

    def _is_usual_axis(self, axis: int, default: Any, given: Mapping[str, Any]) -> bool:
        if self.owner != "DataFrame":
            return axis == 0
        usual = _IMPLIED_AXIS.get(self.name, _AXES.get(default))
        if axis == usual:
            return True
        operands = [given[key] for key in ("other", "value", "lower", "upper") if key in given]
        is_elementwise = self.name in {"where", "mask", "clip"} or bool(operands)
        # The axis only aligns operands that have labels. Lazy ones are aligned with the rows.
        return is_elementwise and all(
            axis == 0 if isinstance(one, Lazy) else isinstance(one, str) or not _has_length(one)
            for one in operands
        )

    def _checked(self, key: str, value: Any) -> Any:
        """Return `value`, with NumPy's integers and booleans as Python's.

        Raises:
            UnsupportedOperation: the method has no such parameter, or not for this value.
        """
        parameter = self.own.get(key)
        if parameter is None or parameter.kind is Parameter.VAR_KEYWORD:
            takes_any = any(one.kind is Parameter.VAR_KEYWORD for one in self.own.values())
            if not takes_any:
                raise self._refusal(key)
            return value
        is_scalar = type(value).__module__ == "numpy" and getattr(value, "ndim", None) == 0
        if is_scalar and value.dtype.kind in "biu":
            value = value.item()
        choices = _CHOICES.get(f"{self.name}.{key}", _CHOICES.get(key))
        if choices is not None and not _is_among(value, choices):
            listed = ", ".join(map(repr, choices))
            raise refuse(f"{self.name}({key}={value!r})", f"use one of {listed}")
        names = str(parameter.annotation).split(" | ")
        types = tuple(_TYPES.get(one, object) for one in names)
        if not isinstance(value, types):
            wanted = " or ".join(one.replace("Word", "str") for one in names)
            raise refuse(
                f"{self.name}({key}=...) with a {type(value).__name__}", f"pass {wanted}, {_GO_ON}"
            )
        return value

    def _takes(self) -> str:
        taken = [
            key for key, one in self.own.items()
            if key != "self" and one.kind is not Parameter.VAR_KEYWORD
        ]  # fmt: skip
        return f"it takes {', '.join(taken)}" if taken else "it takes nothing"

    def _refusal(self, key: str) -> UnsupportedOperation:
        advice = _ADVICE.get(f"{self.name}.{key}", _ADVICE.get(key, _GO_ON))
        return refuse(f"{self.name}({key}=...)", f"{self._takes()}; {advice}")


def _has_length(value: Any) -> bool:
    return hasattr(value, "__len__") or callable(value)
