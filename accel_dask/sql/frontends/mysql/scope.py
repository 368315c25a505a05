"""Name resolution for expressions."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple, Protocol

from msgspec import Struct, field
from sqlglot import exp

from accel_dask.errors import InvalidQuery
from accel_dask.model.names import did_you_mean, folded
from accel_dask.sql.frontends.constructs import Reference
from accel_dask.sql.frontends.mysql.groups import Groups
from accel_dask.sql.frontends.mysql.rounding import Rounding, Use
from accel_dask.sql.frontends.mysql.values import Collation, Constant, Type, Value
from accel_dask.sql.lexer.fingerprint import LiteralValue


class Subqueries(Enum):
    """Describes whether an expression in the select list contains subqueries.

    `IN_CONSTANT` and `PER_ROW` both mean that it does. They distinguish a constant expression from
    one that is evaluated for each row.

    MySQL normally merges a derived table (a SELECT in FROM) into the outer query. It does not merge
    the derived table if its select list has a `PER_ROW` expression.
    """

    NONE = auto()
    IN_CONSTANT = auto()
    PER_ROW = auto()


class Output(NamedTuple):
    """A column of a table or of a query."""

    name: str
    """The name that the client sees."""
    engine_name: str
    type: Type
    enum: str = ""
    """The DuckDB ENUM type of the column, or the empty string if the column is not an ENUM."""
    subqueries: Subqueries = Subqueries.NONE
    unrounded: Output | None = None
    """A hidden column that holds this column's value before rounding.

    MySQL can push a condition from the outer query down into this query. The translation of such a
    condition uses the hidden column.
    """
    collation: Collation | None = None
    """The collation of a query's column.

    It is None for a table's column, whose collation depends on the session.
    """
    example: str = ""
    """See `Value.example`."""

    def value(self, table: str) -> Value:
        """Return a reference to this column of the query whose alias is `table`."""
        sql = Reference("{}.{}", table, self.engine_name)
        return Value(
            sql, self.type, example=self.example, collation=self.collation or Collation.DEFAULT
        )


class Relation(Struct, frozen=True):
    """A translated table or query: its DuckDB SQL and its columns."""

    sql: str
    columns: tuple[Output, ...]
    constants: tuple[Constant, ...] | None = None
    """The only row of the result, if it is known without running the query."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """The session state that a statement can read."""

    table: Callable[[str, str], Relation]
    """A function that looks up a table by database and name.

    An empty database name means the current database.
    """
    variable: Callable[[str], Constant]
    facts: Mapping[str, Constant]
    """The results of session functions such as DATABASE(), by function name."""
    now: Callable[[], dt.datetime]
    """Returns the time of the statement in UTC."""
    connection_id: Callable[[], int] = int
    """Returns the session's ID. The caller thus learns that a translation depends on it."""
    parameters: Mapping[int, Constant] | None = None
    """The value of each `?` parameter, keyed by its offset in the SQL text. This field is None
    while the statement is being prepared.
    """
    check: Callable[[], None] = lambda: None
    """Raises AccelError if the translation must stop."""


class Translator(Protocol):
    """The methods of the statement's translator that translation rules can call."""

    @property
    def context(self) -> Context: ...

    @property
    def literals(self) -> Mapping[int, LiteralValue]:
        """The values that replace those of literals and IN lists, by the `id` of the node."""

    @property
    def session_collation(self) -> Collation: ...

    def value(self, node: exp.Expr, scope: Scope) -> Value: ...

    def query(self, node: exp.Expr, outer: Scope, use: Use) -> Relation: ...

    def spend(self, amount: int) -> None:
        """Count `amount` units of work against the translation's limit.

        Each generated character and each name comparison is one unit.

        Raises:
            TextLimit: If the total exceeds the limit.
        """


class Named(NamedTuple):
    table: str
    name: str
    value: Value
    subqueries: Subqueries = Subqueries.NONE
    unrounded: Value | None = None
    is_computed: bool = False
    """Whether this is an item of a select list that is more than a column reference."""


class Usage(Struct):
    """Records the column references and aggregates found so far while translating one SELECT."""

    references: list[Named] = field(default_factory=list)
    """The references to this SELECT's columns, in the order in which they were found. References
    from subqueries are included.
    """
    has_aggregates: bool = False


class Scope(Struct, frozen=True, kw_only=True):
    translator: Translator
    outer: Scope | None = None
    ctes: Mapping[str, Relation] = field(default_factory=dict)
    windows: Mapping[str, exp.Expr] = field(default_factory=dict)
    columns: Sequence[Named] = ()
    """The columns of all tables in FROM."""
    visible: Sequence[Named] = ()
    """The columns to which `*` expands. A column shared through USING appears once."""
    preferred: Sequence[Named] = ()
    """The aliases that take precedence when a name matches both an alias and a table column.

    This applies in HAVING, for example.
    """
    aliases: Sequence[Named] = ()
    """The aliases in the select list.

    A column with the same name takes precedence over them.
    """
    keys: Mapping[str, Value] = field(default_factory=dict)
    """Replacement values for columns, keyed by the column's SQL.

    MySQL can round the result of a division in one clause but not in another. Each replacement is
    rounded as the current clause requires.
    """
    parses_formatted_dates: bool = False
    """Whether `STR_TO_DATE(DATE_FORMAT(d, ...), ...)` must parse the formatted string.

    Normally, the translation skips the string and uses the date `d` directly. If the query groups
    by the string, this shortcut is invalid, because `d` is not in GROUP BY.
    """
    row_order: str = ""
    """The keys that sort the rows before the window functions see them, if any."""
    rounding: Rounding = field(default_factory=Rounding)
    allows_aggregates: bool = False
    """Whether the current clause allows aggregates over this SELECT's rows."""
    groups: Groups | None = None
    """The GROUP BY keys, if the current expression is evaluated once for each group."""
    is_in_aggregate: bool = False
    usage: Usage = field(default_factory=Usage)

    def value(self, node: exp.Expr) -> Value:
        return self.translator.value(node, self)

    def apply(
        self, function: Callable[..., Value], *operands: exp.Expr, with_clock: bool = False
    ) -> Value:
        """Translate `operands`, and pass them to the pure `function`, after the time if requested.

        A compiled predicate repeats these calls for new values, without the rules that chose them.
        """
        now = [self.translator.context.now()] if with_clock else []
        return function(*now, *map(self.value, operands))

    def lookup(self, table: str, name: str) -> Value:
        """Return the column with the given name.

        Raises:
            InvalidQuery: If the column is unknown or ambiguous.
        """
        is_in_aggregate = False  # such an aggregate might belong to an enclosing SELECT
        for scope in self.levels():
            is_in_aggregate |= scope.is_in_aggregate
            unqualified = (scope.preferred, scope.visible, scope.aliases)
            for candidates in (scope.columns,) if table else unqualified:
                if found := self.find(candidates, table, name):
                    scope.usage.references.append(found)
                    value = scope.keys.get(found.value.sql, found.value)
                    if scope.groups and found.table and not is_in_aggregate:
                        return scope.groups.per_group(value)
                    return value
        hint = did_you_mean(name, [other.name for other in self.columns if other.name != name])
        raise InvalidQuery(f"unknown column {f'{table}.{name}'.lstrip('.')[:130]!r}{hint}")

    def levels(self) -> Iterator[Scope]:
        """Yield this scope and the enclosing ones, innermost first."""
        scope: Scope | None = self
        while scope is not None:
            yield scope
            scope = scope.outer

    def reference_counts(self) -> list[int]:
        """Count the column references found so far, in this scope and in each enclosing scope.

        Pass the result to `referenced_since` later, to find out which columns were used in between.
        """
        return [len(level.usage.references) for level in self.levels()]

    def referenced_since(self, counts: Sequence[int]) -> list[list[Named]]:
        """Return the columns that were referenced since `reference_counts` returned `counts`.

        The result has one list per scope, innermost first.
        """
        pairs = zip(self.levels(), counts, strict=True)
        return [level.usage.references[count:] for level, count in pairs]

    def find(self, candidates: Sequence[Named], table: str, name: str) -> Named | None:
        self.translator.spend(len(candidates))
        table, wanted = folded(table), folded(name)
        found = [c for c in candidates if folded(c.name) == wanted and table in {"", c.table}]
        # MySQL prefers a computed item of the select list to a table's column of the same name.
        first = next((c for c in found if c.is_computed or not c.value.is_table_column), None)
        if first and first.is_computed:
            return first
        if len({candidate.value.sql for candidate in found}) > 1:
            raise InvalidQuery(f"Column {name[:64]!r} is ambiguous. Qualify it with a table name.")
        return found[0] if found else None
