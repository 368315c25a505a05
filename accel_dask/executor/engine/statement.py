"""Checks SQL statements in the executor, as a second line of defense after the gateway."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

import duckdb

from accel_dask.errors import AccelError, InvalidQuery, ReadOnly, TextLimit, UnsupportedQuery
from accel_dask.model.tenant import MIB

MAX_TEXT: Final = MIB // 2
"""The maximum SQL length that an executor accepts. It is much higher than the limit on a user's
statement, because the planner lists every shard in the SQL. It cannot be raised freely, because the
parser holds the GIL, which delays the response to the host's health checks. SQL of this length
takes a quarter of a second to parse.
"""

# Functions and views that expose the process's internals or read files. DuckDB itself denies access
# to all files except the attached shard files.
_INTERNALS: Final = re.compile(
    r'\b(?:duckdb_\w+|pragma_\w+)"?\b'
    r"|\b(?:read_\w+|\w+_scan|scan_\w+|glob|sniff_\w+|parquet_\w+|which_secret|getenv|getvariable"
    r'|current_setting|query|query_table|checkpoint|force_checkpoint|summary)"?\s*\(',
    re.IGNORECASE,
)
_SHARD_FILE: Final = re.compile(
    r"""(?:\bFROM|\bJOIN|,)\s*(?='[^']*\.duckdb\b|"[^"]*\.duckdb\b)""", re.IGNORECASE
)
"""Matches the text before a string or a quoted name that might be a shard's file in FROM."""
_STRING: Final = re.compile(r"""("[^"]*")|'[^']*(?:''[^']*)*'""")
"""Matches a string literal or a quoted name. Quoted names are matched so that an apostrophe in a
name does not start a literal. Group 1 captures the name.
"""
_NUMBER: Final = re.compile(r"""("[^"]*")|(?<![\w.#])[0-9]+(?![\w.])""")
_CHANGES_CONNECTION: Final = re.compile(r"setseed|_profiling", re.IGNORECASE)
_NAME: Final = re.compile(r'"[^"]*"')
_COMMENT: Final = re.compile(r"--|/\*")
_SPECIAL_STRING: Final = re.compile(r"\$(?![0-9])[\w\x80-\U0010ffff]*\$|(?<![A-Za-z]{3})[eE]'")
"""Matches the start of a dollar-quoted string or an escape string, but not `DATE'2026-01-01'`."""
_WRITES: Final = frozenset(
    {"INSERT", "UPDATE", "DELETE", "CREATE", "CREATE_FUNC", "ALTER", "DROP", "COPY", "MERGE_INTO",
     "EXPORT", "COPY_DATABASE"}
)  # fmt: skip


_ZEROS: Final = bytes.maketrans(b"123456789", b"000000000")
_MAX_CACHED_LENGTH: Final = 16 * 1024
"""The validation result is cached for statements up to this length. Caching helps because
dashboards repeat their statements.
"""


@dataclass(frozen=True, slots=True)
class Select:
    """The properties of a SELECT statement, as determined by `check_select`."""

    parameters: int
    """The number of parameters to bind."""
    changes_connection: bool
    """Whether the statement might change the connection's state. If so, the connection is not
    reused.
    """
    has_unnest: bool = False
    """Whether the statement might call `unnest`; see `READ_ELEMENTS`."""


def check_select(sql: str) -> Select:
    """Check that `sql` is a single SELECT that reads only tables.

    Raises:
        duckdb.Error: If the statement cannot be parsed.
        InvalidQuery: If there is not exactly one statement.
        TextLimit: If the statement is too long.
        ReadOnly: If the statement modifies data.
        UnsupportedQuery: If it is another kind of statement, or it accesses files or internals.
    """
    if len(sql) > _MAX_CACHED_LENGTH:
        return _check(sql)
    if "$" in sql or "\\" in sql or "\0" in sql or "duckdb" in sql.lower():
        return _check_cached(sql)  # Here, string contents may affect the check.
    # Check a normalized statement, so that similar statements share a cache entry. The first
    # attempt empties all strings and replaces all digits with 0, which is safe because no keyword
    # contains a digit. However, names such as `t1` and `t2` then collide, which the parser may
    # reject. The second attempt therefore replaces only numbers. If both attempts fail, the
    # original statement is checked, so that the error quotes the right text. The gateway's lexer is
    # deliberately not used here, so that one bug cannot defeat both the gateway's check and this
    # check.
    code = _without_strings(sql)
    # Digits may be parameter numbers, and the contents of an escape string are checked.
    if "?" in code or "e'" in code or "E'" in code:
        return _check_cached(sql)
    return (
        _check_normalized(code.encode().translate(_ZEROS))
        or _check_normalized(_NUMBER.sub(lambda match: match[1] or "0", code).encode())
        or _check(sql)
    )


def _without_strings(sql: str) -> str:
    """Return `sql` with every string literal emptied."""
    return _STRING.sub(lambda match: match[1] or "''", sql) if "'" in sql else sql


def has_special_strings(sql: str) -> bool:
    """Return whether `sql` might contain a dollar-quoted string or an escape string.

    The gateway sends neither. They can hide the end of a string from this module, which therefore
    checks the entire text of such a statement. Up to the first such string or comment, `_STRING`
    divides the text as DuckDB does, so the contents of standard strings are irrelevant.
    """
    if not _SPECIAL_STRING.search(sql):
        return False
    return _SPECIAL_STRING.search(_NAME.sub('""', _without_strings(sql))) is not None


def _check(sql: str) -> Select:
    if len(sql) > MAX_TEXT:
        raise TextLimit(
            f"The SQL generated for this query has {len(sql)} characters, which exceeds the "
            f"executor's limit of {MAX_TEXT}. Simplify the query."
        )
    statements = duckdb.extract_statements(sql)
    if len(statements) != 1:
        raise InvalidQuery(f"Expected one statement, but received {len(statements)}.")
    kind = statements[0].type.name
    if kind in _WRITES:
        raise ReadOnly(f"{kind} would modify data, but only read-only queries are supported.")
    if kind != "SELECT":
        raise UnsupportedQuery(f"{kind} statements are not supported. Only SELECT is allowed.")
    # Words inside string literals are harmless, so they are normally ignored.
    is_special = has_special_strings(sql)
    code = sql if is_special else _without_strings(sql)
    if _COMMENT.search(code if is_special else _NAME.sub('""', code)):
        raise UnsupportedQuery(  # A comment could hide a name from the other patterns.
            "The executor received SQL that contains a comment. This is a bug, because the "
            "gateway should have removed all comments."
        )
    _reject_internals(sql, code)
    parameters, changes = len(statements[0].named_parameters), _CHANGES_CONNECTION.search(code)
    return Select(parameters, bool(changes), "unnest" in code.lower())


_check_cached: Final = lru_cache(maxsize=1000)(_check)
"""A cached version of `_check`. Rejections are not cached, because `lru_cache` does not cache
exceptions.
"""


@lru_cache(maxsize=1000)
def _check_normalized(sql: bytes) -> Select | None:
    """Validate a statement whose literals have been replaced by zeros and empty strings.

    Statements that differ only in their literals can then share a cached result. Return None if the
    statement is not accepted.
    """
    try:
        return _check(sql.decode())
    except AccelError, duckdb.Error:
        return None


def _may_read_shard_file(sql: str) -> bool:
    """Return whether the name of a shard's file might stand for a table in `sql`.

    A comma or FROM can also precede a value, as in `x IN ('a', 'b.duckdb')`. The parser tells the
    two apart, because it accepts a number in place of a value, but never in place of a table.
    """
    starts = {match.end() for match in _SHARD_FILE.finditer(sql)}
    if not starts or has_special_strings(sql):
        return bool(starts)
    probe = _STRING.sub(lambda match: " 0 " if match.start() in starts else match[0], sql)
    try:
        return len(duckdb.extract_statements(probe)) != 1
    except duckdb.Error:
        return True


def _reject_internals(sql: str, code: str) -> None:
    if _may_read_shard_file(sql):
        raise UnsupportedQuery(
            "Queries cannot read files directly. Query a dataset by its name instead."
        )
    internal = _INTERNALS.search(code)
    if internal:
        name = internal[0].rstrip('( "').lower()
        raise UnsupportedQuery(
            f"{name} is not available in queries, because it accesses files or DuckDB's "
            "internal state."
        )
