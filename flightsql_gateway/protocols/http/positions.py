"""Locates the cause of an error in the statement that the client sent.

A wrong position is worse than none, so an ambiguous error has no position. A position is derived
only from the client's own text and from the error that the client receives. It therefore reveals
nothing about the rewritten statement.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple

from accel_dask.errors import InvalidQuery, QueryError, UnknownTable
from accel_dask.model.names import folded
from accel_dask.sql.frontends.duckdb.lexemes import position
from accel_dask.sql.lexer.placeholders import original_span, replaced
from accel_dask.sql.lexer.tokens import code_tokens

_MAX_SEARCHED: Final = 50_000
"""The maximum length of a statement that is searched for the name that caused an error.

The length is limited because the search has no CPU time limit.
"""
_UNKNOWN_COLUMN: Final = re.compile(
    r'(?:Binder Error: )?(?:Referenced column "(?P<name>.+?)" (?:was )?not found'
    r'|(?:Table|Values list) "(?P<table>.+?)" does not have a column named "(?P<member>.+?)"(?:$| )'
    r'|Referenced table "(?P<qualifier>.+?)" not found'
    r'|Column "(?P<listed>.+?)" (?:in \w+ list not found|does not exist on))'
)
_CLAUSES: Final = frozenset(["select", "where", "group", "having", "qualify", "order"])
"""The clauses in which a name can refer to any column of the FROM clause."""
_OTHER_CLAUSES: Final = frozenset(["from", "limit", "offset", "sample", "values"])
_NEW_SCOPES: Final = frozenset(["lambda", "with", "pivot", "unpivot", "exclude", "replace"])
_BEFORE_VALUE: Final = frozenset(["select", "distinct", "where", "by", ",", "("])


class _Name(NamedTuple):
    """A name in a statement, such as `day` or `orders.day`. All words are in lowercase."""

    parts: tuple[str, ...]
    start: int
    end: int
    before: str
    after: str
    clause: str


class _Token(NamedTuple):
    text: str
    name: str
    """The identifier that the token could be, or an empty string."""
    start: int
    end: int


@contextmanager
def locating_errors(
    sql: str, replacements: Mapping[int | str, str] | None = None
) -> Iterator[None]:
    """Set `position` on an error in `sql`, if the position is certain. This function blocks.

    `replacements` has the SQL text that the planner saw in place of each parameter.
    """
    try:
        yield
    except QueryError as error:
        if (span := _span(error, sql, replacements)) is None:
            raise
        # Concurrent queries with different SQL can share an error, so change only a copy. If Dask
        # is imported, `copy.copy` returns an exception that shares the original's attributes.
        located = type(error).__new__(type(error), *error.args)
        vars(located).update(vars(error))
        located.position = (*position(sql, span[0]), span[1] - span[0])
        raise located from error.__cause__


def _span(
    error: QueryError, sql: str, replacements: Mapping[int | str, str] | None
) -> tuple[int, int] | None:
    """Return the start and end offsets of the error's cause in `sql`."""
    if error.span is not None and replacements:
        span = _span(error, replaced(sql, replacements), None)
        return original_span(sql, replacements, *span) if span else None
    if error.span is not None:
        # The parsed text lacks a prefix such as EXPLAIN. A rewritten text is not found at all.
        start = sql.find(error.parsed_text) if error.parsed_text else -1
        if start < 0 or start != sql.rfind(error.parsed_text):
            return None
        return start + error.span[0], start + error.span[1]
    found = None
    if len(sql) <= _MAX_SEARCHED:
        if isinstance(error, UnknownTable) and error.parts:
            parts = tuple(map(folded, error.parts))
            found = _only([name for name in _names(sql) if name.parts == parts])
        elif isinstance(error, InvalidQuery) and (match := _UNKNOWN_COLUMN.match(str(error))):
            found = _unknown_column(match, list(_names(sql)))
    return (found.start, found.end) if found else None


def _unknown_column(match: re.Match[str], names: Sequence[_Name]) -> _Name | None:
    wanted = tuple(folded(part) for part in match.groups() if part)
    if match["qualifier"]:
        uses = [name for name in names if name.parts[:-1] == wanted]
    else:
        uses = [name for name in names if name.parts == wanted and name.after != "("]
    references = [name for name in uses if name.before != "as"]
    if len(references) < 2 or len(references) < len(uses):
        return _only(references)
    # A name that is unknown in one place is unknown everywhere in the same scope.
    words, first = Counter(name.parts[0] for name in names), references[0]
    is_one_scope = max(words["select"], words["from"]) <= 1 and not _NEW_SCOPES & words.keys()
    is_value = first.before in _BEFORE_VALUE and not first.after.startswith((":", "'", "=>"))
    is_certain = is_one_scope and is_value and all(name.clause in _CLAUSES for name in references)
    return first if is_certain and not match["listed"] else None


def _only(names: Sequence[_Name]) -> _Name | None:
    return names[0] if len(names) == 1 else None


def _names(sql: str) -> Iterator[_Name]:
    """Yield each word or quoted name in `sql`. A qualified name such as `a.b` is one item."""
    edge = _Token("", "", 0, 0)
    found = [edge, *_tokens(sql), edge, edge]
    first, clause = 1, ""
    while first < len(found) - 2:
        last = first
        while found[last].name and found[last + 1].text == "." and found[last + 2].name:
            last += 2
        if found[first].name:
            if first == last and found[first].text in _CLAUSES | _OTHER_CLAUSES:
                clause = found[first].text
            parts = tuple(token.name for token in found[first : last + 1 : 2])
            before, after = found[first - 1].text, found[last + 1].text
            if after == "=" and found[last + 2].text == ">":
                after = "=>"
            yield _Name(parts, found[first].start, found[last].end, before, after, clause)
        first = last + 1


def _tokens(sql: str) -> Iterator[_Token]:
    for token in code_tokens(sql):
        yield _Token(folded(token.text), folded(token.name), token.start, token.end)
