"""Errors that translated SQL raises on purpose while it runs.

The gate does not allow DuckDB's `error()`. The SQL instead casts a marked string to another type.
The cast fails, and DuckDB quotes the string in its error message.
"""

from __future__ import annotations

import re
from typing import Final

from accel_dask.errors import AccelError
from accel_dask.sql.compose import Sql, joined, string
from accel_dask.sql.lexer.rules import unquoted
from accel_dask.sql.lexer.tokens import code_tokens

_MARK: Final = "error: "
_QUOTED: Final = re.compile(rf"Could not convert string ['\"]{_MARK}([^'\"]+)")


def failing_cast(message: str, to: str, *details: str) -> str:
    """Return SQL of the type `to` that fails the query with `message` when DuckDB evaluates it.

    The message must not contain quotes. `details` are SQL expressions whose values are appended to
    the message. If one of them is NULL, the result is NULL and the query does not fail.
    """
    return Sql("CAST({} AS {})", joined(" || ", (string(_MARK + message), *details)), to)


def raised_message(error: AccelError) -> str | None:
    """Return the message of the `failing_cast` that caused `error`, or None for any other error."""
    found = _QUOTED.search(str(error))
    return found[1] if found else None


def without_details(error: AccelError, sql: str) -> str | None:
    """Return the text of `error` without any values, if a `failing_cast` caused it.

    `sql` is the user's own statement. The result quotes one of its string literals and
    nothing else, so it is safe even if a hidden value imitates a message.
    """
    quoted = _MARK + (raised_message(error) or "")
    strings = (unquoted(token.text) for token in code_tokens(sql) if token.kind == "string")
    own = (one for one in strings if quoted.startswith(one))
    message = max(own, key=len, default="").rstrip(": ")
    return f"Could not convert string '{message}'." if len(message) > len(_MARK) else None
