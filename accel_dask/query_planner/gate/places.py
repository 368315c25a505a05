"""Statements that differ in the values of their conditions are parsed once.

Such a value is a literal in a WHERE where neither the gate nor the parser looks at its digits.
Another statement of the same form is the parsed one with its own digits put in; every later pass
sees it as if it had been parsed itself. All other literals must be the same.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from sqlglot import exp

from accel_dask.query_planner.gate.parse import parse
from accel_dask.query_planner.plan import ParsedQuery, PlanContext, QueryDraft, ValuePlace
from accel_dask.sql_text.literals import Form, form_of

_MAX_TEXT: Final = 8 * 1024

_CONDITIONS: Final = (
    exp.And, exp.Or, exp.Not, exp.Paren, exp.EQ, exp.NEQ, exp.GT, exp.GTE, exp.LT, exp.LTE,
    exp.Between, exp.In, exp.Add, exp.Sub, exp.Where,
)  # fmt: skip
_AROUND_SELECTS: Final = (exp.Subquery, exp.From, exp.Join, exp.CTE, exp.With)
_CLAUSES: Final = frozenset(["where", "from_", "joins", "with_"])
"""Of a SELECT. What stands elsewhere may name a column, or be read by the gate."""
_DATES: Final = frozenset([exp.DType.DATE, exp.DType.TIMESTAMP, exp.DType.TIMESTAMPNTZ])


def plain_form(sql: str) -> Form:
    """The form of `sql`; of one that is large or not plain to see, `sql` itself."""
    return (form_of(sql) if len(sql) <= _MAX_TEXT else None) or Form(sql, ())


def parse_with_places(sql: str, form: Form, context: PlanContext) -> ParsedQuery:
    """`sql` behind the gate, with the places of its values.

    Raises:
        QueryError: as `parse`.
    """
    parsed = parse(QueryDraft(sql=sql), context).parsed
    assert parsed is not None
    nodes = {
        node.meta["start"]: node
        for node in parsed.tree.find_all(exp.Literal)
        if "start" in node.meta and _is_value(node)
    }
    places: list[ValuePlace] = []
    fixed: list[tuple[int, str]] = []
    for number, (start, end) in enumerate(form.literals):
        place = _place(sql, number, (start, end), nodes.get(start), parsed)
        if place is not None:
            places.append(place)
        else:
            fixed.append((number, sql[start:end]))
    return replace(parsed, form=form.text, places=tuple(places), fixed=tuple(fixed))


def fits(parsed: ParsedQuery, sql: str, form: Form) -> bool:
    """Whether `sql` differs in values alone."""
    for number, text in parsed.fixed:
        start, end = form.literals[number]
        if sql[start:end] != text:
            return False
    return parsed.form == form.text


def values_of(parsed: ParsedQuery, sql: str, form: Form) -> list[str]:
    """What `sql`, which `parsed` fits, has in its places, without quotes."""
    literals = form.literals
    return [
        sql[literals[place.number][0] + place.quote : literals[place.number][1] - place.quote]
        for place in parsed.places
    ]


def with_values(parsed: ParsedQuery, values: Sequence[str]) -> ParsedQuery:
    """The statement that has `values` in the places, each as long as the one before it. Shares the
    tree of `parsed`: one statement at a time."""
    text, at = parsed.text, 0
    pieces: list[str] = []
    for place, value in zip(parsed.places, values, strict=True):
        pieces += (text[at : place.start], value)
        at = place.end
        place.node.set("this", value)
    return replace(parsed, text="".join((*pieces, text[at:])))


def _place(
    sql: str, number: int, span: tuple[int, int], node: exp.Literal | None, parsed: ParsedQuery
) -> ValuePlace | None:
    start, end = span
    written = sql[start:end]
    if node is None or node.name != (written[1:-1] if node.is_string else written):
        return None
    token = bisect_left(parsed.token_starts, start)
    if token >= len(parsed.token_spans) or parsed.token_starts[token] != start:
        return None
    first, last = parsed.token_spans[token]
    if parsed.text[first:last] != written:
        return None
    quote = int(node.is_string)
    return ValuePlace(number=number, quote=quote, start=first + quote, end=last - quote, node=node)


def _is_value(literal: exp.Literal) -> bool:
    """Whether `literal` is a value in conditions of a WHERE, and nothing above it reads it."""
    node: exp.Expr = literal
    has_condition = False
    while (parent := node.parent) is not None:
        if isinstance(parent, exp.Select):
            if node.arg_key not in _CLAUSES:
                return False
        elif isinstance(parent, exp.Cast):
            if node is not literal or parent.to.this not in _DATES:
                return False
        elif isinstance(parent, _CONDITIONS):
            has_condition = True
        elif not isinstance(parent, _AROUND_SELECTS) or not has_condition:
            return False
        node = parent
    return has_condition
