"""Finds function calls in SQL text without parsing it fully."""

from __future__ import annotations

import re
from collections.abc import Iterator, Set
from typing import Final, NamedTuple

from accel_dask.model.names import folded

_TOKEN: Final = re.compile(
    r"""
      (?P<skipped>--[^\n]*|/\*.*?\*/|\s+)
    | (?P<text>'(?:[^']|'')*'|\$(?P<tag>\w*)\$.*?\$(?P=tag)\$)
    | "(?P<quoted>(?:[^"]|"")*)"
    | (?P<word>[^\W\d][\w$]*)
    | (?P<other>.)
    """,
    re.VERBOSE | re.DOTALL,
)

Token = re.Match[str]


class FunctionCall(NamedTuple):
    """A function call, with the tokens of its name and of each argument."""

    name: Token
    arguments: tuple[tuple[Token, ...], ...]
    commas: tuple[Token, ...]
    close: Token


def calls_of(sql: str, names: Set[str]) -> Iterator[FunctionCall]:
    """Yield each call in `sql` to a function in `names`. The names must be in lower case.

    Calls are ordered by the position of their closing parenthesis.
    """
    tokens = [token for token in _TOKEN.finditer(sql) if token["skipped"] is None]
    open_calls: list[list[int] | None] = []
    """One entry for each open bracket. For a function call, the entry lists the token indexes of
    the `(` and of the commas. For any other bracket, it is None.
    """
    for index, token in enumerate(tokens):
        match token["other"]:
            case "(" | "[" | "{":
                is_call = (
                    index > 0 and token["other"] == "(" and name_of(tokens[index - 1]) in names
                )
                open_calls.append([index] if is_call else None)
            case ")" | "]" | "}":
                marks = open_calls.pop() if open_calls else None
                if marks is not None:
                    ends = [*marks[1:], index]
                    yield FunctionCall(
                        tokens[marks[0] - 1],
                        tuple(tuple(tokens[a + 1 : b]) for a, b in zip(marks, ends, strict=True)),
                        tuple(tokens[mark] for mark in marks[1:]),
                        token,
                    )
            case ",":
                if open_calls and open_calls[-1] is not None:
                    open_calls[-1].append(index)
            case _:
                pass


def name_of(token: Token) -> str:
    """Return an identifier token in lower case, or an empty string for any other token."""
    return folded(token["word"] or (token["quoted"] or "").replace('""', '"'))


def text_of(token: Token) -> str:
    """Return a string literal's content in lower case, or an empty string for any other token."""
    text = token["text"] or ""
    return folded(text.strip("'")) if text.startswith("'") else ""


def column_of(tokens: tuple[Token, ...]) -> str:
    """Return the lower-case name of the column in `tokens`. Any table qualifier is dropped.

    Return an empty string if the tokens are not a plain column reference.
    """
    names, dots = tokens[::2], tokens[1::2]
    is_column = all(map(name_of, names)) and all(dot["other"] == "." for dot in dots)
    return name_of(tokens[-1]) if is_column and len(tokens) % 2 else ""
