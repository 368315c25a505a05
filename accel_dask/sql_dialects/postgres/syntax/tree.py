"""Statements as they were written. No name is resolved yet."""

from __future__ import annotations

from dataclasses import dataclass

from accel_dask.sql_dialects.postgres.types import Field


@dataclass(frozen=True, slots=True)
class Constant:
    text: str | None
    kind: str = "string"
    """`string`, which has no type yet, as NULL has none; `number`; `boolean`."""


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
    """An operator, or syntax with operands: `and`, `is null`, `in`, `array`, `row`, `[]`."""

    operator: str
    operands: tuple[Expression, ...]


@dataclass(frozen=True, slots=True)
class Quantified:
    """`left = ANY (right)`, of an array or a subquery."""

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
    """Keywords and offsets."""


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
    """`exists` or `array`; empty: its one value."""


@dataclass(frozen=True, slots=True)
class Target:
    value: Expression
    alias: str = ""


@dataclass(frozen=True, slots=True)
class Table:
    """An item of FROM or of WITH."""

    source: Name | Call | QueryTree
    alias: str = ""
    columns: tuple[str, ...] = ()
    is_lateral: bool = False
    has_ordinality: bool = False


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
    """What it is DISTINCT ON; empty: all columns."""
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
    """A query that only calls a function with a side effect, such as `set_config`."""

    call: Call
    column: Field


@dataclass(frozen=True, slots=True)
class Explain:
    query: QueryText


@dataclass(frozen=True, slots=True)
class Show:
    setting: str


@dataclass(frozen=True, slots=True)
class Set:
    tag: str
    setting: str
    """`all`: every one. Empty: none, as in `SET TRANSACTION READ ONLY`."""
    value: str | None = None
    """None: as at the login."""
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
    """WITH HOLD: it outlives its transaction."""


@dataclass(frozen=True, slots=True)
class Fetch:
    tag: str
    cursor: str
    count: int | None
    """None: all."""


@dataclass(frozen=True, slots=True)
class Release:
    """CLOSE, DEALLOCATE, DISCARD or UNLISTEN."""

    tag: str
    name: str | None = None
    """None: all."""


Expression = (
    Constant | Parameter | Name | Star | Cast | Operation | Quantified | Call | Case | Subquery
)
Statement = (
    QueryText | SessionCall | Explain | Show | Set | TransactionControl | Declare | Fetch | Release
)
