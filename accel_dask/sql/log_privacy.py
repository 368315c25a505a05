"""Redacts unexpected errors for logging, because users' values must never appear in logs."""

from __future__ import annotations


class RedactedError(Exception):
    """An exception that is logged in place of an error that could contain the user's SQL."""


def without_text(error: Exception) -> RedactedError:
    """Return an exception with the type name and traceback of `error`, but not its message."""
    return RedactedError(type(error).__name__).with_traceback(error.__traceback__)
