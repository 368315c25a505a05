"""The columns of the function table."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any

from accel_dask.sql.functions.results import Rule
from accel_dask.sql.types import UNKNOWN, Type


class Group(Enum):
    """A section of the SQL reference."""

    AGGREGATES = "Aggregates"
    WINDOWS = "Windows"
    NUMBERS = "Numbers"
    STRINGS = "Strings"
    TIMES = "Dates and times"
    NESTED = "Lists, structs, maps and JSON"
    OTHERS = "Others"


class Volatility(Enum):
    """What a function's result depends on, besides its arguments.

    Do not copy this from DuckDB's `stability` property, which marks even `age` as consistent.
    """

    IMMUTABLE = auto()
    """At most the tenant. Only such results can be cached."""
    STABLE = auto()
    """The installation, so that it does not change during a statement."""
    CLOCK = auto()
    """The current time."""
    VOLATILE = auto()
    """Chance. Each call can return another result."""


class Accumulation(Enum):
    """Whether adding a row to an aggregate can fail, which could reveal a hidden row."""

    FALLIBLE = auto()
    SUM = auto()
    """Only by an overflow of the sum of its argument."""
    INFALLIBLE = auto()
    """Never, unless the call has more than `Function.arity` arguments."""
    WITH_OPTIONS = auto()
    """Never. DuckDB checks any further arguments before it reads a row."""


@dataclass(frozen=True, slots=True)
class Decomposition:
    """Computes an aggregate in two steps: for subsets of the rows, and then over those results.

    A subset is either the rows on one executor or the rows of one group in a rollup.
    """

    formula: str
    """The second step, which must not need parentheses when it is used as an operand.

    `{0}`, `{1}` and so on stand for the results of `parts`. `{filter}` follows each aggregate call.
    """
    parts: tuple[str, ...] = ("{call}",)
    """The first step: aggregate calls in which `{x}` and `{y}` stand for the arguments.

    `{call}` stands for the original call.
    """
    accepts: Callable[[Type], bool] = lambda _: True
    """Returns whether the two steps give the right result for the first argument's type."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RowChoice:
    """Describes an aggregate that returns its first argument from the first row in some order."""

    is_by_argument: bool = False
    """Whether the second argument is the sort key, with NULLS LAST, instead of an ORDER BY."""
    is_reversed: bool = False
    skips_nulls: bool = False
    """Whether the aggregate ignores the rows in which its first argument is NULL."""


@dataclass(frozen=True, slots=True)
class Portable:
    """How fallback engines compute a function of one argument."""

    accepts: tuple[Type, ...]
    """The argument types for which the engines return exactly DuckDB's result."""
    spellings: Mapping[str, str]
    """The SQL for each dialect, where `{0}` is the argument.

    A dialect without an entry uses that of the dialect from which it is derived, and finally that
    of `standard`. If there is none, the call cannot be sent.
    """
    bits: int = 0
    """The maximum size of an integer result."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Function:
    """A function, aggregate or window function of DuckDB that statements may call."""

    name: str
    aliases: tuple[str, ...] = ()
    group: Group
    returns: Type | Rule = UNKNOWN
    """The type of the result, or a rule that derives it from the types of the arguments."""
    volatility: Volatility = Volatility.IMMUTABLE
    leakproof: tuple[Type, ...] = ()
    """The types of a single argument for which a call cannot fail, whatever the value is.

    Such a call may be evaluated on rows that the user must not see.
    """
    is_sized: bool = False
    """Whether the arguments determine the size of the result, so that each call must be checked."""
    returns_rows: bool = False
    """Whether a call can produce several rows, as `unnest` does."""
    unix_unit: int = 0
    """If the function converts one number to a time, the microseconds in that number's unit."""
    in_measures: tuple[tuple[Type, ...], ...] = ()
    """The argument types with which a rollup's measures and dimensions may call the function.

    `SOME_DECIMAL` stands for every decimal.
    """
    fallback: Portable | None = None
    """The spellings for fallback engines. `fallback/calls.py` compiles more complex calls."""

    # The remaining columns describe aggregates. The defaults are always safe.
    arity: int = 1
    """The number of arguments to which `state`, `partial` and `rollup` apply."""
    state: Callable[[Type], Type] | None = None
    """Maps the argument's type to the type that DuckDB needs to restore an exported state.

    If the result is known, executors send the aggregate's internal state instead of `partial`.
    """
    is_sketch: bool = False
    """Whether the state is a summary of bounded size, but much larger than one value."""
    constant: Type = UNKNOWN
    """If the last argument must be a constant or a list of them, the type that `state` needs."""
    partial: Decomposition | None = None
    """The partial results that executors compute, and the formula that merges them."""
    rollup: Decomposition | None = None
    """The measures that a rollup stores, and the formula over them.

    Each part calls `count`, `sum`, `min`, `max` or another function that `Measure` can store.
    """
    row_choice: RowChoice | None = None
    """The row that determines the result. A rollup stores that row's values for each group."""
    accumulation: Accumulation = Accumulation.FALLIBLE
    takes_distinct: bool = False
    """Whether `f(DISTINCT x)` may be computed from rows that have the same set of values of `x`."""
    ignores_duplicates: bool = False
    ignores_order: bool = False
    """Whether the order of the rows changes the result by at most `rounding_error`."""
    rounding_error: str = ""
    """SQL for the largest acceptable rounding error, where `{}` is the argument's absolute value.

    The error depends on the inputs rather than the result, because large inputs can add up to zero.
    """
    is_macro: bool = False
    """Whether DuckDB defines the aggregate as a macro, and therefore rejects FILTER."""

    def result_of(self, arguments: Sequence[Type]) -> Type:
        return self.returns if isinstance(self.returns, Type) else self.returns(arguments)

    @property
    def is_aggregate(self) -> bool:
        return self.group is Group.AGGREGATES

    @property
    def is_window(self) -> bool:
        """Whether the function requires OVER. An aggregate can have OVER too."""
        return self.group is Group.WINDOWS


def rows(
    group: Group, names: str, returns: Type | Rule = UNKNOWN, **columns: Any
) -> list[Function]:
    """Return a row with the same `columns` for each word of `names`.

    A word lists the names of one function, as in `lower/lcase`. The first is the canonical name.
    """
    return [
        Function(name=name, aliases=tuple(aliases), group=group, returns=returns, **columns)
        for name, *aliases in (word.split("/") for word in names.split())
    ]
