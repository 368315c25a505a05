"""Splits the WHERE clause of a simple SELECT at its ANDs, without a parser.

The planner compiles the parts separately (see `accel_dask.query_planner.filters`). As with a
fingerprint, the caller must confirm with the parser that each part is what it seems to be.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import accumulate, repeat
from typing import Final, NamedTuple

from accel_dask.sql.lexer.fingerprint import DUCKDB, Fingerprint
from accel_dask.sql.lexer.rules import NAME_CHARACTER, QUOTED_NAME, STRING

Span = tuple[int, int]
Selection = int | tuple[tuple[int, int], ...]
"""The index of the only conjunct to keep, or the first and last index of each run to replace."""

_PLACEHOLDER: Final = "1"
"""A condition that is always true. It is a literal, so that it becomes a parameter."""
_AFTER_WHERE: Final = frozenset(
    ["group", "having", "window", "qualify", "order", "limit", "offset", "fetch", ";"]
)
_MAX_DEPTH: Final = 8
_TOKEN: Final = re.compile(rf"{NAME_CHARACTER}++|{STRING}|{QUOTED_NAME}|\S")
"""Matches a token. A fingerprint that has literals has no comments and no other kinds of quotes."""
_DEPTHS: Final = dict.fromkeys("([{", 1) | dict.fromkeys(")]}", -1)


class Part(NamedTuple):
    """A statement that is made from pieces of another one, for any values of its literals."""

    key: tuple[str, ...]
    """The key of its fingerprint."""
    literals: tuple[int | None, ...]
    """The index of each literal in the other statement, or None for a placeholder."""
    selection: Selection

    def of(self, whole: Fingerprint) -> Fingerprint:
        """Return the statement with the literal values of `whole`."""
        pieces = list(self.key)
        literals = [_PLACEHOLDER if n is None else whole.literals[n] for n in self.literals]
        pieces[1::2] = literals
        offsets = list(accumulate(map(len, pieces)))[:-1:2]
        return Fingerprint("".join(pieces), self.key, literals, offsets)


class Conjuncts:
    """The conditions that AND combines in a statement's WHERE clause.

    A statement has none unless it starts with SELECT and has no other SELECT.
    """

    def __init__(self, statement: Fingerprint) -> None:
        self.statement: Final = statement
        self._tokens = tokens = [*_TOKEN.finditer(statement.text)] if statement.literals else []
        self._words = words = [token[0].lower() for token in tokens]
        self._depths = [0, *accumulate(map(_DEPTHS.get, words, repeat(0)))]
        """The number of open brackets before each token."""
        self.spans: list[Span] = []
        """The offsets of each conjunct in the statement's text."""
        if words[:1] != ["select"] or words.count("select") > 1:
            return
        outer = self._outer(0, len(words))
        clauses = [n for n in outer if words[n] in ("from", "where")]
        where = next((n for n in clauses if words[n] == "where"), 0)
        end = next((n for n in outer if n > where and words[n] in _AFTER_WHERE), len(words))
        if where and clauses[0] < where < end - 1:
            self._tables = tokens[clauses[0]].start(), tokens[where].end()
            self.spans += self._split(where + 1, end, 0)

    def alone(self, conjunct: int) -> Part | None:
        """Return a SELECT with the statement's FROM clause and only one `conjunct`.

        Return None if the conjunct has no literal, as is usual for a join condition.
        """
        start, end = self.spans[conjunct]
        has_literal = any(start <= offset < end for offset in self.statement.offsets)
        return self._part(conjunct) if has_literal else None

    def without(self, runs: Sequence[tuple[int, int]]) -> Part | None:
        """Return the statement with a placeholder instead of each run of conjuncts."""
        return self._part(tuple(runs))

    def connective(self, first: int, second: int) -> str:
        """Return the AND between two conjuncts, or "" if anything else is between them."""
        word = self.statement.text[self.spans[first][1] : self.spans[second][0]].strip()
        return f" {word} " if word.lower() == "and" else ""

    def replacements(self, selection: Selection) -> list[tuple[int, int, str]]:
        """Return the start, end and new text of each range in which a part differs."""
        if not isinstance(selection, int):
            return [(self.spans[a][0], self.spans[b][1], _PLACEHOLDER) for a, b in selection]
        (start, end), (tables, where) = self.spans[selection], self._tables
        return [
            (0, tables, "SELECT true "),
            (where, start, " "),
            (end, len(self.statement.text), ""),
        ]

    def _part(self, selection: Selection) -> Part | None:
        """Return None if the part does not have exactly the literals that it keeps and adds."""
        whole, strings, literals, position = self.statement, list[str](), list[int | None](), 0
        length = len(whole.text)
        for start, end, new in (*self.replacements(selection), (length, length, "")):
            strings += whole.text[position:start], new
            literals += [n for n, at in enumerate(whole.offsets) if position <= at < start]
            literals += [None] * (new == _PLACEHOLDER)
            position = end
        found = DUCKDB.fingerprint("".join(strings))
        part = Part(found.key, tuple(literals), selection)
        return part if len(literals) == len(found.literals) and part.of(whole) == found else None

    def _outer(self, start: int, end: int) -> list[int]:
        """Return the index of each token from `start` to `end` that no brackets enclose."""
        depths, depth = self._depths, self._depths[start]
        return [n for n in range(start, end) if depths[n] == depth or depths[n + 1] == depth]

    def _split(self, start: int, end: int, depth: int) -> Iterator[Span]:
        """Yield the conjuncts of the tokens from `start` to `end`."""
        first, last, outer = start, end, self._outer(start, end)
        while outer == [first, last - 1] and self._words[first] == "(" and depth < _MAX_DEPTH:
            first, last, depth = first + 1, last - 1, depth + 1
            outer = self._outer(first, last)
        cuts, betweens = [first - 1], 0
        for number in outer:
            betweens += self._words[number] == "between"
            if self._words[number] == "and":
                cuts += [] if betweens else [number]
                betweens -= bool(betweens)
        ranges = list(zip([cut + 1 for cut in cuts], [*cuts[1:], last], strict=True))
        is_other = any(self._words[number] in ("or", "case") for number in outer)
        if len(ranges) == 1 or is_other or any(a == b for a, b in ranges):
            yield self._tokens[start].start(), self._tokens[end - 1].end()
        else:
            for a, b in ranges:
                yield from self._split(a, b, depth)
