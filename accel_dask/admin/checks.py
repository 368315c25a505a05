"""Helpers for validating the fields of a record."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from accel_dask.errors import AccelError, ConfigError

FieldError = tuple[tuple[str, ...], AccelError]
"""The path of an invalid field, and its error. An empty path means the whole record."""
Check = tuple[tuple[str, ...], Callable[[], object]]
"""A field's path within a record, and a function that raises an error if the field is invalid."""


def failures(checks: Iterable[Check]) -> Iterator[FieldError]:
    """Run all `checks`, and yield the field and the error for each failed check."""
    for field, check in checks:
        try:
            check()
        except AccelError as error:
            yield field, error


def check_name(kind: str, name: str) -> None:
    if not (name.isidentifier() and name.isascii() and not name.startswith("_")):
        raise ConfigError(
            f"{name!r} is not a valid {kind} name. Use letters, digits and underscores, and "
            "start with a letter."
        )
