"""Divides the text of a query into its WHERE predicates and the rest, without a parser.

In `SELECT a FROM t WHERE b > 1 AND c = 'x' ORDER BY a`, the predicates are `b > 1` and `c = 'x'`.
The rest is `SELECT a FROM t WHERE marker ORDER BY a`. The division is only a proposal. The caller
confirms it by parsing each part.

A predicate contains no subquery. The predicates of subqueries in FROM, WITH and WHERE are found
too. Subqueries in other clauses stay whole, because a translator needs their SQL, for example to
match an expression with a GROUP BY key.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from accel_dask.sql.lexer.fingerprint import MAX_LENGTH, Fingerprint, Lexicon
from accel_dask.sql.lexer.rules import NAME_CHARACTER

MARKER: Final = "\1"
"""Starts the quoted name that replaces a condition. The condition's index follows."""

_AMBIGUOUS: Final = frozenset(["'", '"', "`", "#", "$", ";", "--", "/*"])
_OTHER_CLAUSES: Final = frozenset([
    "select", "values", "group", "having", "window", "order", "limit", "offset", "fetch", "union",
    "except", "intersect",
])  # fmt: skip


class Part(NamedTuple):
    """A predicate, or the rest of a query."""

    key: str
    """The part's fingerprint as one string, in which NUL characters enclose each literal's type."""
    literals: Sequence[int]
    """The indexes of the part's literals among those of the query."""
    parameters: Sequence[int] | None
    """The zero-based numbers of the part's parameters. None stands for all parameters."""

    def text(self, literals: Sequence[str]) -> tuple[str, dict[int, int]]:
        """Return the part's text, and a map from each literal's offset to its index in the part.

        `literals` are the literals of the query.
        """
        text, *pieces = self.key.split("\0") if self.literals else [self.key]
        indexes: dict[int, int] = {}
        for number, code in zip(self.literals, pieces[1::2], strict=True):
            indexes[len(text)] = len(indexes)
            text += literals[number] + code
        return text, indexes


class Condition(NamedTuple):
    """The predicates that one marker replaces. AND connects them."""

    predicates: Sequence[Part]
    is_clause: bool
    """Whether this is a whole WHERE clause, and not an operand of AND or OR next to a subquery."""


class Layout(NamedTuple):
    """The parts of all queries that have one fingerprint."""

    rest: Part
    conditions: Sequence[Condition] = ()
    parameter_count: int = 0


def undivided(text: str) -> Layout:
    return Layout(Part(text, (), None))


@dataclass(slots=True)
class _Level:
    """The state of the scan inside one pair of brackets, or between CASE and END."""

    closer: str
    is_eligible: bool
    """Whether a query at this level can be divided."""
    allows_subqueries: bool
    """Whether a subquery at the current position can be divided."""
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


class Divider:
    """Finds the layout of the queries of one dialect."""

    def __init__(self, lexicon: Lexicon, quote: str, disjunctions: Sequence[str]) -> None:
        """Compile the rules.

        Args:
            lexicon: The dialect's lexical rules.
            quote: The character that quotes a name.
            disjunctions: The operators other than AND that combine conditions, in lower case.
        """
        self._quote, self._disjunctions = quote, frozenset(disjunctions)
        # A word after a dot or after AS is a name, even if it is spelled like a keyword.
        self._token = re.compile(
            rf"[0-9]++\.|(?:(?i:as\s|distinct\s++(?=from\b))\s*+|\.\s*+)?(?!\$){NAME_CHARACTER}++"
            rf"|[()\[\]?;]|(?=['\"`$])(?:{lexicon.kept}|.)|--|/\*|#|\|\||&&",
            re.DOTALL | re.ASCII,
        )

    def layout(self, query: Fingerprint) -> Layout | None:
        """Return the layout of `query`, or None if it has no predicate that can be separated."""
        if len(query.text) > MAX_LENGTH or "\0" in query.text:
            return None
        code = "\0".join(query.key)
        parameters: dict[int, int] = {}
        found = None if MARKER in code else self._conditions(code, parameters)
        if not found:
            return None

        def part(start: int, end: int) -> Part:
            first = code.count("\0", 0, start) // 2
            literals = range(first, first + code.count("\0", start, end) // 2)
            own = [number for offset, number in parameters.items() if start <= offset < end]
            return Part(code[start:end], literals, own)

        conditions: list[Condition] = []
        rest, end = [], 0
        for ranges, is_clause in sorted(found):
            marker = f" {self._quote}{MARKER}{len(conditions)}{self._quote} "
            before = part(end, ranges[0][0])
            rest.append(before._replace(key=before.key + marker))
            parts = (part(*one) for one in ranges)
            stripped = [one._replace(key=one.key.strip(" \n")) for one in parts]
            conditions.append(Condition(stripped, is_clause))
            end = ranges[-1][1]
        rest.append(part(end, len(code)))
        joined = Part(
            "".join(one.key for one in rest),
            [number for one in rest for number in one.literals],
            [number for one in rest for number in one.parameters or ()],
        )
        return Layout(joined, conditions, max(parameters.values(), default=-1) + 1)

    def _conditions(
        self, code: str, parameters: dict[int, int]
    ) -> list[tuple[list[tuple[int, int]], bool]] | None:
        """Return the ranges that the markers replace, or None if the text is ambiguous.

        The number of each parameter is stored in `parameters`, under the parameter's offset.
        """
        level = _Level("", is_eligible=True, allows_subqueries=True)
        outer: list[_Level] = []
        found = []
        for token in self._token.finditer(code):
            word = token[0].lower()
            if word == level.closer:
                found += level.end_condition(token.start())
                level = outer.pop()
            elif word in _AMBIGUOUS:
                return None
            elif word == "?" or (word[0] == "$" and word[1:].isdecimal() and len(word) < 7):
                parameters[token.start()] = len(parameters) if word == "?" else int(word[1:]) - 1
            elif word in ("(", "[", "case"):
                outer.append(level)
                start = token.end() if word == "(" and level.start is not None else None
                closer = {"(": ")", "[": "]", "case": "end"}[word]
                level = _Level(closer, level.allows_subqueries, level.allows_subqueries, start)
            elif word in _OTHER_CLAUSES:
                found += level.end_condition(token.start())
                level.is_query, level.allows_subqueries = True, False
                for one in outer:
                    one.last_subquery = token.start()
            else:
                self._advance(level, word, token)
        return None if outer else found + level.end_condition(len(code))

    def _advance(self, level: _Level, word: str, token: re.Match[str]) -> None:
        if word in ("from", "where") and level.is_query and level.is_eligible:
            level.allows_subqueries = True
            if word == "where":
                level.start, level.last_subquery, level.has_or = token.end(), -1, False
        elif word == "between":
            level.betweens += 1
        elif word == "and" and level.betweens:
            level.betweens -= 1
        elif (word == "and" or word in self._disjunctions) and level.start is not None:
            level.has_or |= word != "and"
            level.end_operand(token.start(), token.end())
