"""Name resolution for expressions, and the names of output columns."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec import Struct, field

from accel_dask.errors import InvalidQuery, UnknownTable
from accel_dask.model.names import quoted
from accel_dask.sql.compose import Sql, listed
from accel_dask.sql.frontends.constructs import Reference
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.sqlstate import State
from accel_dask.sql.frontends.postgres.syntax.tree import (
    Call,
    Case,
    Cast,
    Expression,
    Name,
    Operation,
    QueryTree,
    Select,
    SetOperation,
    Star,
    Subquery,
    Window,
)
from accel_dask.sql.frontends.postgres.translate.values import Value

MAX_COLUMNS: Final = 1664


class Output(NamedTuple):
    name: str
    value: Value


class Relation(Struct, frozen=True):
    """A translated query. In DuckDB's SQL, its columns are named `_1`, `_2` and so on."""

    sql: str
    outputs: tuple[Output, ...]
    is_empty: bool = False
    """Whether the query is known to return no rows because it joins an empty catalog table."""
    is_sorted: bool = False
    is_bare: bool = False
    """Whether the query is only a select list, without any other clause."""

    def seen_as(self, alias: str) -> tuple[Output, ...]:
        return tuple(
            Output(name, Value(Reference("{}._{}", alias, at), value.type))
            for at, (name, value) in enumerate(self.outputs, 1)
        )

    def projected(self, items: str, alias: str) -> str:
        """Return a query that selects `items` from this relation, which it calls `alias`."""
        return Sql("SELECT {} FROM ({}) AS {}", items, self.sql, alias)


class NumberedRows(NamedTuple):
    """A subquery in FROM with an extra column that numbers its rows in order."""

    sql: str
    position: str


class Presence(Struct):
    """Distinguishes the real rows of a FROM item from the all-NULL rows that an outer join adds."""

    marker: str = "true"
    """SQL that is true for a row of the item, and NULL for a row that an outer join added."""
    is_optional: bool = False
    """Whether the FROM item is on the nullable side of an outer join."""
    is_used: bool = False
    """Whether the query uses whole rows of the item, as in `count(t.*)`."""


class Source(Struct, frozen=True):
    """A translated FROM clause, or a part of a FROM clause."""

    sql: str = ""
    columns: tuple[Output, ...] = ()
    """The columns to which `*` expands."""
    tables: Mapping[str, tuple[Output, ...]] = field(default_factory=dict)
    is_empty: bool = False
    qualifiable: frozenset[str] = frozenset()
    """The names in `tables` that can be qualified with a schema, as in `schema.table`.

    Subqueries and aliased tables cannot be qualified.
    """
    numbered: NumberedRows | None = None
    """A variant of this FROM clause that numbers its rows.

    The field is set only if FROM consists of one sorted subquery.
    """
    presence: Mapping[str, Presence] = field(default_factory=dict)
    table_oids: Mapping[str, Value] = field(default_factory=dict)
    """The hidden column `tableoid` of each system catalog in `tables`."""


class Usage(Struct):
    """Records the column references and aggregates found so far while translating one SELECT."""

    references: int = 0
    """The number of references to this SELECT's columns, including references from subqueries."""
    aggregates: list[Value] = field(default_factory=list)
    """The aggregates over this SELECT's rows, including aggregates that are written in subqueries.
    """
    needs_positions: bool = False
    """Whether an aggregate needs the row numbers of a sorted subquery (see `Source.numbered`)."""


class Scope(Struct, frozen=True):
    """The tables and columns that are visible in one SELECT. `outer` is the enclosing query's
    scope.
    """

    source: Source = field(default_factory=Source)
    outer: Scope | None = None
    ctes: Mapping[str, Callable[[], Relation]] = field(default_factory=dict)
    """Maps each CTE name to a function that returns the CTE's relation. The relation's `sql` is the
    name that the CTE has in DuckDB.
    """
    windows: Mapping[str, Window] = field(default_factory=dict)
    usage: Usage = field(default_factory=Usage)

    def within(self, source: Source) -> Scope:
        return Scope(source, self, self.ctes)

    def table(self, parts: Sequence[str]) -> tuple[Output, ...]:
        """Return the columns of the FROM item named `parts`. The name can include a schema."""
        name = parts[-1]
        for level in self.levels():
            if name in (level.source.qualifiable if parts[:-1] else level.source.tables):
                level.usage.references += 1
                return level.source.tables[name]
        raise UnknownTable(
            f'Missing FROM-clause entry for table "{".".join(parts)}". If you meant a field of '
            f"a struct column, write {name}->>'field'."
        )

    def whole_row(self, node: Expression) -> tuple[tuple[Output, ...], str] | None:
        """Return the columns and the `Presence.marker` of the FROM item that `node` stands for.

        Return None unless `node` is `t.*`, or a name `t` that is not a column.
        """
        match node:
            case Star(parts) if parts:
                pass
            case Name((name,) as parts) if not any(
                own == name for level in self.levels() for own, _ in level.source.columns
            ):
                pass
            case _:
                return None
        for level in self.levels():
            if presence := level.source.presence.get(parts[-1]):
                presence.is_used = True
                return self.table(parts), presence.marker
        return None

    def column(self, parts: Sequence[str]) -> Value:
        """Return the column named `parts`. The name can be qualified.

        Raises:
            QueryError: If the column does not exist or is ambiguous.
        """
        name = parts[-1]
        columns = self.table(parts[:-1]) if parts[:-1] else self._columns_with(name)
        found = [value for own, value in columns if own == name]
        if len(found) > 1:
            raise State.AMBIGUOUS_COLUMN.error(f'column reference "{name}" is ambiguous')
        if found:
            return found[0]
        oids = self.source.table_oids
        if name == "tableoid" and len(tables := parts[-2:-1] or [*oids]) == 1 and tables[0] in oids:
            return oids[tables[0]]
        hint = name_hint(name, [own for own, _ in columns])
        raise State.UNDEFINED_COLUMN.error(f'column "{".".join(parts)}" does not exist{hint}')

    def _columns_with(self, name: str) -> Sequence[Output]:
        """Find the innermost scope with a column called `name`, and return all columns of that
        scope.

        If no scope has such a column, return the columns of all scopes.
        """
        for level in self.levels():
            if any(column.name == name for column in level.source.columns):
                level.usage.references += 1
                return level.source.columns
        return [column for level in self.levels() for column in level.source.columns]

    def levels(self) -> Iterator[Scope]:
        """Yield this scope and the enclosing ones, innermost first."""
        scope: Scope | None = self
        while scope is not None:
            yield scope
            scope = scope.outer

    def reference_counts(self) -> list[int]:
        """Count the column references found so far, in this scope and in each enclosing scope.

        Pass the result to `referenced_since` later, to find out which scopes were used in between.
        """
        return [level.usage.references for level in self.levels()]

    def referenced_since(self, counts: Sequence[int]) -> list[Scope]:
        """Return the scopes whose columns were used since `reference_counts` returned `counts`.

        The innermost scope comes first.
        """
        pairs = zip(self.levels(), counts, strict=True)
        return [level for level, count in pairs if level.usage.references > count]


def name_hint(name: str, known: Sequence[str]) -> str:
    """Return a sentence that suggests the known name closest to `name`, or "" if none is close."""
    spellings = {one.lower(): one for one in known}
    matches = difflib.get_close_matches(name.lower()[:64], spellings, n=1)
    if not matches:
        return ""
    closest = spellings[matches[0]]
    advice = "" if closest == matches[0] else " Names with uppercase letters need double quotes."
    return f". Did you mean {quoted(closest)}?{advice}"


def renamed(columns: Sequence[Output], names: Sequence[str]) -> tuple[Output, ...]:
    if len(names) > len(columns):
        raise InvalidQuery(
            f"{len(names)} column aliases are specified, but the table has only {len(columns)} "
            "columns."
        )
    return (
        *map(Output, names, (value for _, value in columns), strict=False),
        *columns[len(names) :],
    )


def select_list(values: Iterable[Value]) -> str:
    return listed(Sql("{} AS _{}", value.sql, at) for at, value in enumerate(values, 1))


def column_name(node: Expression) -> str:
    """Return the name that PostgreSQL gives an output column without an alias."""
    if name := _own_name(node):
        return name
    if isinstance(node, Cast):
        is_real = node.to.name == "float" and 0 < sum(node.to.modifiers) <= 24
        return "float4" if is_real else types.BY_NAME.get(node.to.name, node.to).name
    return "case" if isinstance(node, Case) else "?column?"


def _own_name(node: Expression) -> str:
    match node:
        case (
            Name((*_, name))
            | Call(name)
            | Operation("array" as name)
            | Subquery(_, "exists" | "array" as name)
        ):
            return name
        case Cast(inner) | Case(_, _, inner) | Operation("[]", (inner, *_)):
            return _own_name(inner)
        case Subquery(QueryTree(Select((target, *_)))):
            return target.alias or column_name(target.value)
        case Subquery(QueryTree(SetOperation(_, left))):
            return _own_name(Subquery(left))
        case _:
            return ""
