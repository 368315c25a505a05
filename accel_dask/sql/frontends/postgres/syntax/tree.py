"""The syntax trees of statements, before name resolution."""

from __future__ import annotations

from dataclasses import dataclass

from msgspec import Struct

from accel_dask.sql.frontends.postgres.types import Field


class Constant(Struct, frozen=True):
    text: str | None
    kind: str = "string"
    """The constant's kind: `string`, `number` or `boolean`.

    NULL also has the kind `string`, because PostgreSQL treats both NULL and a quoted string as
    untyped.
    """
    offset: int = -1
    """The offset of the constant in the SQL text, or -1 if the parser generated the constant."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Constant) and (self.text, self.kind) == (other.text, other.kind)

    def __hash__(self) -> int:
        # While a translation is traced, equal values share one object that must not be read.
        return hash(self.text) if isinstance(self.text, str) else id(self.text)


class Parameter(Struct, frozen=True):
    number: int


class Name(Struct, frozen=True):
    parts: tuple[str, ...]


class Star(Struct, frozen=True):
    table: tuple[str, ...] = ()


class TypeName(Struct, frozen=True):
    name: str
    modifiers: tuple[int, ...] = ()
    is_array: bool = False


class Cast(Struct, frozen=True):
    value: Expression
    to: TypeName


class Operation(Struct, frozen=True):
    """An operator, or similar syntax such as `and`, `is null`, `in`, `array`, `row` or `[]`."""

    operator: str
    operands: tuple[Expression, ...]


class Quantified(Struct, frozen=True):
    """A comparison such as `left = ANY (right)`, where `right` is an array or a subquery."""

    operator: str
    quantifier: str
    left: Expression
    right: Expression


class SortKey(Struct, frozen=True):
    value: Expression
    is_descending: bool
    nulls_first: bool


class Window(Struct, frozen=True):
    base: str = ""
    partition: tuple[Expression, ...] = ()
    order: tuple[SortKey, ...] = ()
    frame: tuple[str | Expression, ...] = ()
    """The keywords and offset expressions of the frame clause, in order."""


class Call(Struct, frozen=True):
    name: str
    arguments: tuple[Expression, ...] = ()
    is_distinct: bool = False
    order: tuple[SortKey, ...] = ()
    within_group: tuple[SortKey, ...] = ()
    filter: Expression | None = None
    window: Window | None = None


class Case(Struct, frozen=True):
    subject: Expression | None
    branches: tuple[tuple[Expression, Expression], ...]
    otherwise: Expression


class Subquery(Struct, frozen=True):
    query: QueryTree
    kind: str = ""
    """The subquery's kind: `exists`, `array`, or the empty string for a scalar subquery."""


class Target(Struct, frozen=True):
    value: Expression
    alias: str = ""


class Table(Struct, frozen=True):
    """An item of a FROM or WITH clause."""

    source: Name | Call | QueryTree
    alias: str = ""
    columns: tuple[str, ...] = ()
    is_lateral: bool = False
    has_ordinality: bool = False
    sample: Expression | None = None
    """The percentage of a TABLESAMPLE clause."""


class Join(Struct, frozen=True):
    kind: str
    left: Table | Join
    right: Table | Join
    on: Expression | None = None
    using: tuple[str, ...] = ()
    is_natural: bool = False


class Select(Struct, frozen=True):
    targets: tuple[Target, ...]
    tables: tuple[Table | Join, ...] = ()
    distinct: tuple[Expression, ...] | None = None
    """The DISTINCT ON expressions. The tuple is empty for plain DISTINCT."""
    where: Expression | None = None
    groups: tuple[Expression, ...] = ()
    having: Expression | None = None
    windows: tuple[tuple[str, Window], ...] = ()


class Values(Struct, frozen=True):
    rows: tuple[tuple[Expression, ...], ...]


class SetOperation(Struct, frozen=True):
    operator: str
    left: QueryTree
    right: QueryTree


class QueryTree(Struct, frozen=True):
    body: Select | Values | SetOperation
    ctes: tuple[Table, ...] = ()
    is_recursive: bool = False
    order: tuple[SortKey, ...] = ()
    limit: Expression | None = None
    offset: Expression | None = None


@dataclass(frozen=True, slots=True)
class QueryText:
    """A query as the client wrote it, including comments."""

    text: str


@dataclass(frozen=True, slots=True)
class SessionCall:
    """A query that does nothing but call a function with a side effect, such as `set_config`."""

    call: Call
    column: Field


@dataclass(frozen=True, slots=True)
class Explain:
    query: QueryText
    analyzes: bool = False
    """Whether the query also runs, as with EXPLAIN ANALYZE."""


@dataclass(frozen=True, slots=True)
class Summarize:
    """DuckDB's statement that returns statistics for each column of a query."""

    query: QueryText


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyOptions:
    format: str
    """`text`, `csv` or `binary`."""
    delimiter: str
    null: str
    has_header: bool
    quote: str
    escape: str
    force_quote: tuple[str, ...] | None
    """The columns whose values are always quoted. None means that every column is always quoted."""


@dataclass(frozen=True, slots=True)
class Copy:
    """`COPY ... TO STDOUT`. If the statement names a table, `query` selects the table's rows."""

    query: QueryText
    options: CopyOptions


@dataclass(frozen=True, slots=True)
class Show:
    setting: str


@dataclass(frozen=True, slots=True)
class Set:
    tag: str
    setting: str
    """The name of the setting, or `all` for all settings. It is empty if the statement changes no
    setting, as with `SET TRANSACTION READ ONLY`.
    """
    value: str | None = None
    """The new value, or None to reset the setting to its value at the start of the session."""
    is_local: bool = False


@dataclass(frozen=True, slots=True)
class TransactionControl:
    tag: str
    isolation: str = ""
    savepoint: str = ""


@dataclass(frozen=True, slots=True)
class Declare:
    cursor: str
    query: QueryText | SessionCall
    is_held: bool
    """Whether the cursor is declared WITH HOLD and outlives its transaction."""


@dataclass(frozen=True, slots=True)
class Fetch:
    tag: str
    cursor: str
    count: int | None
    """None if the statement specifies ALL."""


@dataclass(frozen=True, slots=True)
class Release:
    """A CLOSE, DEALLOCATE, DISCARD or UNLISTEN statement."""

    tag: str
    name: str | None = None
    """None if the statement specifies ALL."""


Expression = (
    Constant | Parameter | Name | Star | Cast | Operation | Quantified | Call | Case | Subquery
)
Statement = (
    QueryText
    | SessionCall
    | Explain
    | Summarize
    | Copy
    | Show
    | Set
    | TransactionControl
    | Declare
    | Fetch
    | Release
)
