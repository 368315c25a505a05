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
from typing import Final, NamedTuple

from accel_dask.sql.lexer.conditions import ConditionScanner
from accel_dask.sql.lexer.fingerprint import Fingerprint, Lexicon, is_scannable

MARKER: Final = "\1"
"""Starts the quoted name that replaces a condition. The condition's index follows."""
is_time: Final = re.compile(r"'[0-9]{4}-[0-9][^']*'").fullmatch
"""Tests whether a literal is one string that starts like a date, and not an IN list of several."""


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


class Divider:
    """Finds the layout of the queries of one dialect."""

    def __init__(self, lexicon: Lexicon, quote: str, disjunctions: Sequence[str]) -> None:
        """Compile the rules.

        Args:
            lexicon: The dialect's lexical rules.
            quote: The character that quotes a name.
            disjunctions: The operators other than AND that combine conditions, in lower case.
        """
        self._quote, self._scanner = quote, ConditionScanner(lexicon, disjunctions)

    def layout(self, query: Fingerprint) -> Layout | None:
        """Return the layout of `query`, or None if no predicate or time can be separated."""
        if not is_scannable(query.text) or "\0" in query.text:
            return None
        scanned = self._scanner.scan(query.key)
        if scanned is None or MARKER in scanned.code:
            return None
        if not scanned.found and not (scanned.froms and any(map(is_time, query.literals))):
            return None
        code, parameters = scanned.code, scanned.parameters

        def part(start: int, end: int) -> Part:
            first = code.count("\0", 0, start) // 2
            literals = range(first, first + code.count("\0", start, end) // 2)
            own = [number for offset, number in parameters.items() if start <= offset < end]
            return Part(code[start:end], literals, own)

        conditions: list[Condition] = []
        rest, end = [], 0
        for ranges, is_clause in sorted(scanned.found):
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
