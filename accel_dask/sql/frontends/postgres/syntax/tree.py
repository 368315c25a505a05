"""The syntax trees of statements, before name resolution."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from accel_dask.sql.frontends.postgres.types import Field


@dataclass(frozen=True, slots=True)
class Constant:
    text: str | None
    kind: str = "string"
    """The constant's kind: `string`, `number` or `boolean`.

    NULL also has the kind `string`, because PostgreSQL treats both NULL and a quoted string as
    untyped.
    """
    offset: int = field(default=-1, compare=False)
    """The offset of the constant in the SQL text, or -1 if the parser generated the constant."""


@dataclass(frozen=True, slots=True)
class Deferred:
    """A placeholder for a WHERE predicate that the translation cache translates separately.

    The parser never produces this node.
    """

    translate: Callable[[Any], Any]
    """A function that translates the predicate. It takes the `Expressions` translator of the WHERE
    clause and returns a `Value`.
    """


@dataclass(frozen=True, slots=True)
class Parameter:
    number: int


@dataclass(frozen=True, slots=True)
class Name:
    parts: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Star:
    table: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class TypeName:
    name: str
    modifiers: tuple[int, ...] = ()
    is_array: bool = False


@dataclass(frozen=True, slots=True)
class Cast:
    value: Expression
    to: TypeName


@dataclass(frozen=True, slots=True)
class Operation:
    """An operator, or similar syntax such as `and`, `is null`, `in`, `array`, `row` or `[]`."""

    operator: str
    operands: tuple[Expression, ...]


@dataclass(frozen=True, slots=True)
class Quantified:
    """A comparison such as `left = ANY (right)`, where `right` is an array or a subquery."""

    operator: str
    quantifier: str
    left: Expression
    right: Expression


@dataclass(frozen=True, slots=True)
class SortKey:
    value: Expression
    is_descending: bool
    nulls_first: bool


@dataclass(frozen=True, slots=True)
class Window:
    base: str = ""
    partition: tuple[Expression, ...] = ()
    order: tuple[SortKey, ...] = ()
    frame: tuple[str | Expression, ...] = ()
    """The keywords and offset expressions of the frame clause, in order."""


@dataclass(frozen=True, slots=True)
class Call:
    name: str
    arguments: tuple[Expression, ...] = ()
    is_distinct: bool = False
    order: tuple[SortKey, ...] = ()
    within_group: tuple[SortKey, ...] = ()
    filter: Expression | None = None
    window: Window | None = None


@dataclass(frozen=True, slots=True)
class Case:
    subject: Expression | None
    branches: tuple[tuple[Expression, Expression], ...]
    otherwise: Expression


@dataclass(frozen=True, slots=True)
class Subquery:
    query: QueryTree
    kind: str = ""
    """The subquery's kind: `exists`, `array`, or the empty string for a scalar subquery."""


@dataclass(frozen=True, slots=True)
class Target:
    value: Expression
    alias: str = ""


@dataclass(frozen=True, slots=True)
class Table:
    """An item of a FROM or WITH clause."""

    source: Name | Call | QueryTree
    alias: str = ""
    columns: tuple[str, ...] = ()
    is_lateral: bool = False
    has_ordinality: bool = False
    sample: Expression | None = None
    """The percentage of a TABLESAMPLE clause."""


@dataclass(frozen=True, slots=True)
class Join:
    kind: str
    left: Table | Join
    right: Table | Join
    on: Expression | None = None
    using: tuple[str, ...] = ()
    is_natural: bool = False


@dataclass(frozen=True, slots=True)
class Select:
    targets: tuple[Target, ...]
    tables: tuple[Table | Join, ...] = ()
    distinct: tuple[Expression, ...] | None = None
    """The DISTINCT ON expressions. The tuple is empty for plain DISTINCT."""
    where: Expression | None = None
    groups: tuple[Expression, ...] = ()
    having: Expression | None = None
    windows: tuple[tuple[str, Window], ...] = ()


@dataclass(frozen=True, slots=True)
class Values:
    rows: tuple[tuple[Expression, ...], ...]


@dataclass(frozen=True, slots=True)
class SetOperation:
    operator: str
    left: QueryTree
    right: QueryTree


@dataclass(frozen=True, slots=True)
class QueryTree:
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
    Constant
    | Parameter
    | Name
    | Star
    | Cast
    | Operation
    | Quantified
    | Call
    | Case
    | Subquery
    | Deferred
)
Statement = (
    QueryText
    | SessionCall
    | Explain
    | Copy
    | Show
    | Set
    | TransactionControl
    | Declare
    | Fetch
    | Release
)
