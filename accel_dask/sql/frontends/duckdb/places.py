"""Avoids parsing a statement again when only the values in its conditions have changed.

A *place* is a literal or an IN list in a WHERE or ON condition. The values of these literals affect
neither parsing nor validation. New values can therefore be substituted without parsing the
statement again. All remaining literals are *fixed*: two statements can share a syntax tree only if
their fixed literals are equal. In `SELECT x FROM t WHERE y = 5 LIMIT 10`, 5 is a place and 10 is
fixed.
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import accumulate
from typing import Final

from sqlglot import exp

from accel_dask.query_planner.plan import PlanContext, QueryDraft
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.sql.lexer.fingerprint import DUCKDB, Fingerprint, LiteralType
from accel_dask.sql.tree import ParsedQuery, ValuePlace

_CONDITIONS: Final = (
    exp.And, exp.Or, exp.Not, exp.Paren, exp.EQ, exp.NEQ, exp.GT, exp.GTE, exp.LT, exp.LTE,
    exp.Between, exp.In, exp.Like, exp.ILike, exp.Add, exp.Sub, exp.Neg, exp.Where,
)  # fmt: skip
_AROUND_SELECTS: Final = (exp.Subquery, exp.From, exp.Join, exp.CTE, exp.With)
_CLAUSES: Final = frozenset(["where", "from_", "joins", "with_"])
"""The SELECT clauses in which literals can be replaced without parsing again.

In other clauses, a literal may determine a column name, or its value may need to be validated.
"""
_TIME_TYPES: Final = frozenset(
    [exp.DType.DATE, exp.DType.TIMESTAMP, exp.DType.TIMESTAMPNTZ, exp.DType.TIMESTAMPTZ]
)
_CAST_TYPES: Final = _TIME_TYPES | {exp.DType.BIGINT, exp.DType.DOUBLE, exp.DType.UUID}
_TIME_FUNCTIONS: Final = (exp.AtTimeZone, exp.Case, exp.DateTrunc, exp.If, exp.TimestampTrunc)
_WIDE_SPACE: Final = re.compile(r"[\t\r\n\f]|  ")
_STRING_OR_SPACE: Final = re.compile(r"('[^']*')|\s+")


def parse_with_places(form: Fingerprint, context: PlanContext) -> ParsedQuery:
    """Parse and validate the statement of `form`, and find the literals that can be substituted.

    Raises:
        QueryError: If the gate rejects the statement.
    """
    parsed = parse(QueryDraft(sql=form.text), context).parsed
    assert parsed is not None
    nodes = _value_nodes(parsed)
    places, fixed = [], []
    for number, offset in enumerate(form.offsets):
        if offset in nodes and (place := _place(parsed, form, number, nodes[offset])):
            places.append(place)
        else:
            fixed.append((number, form.literals[number]))
    return replace(parsed, form=form.key, places=tuple(places), fixed=tuple(fixed))


def fits(parsed: ParsedQuery, form: Fingerprint) -> bool:
    """Return whether the statement of `form` can reuse the syntax tree of `parsed`.

    It can if the two statements differ only in literals that can be substituted.
    """
    return parsed.form == form.key and all(form.literals[n] == text for n, text in parsed.fixed)


def values_of(parsed: ParsedQuery, form: Fingerprint) -> list[str]:
    """Return the literals of `form` that must be substituted into `parsed`.

    Each literal is returned as SQL text. `fits(parsed, form)` must be true.
    """
    literals = form.literals
    return [
        _single_spaced(literals[place.number])
        if type(place.node) is exp.In
        else literals[place.number]
        for place in parsed.places
    ]


def with_values(parsed: ParsedQuery, values: Sequence[str]) -> ParsedQuery:
    """Return `parsed` with `values` substituted for its literals. Each value is SQL text.

    The syntax tree is modified in place, so the result and `parsed` share it. The caller must
    ensure that only one statement uses the tree at a time.
    """
    for place, value in zip(parsed.places, values, strict=True):
        set_value(place, value)
    text, end = parsed.text, 0
    pieces: list[str] = []
    for place, value in zip(parsed.places, values, strict=True):
        pieces += (text[end : place.start], value)
        end = place.end
    return _relocated(replace(parsed, text="".join((*pieces, text[end:]))), values)


def set_value(place: ValuePlace, value: str) -> None:
    """Replace the literal at `place` in the syntax tree with `value`, given as SQL text."""
    node = place.node
    if isinstance(node, exp.In):
        is_string = node.expressions[0].is_string
        items = [exp.Literal(this=item, is_string=is_string) for item in DUCKDB.items(value)]
        node.set("expressions", items)
    else:
        node.set("this", DUCKDB.value(value))


def value_spans(parsed: ParsedQuery) -> Iterator[tuple[int, int]]:
    """Yield the (start, end) offsets in `parsed.text` of the literals in conditions."""
    yield from ((place.start, place.end) for place in parsed.places)
    for offset in _value_nodes(parsed):
        if span := _token_span(parsed, offset):
            yield span


def _relocated(parsed: ParsedQuery, values: Sequence[str]) -> ParsedQuery:
    """Return `parsed` with all offsets shifted to account for the lengths of the new `values`.

    `parsed.text` must already contain the new values.
    """
    growth = [len(v) - (p.end - p.start) for p, v in zip(parsed.places, values, strict=True)]
    if not any(growth):
        return parsed
    ends, shifts = [place.end for place in parsed.places], [0, *accumulate(growth)]

    def moved(offset: int) -> int:
        return offset + shifts[bisect_right(ends, offset)]

    return replace(
        parsed,
        tables=tuple(replace(x, start=moved(x.start), end=moved(x.end)) for x in parsed.tables),
        edits=tuple(replace(x, start=moved(x.start), end=moved(x.end)) for x in parsed.edits),
        marks=tuple(replace(x, start=moved(x.start), end=moved(x.end)) for x in parsed.marks),
        places=tuple(replace(x, start=moved(x.start), end=moved(x.end)) for x in parsed.places),
        token_spans=tuple((moved(start), moved(end)) for start, end in parsed.token_spans),
    )


def _place(
    parsed: ParsedQuery, form: Fingerprint, number: int, first: exp.Literal
) -> ValuePlace | None:
    """Locate the literal `form.literals[number]` in the SQL text and syntax tree of `parsed`.

    `first` is the literal's node. For an IN list, it is the node of the first element.

    Return None if `form` and the parser disagree about the literal. This can happen because `form`
    is built with regular expressions.
    """
    written = form.literals[number]
    node: exp.Literal | exp.In = first
    nodes, values = [first], (DUCKDB.value(written),)
    if form.types[number] in (LiteralType.NUMBER_LIST, LiteralType.STRING_LIST):
        if not isinstance(first.parent, exp.In) or first.arg_key != "expressions":
            return None
        node, nodes = first.parent, first.parent.expressions
        written = _single_spaced(written)
    span = _token_span(parsed, form.offsets[number])
    names = tuple(item.name for item in nodes)
    if span is None or names != (values if node is first else DUCKDB.items(written)):
        return None
    if not parsed.text.startswith(written, span[0]):
        return None
    return ValuePlace(number=number, start=span[0], end=span[0] + len(written), node=node)


def _token_span(parsed: ParsedQuery, offset: int) -> tuple[int, int] | None:
    """Find the token that starts at `offset` in the client's original SQL text.

    Return the token's start and end offsets in `parsed.text`, which has no comments. Return None if
    no token starts at `offset`.
    """
    token = bisect_left(parsed.token_starts, offset)
    is_found = token < len(parsed.token_spans) and parsed.token_starts[token] == offset
    return parsed.token_spans[token] if is_found else None


def _single_spaced(items: str) -> str:
    """Collapse the whitespace between the literals of an IN list to single spaces.

    The result matches the spelling of the list in `ParsedQuery.text`.
    """
    if not _WIDE_SPACE.search(items):
        return items
    return _STRING_OR_SPACE.sub(lambda match: match[1] or " ", items)


def _value_nodes(parsed: ParsedQuery) -> dict[int, exp.Literal]:
    """Return the literals in the statement's conditions, keyed by their offset.

    Literals that are already in `parsed.places` are omitted, because their nodes may already hold
    the values of another statement.
    """
    placed = {id(place.node) for place in parsed.places}
    literals = [
        node
        for node in parsed.find_all(exp.Literal)
        if id(node) not in placed
        and (node.arg_key != "expressions" or id(node.parent) not in placed)
    ]
    return {n.meta["start"]: n for n in literals if "start" in n.meta and is_value(n)}


def is_value(literal: exp.Expr) -> bool:
    """Return whether the value of `literal` can be changed without parsing the statement again.

    A literal can be changed if it is an operand of a condition, as in `x > 5`. A date or timestamp
    in a condition can also be the argument of a time function such as `date_trunc`. The arguments
    of other functions cannot be changed, because their values could affect parsing or validation.
    """
    node: exp.Expr = literal
    cast = literal.parent
    is_time = isinstance(cast, exp.Cast) and cast.to.this in _TIME_TYPES
    is_time = is_time or not isinstance(literal, exp.Literal)  # such as a call of now()
    has_condition = False
    while (parent := node.parent) is not None:
        if isinstance(parent, exp.Select):
            if node.arg_key not in _CLAUSES:
                return False
        elif isinstance(parent, exp.Cast):
            if node is not literal or parent.to.this not in _CAST_TYPES:
                return False
        elif isinstance(parent, _CONDITIONS):
            has_condition = True
        elif is_time and _is_time_function(parent):
            pass
        elif not isinstance(parent, _AROUND_SELECTS) or not has_condition:
            return False
        node = parent
    return has_condition


def _is_time_function(node: exp.Expr) -> bool:
    is_zone = isinstance(node, exp.Anonymous) and node.name.lower() == "timezone"
    return is_zone or isinstance(node, _TIME_FUNCTIONS)
