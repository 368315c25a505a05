"""What the names in an expression stand for."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple, Protocol

from sqlglot import exp

from accel_dask.errors import InvalidQuery
from accel_dask.model.names import did_you_mean, folded
from accel_dask.sql_dialects.mysql.rounding import Rounding, Use
from accel_dask.sql_dialects.mysql.values import Constant, Type, Value


class Subqueries(Enum):
    """Whether a selected expression contains subqueries, which decides if MySQL merges a query."""

    NONE = auto()
    IN_CONSTANT = auto()
    PER_ROW = auto()


class Output(NamedTuple):
    """A column of a table or of a query."""

    name: str
    """For the client."""
    engine_name: str
    type: Type
    enum: str = ""
    """See `Value.enum`."""
    subqueries: Subqueries = Subqueries.NONE
    unrounded: Output | None = None
    """A hidden column with the value before rounding, for conditions that MySQL pushes down."""


@dataclass(frozen=True, slots=True)
class Relation:
    """A table's name or a query, in the engine's SQL."""

    sql: str
    columns: tuple[Output, ...]
    constants: tuple[Constant, ...] | None = None
    """Its one row, if that is known without an engine."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """What a statement may know of its session."""

    table: Callable[[str, str], Relation]
    """By database, which may be empty, and name."""
    variable: Callable[[str], Constant]
    facts: Mapping[str, Constant]
    """What functions such as DATABASE() give, by their names."""
    now: dt.datetime
    parameters: Mapping[int, Constant] | None = None
    """By the offset of their marks. None: it is only being prepared."""
    check: Callable[[], None] = lambda: None
    """Raises AccelError if the translation is to stop."""


class Translator(Protocol):
    """The translation of one statement, as its parts call back into it."""

    @property
    def context(self) -> Context: ...

    def value(self, node: exp.Expr, scope: Scope) -> Value: ...

    def query(self, node: exp.Expr, outer: Scope, use: Use) -> Relation: ...

    def spend(self, amount: int) -> None:
        """Count characters written or names compared. Raises `TextLimit` for too many."""


class Named(NamedTuple):
    table: str
    name: str
    value: Value
    subqueries: Subqueries = Subqueries.NONE
    unrounded: Value | None = None


@dataclass(slots=True)
class Usage:
    """What the expressions translated so far use of one query level."""

    references: list[Named] = field(default_factory=list)
    """Its columns that were referenced, also from subqueries, in order."""
    has_aggregates: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Scope:
    translator: Translator
    outer: Scope | None = None
    ctes: Mapping[str, Relation] = field(default_factory=dict)
    windows: Mapping[str, exp.Expr] = field(default_factory=dict)
    columns: Sequence[Named] = ()
    """Of the tables in FROM."""
    visible: Sequence[Named] = ()
    """What `*` gives: those that USING joins are there once."""
    preferred: Sequence[Named] = ()
    """Selected expressions that hide columns of their name, as in HAVING."""
    aliases: Sequence[Named] = ()
    """Selected expressions that count where no column has the name."""
    keys: Mapping[str, Value] = field(default_factory=dict)
    """Replacements for quotient columns that are rounded differently here, by the column's SQL."""
    parses_formatted_dates: bool = False
    """Whether to ignore `Value.formatted`, because the query groups by such a string and its other
    expressions cannot refer to the date."""
    rounding: Rounding = field(default_factory=Rounding)
    allows_aggregates: bool = False
    """Whether the clause being translated may aggregate the rows of this level."""
    usage: Usage = field(default_factory=Usage)

    def value(self, node: exp.Expr) -> Value:
        return self.translator.value(node, self)

    def lookup(self, table: str, name: str) -> Value:
        """Raises `InvalidQuery` if there is no such column, or more than one."""
        for scope in self.levels():
            unqualified = (scope.preferred, scope.visible, scope.aliases)
            for candidates in (scope.columns,) if table else unqualified:
                if found := self.find(candidates, table, name):
                    scope.usage.references.append(found)
                    return scope.keys.get(found.value.sql, found.value)
        hint = did_you_mean(name, [other.name for other in self.columns if other.name != name])
        raise InvalidQuery(f"unknown column {f'{table}.{name}'.lstrip('.')[:130]!r}{hint}")

    def levels(self) -> Iterator[Scope]:
        """Yield this scope and the enclosing ones, innermost first."""
        scope: Scope | None = self
        while scope is not None:
            yield scope
            scope = scope.outer

    def reference_counts(self) -> list[int]:
        """Return a starting point for `referenced_since`."""
        return [len(level.usage.references) for level in self.levels()]

    def referenced_since(self, counts: Sequence[int]) -> list[list[Named]]:
        """Return for each of `levels` the columns that were referenced since `counts`."""
        pairs = zip(self.levels(), counts, strict=True)
        return [level.usage.references[count:] for level, count in pairs]

    def find(self, candidates: Sequence[Named], table: str, name: str) -> Named | None:
        self.translator.spend(len(candidates))
        table, wanted = folded(table), folded(name)
        found = [c for c in candidates if folded(c.name) == wanted and table in {"", c.table}]
        if len({candidate.value.sql for candidate in found}) > 1:
            raise InvalidQuery(f"the column {name[:64]!r} is ambiguous; write its table before it")
        return found[0] if found else None
