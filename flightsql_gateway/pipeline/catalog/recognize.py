"""Determines whether a statement in DuckDB's SQL reads the catalog or reads datasets."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from accel_dask.errors import QueryError
from accel_dask.query_planner.gate.lexemes import LexemeKind, tokenize
from flightsql_gateway.pipeline.requests.query import CatalogFlavor, Query

DUCKDB: Final = CatalogFlavor("duckdb", lambda _tenant, _routes: ())

_HINTS: Final = (
    "information_schema", "pg_", "duckdb_", "pragma_", "sqlite_", "show", "describe",
    "current_setting", "current_schemas",
)  # fmt: skip
_DESC: Final = re.compile(r"(?>\s+|--[^\n]*|/\*.*?\*/)*+desc", re.DOTALL)
_SCHEMAS: Final = frozenset(["information_schema", "pg_catalog"])
_FUNCTION: Final = re.compile(r"(?:duckdb|pragma)_\w+|current_setting|current_schemas")
_VIEW: Final = re.compile(
    r"duckdb_(?:columns|constraints|databases|indexes|schemas|tables|types|views)"
    r"|sqlite_(?:master|schema)|pragma_database_list"
    r"|pg_(?:attribute|class|database|namespace|settings|tables|type|views)"
)


def flavor_of(query: Query) -> CatalogFlavor | None:
    """Return the kind of system catalog that `query` reads.

    Return None if it is not a catalog query.
    """
    if query.catalog is not None or query.constants is not None:
        return query.catalog
    lowered = query.sql.lower()
    has_hint = any(map(lowered.__contains__, _HINTS)) or _DESC.match(lowered)  # rarely true
    try:
        return DUCKDB if has_hint and _names_catalog(query.sql) else None
    except QueryError:
        return None  # The planner reports the error.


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
