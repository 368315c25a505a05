"""Finds the operands of the WHERE clauses in a fingerprint, without a parser.

The translators and the planner compile those operands separately. As with a fingerprint, they must
confirm with their parser that each part is what it seems to be.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from accel_dask.sql.lexer.fingerprint import Lexicon
from accel_dask.sql.lexer.rules import NAME_CHARACTER, WHITESPACE

Span = tuple[int, int]

_AMBIGUOUS: Final = frozenset(["'", '"', "`", "#", "$", ";", "--", "/*"])
_OTHER_CLAUSES: Final = frozenset([
    "select", "values", "group", "having", "window", "order", "limit", "offset", "fetch", "union",
    "except", "intersect", "qualify",
])  # fmt: skip
_CONDITION_WORDS: Final = frozenset(["from", "where", "between", "and"])
_CLOSERS: Final = {"(": ")", "[": "]", "{": "}", "case": "end"}
_MAX_DEPTH: Final = 8
_MAX_TOKENS: Final = 8192
_MAX_NESTING: Final = 100
"""This limit and `_MAX_TOKENS` bound the time of a scan, which does not count as compilation."""


class Head(NamedTuple):
    """The offsets of the parts of a query that precede its WHERE clause."""

    start: int
    """The start of the query, which can have a WITH clause."""
    select: int = -1
    tables: int = -1
    """The FROM keyword."""


@dataclass(slots=True)
class Conditions:
    """The conditions of a query. All offsets refer to `code`."""

    code: str
    """The fingerprint's key as one string, in which NUL characters enclose each literal's type."""
    found: list[tuple[list[Span], bool]] = field(default_factory=list)
    """The operands of each condition that has no subquery, and whether it is a whole WHERE clause.

    AND connects the operands. A condition that is not a whole clause stands next to a subquery.
    """
    parameters: dict[int, int] = field(default_factory=dict)
    """The zero-based number of each parameter, by its offset."""
    groups: dict[Span, list[Span]] = field(default_factory=dict)
    """The operands of each conjunction in parentheses, by the span of the parentheses."""
    froms: list[int] = field(default_factory=list)
    """The offset of each FROM clause."""
    heads: dict[int, Head] = field(default_factory=dict)
    """The query that each WHERE clause belongs to, by the offset of the clause's condition."""
    clauses: list[int] = field(default_factory=list)
    """The offset of each keyword such as GROUP, LIMIT or UNION."""

    def conjuncts(self, operands: Sequence[Span]) -> Iterator[Span]:
        """Yield `operands` without whitespace, and split those that are conjunctions themselves."""
        for start, end in operands:
            operand = self.code[start:end]
            span = end - len(operand.lstrip(WHITESPACE)), start + len(operand.rstrip(WHITESPACE))
            inner = [*self.conjuncts(self.groups.get(span, ()))]
            yield from inner if len(inner) > 1 else [span]


@dataclass(slots=True)
class _Level:
    """The state of the scan inside one pair of brackets, or between CASE and END."""

    closer: str
    is_eligible: bool
    """Whether a query at this level can be divided."""
    allows_subqueries: bool
    """Whether a subquery at the current position can be divided."""
    head: Head
    start: int | None = None
    """The offset of the current operand of AND or OR, or None outside of a condition."""
    operands: list[tuple[int, int]] = field(default_factory=list)
    """The ranges of the finished operands that have no subquery."""
    is_query: bool = False
    has_or: bool = False
    betweens: int = 0
    last_subquery: int = -1
    """The offset of the latest subquery in the current condition."""

    def end_operand(self, end: int, following: int | None) -> None:
        if self.start is not None and self.last_subquery < self.start:
            self.operands.append((self.start, end))
        self.start = following

    def end_condition(self, end: int) -> list[tuple[list[tuple[int, int]], bool]]:
        """Finish the current condition, and return the ranges and `is_clause` for each marker."""
        if self.start is None:
            return []
        self.end_operand(end, None)
        operands, self.operands = self.operands, []
        if self.last_subquery >= 0:
            return [([operand], False) for operand in operands]
        whole = [(operands[0][0], end)] if self.has_or else operands
        return [(whole, True)] if self.is_query else []


class ConditionScanner:
    """Finds the conditions in the queries of one dialect."""

    def __init__(self, lexicon: Lexicon, disjunctions: Sequence[str]) -> None:
        """Compile the rules. `disjunctions` are the connectives other than AND, in lower case."""
        self._disjunctions = frozenset(disjunctions)
        words = {*_OTHER_CLAUSES, *_CONDITION_WORDS, *disjunctions, "case", "end"}
        keyword = rf"(?i:{'|'.join(sorted(filter(str.isalpha, words)))})(?!{NAME_CHARACTER})"
        name = rf"(?!\$){NAME_CHARACTER}++"
        # Skip everything that cannot matter, so that Python code runs only for the other tokens.
        # A word after a dot or after AS is a name, even if it is spelled like a keyword.
        skipped = (
            rf"[ ,=<>\0]++|[0-9]++\.|(?:(?i:as\s|distinct\s++(?=from\b))\s*+|\.\s*+){name}"
            rf"|(?!{keyword}){name}|(?=['\"`])(?:{lexicon.kept.replace('tag', 'skipped')})"
        )
        self._token = re.compile(
            rf"(?>(?:{skipped})*)(?P<token>{name}|(?=\$)(?:{lexicon.kept})|--|/\*|\|\||&&|.|\Z)",
            re.DOTALL | re.ASCII,
        )

    def scan(self, key: Sequence[str]) -> Conditions | None:
        """Return the conditions of a fingerprint's `key`, or None if it is ambiguous or complex."""
        code = "\0".join(key)
        result, end = Conditions(code), len(code.rstrip(f"{WHITESPACE};"))
        found, parameters = result.found, result.parameters
        level = _Level("", is_eligible=True, allows_subqueries=True, head=Head(0))
        outer: list[_Level] = []
        for number, token in enumerate(self._token.finditer(code, 0, end)):
            word = token["token"].lower()
            if word == level.closer and outer:
                operands, is_conjunction = level.operands, not (level.is_query or level.has_or)
                found += level.end_condition(token.start("token"))
                if operands and is_conjunction and len(outer) <= _MAX_DEPTH:
                    result.groups[operands[0][0] - 1, token.end()] = operands
                level = outer.pop()
            elif word in _AMBIGUOUS or number > _MAX_TOKENS or len(outer) > _MAX_NESTING:
                return None
            elif word == "?" or (word[:1] == "$" and word[1:].isdecimal() and len(word) < 7):
                parameters[token.start("token")] = (
                    len(parameters) if word == "?" else int(word[1:]) - 1
                )
            elif word in _CLOSERS:
                outer.append(level)
                start = token.end() if word == "(" and level.start is not None else None
                is_eligible = level.allows_subqueries
                level = _Level(_CLOSERS[word], is_eligible, is_eligible, Head(token.end()), start)
            elif word in _OTHER_CLAUSES:
                found += level.end_condition(token.start("token"))
                level.is_query, level.allows_subqueries = True, False
                if word == "select":
                    level.head = Head(level.head.start, token.start("token"))
                else:
                    result.clauses.append(token.start("token"))
                for one in outer:
                    one.last_subquery = token.start("token")
            elif word in _CONDITION_WORDS or word in self._disjunctions:
                result.froms += [token.start("token")] * (word == "from" and level.is_query)
                self._advance(level, word, token, result.heads)
        found += level.end_condition(end)
        return None if outer else result

    def _advance(
        self, level: _Level, word: str, token: re.Match[str], heads: dict[int, Head]
    ) -> None:
        if word in ("from", "where") and level.is_query and level.is_eligible:
            level.allows_subqueries = True
            if word == "where":
                level.start, level.last_subquery, level.has_or = token.end(), -1, False
                heads[token.end()] = level.head
            elif level.head.tables < 0:
                level.head = level.head._replace(tables=token.start("token"))
        elif word == "between":
            level.betweens += 1
        elif word == "and" and level.betweens:
            level.betweens -= 1
        elif (word == "and" or word in self._disjunctions) and level.start is not None:
            level.has_or |= word != "and"
            level.end_operand(token.start("token"), token.end())
