"""Decides whether a statement is repeatable, which is required for caching its result.

A statement is repeatable if its result depends only on its text, its parameters and the rows that
it reads. The time zone and other settings do not matter, because they are fixed on executors.

SQL leaves some results unspecified, such as the rows that LIMIT returns without ORDER BY, or the
last digits of a sum of doubles. Such statements count as repeatable, because the cached result is
one of the valid results.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.functions.table import CLOCK_WORDS, FUNCTIONS, REPEATABLE
from accel_dask.sql.lexer.tokens import tokens
from accel_dask.sql.tree import ParsedQuery

_TIMES_OF_DAY: Final = frozenset([exp.DType.TIME, exp.DType.TIMETZ])
_WORD: Final = re.compile(r"\w+")
_SUSPECTS: Final = frozenset({*FUNCTIONS} - {*REPEATABLE} | {*CLOCK_WORDS, "make_time", "timezone"})
"""The words that can make a statement's result differ from one run to the next.

A statement that contains none of these words need not be tokenized for a closer check.
"""
_TODAYS_OFFSET: Final = "it might convert a time of day to a time zone, which uses today's offset"


def why_not_repeatable(parsed: ParsedQuery, reads: Callable[[Callable[[str], bool]], bool]) -> str:
    """Return the reason why a statement is not repeatable, or '' if it is repeatable.

    `reads(test)` returns whether the statement might read a column whose type passes `test`. The
    reason contains no literals.
    """
    is_plain = _SUSPECTS.isdisjoint(_WORD.findall(folded(parsed.text)))
    words = [] if is_plain else _words(parsed.text)
    converts_zones = "timezone" in words or bool(parsed.find_all(exp.AtTimeZone))
    reason = _call_reason(words) or _construct_reason(parsed, words, converts_zones)
    if not reason and converts_zones and reads(_has_time_of_day):
        return _TODAYS_OFFSET
    return reason


def _words(sql: str) -> list[str]:
    """Return the lowercase tokens of `sql`. Names are unquoted, and literals become ''."""
    return [
        ""
        if kind in ("string", "number")
        else folded(text.strip('"') if text[1:-1].isidentifier() else text)
        for kind, text in tokens(sql)
        if kind != "space"
    ]


def _call_reason(words: list[str]) -> str:
    # The gate has checked that a word before a parenthesis is either an allowed function or no
    # function at all. sqlglot's tree is not used, because sqlglot renames and merges functions.
    for index, word in enumerate(words):
        if word in CLOCK_WORDS:
            return f"it uses {word}"
        is_call = words[index + 1 : index + 2] == ["("] and word in FUNCTIONS
        is_difference = is_call and word == "age" and _has_two_arguments(words[index + 1 :])
        if is_call and word not in REPEATABLE and not is_difference:
            return f"it calls {word}()"
    return ""


def _has_two_arguments(words: list[str]) -> bool:
    """Return whether the argument list at the start of `words` has at least two arguments."""
    depth = 0
    for index, word in enumerate(words):
        depth += (word in {"(", "[", "{"}) - (word in {")", "]", "}"})
        if not depth:
            break
        if depth == 1 and word == ",":
            return words[index + 1] != ")"
    return False


def _construct_reason(parsed: ParsedQuery, words: list[str], converts_zones: bool) -> str:
    if parsed.find_all(exp.TableSample):
        return "it reads a random sample"
    if converts_zones and (
        "make_time" in words
        or any(kind.this in _TIMES_OF_DAY for kind in parsed.find_all(exp.DataType))
    ):
        return _TODAYS_OFFSET
    return ""


def _has_time_of_day(kind: str) -> bool:
    return not {"time", "timetz"}.isdisjoint(
        _words(kind.replace(" WITH TIME ZONE", "").replace(" with time zone", ""))
    )
