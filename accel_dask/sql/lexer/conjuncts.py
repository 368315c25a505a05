"""Divides a statement at the ANDs of one WHERE clause; see `query_planner.filters`."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate
from typing import Final, NamedTuple

from accel_dask.sql.lexer.conditions import Conditions, ConditionScanner, Span
from accel_dask.sql.lexer.fingerprint import DUCKDB, Fingerprint, LiteralType
from accel_dask.sql.templates import SqlTemplate

Selection = int | tuple[tuple[int, int], ...]
"""The index of the only conjunct to keep, or the first and last index of each run to replace."""

_MAX_SOURCE: Final = 4096
"""The longest WITH and FROM clauses. Each filter is compiled together with them."""
_PLACEHOLDER: Final = "1"
"""A condition that is always true. It is a literal, so that it becomes a parameter."""
_SCANNER: Final = ConditionScanner(DUCKDB, ["or"])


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
    """The conditions that AND combines in one WHERE clause of a statement; see `_clause`."""

    def __init__(self, statement: Fingerprint) -> None:
        self.statement: Final = statement
        self.spans: list[Span] = []
        """The offsets of each conjunct in `Conditions.code`."""
        is_query = statement.text.lstrip()[:6].lower().startswith(("select", "with"))
        scanned = _SCANNER.scan(statement.key) if is_query and statement.literals else None
        if scanned and (clause := _clause(scanned)):
            self._where, spans = clause
            self._code, self._head = scanned.code, scanned.heads[self._where]
            start, select, tables = self._head
            self.spans = spans if select - start + self._where - tables <= _MAX_SOURCE else []

    def alone(self, conjunct: int) -> Part | None:
        """Return `SELECT count(*) FROM ... WHERE true AND conjunct`, with its own FROM clause.

        The aggregate makes the planner pull up the subqueries in FROM, as it does in a tile. The
        `true` separates their conditions from the conjunct.

        Return None if the conjunct has no literal, as is usual for a join condition, or if it might
        have a parameter.
        """
        code = self._code[slice(*self.spans[conjunct])]
        return self._part(conjunct) if "\0" in code and not {"?", "$"} & {*code} else None

    def without(self, runs: Sequence[tuple[int, int]]) -> Part:
        """Return the statement with a placeholder instead of each run of conjuncts."""
        return self._part(tuple(runs))

    def span_of(self, alone: Part) -> Span:
        """Return the offsets in the statement's text of the conjunct that `alone` was made from."""
        *_, (_, start, _), (end, _, _) = self.replacements(alone.selection)
        return start, end

    def template(self, first: int, last: int) -> SqlTemplate:
        """Return a run of conjuncts. Its slots are the indexes of the statement's literals."""
        start, end = self.spans[first][0], self.spans[last][1]
        slots = range(self._before(start), self._before(end))
        return SqlTemplate(tuple(self._code[start:end].split("\0")), tuple(slots))

    def connective(self, first: int, second: int) -> str:
        """Return the AND between two conjuncts, or "" if anything else is between them."""
        word = self._code[self.spans[first][1] : self.spans[second][0]].strip()
        return f" {word} " if word.lower() == "and" else ""

    def replacements(self, selection: Selection) -> list[tuple[int, int, str]]:
        """Return the start, end and new SQL of each range of the text in which a part differs."""
        key, literals = self.statement.key, self.statement.literals
        growth = (len(literal) - len(kind) - 2 for literal, kind in zip(literals, key[1::2]))  # noqa: B905
        shifts = [0, *accumulate(growth)]
        return [
            (start + shifts[self._before(start)], end + shifts[self._before(end)], sql)
            for start, end, sql in self._replacements(selection)
        ]

    def _replacements(self, selection: Selection) -> list[tuple[int, int, str]]:
        if not isinstance(selection, int):
            return [(self.spans[a][0], self.spans[b][1], _PLACEHOLDER) for a, b in selection]
        (start, end), (query, select, tables) = self.spans[selection], self._head
        has_ctes = self._code[query:select].strip()
        return [
            *([(0, query, "")] if has_ctes else ()),
            (select if has_ctes else 0, tables, "SELECT count(*) "),
            (self._where, start, " true AND "),
            (end, len(self._code), ""),
        ]

    def _before(self, offset: int) -> int:
        """Return the number of literals before an offset in the code."""
        return self._code.count("\0", 0, offset) // 2

    def _part(self, selection: Selection) -> Part:
        code, literals, position, length = "", list[int | None](), 0, len(self._code)
        for start, end, new in (*self._replacements(selection), (length, length, "")):
            is_literal = new == _PLACEHOLDER
            code += self._code[position:start] + (
                f"\0{LiteralType.NUMBER}\0" if is_literal else new
            )
            literals += [*range(self._before(position), self._before(start)), *[None] * is_literal]
            position = end
        return Part(tuple(code.split("\0")), tuple(literals), selection)


def _clause(scanned: Conditions) -> tuple[int, list[Span]] | None:
    """Return the offset and the conjuncts of the WHERE clause that is likely to have the filters.

    That clause has several conjuncts, and filters rows that are neither grouped nor limited. Any
    other such clause must be in one of its sources. This is only a guess, which saves the planner
    from compiling parts that it could not combine.
    """
    chosen, first = None, len(scanned.code)
    for operands, is_clause in scanned.found:  # A subquery precedes the query around it.
        if not is_clause:
            return None
        where, spans = operands[0][0], [*scanned.conjuncts(operands)]
        start, select, tables = scanned.heads[where]
        is_of_rows = not any(start <= at < select or tables < at < where for at in scanned.clauses)
        if spans[1:] and is_of_rows and 0 <= select < tables:
            if first < start:
                return None
            chosen, first = (where, spans), min(first, where)
    return chosen
