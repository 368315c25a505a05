"""A parsed statement: its syntax tree, its tables and the source spans of its nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final, TypeVar

from sqlglot import exp

from accel_dask.sql.templates import marker_index

_T = TypeVar("_T")

CATALOG = "accel"
"""The name of the catalog that clients see. Its schemas are named after the tenants."""

SPAN: Final = "span"
"""The `meta` key that stores the indexes of a syntax node's first and last token."""
CALLED: Final = "called"
"""The `meta` key that stores the lowercase name of a call's function, as it was written."""
IS_PLUS: Final = "is_plus"
"""The key in a syntax node's `meta` dictionary that marks a unary plus.

The parser represents `+x` with the same node type as `(x)`. This key tells the two apart.
"""
WRITTEN: Final = "written"
"""The `meta` key that stores the value of an interval's literal as it was written.

sqlglot turns `INTERVAL '3 days'` into `INTERVAL '3' DAYS`.
"""
FIRST_TOKEN: Final = "first_token"  # noqa: S105 - a token of SQL
"""The `meta` key that stores the index of a SELECT node's first token.

That token is SELECT, or FROM if the query uses DuckDB's FROM-first syntax.
"""


def tokens_of(node: exp.Expr | None) -> tuple[int, int] | None:
    """Return the indexes of the first and last token of `node`, or None if it has no text."""
    while node is not None:
        span: tuple[int, int] | None = node.meta_get(SPAN)
        if span is not None or not isinstance(node, exp.Paren):
            return span
        node = node.this  # sqlglot adds parentheses that are not in the text
    return None


def called(node: object) -> str:
    """Return the lowercase name of the function that `node` calls, or '' if it is not a call.

    The name is the one in the SQL text, whereas sqlglot's node classes merge and rename functions.
    Keywords such as `current_date` count as calls, and operators do not. In `x.lower()`, the call
    is the right operand of the `exp.Dot`, and its arguments do not include `x`.
    """
    if isinstance(node, exp.Anonymous):
        return node.name.lower()
    return node.meta_get(CALLED, "") if isinstance(node, exp.Expr) else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class TableReference:
    """A table name in the SQL text. The planner replaces the name with the dataset's shards."""

    start: int
    end: int
    """`start` and `end` are offsets into `ParsedQuery.text`."""
    parts: tuple[str, ...]
    """`table`, `schema.table` or `catalog.schema.table`, without quotes."""
    has_alias: bool
    node: exp.Table

    @property
    def table(self) -> str:
        return self.parts[-1]


@dataclass(frozen=True, slots=True, kw_only=True)
class Edit:
    """A replacement of `ParsedQuery.text[start:end]`. An empty range makes it an insertion."""

    start: int
    end: int
    replacement: str
    alias: str = ""
    """The quoted name, if the edit only gives a select-list item its implicit name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ParameterMark:
    """A `?` or `$1` in `ParsedQuery.text`."""

    start: int
    end: int
    number: int
    """The 0-based number of the parameter."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LiteralParameter:
    """A literal in `ParsedQuery.text` whose value affects neither parsing nor validation."""

    number: int
    """The index of the literal in `Fingerprint.literals`."""
    start: int
    end: int
    node: exp.Literal | exp.In
    """The literal's node. If a whole IN list is treated as one value, this is the IN node."""


@dataclass(frozen=True, kw_only=True)
class ParsedQuery:
    """A parsed statement that the SQL gate has checked and accepted.

    `text` is the user's SQL text without comments.
    """

    text: str
    tables: tuple[TableReference, ...]
    edits: tuple[Edit, ...]
    marks: tuple[ParameterMark, ...]
    """The parameter markers in order of appearance."""
    tree: exp.Expr
    """The syntax tree, which passes must not modify."""
    nodes: tuple[exp.Expr, ...] = field(repr=False, compare=False)
    """The nodes of `tree` in breadth-first order, saved to avoid repeated traversals."""
    token_spans: tuple[tuple[int, int], ...]
    """The start and end offsets of each parser token in `text`."""
    token_starts: tuple[int, ...]
    """The offset of each token in the statement as the client sent it."""
    words: Counter[str] = field(repr=False, compare=False)
    """The number of times that the lexer found each keyword or name, in lowercase."""
    joins: int = 0
    set_operations: int = 0
    series: tuple[exp.Expr, ...] = ()
    """The calls of `range` and `generate_series`."""
    literals: tuple[LiteralParameter, ...] = ()
    """The literals that can be parameters. Only `parse_fingerprint` finds them."""
    fixed: tuple[int, ...] = ()
    """The indexes in `Fingerprint.literals` of all other literals, such as a LIMIT count."""

    @property
    def parameters(self) -> int:
        """The number of parameter values that must be bound."""
        return max((mark.number + 1 for mark in self.marks), default=0)

    def find_all(self, *kinds: type[_T]) -> list[_T]:
        """Return the `nodes` that are instances of one of `kinds`."""
        found = {kind for kind in self._kinds if issubclass(kind, kinds)}
        return [node for node in self.nodes if type(node) in found] if found else []  # type: ignore[misc]

    @cached_property
    def _kinds(self) -> set[type]:
        return set(map(type, self.nodes))


Values = Sequence[str]
"""The `Fingerprint.literals` of one statement. Each is SQL text, such as `42` or `'abc'`."""


def parameter_of(node: exp.Expr) -> int | None:
    """Return the index of a parameter's value in `Values`, or None if `node` is not a parameter.

    A parameter is a literal that has a marker in place of its value; see `parameterized`.
    """
    return marker_index(node.this) if type(node) is exp.Literal else None
