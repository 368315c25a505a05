"""Finds the constants of a statement that the parameters of a generic plan can replace.

Such a constant has an explicit type, or is an operand of a comparison. Elsewhere, a literal can be
part of the syntax, as in `ORDER BY 1`, or its value can determine a type. DuckDB's syntax tree
shows which is the case. It is built once for all statements that differ only in their literals.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

import duckdb

from accel_dask.model.names import quoted_text
from accel_dask.sql.lexer.rules import NAME_CHARACTER, QUOTED_NAME, STRING
from accel_dask.sql.templates import SqlTemplate

_MAX_PARAMETERS: Final = 32
"""Without the optimizer, DuckDB compares a value with each item of an IN list."""
_NUMBER: Final = r"[0-9]{1,18}+(?:\.[0-9]{1,18}+)?+(?:[eE]-?[0-9][0-9]?)?+"
_OTHER_DIGITS: Final = rf"(?:(?<={NAME_CHARACTER}|\.)|(?!{_NUMBER}(?![\w.])))[0-9]++"
_PIECE: Final = re.compile(
    rf"""((?:[^'"0-9]++|{QUOTED_NAME}|{_OTHER_DIGITS})*+)({STRING}|{_NUMBER}|\Z)"""
)
"""Matches the text up to the next literal, and that literal."""
_STRING: Final = "''"
_DIGITS: Final = "11"
"""This and `_STRING` are the literals of a normalized statement. Both are as long as `_SLOT`."""
_SLOT: Final = b"\0\0"
_CAST_TYPES: Final = {
    _STRING: {"DATE", "TIMESTAMP", "TIMESTAMPTZ", "TIMESTAMP WITH TIME ZONE", "INTERVAL", "UUID"},
    _DIGITS: {"SMALLINT", "INTEGER", "BIGINT", "DOUBLE", "DECIMAL"},
}

_Node = dict[str, Any]
_Span = tuple[int, int]


def split(sql: str) -> tuple[tuple[str, ...], Sequence[str]]:
    """Return the normalized pieces of `sql`, and the literals that the odd pieces stand for.

    `sql` must be valid, and must have no comments, escape strings or dollar quotes.
    """
    pieces, literals = list[str](), list[str]()
    for text, literal in _PIECE.findall(sql):
        pieces.append(text)
        if not literal:
            break
        pieces.append(_STRING if literal[0] == "'" else _DIGITS)
        literals.append(literal)
    return tuple(pieces), literals


class Parameterized(NamedTuple):
    """A statement without its constants."""

    sql: str
    arguments: Sequence[str]
    """The SQL of the constant that each of `$1`, `$2` and so on stands for."""


class _Constant(NamedTuple):
    before: SqlTemplate
    """The text since the previous constant."""
    sql: SqlTemplate
    type: SqlTemplate
    """The explicit type. It is empty for an operand of a comparison."""


class Constants(NamedTuple):
    """The constants of all statements that have the same normalized pieces."""

    found: Sequence[_Constant]
    rest: SqlTemplate

    def replaced(self, literals: Sequence[str]) -> Parameterized | None:
        """Return the statement that has `literals`, or None if it needs too many parameters."""
        # Equal constants share a parameter, so that a grouping key still matches its result column.
        numbers, parts = dict[str, int](), list[str]()
        for one in self.found:
            constant = one.sql.fill(literals)
            parameter = f"${numbers.setdefault(constant, len(numbers) + 1)}"
            if kind := one.type.fill(literals) or _type_of(constant):
                parameter = f"CAST({parameter} AS {kind})"
            parts += one.before.fill(literals), parameter
        sql = " ".join([*parts, self.rest.fill(literals)])
        return Parameterized(sql, [*numbers]) if len(numbers) <= _MAX_PARAMETERS else None


def constants_of(pieces: Sequence[str], cursor: duckdb.DuckDBPyConnection) -> Constants | None:
    """Parse the `pieces` that `split` has returned. Return None if they have parameters."""
    text, nodes = "".join(pieces), list[_Node]()

    def collected(node: _Node) -> _Node:
        nodes.append(node)
        return node

    ((tree,),) = cursor.execute(f"SELECT json_serialize_sql({quoted_text(text)})").fetchall()
    try:
        has_failed = json.loads(tree, object_hook=collected)["error"]
    except RecursionError:
        return None
    if has_failed or any(node.get("class") == "PARAMETER" for node in nodes):
        return None
    marked = _SLOT.join(map(str.encode, pieces[::2]))  # DuckDB's offsets count bytes.

    def cut(start: int, end: int) -> SqlTemplate:
        first, fixed = marked.count(_SLOT, 0, start), marked[start:end].split(_SLOT)
        spaced = [part for piece in fixed for part in (piece.decode(), "")]
        return SqlTemplate(tuple(spaced[:-1]), tuple(range(first, first + len(fixed) - 1)))

    kinds = {span: kind for node in nodes for span, kind in _constants(node)}
    found, copied = list[_Constant](), 0
    for (start, end), kind in sorted(kinds.items()):
        explicit = SqlTemplate((kind,), ()) if isinstance(kind, str) else cut(*kind)
        found.append(_Constant(cut(copied, start), cut(start, end), explicit))
        copied = end
    return Constants(found, cut(copied, len(marked)))


def _constants(node: _Node) -> Iterator[tuple[_Span, _Span | str]]:
    """Yield the span of each constant that `node` is or compares, and its explicit type."""
    match node:
        case {"class": "CAST", "try_cast": False, "child": child, "type_expr": kind}:
            name, (start, end) = kind["type_name"].upper(), _span(node)
            is_known = name in _CAST_TYPES.get(_normalized(child), ())
            # The span of `x::type` starts after x, and `TYPE 'x'` has no span for x.
            if is_known and (_span(child)[1] == start or _is_within(child, node)):
                written = _span(kind) if kind["query_location_length"] else name
                yield (min(start, _span(child)[0]), end), written
        case {"class": "COMPARISON", "right": right}:
            yield from _operands([right])
        case {"class": "BETWEEN", "lower": lower, "upper": upper}:
            yield from _operands([lower, upper])
        case {"type": "COMPARE_IN" | "COMPARE_NOT_IN", "children": [_, *items]}:
            yield from _operands(items)
        case _:
            pass


def _operands(nodes: Sequence[_Node]) -> Iterator[tuple[_Span, str]]:
    if all(_normalized(node) and node["query_location_length"] for node in nodes):
        yield from ((_span(node), "") for node in nodes)


def _normalized(node: _Node) -> str:
    """Return the normalized literal that `node` is, apart from a minus sign, or else ''."""
    match node:
        case {"literal": {"kind": "STRING", "text": ""}, "query_location_length": 0 | 2}:
            return _STRING
        case {"literal": {"kind": "INTEGER", "text": text}, "query_location_length": length}:
            return _DIGITS if text.removeprefix("-") == _DIGITS and length == len(text) else ""
        case _:
            return ""


def _span(node: _Node) -> _Span:
    return node["query_location"], node["query_location"] + node["query_location_length"]


def _is_within(child: _Node, node: _Node) -> bool:
    return bool(node["query_location_length"]) and _span(child)[0] >= _span(node)[0]


def _type_of(literal: str) -> str:
    """Return the type to which the parameter for a compared `literal` is cast, or '' for none.

    Without a cast, DuckDB binds the statement again unless the value has the type of the other
    operand. A cast to the literal's own type avoids that, and cannot change a comparison's result.
    """
    if literal[0] == "'":
        return ""
    if "e" in literal.lower():
        return "DOUBLE"
    whole, _, fraction = literal.removeprefix("-").partition(".")
    if fraction:
        return f"DECIMAL({len(whole + fraction)},{len(fraction)})"
    return "INTEGER" if int(whole) < 2**31 else ""
