"""Checks method calls against pandas' signatures, so that no argument is ignored or misread.

First, each positional argument gets its name from pandas' signature. Next, the arguments that have
no effect are dropped: those that equal pandas' default, and those that cannot change the result.
Finally, the client's method must accept the name and type of each remaining argument. Otherwise,
the call is rejected as unsupported.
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
from accel_dask.client.unsupported import COMPUTE_FIRST, name_columns, pandas_owner, refuse
from accel_dask.errors import UnsupportedOperation

C = TypeVar("C", bound=type)
F = TypeVar("F", bound=Callable[..., Any])

_COLUMN_OWNERS: Final = frozenset(["Series", "dt", "str", "struct", "list"])
_WITHOUT_EFFECT: Final[Mapping[str, tuple[Any, ...]]] = {
    "copy": (True, False, None),
    "engine": ("cython", "numba"),
    "group_keys": (True, False),  # Affects only groupby.apply, which has no SQL form.
    "inplace": (False,),
    "verify_integrity": (False,),
    "map.engine": (),
    "concat.sort": (False,),
}
"""Argument values that never change the result, keyed by `parameter` or `method.parameter`."""
_AXES: Final[Mapping[Any, int]] = {0: 0, "index": 0, "rows": 0, 1: 1, "columns": 1}
_IMPLIED_AXIS: Final = {
    "add_prefix": 1, "add_suffix": 1, "filter": 1, "bfill": 0, "ffill": 0, "sample": 0,
}  # fmt: skip
"""The axis that `axis=None` stands for, by method name."""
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
"""The valid values of arguments, keyed by `parameter` or `method.parameter`."""
_TYPES: Final[Mapping[str, type]] = {
    "str": str, "Word": str, "int": Integral, "bool": Integral, "float": Real,
    "tuple[str, ...]": tuple, "None": type(None),
}  # fmt: skip
"""Maps a type annotation to the class that an argument is checked against at run time."""
_ADVICE: Final = {
    "sum.axis": "Add the columns, counting missing values as 0 as pandas does: df.a.fillna(0) "
    "+ df.b.fillna(0).",
    "any.axis": "Combine the columns: df.a | df.b.",
    "all.axis": "Combine the columns: df.a & df.b.",
    "inplace": "Assign the result instead: df = df.method(...).",
    "level": "Call reset_index() to turn the level into a column, and use that column instead.",
    "key": "Assign the key to a column and sort by that column.",
    "frac": "Pass a number of rows: sample(n).",
    "chunksize": "Omit chunksize, and use .to_pandas_batches() to receive the result in batches.",
    "index_col": "Omit index_col, and call set_index() on the frame.",
    "params": "Use session.sql(text, parameters).",
    "parse_dates": "Omit parse_dates. Date columns already have a date type. Use to_datetime() "
    "to convert other columns.",
    "flags": "Put the flags in the pattern, as in (?i)abc.",
    "fill_value": "Fill both operands first: a.fillna(0) - b.fillna(0). Unlike pandas, this "
    "also fills rows in which both are missing.",
    "crosstab.values": "Use pivot_table(df, values, index, columns, aggfunc).",
    "crosstab.dropna": "Use df.groupby([a, b], dropna=False).size().unstack(fill_value=0).",
    "describe.include": "Use describe() for numbers, and value_counts() for strings.",
    "corr.method": "For Spearman's correlation, use df[[a, b]].dropna().rank().corr().",
    "split.n": "To get the part after the first '-', use .str.extract('-(.*)', expand=False).",
}


def pandas_compatible(owner: str, *shared: type) -> Callable[[C], C]:
    """Return a class decorator that makes public methods accept pandas' arguments.

    `owner` names a pandas class. With `DataFrame`, for example, `head` accepts the arguments of
    `pandas.DataFrame.head`. The decorator also applies to methods that are inherited from the base
    classes in `shared`.
    """

    def wrap(cls: C) -> C:
        for name in {name: None for one in (cls, *shared) for name in vars(one)}:
            method = inspect.getattr_static(cls, name)
            if inspect.isfunction(method) and not name.startswith("_"):
                setattr(cls, name, pandas_compatible_function(owner, name)(method))
        return cls

    return wrap


def pandas_compatible_function(owner: str, name: str) -> Callable[[F], F]:
    """Return a decorator that makes a function accept the same arguments as its pandas equivalent.

    `owner` and `name` identify the pandas method, as in `DataFrame` and `head`. For a module-level
    function, `owner` is the string `module`. For a method of a series, the decorator also adds the
    column's name to error messages.
    """

    def wrap(function: F) -> F:
        own = inspect.signature(function).parameters
        if any(one.kind is Parameter.VAR_POSITIONAL for one in own.values()):
            return function  # The function forwards or rejects all of its arguments.
        signatures = cache(lambda: _Signatures(owner, name, own, _parameters(owner, name)))

        @wraps(function)
        def call(*args: Any, **kwargs: Any) -> Any:
            try:
                return signatures().call(function, args, kwargs)
            except UnsupportedOperation as error:
                if owner in _COLUMN_OWNERS:
                    name_columns(error, (args[0] if owner == "Series" else args[0]._series).name)
                raise

        return call  # type: ignore[return-value]

    return wrap


def _parameters(owner: str, name: str) -> Mapping[str, Parameter] | None:
    """Return the parameters of pandas' method, or None if pandas has no such method."""
    method = getattr(pandas_owner(owner), name, None)
    # Unwrap the method, because pandas' deprecation wrapper reports some positional parameters as
    # keyword-only.
    return inspect.signature(inspect.unwrap(method)).parameters if callable(method) else None


def _positional(parameters: Mapping[str, Parameter]) -> list[Parameter]:
    return [one for one in parameters.values() if one.kind <= Parameter.POSITIONAL_OR_KEYWORD]


def _is_among(value: Any, values: tuple[Any, ...]) -> bool:
    """Return whether `values` contains `value`.

    The `in` operator is not used, because `==` on an array or lazy series does not return a bool.
    """
    return any(
        value is one or (isinstance(value, type(one)) and bool(value == one)) for one in values
    )


@dataclass(frozen=True, slots=True)
class _Signatures:
    """The parameters of a method in the client and in pandas."""

    owner: str
    name: str
    own: Mapping[str, Parameter]
    pandas: Mapping[str, Parameter] | None

    def call(
        self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        """Call `function`, interpreting the arguments as pandas would."""
        positional, named = self._by_name(args)
        for duplicate in named.keys() & kwargs.keys():
            raise TypeError(f"{self.name}() got multiple values for argument {duplicate!r}")
        given = named | kwargs
        effective = {
            key: value for key, value in given.items() if not self._has_no_effect(key, given)
        }
        resets_index = (
            self._is_pandas_only("ignore_index") and effective.get("ignore_index") is True
        )
        if resets_index:
            del effective["ignore_index"]
        result = function(
            *positional, **{key: self._checked(key, one) for key, one in effective.items()}
        )
        if resets_index:
            return result.reset_index(drop=True)
        # Return a new object, so that assigning to the result does not change the original.
        is_operand = isinstance(result, Lazy) and bool(args) and result is args[0]
        return result._like(result._view) if is_operand else result

    def _by_name(self, args: tuple[Any, ...]) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Convert positional arguments to keyword arguments where possible.

        Return the remaining positional arguments and the new keyword arguments.
        """
        own, names = _positional(self.own), _positional(self.pandas or {})
        if len(args) > max(len(own), len(names)):
            raise refuse(
                f"Calling {self.name}() with this many positional arguments",
                f"{self._describe_arguments()} Pass arguments by name.",
            )
        # If there are more positional arguments than pandas accepts, use the client's signature.
        names = names if len(args) <= len(names) else own
        count = sum(
            one.name == "self" or Parameter.POSITIONAL_ONLY in {one.kind, other.kind}
            for one, other in zip(own, names, strict=False)
        )
        pairs = zip(names[count:], args[count:], strict=False)
        return args[:count], {parameter.name: value for parameter, value in pairs}

    def _is_pandas_only(self, key: str) -> bool:
        return key in (self.pandas or ()) and key not in self.own

    def _has_no_effect(self, key: str, given: Mapping[str, Any]) -> bool:
        """Return whether the result is the same without the argument `key`."""
        value, pandas_parameter = given[key], (self.pandas or {}).get(key)
        if pandas_parameter is None or pandas_parameter.kind in {
            Parameter.VAR_POSITIONAL,
            Parameter.VAR_KEYWORD,
        }:
            return False
        if key in self.own:
            is_optional = self.own[key].default is not Parameter.empty
            return is_optional and _is_among(value, (pandas_parameter.default,))
        if key == "axis" and _is_among(value, tuple(_AXES)):
            return self._is_usual_axis(_AXES[value], pandas_parameter.default, given)
        harmless = _WITHOUT_EFFECT.get(f"{self.name}.{key}", _WITHOUT_EFFECT.get(key, ()))
        return key == "engine_kwargs" or _is_among(value, (pandas_parameter.default, *harmless))

    def _is_usual_axis(self, axis: int, default: Any, given: Mapping[str, Any]) -> bool:
        if self.owner != "DataFrame":
            return axis == 0
        usual = _IMPLIED_AXIS.get(self.name, _AXES.get(default))
        if axis == usual:
            return True
        operands = [given[key] for key in ("other", "value", "lower", "upper") if key in given]
        is_elementwise = self.name in {"where", "mask", "clip"} or bool(operands)
        # The axis matters only for aligning labeled operands. Lazy operands align with the rows.
        return is_elementwise and all(
            axis == 0
            if isinstance(operand, Lazy)
            else isinstance(operand, str) or not _has_length(operand)
            for operand in operands
        )

    def _checked(self, key: str, value: Any) -> Any:
        """Validate an argument, and convert NumPy integers and booleans to Python's.

        Raises:
            UnsupportedOperation: If the method has no such parameter or does not accept the value.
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
            raise refuse(f"{self.name}({key}={value!r})", f"Use one of {listed}.")
        names = str(parameter.annotation).split(" | ")
        types = tuple(_TYPES.get(one, object) for one in names)
        if not isinstance(value, types):
            wanted = " or ".join(one.replace("Word", "str") for one in names)
            raise refuse(
                f"Passing a value of type {type(value).__name__} to {self.name}({key}=...)",
                f"Pass a value of type {wanted}, or call .compute() and continue in pandas.",
            )
        return value

    def _describe_arguments(self) -> str:
        taken = [
            key for key, one in self.own.items()
            if key != "self" and one.kind is not Parameter.VAR_KEYWORD
        ]  # fmt: skip
        return (
            f"The supported arguments are {', '.join(taken)}."
            if taken
            else "The method takes no arguments."
        )

    def _refusal(self, key: str) -> UnsupportedOperation:
        advice = _ADVICE.get(f"{self.name}.{key}", _ADVICE.get(key, COMPUTE_FIRST))
        return refuse(f"{self.name}({key}=...)", f"{self._describe_arguments()} {advice}")


def _has_length(value: Any) -> bool:
    return hasattr(value, "__len__") or callable(value)
