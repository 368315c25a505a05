"""Reads the text of a dataset's check, which can call `previous(...)` or be `unique(...)`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from accel_dask.errors import InvalidQuery
from accel_dask.sql.frontends.duckdb.lexemes import tokenize
from accel_dask.sql.frontends.duckdb.plain_tokens import Lexeme
from accel_dask.sql.functions.table import RANDOM_FUNCTIONS


class CheckText(NamedTuple):
    """The text of a check without comments, divided at the calls of `previous`."""

    pieces: tuple[str, ...]
    """The text before, between and after the calls. For `unique`, the one piece is the key."""
    previous: tuple[str, ...] = ()
    """The argument of each call."""
    is_unique: bool = False


def split_check(sql: str) -> CheckText:
    """Divide the check `sql`. The parentheses of each argument, and of the rest, are balanced.

    Raises:
        QueryError: If `sql` is empty or unbalanced, has a parameter or a random function, or uses
            `previous` or `unique` in the wrong place.
    """
    lexemes = tokenize(sql)[1]
    if not lexemes:
        raise InvalidQuery("The condition is empty.")
    text = ""
    for lexeme in lexemes:  # A comment would swallow the SQL that is appended to its piece.
        text = text.ljust(lexeme.start) + sql[lexeme.start : lexeme.end]
    calls = _calls(lexemes)
    arguments = tuple(
        text[lexemes[name + 1].end : lexemes[end].start].strip() for name, end in calls
    )
    if any(lexemes[name].word == "unique" for name, _ in calls):
        if calls != [(0, len(lexemes) - 1)]:
            raise InvalidQuery("unique() must be the whole check, as in unique(shop, day).")
        return CheckText(arguments, is_unique=True)
    starts = (0, *(lexemes[end].end for _, end in calls))
    ends = (*(lexemes[name].start for name, _ in calls), len(text))
    return CheckText(tuple(text[a:b] for a, b in zip(starts, ends, strict=True)), arguments)


def _calls(lexemes: Sequence[Lexeme]) -> list[tuple[int, int]]:
    """Return the indexes of the first and the last lexeme of each `previous` or `unique` call."""
    opened: list[int] = []
    calls: list[tuple[int, int]] = []
    for index, lexeme in enumerate(lexemes):
        if lexeme.text in {"?", "$", ";"}:
            raise InvalidQuery(f"{lexeme.text!r} is not allowed. Write a single condition.")
        if lexeme.text == "(":
            opened.append(index)
        elif lexeme.text == ")":
            if not opened:
                raise InvalidQuery("The parentheses are not balanced.")
            name = opened.pop() - 1
            word = lexemes[name].word if name >= 0 else ""
            if word in RANDOM_FUNCTIONS:
                raise InvalidQuery(f"{word}() is not allowed, because it is not deterministic.")
            if word in {"previous", "unique"}:
                if calls and calls[-1][0] > name:
                    raise InvalidQuery(f"{word}() cannot contain previous() or unique().")
                calls.append((name, index))
    if opened:
        raise InvalidQuery("The parentheses are not balanced.")
    return calls
