"""Errors that translated SQL raises on purpose while it runs.

The gate does not allow DuckDB's `error()`. The SQL instead casts a marked string to another type.
The cast fails, and DuckDB quotes the string in its error message.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from accel_dask.errors import AccelError
from accel_dask.sql.compose import Sql, joined, string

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


def without_details(error: AccelError, literals: Iterable[object]) -> str | None:
    """Return the text of `error` without any values, if a `failing_cast` caused it.

    `literals` are the values of the literals in the user's own statement. The result quotes one of
    them and nothing else, so it is safe even if a hidden value imitates a message.
    """
    quoted = _MARK + (raised_message(error) or "")
    own = (one for one in literals if isinstance(one, str) and quoted.startswith(one))
    message = max(own, key=len, default="").rstrip(": ")
    return f"Could not convert string '{message}'." if len(message) > len(_MARK) else None
