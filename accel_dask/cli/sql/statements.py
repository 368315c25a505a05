"""Splits the input of `accel-dask sql` into statements and meta commands."""

from __future__ import annotations

from typing import NamedTuple

from accel_dask.sql.lexer.tokens import tokens, unterminated_span


class Script(NamedTuple):
    statements: list[str]
    """The statements without their semicolons, and the meta commands."""
    is_complete: bool
    """Whether the input ends outside a statement or comment."""


def split(text: str) -> Script:
    r"""Split `text` at semicolons, ignoring those in strings, quoted names and comments.

    A backslash between statements starts a meta command, which extends to the end of the line.

    >>> split("SELECT ';'; \\d it's\nSELECT 2").statements
    ["SELECT ';'", "\\d it's", 'SELECT 2']
    """
    statements: list[str] = []
    while True:
        start: int | None = None
        end = 0
        for kind, token in tokens(text):
            if token == "\\" and start is None:  # noqa: S105 - a token of SQL
                command, _, text = text[end:].partition("\n")
                statements.append(command.rstrip("; \t\r"))
                break
            if token == ";":  # noqa: S105
                if start is not None:
                    statements.append(text[start:end].rstrip())
                start = None
            elif start is None and kind != "space":
                start = end
            end += len(token)
        else:
            # An unterminated comment is sent too, so that the gateway reports it.
            if start is None and (comment := unterminated_span(text)):
                start = comment[0]
            if start is not None:
                statements.append(text[start:].rstrip())
            return Script(statements, is_complete=start is None)
