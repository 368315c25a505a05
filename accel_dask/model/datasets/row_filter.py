"""Rejects row filters that are not deterministic.

Each host loads its own replica of a shard, and lost replicas are reloaded. If a filter depended on
the time, a random value or the session, replicas would differ, and so would query results.
"""

from __future__ import annotations

from typing import Final

from accel_dask.model import duckdb_workarounds
from accel_dask.model.names import folded
from accel_dask.sql.lexer.tokens import Token, code_tokens

# A test checks this set against DuckDB's function list. `age` with one argument depends on the
# current date.
UNSTABLE: Final = frozenset({
    "age", "ago", "current_catalog", "current_connection_id", "current_database",
    "current_date", "current_localtime", "current_localtimestamp", "current_query",
    "current_query_id", "current_role", "current_schema", "current_schemas",
    "current_setting", "current_time", "current_timestamp", "current_transaction_id",
    "current_user", "currval", "error", "gen_random_uuid", "get_current_time",
    "get_current_timestamp", "getenv", "getvariable", "in_search_path", "localtime",
    "localtimestamp", "nextval", "now", "pg_conf_load_time", "pg_postmaster_start_time",
    "pg_sleep", "random", "session_user", "setseed", "setval", "sleep_ms", "stats", "today",
    "transaction_timestamp", "txid_current", "user", "uuid", "uuidv4", "uuidv7",
    "vector_type", "write_log",
})  # fmt: skip
_WITHOUT_PARENTHESES: Final = frozenset({
    "current_catalog", "current_date", "current_role", "current_schema", "current_time",
    "current_timestamp", "current_user", "localtime", "localtimestamp", "session_user",
    "user",
})  # fmt: skip
_QUERIES: Final = frozenset({"select", "from", "tablesample"})


def unstable_part(row_filter: str) -> str | None:
    """Return the first nondeterministic element of the filter, or None if there is none."""
    tokens = list(code_tokens(row_filter))
    for index, token in enumerate(tokens):
        name = folded(token.name)
        is_called = index + 1 < len(tokens) and tokens[index + 1].text == "("
        if token.kind == "word" and name in _QUERIES and not _is_in_expression(tokens, index):
            return f"a subquery ({name.upper()})"
        if is_called and name in UNSTABLE:
            return f"{name}()"
        if token.kind == "word" and name in _WITHOUT_PARENTHESES:
            return name
    return None


def refusal(dataset: str, row_filter: str | None) -> str | None:
    """Return an error message if `row_filter` is not allowed, or None if it is allowed."""
    if row_filter is None:
        return None
    problem = duckdb_workarounds.refusal(row_filter)
    if problem:
        return f"{dataset}: The row_filter {problem}."
    part = unstable_part(row_filter)
    if part is None:
        return None
    return (
        f"{dataset}: The row_filter contains {part}, which is not deterministic, so replicas of "
        "a shard could differ. Use only constants and functions of columns. If this is a "
        "column name, quote it."
    )


def _is_in_expression(tokens: list[Token], index: int) -> bool:
    """Return whether the token is a `FROM` within an expression such as `EXTRACT(year FROM ts)`."""
    name = tokens[index].text.lower()
    return name == "from" and index > 0 and tokens[index - 1].text != "("
