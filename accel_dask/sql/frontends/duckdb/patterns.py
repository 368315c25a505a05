"""Compiles the syntax of composed SQL, with placeholders for its operands, names and literals.

An example of such a pattern is `CAST(<operand> AS DOUBLE)`. It is parsed and checked once for all
statements, with a sample in each placeholder. A placeholder is accepted only if the parser would
build the same tree around every value of its role. Otherwise the value's own syntax must become
part of the pattern: `<operand> * 2` cannot take `a + b`, so the pattern is `<operand> + <operand>
* 2`. The aim is a tree that equals that of the whole text.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from enum import IntEnum, StrEnum, auto
from typing import Final

from msgspec import Struct
from sqlglot import exp

from accel_dask.errors import QueryError
from accel_dask.sql.cache import BoundedCache, CacheBudget
from accel_dask.sql.frontends.duckdb.grammar import Parser, is_default_builder
from accel_dask.sql.frontends.duckdb.source import Source
from accel_dask.sql.functions.table import FUNCTIONS
from accel_dask.sql.subtrees import INTERPRETED
from accel_dask.sql.tree import IS_PLUS, SPAN, Omitted, called


class Role(IntEnum):
    """What a placeholder stands for."""

    NAME = auto()
    STRING = auto()
    NUMBER = auto()
    OPERAND = auto()
    """An expression that never needs parentheses, such as a call."""
    PREDICATE = auto()
    """An expression that needs no parentheses as an operand of AND or OR."""
    CONDITION = auto()
    """Any other expression."""
    LIST = auto()
    QUERY = auto()


class Position(StrEnum):
    """Where a pattern stands. The value is the SQL that precedes it when it is parsed."""

    QUERY = ""
    EXPRESSION = "SELECT 1 WHERE "
    SELECT_ITEM = "SELECT "
    SORT_KEY = "SELECT 1 ORDER BY "


Syntax = tuple[str | Role, ...]


class Pattern(Struct, frozen=True):
    """A compiled pattern. Its offsets refer to the text that was parsed for it."""

    start: int
    root: exp.Expr
    role: Role | None
    placeholders: Sequence[tuple[str, int, int]]
    """For each placeholder, the SQL before it, the ID of its sample's node, and its end."""
    ends: Sequence[int]
    last: str
    """The SQL after the last placeholder."""
    lists: dict[int, Position]
    """The position of the items, by the index of each placeholder for a list."""
    omitted: Omitted


_SAMPLES: Final[dict[Role, tuple[str, type[exp.Expr]]]] = {
    **dict.fromkeys(Role, ('"x"', exp.Column)),
    Role.NAME: ('"x"', exp.Identifier),
    Role.STRING: ("'1'", exp.Literal),
    Role.NUMBER: ("1", exp.Literal),
    Role.QUERY: ("SELECT 1", exp.Select),
}
_BEFORE: Final = re.compile(r"(?:\b(?:is not|distinct on|distinct from)|\w+|::|\S|^)(?=\s*$)")
_AFTER: Final = re.compile(r"\s*(\w+|\S|)")
_OPENING: Final = frozenset(
    ["", "(", ",", "by", "distinct", "else", "having", "on", "qualify", "select", "then", "when",
     "where"]
)  # fmt: skip
"""The tokens after which any expression can stand."""
_CLOSING: Final = frozenset(
    ["", ")", ",", "as", "asc", "cross", "desc", "else", "end", "except", "from", "full", "group",
     "having", "inner", "intersect", "join", "left", "limit", "nulls", "offset", "order",
     "qualify", "right", "then", "union", "when", "where"]
)  # fmt: skip
_BEFORE_OPERAND: Final = _OPENING | {
    *"+-*/%<=>|&[", "and", "between", "case", "distinct from", "ilike", "like", "limit",
    "not", "offset", "or",
}  # fmt: skip
_CONTINUING: Final = frozenset(["(", "[", ".", "filter", "ignore", "over", "respect", "within"])
"""The tokens that become part of the preceding call or name."""
_CALL: Final = re.compile(r"\w\(")
_TOUCHING: Final = re.compile(r"""[\w$'"]""")

_PREDICATES: Final = (
    exp.Add, exp.Between, exp.Cast, exp.Div, exp.DPipe, exp.EQ, exp.Escape, exp.GT, exp.GTE,
    exp.ILike, exp.In, exp.IntDiv, exp.Is, exp.Like, exp.LT, exp.LTE, exp.Mod, exp.Mul, exp.Neg,
    exp.NEQ, exp.Not, exp.NullSafeEQ, exp.NullSafeNEQ, exp.Sub,
)  # fmt: skip
_PLAIN_PARENTS: Final = (
    *_PREDICATES, exp.Alias, exp.And, exp.AtTimeZone, exp.Case, exp.Collate, exp.Cube,
    exp.Distinct, exp.Group, exp.Having, exp.If, exp.Join, exp.Limit, exp.Offset, exp.Or,
    exp.Order, exp.Ordered, exp.Paren, exp.Qualify, exp.Rollup, exp.Select, exp.Tuple, exp.Where,
    exp.Window, exp.Array,
)  # fmt: skip
"""The nodes other than calls that the parser builds in the same way for all operands."""
_PLAIN_CALLS: Final = frozenset(
    ["cast", "coalesce", "concat", "count", "extract", "greatest", "if", "least", "max", "min",
     "try_cast"]
)  # fmt: skip
"""The calls that sqlglot builds with special code, which does not examine the arguments."""
_PATTERNS: Final = BoundedCache[tuple[Position, Syntax], Pattern | frozenset[int]](
    CacheBudget(entries=8192, bytes=64 * 1024 * 1024)
)
"""The results of `compiled`, for all tenants."""
_CHARACTER_BYTES: Final = 200
_PLACEHOLDER_BYTES: Final = 1500
"""The estimated memory of a pattern for each character of its syntax, and for each placeholder."""


def compiled(position: Position, syntax: Syntax, length: int) -> Pattern | frozenset[int]:
    """Compile `syntax`, which has `length` characters outside its placeholders.

    If some placeholders are not accepted, return their indexes. Return an empty set if `syntax`
    cannot stand at `position`, for example because it is only a part of a clause.
    """
    found = _PATTERNS.get(key := (position, syntax))
    if found is None:
        found, count = _compile(position, syntax), sum(type(one) is Role for one in syntax)
        _PATTERNS.put(key, found, _CHARACTER_BYTES * length + _PLACEHOLDER_BYTES * count)
    return found


def _compile(position: Position, syntax: Syntax) -> Pattern | frozenset[int]:
    text, samples = position.value, []
    for piece in syntax:
        if isinstance(piece, Role):
            samples.append((piece, len(text), len(text := text + _SAMPLES[piece][0])))
        else:
            text += piece
    if position is not Position.QUERY and (own := text[len(position.value) :]) != own.strip():
        return frozenset()
    if rejected := frozenset(n for n, one in enumerate(samples) if not _fits(text, *one)):
        return rejected
    try:
        source = Source(text)
        omitted = source.check()
    except QueryError:  # A call can require more arguments than the one sample of a list.
        lists_at = ((n, start) for n, (role, start, _) in enumerate(samples) if role is Role.LIST)
        return frozenset(n for n, start in lists_at if _CALL.fullmatch(text, start - 2, start))
    if (root := _root(source, position)) is None:
        return frozenset()
    starts = {one.start: at for one, at in zip(source.lexemes, source.starts, strict=True)}
    spans = [(at := starts.get(start, -1), at + end - start) for _, start, end in samples]
    by_span = {(type(node), node.meta_get(SPAN)): node for node in source.nodes}
    nodes, lists = [], {}
    for number, ((role, _, _), span) in enumerate(zip(samples, spans, strict=True)):
        node = by_span.get((_SAMPLES[role][1], span))
        if node is None or not _is_replaceable(node, role, source):
            rejected |= {number}
            continue
        if role is Role.LIST:
            node, lists[number] = _list_item(node)
        nodes.append(id(node))
    if rejected:
        return rejected
    text, start, ends = source.text, len(position.value), [end for _, end in spans]
    pieces = [
        text[a:b] for a, b in zip([start, *ends], [*[at for at, _ in spans], None], strict=True)
    ]
    whole = role_of(root, text[start:]) if id(root) not in nodes else None
    placeholders = list(zip(pieces, nodes, ends, strict=False))
    return Pattern(start, root, whole, placeholders, ends, pieces[-1], lists, omitted)


def _root(source: Source, position: Position) -> exp.Expr | None:
    """Return the node of the pattern, or None if the pattern is not exactly one node."""
    select, span = source.tree, (len(position.value), len(source.text))
    if position is Position.QUERY:
        return select
    clause = select.args.get("where") or select.args.get("order")
    nodes = clause.iter_expressions() if clause else ()
    nodes = select.expressions if position is Position.SELECT_ITEM else nodes
    return next((node for node in nodes if node.meta_get(SPAN) == span), None)


def _fits(text: str, role: Role, start: int, end: int) -> bool:
    """Return whether the tokens around a placeholder allow every value of its role."""
    before = _BEFORE.search(text[max(start - 24, 0) : start].lower())
    after = _AFTER.match(text[end : end + 24].lower())
    assert before is not None
    assert after is not None
    if _TOUCHING.match(text[start - 1 : start]) or _TOUCHING.match(text, end):
        return False
    match role:
        case Role.NAME | Role.STRING:
            return after[1] != "("
        case Role.NUMBER:
            return "." not in {before[0], after[1]}
        case Role.OPERAND:
            return before[0] in _BEFORE_OPERAND and after[1] not in _CONTINUING
        case Role.PREDICATE:
            return before[0] in {*_OPENING, "and", "or"} and after[1] in {*_CLOSING, "and", "or"}
        case Role.QUERY:
            return (before[0], after[1]) == ("(", ")")
        case _:
            return before[0] in _OPENING and after[1] in _CLOSING


def _is_replaceable(sample: exp.Expr, role: Role, source: Source) -> bool:  # noqa: PLR0911
    """Return whether the parser has built the tree around `sample` regardless of its value."""
    parent = sample.parent
    if parent is None or any(isinstance(node, INTERPRETED) for node in _ancestors(sample)):
        return False
    if isinstance(parent, exp.Array) and parent.arg_key == "field":  # see `_parse_in`
        return False
    if isinstance(parent, exp.Paren) and SPAN not in parent.meta:  # added by the parser
        return False
    if role is Role.QUERY:
        return isinstance(parent, exp.Subquery | exp.CTE | exp.Exists) and len(_keys(sample)) == 1
    if role is Role.NAME:
        return isinstance(parent, exp.Alias | exp.Column | exp.Join | exp.Table | exp.TableAlias)
    if isinstance(sample, exp.Literal) and sample.this != "1":
        return False
    if isinstance(parent, exp.Tuple) and len(parent.expressions) == 1:
        # The row of VALUES, whose parentheses sqlglot does not require.
        return source.text[sample.meta[SPAN][1] :].lstrip().startswith(")") and (
            source.text[: sample.meta[SPAN][0]].rstrip().endswith("(") and role is not Role.LIST
        )
    if name := called(parent):
        is_plain = name in _PLAIN_CALLS or _has_default_builder(name.upper())
        return is_plain and (role is not Role.LIST or isinstance(parent, exp.Anonymous))
    if role is Role.LIST:
        item = _list_item(sample)[0]
        is_whole = item.meta_get(SPAN) == sample.meta[SPAN] and item.index is not None
        return is_whole and isinstance(
            item.parent, exp.Select | exp.Group | exp.Order | exp.In | exp.Window | exp.Tuple
        )
    is_between = role is Role.PREDICATE and isinstance(parent, exp.Between)
    return isinstance(parent, _PLAIN_PARENTS) and not is_between


def _has_default_builder(name: str) -> bool:
    if name in Parser.FUNCTION_PARSERS or name in Parser.FUNCTIONS_WITH_ALIASED_ARGS:
        return False
    builder = Parser.FUNCTIONS.get(name)
    return builder is None or is_default_builder(builder)


def _keys(node: exp.Expr) -> list[str]:
    return [key for key, value in node.args.items() if value]


def _ancestors(node: exp.Expr) -> Iterator[exp.Expr]:
    while (parent := node.parent) is not None:
        yield (node := parent)


def _list_item(sample: exp.Expr) -> tuple[exp.Expr, Position]:
    """Return the node that the items of a list replace, and their position."""
    if isinstance(sample.parent, exp.Ordered):
        return sample.parent, Position.SORT_KEY
    is_selected = isinstance(sample.parent, exp.Select)
    return sample, Position.SELECT_ITEM if is_selected else Position.EXPRESSION


def role_of(node: exp.Expr, sql: str) -> Role | None:  # noqa: PLR0911
    """Return the role of `node`, whose SQL is `sql`, or None if it fits no placeholder."""
    kind = type(node)
    if kind is exp.Column:
        return None if node.is_star else Role.OPERAND
    if kind is exp.Identifier:
        return Role.NAME
    if kind is exp.Literal:
        if sql[0] == "'":
            return Role.STRING if sql[1:-1].replace("''", "'") == node.this else None
        return Role.NUMBER if sql == node.this and sql[0] != "." else None
    if name := called(node):
        is_call = sql.endswith(")") and (name in FUNCTIONS or name in _PLAIN_CALLS)
        return Role.OPERAND if is_call or kind is exp.Exists else None
    if kind is exp.Paren:
        is_closed = IS_PLUS not in node.meta and not isinstance(node.this, exp.Query)
        return Role.OPERAND if is_closed else None
    if kind in (exp.Case, exp.Filter) or (kind is exp.Window and node.args.get("over")):
        return Role.OPERAND if sql.endswith(")") or kind is exp.Case else None
    if kind in (exp.And, exp.Or):
        return Role.CONDITION
    if isinstance(node, exp.Select | exp.SetOperation):
        return Role.QUERY if sql[:4].lower() == ("with" if node.ctes else "sele") else None
    return Role.PREDICATE if isinstance(node, _PREDICATES) and "field" not in node.args else None
