"""Errors that translated SQL raises on purpose while it runs.

The gate does not allow DuckDB's `error()`. The SQL instead casts a marked string to another type.
The cast fails, and DuckDB quotes the string in its error message.
"""

from __future__ import annotations

import re
from typing import Final

from accel_dask.errors import AccelError
from accel_dask.sql.compose import Sql, joined, string

_MARK: Final = "error: "
_QUOTED: Final = re.compile(rf"Could not convert string ['\"]{_MARK}([^'\"]+)")
_WRITTEN: Final = re.compile(rf"'{_MARK}([^'\"]+)'")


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
    """Return the text of `error` without any values, if a `failing_cast` in `sql` caused it."""
    raised = raised_message(error) or ""
    written = (message for message in _WRITTEN.findall(sql) if raised.startswith(message))
    message = max(written, key=len, default="").rstrip(": ")
    return f"Could not convert string '{_MARK}{message}'." if message else None
