"""A parsed statement: its syntax tree, its tables and the source spans of its nodes."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, cached_property
from typing import Any, Final, NamedTuple, cast

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.assumptions import Assumptions
from accel_dask.sql.templates import marker_index

CATALOG = "accel"
"""The name of the catalog that clients see. Its schemas are named after the tenants."""

MAX_TEXT_BYTES: Final = 64 * 1024
"""The limit on the length of a statement in UTF-8. It also bounds the text that a rewrite adds."""

SPAN: Final = "span"
"""The `meta` key that stores the start and end offsets of a node in `ParsedQuery.text`."""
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
ITEM_TYPE: Final = "item_type"
"""The `meta` key that stores the type of the items, for a parameter that is a list of casts."""
SPELLING: Final = "spelling"
"""The `meta` key that stores the tokens that sqlglot drops, but that are part of a column's name.

Examples are the name of a type, `NULLS LAST` and the `**` of a power. For a call, there is one item
for each argument. It is empty unless sqlglot has converted the argument, such as a time unit.
"""
LACKS_FROM: Final = "lacks_from"
"""The `meta` key that marks both the statement and the table in `SUMMARIZE t`.

The planner replaces `t` with a subquery over shards. DuckDB requires the keyword FROM between
SUMMARIZE and that subquery, so the planner must insert the keyword too.
"""
KEYWORD: Final = "keyword"
"""The `meta` key that stores the offset at which a SELECT node starts, after any WITH.

The keyword there is SELECT, or FROM if the query uses DuckDB's FROM-first syntax.
"""
HAS_COMMA: Final = "has_comma"
"""The `meta` key that marks the last FROM or JOIN node of a SELECT if a comma follows it."""

LEAVES: Final = frozenset([exp.Identifier, exp.Literal])
"""The most common types of nodes that have no children."""
_NEVER_CALLS: Final = frozenset([exp.Alias, exp.Column, exp.Identifier, exp.Literal])


def span_of(node: exp.Expr | None) -> tuple[int, int] | None:
    """Return the start and end offsets of `node`, or None if no text corresponds to it."""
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


def whole_chain(node: exp.Expr) -> exp.Expr:
    """Return the outermost of the ANDs and ORs directly around `node`, or else `node`.

    A chain is as deep as it is long, so a search of the ancestors of each operand should skip it.
    """
    while type(parent := node.parent) is exp.And or type(parent) is exp.Or:
        node = parent
    return node


def names_function(name: exp.Identifier) -> bool:
    """Return whether `name` is the quoted name of a function, as in `"lower"(x)`."""
    return type(name.parent) is exp.Anonymous and name.arg_key == "this"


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

    def overlaps(self, start: int, end: int) -> bool:
        """Return whether the edit changes that range. An insertion at either end does not."""
        return self.start < end and start < self.end


@dataclass(frozen=True, slots=True, kw_only=True)
class ParameterMark:
    """A parameter such as `$1` in `ParsedQuery.text`."""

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


class Omitted(NamedTuple):
    """The words of a statement that its tree does not have as an identifier or a function's name.

    Most are keywords. However, sqlglot takes some columns for keywords, and drops some arguments
    that it does not expect. The `IMPLIED_WORDS` of macros count too. An assembled statement can
    have more words here than in its text.
    """

    words: frozenset[str] = frozenset()
    """All such words, in lowercase."""
    operands: frozenset[str] = frozenset()
    """The words that stand where a column could, but are no identifiers, such as `current_date`.

    `*` stands for an omitted `COLUMNS(...)`.
    """

    def union(self, others: Collection[Omitted]) -> Omitted:
        return Omitted(
            self.words.union(*[one.words for one in others]),
            self.operands.union(*[one.operands for one in others]),
        )


class TreeOwner:
    """Frees a tree when the last reference to this object ends; see `ParsedQuery.owning_tree`."""

    __slots__ = ("nodes",)

    def __init__(self, nodes: Iterable[exp.Expr] = ()) -> None:
        self.nodes = tuple(nodes)

    def __del__(self) -> None:
        for node in self.nodes:
            # With None, a node that is still in use would look like a root instead of raising an
            # error. The assignment is for a node that the parser has put into the tree twice.
            node.parent = None
            del node.parent


@dataclass(frozen=True, kw_only=True)
class ParsedQuery:
    """A parsed statement that the SQL gate has checked and accepted.

    `text` is the user's SQL text without comments, and with `$1`, `$2` and so on instead of `?`.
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
    omitted: Omitted
    joins: int = 0
    set_operations: int = 0
    series: tuple[exp.Expr, ...] = ()
    """The calls of `range` and `generate_series`."""
    literals: tuple[LiteralParameter, ...] = ()
    """The literals that can be parameters. Only `parse_fingerprint` finds them."""
    fixed: tuple[int, ...] = ()
    """The indexes in `Fingerprint.literals` of all other literals, such as a LIMIT count."""
    times: tuple[int, ...] = ()
    """The indexes of the literals, fixed or not, that might be times in repeated expressions."""
    assumptions: Assumptions = field(default_factory=Assumptions, repr=False, compare=False)
    """The statements that are rewritten from this one share this object."""
    _owner: TreeOwner = field(default_factory=TreeOwner, repr=False, compare=False)
    """The copies that `dataclasses.replace` makes share this object."""

    def owning_tree(self) -> ParsedQuery:
        """Return this object, whose last copy will now free the tree.

        A node and its parent refer to each other, so a tree that was cached for a while would
        otherwise remain until a full garbage collection, which stops all queries. After this call,
        code that keeps a node must also keep the statement.
        """
        self._owner.nodes = self.nodes
        return self

    def with_tree(self, nodes: tuple[exp.Expr, ...]) -> ParsedQuery:
        """Return this statement with a copy of its tree, which consists of `nodes`."""
        copies: dict[int, Any] = dict(zip(map(id, self.nodes), nodes, strict=True))
        return replace(
            self,
            tree=nodes[0],
            nodes=nodes,
            tables=tuple([replace(one, node=copies[id(one.node)]) for one in self.tables]),
            series=tuple([copies[id(call)] for call in self.series]),
            literals=tuple([replace(one, node=copies[id(one.node)]) for one in self.literals]),
            _owner=TreeOwner(),
        ).owning_tree()

    @property
    def parameters(self) -> int:
        """The number of parameter values that must be bound."""
        return max((mark.number + 1 for mark in self.marks), default=0)

    @cached_property
    def calls(self) -> Mapping[str, Sequence[exp.Expr]]:
        """The calls in the tree, by the names that `called` returns."""
        calls: dict[str, list[exp.Expr]] = {}
        for node in self.nodes:
            if type(node) not in _NEVER_CALLS and (name := called(node)):
                calls.setdefault(name, []).append(node)
        return calls

    @cached_property
    def identifiers(self) -> Counter[str]:
        """The number of identifiers in the tree with each lowercase name, other than functions."""
        nodes = self.find_all(exp.Identifier)
        return Counter([folded(node.this) for node in nodes if not names_function(node)])

    @cached_property
    def containers(self) -> frozenset[tuple[int, int]]:
        """The spans of the expressions that directly follow the IN of an `x IN y`."""
        fields = filter(None, [test.args.get("field") for test in self.find_all(exp.In)])
        return frozenset(
            span
            for container in fields
            for span in filter(None, map(span_of, container.walk()))
            if span[0] == (span_of(container) or span)[0]
        )

    def mentions(self, name: str) -> bool:
        """Return whether the statement might use the lowercase `name`, even outside its tree."""
        return name in self.identifiers or name in self.calls or name in self.omitted.words

    def find_all[T](self, *kinds: type[T]) -> list[T]:
        """Return the `nodes` that are instances of one of `kinds`."""
        index = self._by_type
        found = _subclasses(cast("Hashable", kinds)).intersection(index)
        if len(found) > 1:
            return [node for node in self.nodes if type(node) in found]  # type: ignore[misc]
        return [*index[next(iter(found))]] if found else []

    @cached_property
    def _by_type(self) -> dict[type, list[Any]]:
        index: dict[type, list[Any]] = defaultdict(list)
        for node in self.nodes:
            index[type(node)].append(node)
        return index


@cache
def _subclasses(kinds: Any) -> frozenset[type]:
    """Return `kinds` and all their subclasses."""
    return frozenset(kinds).union(*[_subclasses((*kind.__subclasses__(),)) for kind in kinds])


Values = Sequence[str]
"""The `Fingerprint.literals` of one statement. Each is SQL text, such as `42` or `'abc'`."""


def parameter_of(node: exp.Expr) -> int | None:
    """Return the index of a parameter's value in `Values`, or None if `node` is not a parameter.

    A parameter is a literal that has a marker in place of its value; see `parameterized`.
    """
    return marker_index(node.this) if type(node) is exp.Literal else None


def is_fixed_number(node: exp.Expr) -> bool:
    """Return whether `node` is a number that is the same in every run of the statement."""
    return isinstance(node, exp.Literal) and not node.is_string and parameter_of(node) is None
