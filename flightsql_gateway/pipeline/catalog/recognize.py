"""Determines whether a statement in DuckDB's SQL reads the catalog or reads datasets."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final, NamedTuple

from accel_dask.errors import QueryError
from accel_dask.executor.catalog.messages import SYSTEM_DATABASE
from accel_dask.model.system_tables import SCHEMA, system_table
from accel_dask.sql.frontends.duckdb.lexemes import tokenize
from accel_dask.sql.frontends.duckdb.plain_tokens import LexemeKind
from accel_dask.sql.lexer.tokens import skip_comments, tokens
from accel_dask.sql.tree import MAX_TEXT_BYTES
from flightsql_gateway.pipeline.catalog.tables import comments
from flightsql_gateway.pipeline.requests.query import CatalogFlavor

DUCKDB: Final = CatalogFlavor("duckdb", comments)

_HINTS: Final = (
    "information_schema", "pg_", "duckdb_", "pragma_", "sqlite_", "show", "describe",
    "current_setting", "current_schemas",
)  # fmt: skip
_SCHEMAS: Final = frozenset(["information_schema", "pg_catalog"])
_FUNCTION: Final = re.compile(r"(?:duckdb|pragma)_\w+|current_setting|current_schemas")
_VIEW: Final = re.compile(
    r"duckdb_(?:columns|constraints|databases|indexes|schemas|tables|types|views)"
    r"|sqlite_(?:master|schema)|pragma_database_list"
    r"|pg_(?:attribute|class|database|description|namespace|settings|tables|type|views)"
)
_BEFORE_TABLE: Final = frozenset(["from", "join", "describe", "desc", "summarize"])


class SystemStatement(NamedTuple):
    """A statement that reads system tables, such as `system.queries`."""

    sql: str
    """The statement, rewritten to use the table names of the catalog process."""
    tables: tuple[str, ...]
    is_certain: bool
    """Whether the statement certainly reads a system table.

    This is False if each name that looks like a system table could also be a column. For example,
    `system.usage` could mean the column `usage` of a table named `system`.
    """


def catalog_of(sql: str, tenant: str) -> CatalogFlavor | None:
    """Return the system catalog that a client's `sql` reads, or None if it reads none."""
    lowered = sql.lower()
    if (statement := system_statement(sql, tenant)) and statement.is_certain:
        return DUCKDB
    has_hint = any(map(lowered.__contains__, _HINTS))  # rarely true
    has_hint = has_hint or lowered.startswith("desc", skip_comments(lowered))
    try:
        return DUCKDB if has_hint and _names_catalog(sql) else None
    except QueryError:
        return None  # The planner reports the error.


def system_statement(sql: str, tenant: str) -> SystemStatement | None:
    """Return `sql` as a `SystemStatement`, or None if it does not mention a system table."""
    if len(sql) > MAX_TEXT_BYTES or SCHEMA not in sql.lower():
        return None
    return _system_statement(sql, tenant)


@lru_cache(maxsize=256)
def _system_statement(sql: str, tenant: str) -> SystemStatement | None:
    pieces = list(tokens(sql))
    places = [at for at, (kind, _) in enumerate(pieces) if kind != "space"]
    words = ["", *(pieces[at][1].strip('"').lower() for at in places), "", ""]
    spellings, tables, is_certain = [text for _, text in pieces], set(), False
    for index, at in enumerate(places):
        before, schema, dot, name = words[index : index + 4]
        if dot == "." and before != "." and system_table(tenant, schema, name):
            spellings[at] = SYSTEM_DATABASE
            tables.add(name)
            is_certain |= before in _BEFORE_TABLE
    return (
        SystemStatement("".join(spellings), tuple(sorted(tables)), is_certain) if tables else None
    )


@lru_cache(maxsize=256)
def _names_catalog(sql: str) -> bool:
    """Return whether `sql` refers to the catalog.

    Raises:
        QueryError: If `sql` cannot be tokenized. Such statements are not cached.
    """
    lexemes = tokenize(sql)[1]
    words = ["", "", *(lexeme.word or lexeme.text for lexeme in lexemes), ""]
    for at, lexeme in enumerate(lexemes):
        earlier, before, word, after = words[at : at + 4]
        begins = at == 0 or (before == "(" and earlier in {"from", "join", "as"})
        if (
            (begins and lexeme.kind is LexemeKind.WORD and word in {"show", "describe", "desc"})
            or (after == "." and word in _SCHEMAS)
            or (after == "(" and _FUNCTION.fullmatch(word))
            or (before in {"from", "join"} and _VIEW.fullmatch(word))
        ):
            return True
    return False
