"""Finds and replaces the parameter placeholders `?`, `$1` and `$name` in DuckDB's SQL."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from accel_dask.errors import InvalidQuery
from accel_dask.sql.lexer.tokens import tokens

_NUMBER: Final = re.compile(r"[0-9]{1,9}")
_NAME: Final = re.compile(r"[^\W\d]\w*")
_MAY_HAVE_NAMES: Final = re.compile(r"\$[^\W\d]")


class Placeholder(NamedTuple):
    """One occurrence of a parameter in a statement."""

    start: int
    end: int
    key: int | str
    """The parameter's 1-based number, or its name in lower case."""


def placeholders(sql: str) -> list[Placeholder]:
    """Return the placeholders of `sql` in order, ignoring strings, quoted names and comments.

    Raises:
        InvalidQuery: If the statement mixes `?`, numbered and named placeholders.
    """
    found: list[Placeholder] = []
    styles: set[str] = set()
    for start, end, label in _marks(sql):
        is_name = bool(label) and not _NUMBER.fullmatch(label)
        key: int | str = label.lower() if is_name else int(label or len(found) + 1)
        styles.add("$name" if is_name else "$1" if label else "?")
        found.append(Placeholder(start, end, key))
    if len(styles) > 1:
        raise InvalidQuery(
            f"The statement mixes the placeholder styles {' and '.join(sorted(styles))}. Use only "
            "one style."
        )
    return found


def parameter_names(sql: str) -> list[str]:
    """Return the names of the `$name` placeholders, in the order of their first use.

    >>> parameter_names("SELECT $b, '$c', $A + $b")
    ['b', 'a']
    """
    if not _MAY_HAVE_NAMES.search(sql):
        return []
    return list(dict.fromkeys(one.key for one in placeholders(sql) if isinstance(one.key, str)))


def with_numbers(sql: str) -> str:
    """Return `sql` with `$1` for the first of its `parameter_names`, and so on.

    >>> with_numbers("SELECT $b, '$c', $A + $b")
    "SELECT $1, '$c', $2 + $1"
    """
    if not (names := parameter_names(sql)):
        return sql
    return replaced(sql, {name: f"${number}" for number, name in enumerate(names, 1)})


def replaced(sql: str, replacements: Mapping[int | str, str]) -> str:
    """Return `sql` with each placeholder replaced by the SQL text for its key.

    >>> replaced("SELECT $b, '$a', $a + $b", {"a": "$1", "b": "$2"})
    "SELECT $2, '$a', $1 + $2"
    """
    parts: list[str] = []
    position = 0
    for start, end, key in placeholders(sql):
        parts += sql[position:start], replacements[key]
        position = end
    return "".join(parts) + sql[position:]


def original_span(
    sql: str, replacements: Mapping[int | str, str], start: int, end: int
) -> tuple[int, int]:
    """Convert a range of `replaced(sql, replacements)` to a range of `sql`.

    If the range includes part of a replacement, the result includes the whole placeholder.
    """
    for one in placeholders(sql):
        after = one.start + len(replacements[one.key])
        if start > one.start:
            start = one.start if start < after else start - after + one.end
        if end > one.start:
            end = max(end, after) - after + one.end
    return start, end


def _marks(sql: str) -> Iterator[tuple[int, int, str]]:
    """Yield the start and end of each placeholder, and its text without the leading `?` or `$`."""
    start, previous = 0, ""
    for _, text in tokens(sql):
        end = start + len(text)
        is_numbered = previous in {"?", "$"} and _NUMBER.fullmatch(text)
        if is_numbered or (previous == "$" and _NAME.fullmatch(text)):
            yield start - 1, end, text
        elif previous == "?":
            yield start - 1, start, ""
        start, previous = end, text
    if previous == "?":
        yield start - 1, start, ""
