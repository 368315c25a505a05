"""Calls of functions, found in the text of SQL."""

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


class Call(NamedTuple):
    """A function's name, and the tokens of each argument."""

    name: Token
    arguments: tuple[tuple[Token, ...], ...]
    commas: tuple[Token, ...]
    close: Token


def calls_of(sql: str, names: Set[str]) -> Iterator[Call]:
    """Calls of functions with these names, which are in lower case, in the order of their ends."""
    tokens = [token for token in _TOKEN.finditer(sql) if token["skipped"] is None]
    open_calls: list[list[int] | None] = []
    """For each open parenthesis: None, or where the call's tokens of `(` and `,` are."""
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
                    yield Call(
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
    """In lower case; empty: it is no name."""
    return folded(token["word"] or (token["quoted"] or "").replace('""', '"'))


def text_of(token: Token) -> str:
    """What is in a plain text, in lower case; empty: it is none."""
    text = token["text"] or ""
    return folded(text.strip("'")) if text.startswith("'") else ""


def column_of(tokens: tuple[Token, ...]) -> str:
    """The name of the column that `tokens` are, in lower case, without its table's; empty: they are
    something else."""
    names, dots = tokens[::2], tokens[1::2]
    is_column = all(map(name_of, names)) and all(dot["other"] == "." for dot in dots)
    return name_of(tokens[-1]) if is_column and len(tokens) % 2 else ""
