"""The columns of the function table."""

from __future__ import annotations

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
