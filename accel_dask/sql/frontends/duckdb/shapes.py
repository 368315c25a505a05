"""Computes a statement's *shape*, which is its SQL text with dummy values in place of literals.

Similar queries share a shape. A shape is still valid SQL. It keeps date parts, format strings and
ORDER BY positions, because they determine whether a rollup can be used. For the same reason, a
timestamp that falls on the start of a month is replaced with a dummy timestamp that also falls on
the start of a month. The start of a minute, hour, day, quarter or year is preserved in the same
way.
"""

from __future__ import annotations

import re
from datetime import datetime
from typing import Final

from accel_dask.model.names import folded
from accel_dask.sql.functions.table import names_of
from accel_dask.sql.lexer.rules import STRING
from accel_dask.sql.lexer.tokens import tokens

MAX_CHARACTERS: Final = 2000
"""The maximum statement length, in characters. `shape_of` returns None for longer statements."""

_TIME: Final = re.compile(r"\d{4}-\d\d-\d\d(?:[ T]\d\d:\d\d(?::\d\d(?:\.\d+)?)?)?")
_FORMAT: Final = re.compile(r"(?:%[A-Za-z][-/:. T]*)+")
_PART_WORDS: Final = names_of("date_trunc", "date_part") | {"interval"}
_SIZED_TYPES: Final = frozenset(["decimal", "numeric", "dec", "varchar", "char"])
_LIST: Final = re.compile(rf"\bin \((0|{STRING})(?:,\s?(?:0|{STRING}))+\)")


def shape_of(sql: str) -> str | None:
    """Return `sql` with its literals replaced by fixed dummy values, to group similar queries.

    Return None if the statement is too long.
    """
    if len(sql) > MAX_CHARACTERS:
        return None
    pieces: list[str] = []
    words: list[str] = [""] * 4
    """The preceding tokens, most recent last."""
    depth, placed_at = 0, -1
    for kind, text in tokens(sql.strip().rstrip(";")):
        piece = text
        if kind == "space":
            pieces += [" "] * (pieces[-1:] != [" "])
            continue
        if kind == "word":
            piece = folded(piece)
            if piece == "by":
                placed_at = depth
            elif depth <= placed_at and piece not in {"asc", "desc", "nulls", "first", "last"}:
                placed_at = depth if words[-1] in {"by", ","} else -1
        elif kind == "symbol":
            depth += (piece == "(") - (piece == ")")
        elif kind == "number":
            is_place = depth == placed_at and words[-1] in {"by", ","}
            is_size = words[-2 if words[-1] == "(" else -4] in _SIZED_TYPES
            piece = piece if is_place or is_size else "0"
        elif kind == "string":
            is_part = words[-1] in _PART_WORDS or (words[-1] == "(" and words[-2] in _PART_WORDS)
            piece = (
                piece
                if is_part or _FORMAT.fullmatch(piece[1:-1])
                else _placeholder_string(piece[1:-1])
            )
        pieces.append(piece)
        words = [*words[1:], piece]
    return _LIST.sub(r"in (\1)", "".join(pieces))


def _placeholder_string(text: str) -> str:
    """Return a fixed string literal that stands in for the string `text`.

    The replacement keeps the alignment of a date or timestamp. For example, '2024-05-01' is the
    start of a month, and so is its replacement, '2000-02-01'.
    """
    if not _TIME.fullmatch(text):
        return "''"
    try:
        at = datetime.fromisoformat(text)
    except ValueError:
        return "''"
    if at.second or at.microsecond:
        return "'2000-01-01 00:00:01'"
    if at.minute:
        return "'2000-01-01 00:01:00'"
    if at.hour:
        return "'2000-01-01 01:00:00'"
    if at.day > 1:
        # preserves whether it is a Monday
        return "'2000-01-03'" if at.weekday() == 0 else "'2000-01-02'"
    if at.month > 1:
        return "'2000-04-01'" if at.month in {4, 7, 10} else "'2000-02-01'"
    return "'2000-01-01'"
