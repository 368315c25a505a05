"""Recognizes the statements that read a system catalog instead of datasets.

Only the catalog process parses such a statement, so the facts about it come from its tokens.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from accel_dask.errors import QueryError
from accel_dask.model.names import folded
from accel_dask.model.system_tables import SCHEMA, SYSTEM_DATABASE, system_table
from accel_dask.sql.frontends.duckdb.lexemes import tokenize
from accel_dask.sql.functions.table import ZONE_FUNCTIONS
from accel_dask.sql.lexer.tokens import Token, code_tokens, skip_comments
from accel_dask.sql.tree import MAX_TEXT_BYTES

_HINTS: Final = (
    "information_schema", "pg_", "duckdb_", "pragma_", "sqlite_", "show", "describe",
    "current_setting", "current_schemas",
)  # fmt: skip
_QUALIFIER: Final = re.compile(rf'{SCHEMA}"?\s*+(?:\.|--|/\*)')
"""Rules out most statements that have a name such as `operating_system`, without tokenizing."""
_SCHEMAS: Final = frozenset(["information_schema", "pg_catalog"])
_FUNCTION: Final = re.compile(r"(?:duckdb|pragma)_\w+|current_setting|current_schemas")
_VIEW: Final = re.compile(
    r"duckdb_(?:columns|constraints|databases|indexes|schemas|tables|types|views)"
    r"|sqlite_(?:master|schema)|pragma_database_list"
    r"|pg_(?:attribute|class|database|description|namespace|settings|tables|type|views)"
)
_BEFORE_TABLE: Final = frozenset(["from", "join", "describe", "desc", "summarize"])
_CALLS_WITH_FROM: Final = frozenset(["extract", "overlay", "substring", "trim"])
_ZONE_NAMES: Final = frozenset(["current_setting", "timestamptz", "timetz"])


class CatalogStatement(NamedTuple):
    """A statement that runs in the catalog process."""

    sql: str
    """The statement, with the names that the system tables have in that process."""
    system_tables: tuple[str, ...]
    """The system tables that it reads, such as `queries`."""
    depends_on_zone: bool
    """Whether its result might depend on the session's time zone."""


def catalog_statement(sql: str, tenant: str) -> CatalogStatement | None:
    """Return the facts about a client's `sql`, or None if it reads no system catalog."""
    lowered = sql.lower()
    has_hint = any(map(lowered.__contains__, _HINTS))  # rarely true
    has_hint = has_hint or lowered.startswith("desc", skip_comments(lowered))
    has_hint = has_hint or (SCHEMA in lowered and bool(_QUALIFIER.search(lowered)))
    if has_hint and len(sql) <= MAX_TEXT_BYTES:
        return _recognized(sql, tenant)
    return None


@lru_cache(maxsize=512)
def _recognized(sql: str, tenant: str) -> CatalogStatement | None:
    found = list(code_tokens(sql))
    keywords = ["", "", *_keywords(found), "", ""]
    names = [*(folded(token.name) for token in found), "", ""]
    pieces, position, tables = list[str](), 0, set[str]()
    reads_table = names_catalog = uses_zone = False
    for at, token in enumerate(found):
        (earlier, before, word, after), name = keywords[at : at + 4], names[at]
        if after == "." and before != "." and system_table(tenant, name, names[at + 2]):
            pieces += sql[position : token.start], SYSTEM_DATABASE
            position = token.end
            tables.add(names[at + 2])
            # Elsewhere, `system.usage` could be the column `usage` of a table named `system`.
            reads_table |= before in _BEFORE_TABLE
        begins = at == 0 or (before == "(" and earlier in {"from", "join", "as"})
        names_catalog |= bool(
            (begins and word in {"show", "describe", "desc"})
            or (after == "." and name in _SCHEMAS)
            or (after == "(" and _FUNCTION.fullmatch(name))
            or (before in {"from", "join"} and _VIEW.fullmatch(name))
        )
        uses_zone |= name in _ZONE_NAMES or (before, name) == ("time", "zone")
        uses_zone |= name in ZONE_FUNCTIONS and before != "as"
    if not (reads_table or (names_catalog and _has_valid_tokens(sql))):
        return None
    renamed = "".join(pieces) + sql[position:]
    return CatalogStatement(renamed, tuple(sorted(tables)), uses_zone or bool(tables))


def _keywords(found: Sequence[Token]) -> list[str]:
    """Return each token in lower case, with its quotes. A FROM inside an expression becomes ''."""
    words, callers = list[str](), list[str]()
    for token in found:
        word = folded(token.text)
        if word == "(":
            callers.append("".join(words[-1:]))
        elif word == ")":
            del callers[-1:]
        elif word == "from":
            is_operator = words[-2:] in (["is", "distinct"], ["not", "distinct"])
            if is_operator or not _CALLS_WITH_FROM.isdisjoint(callers[-1:]):
                word = ""
        words.append(word)
    return words


def _has_valid_tokens(sql: str) -> bool:
    try:
        tokenize(sql)
    except QueryError:
        return False  # The planner reports the error.
    return True
