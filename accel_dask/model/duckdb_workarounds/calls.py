"""Finds function calls in SQL text without parsing it fully."""

from __future__ import annotations

from collections.abc import Iterator, Set
from typing import NamedTuple

from accel_dask.model.names import folded
from accel_dask.sql.lexer.tokens import Token, code_tokens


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
    tokens = list(code_tokens(sql))
    open_calls: list[list[int] | None] = []
    """One entry for each open bracket. For a function call, the entry lists the token indexes of
    the `(` and of the commas. For any other bracket, it is None.
    """
    for index, token in enumerate(tokens):
        match token.text:
            case "(" | "[" | "{":
                is_call = index > 0 and token.text == "(" and name_of(tokens[index - 1]) in names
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
    return folded(token.name)


def text_of(token: Token) -> str:
    """Return a string literal's content in lower case, or an empty string for any other token."""
    return folded(token.text.strip("'")) if token.text.startswith("'") else ""
