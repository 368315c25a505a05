"""Parses SQL text into statements: queries, and session commands such as SET and BEGIN."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple

from accel_dask.errors import ReadOnly, TextLimit
from accel_dask.model.names import quoted
from accel_dask.sql.frontends.postgres.sqlstate import not_supported
from accel_dask.sql.frontends.postgres.syntax.copy import parse_copy
from accel_dask.sql.frontends.postgres.syntax.expressions import QUERY_WORDS
from accel_dask.sql.frontends.postgres.syntax.queries import QueryParser
from accel_dask.sql.frontends.postgres.syntax.tokens import Kind, Tokens
from accel_dask.sql.frontends.postgres.syntax.tree import (
    Declare,
    Explain,
    Fetch,
    QueryText,
    QueryTree,
    Release,
    Set,
    Show,
    Statement,
    Summarize,
    TransactionControl,
)
from accel_dask.sql.lexer.rules import WHITESPACE

MAX_TEXT: Final = 64 * 1024
"""The maximum length of SQL text in characters, which matches the planner's limit."""
ISOLATIONS: Final = ("serializable", "repeatable read", "read committed", "read uncommitted")
_WRITING: Final = frozenset([
    "insert", "update", "delete", "merge", "create", "drop", "alter", "truncate", "grant", "revoke",
    "comment", "vacuum", "analyze", "reindex", "cluster", "refresh", "lock",
])  # fmt: skip
_REMEDIES: Final = {
    "prepare": "use the driver's prepared statements",
    "execute": "use the driver's prepared statements",
    "listen": "the server never sends notifications",
    "do": "use a SELECT",
    "call": "use a SELECT",
}
_EXPLAIN_OPTIONS: Final = (
    "analyze", "verbose", "costs", "settings", "buffers", "wal", "timing", "summary", "format text",
)  # fmt: skip
_SETTING_PHRASES: Final = {
    "time zone": "timezone",
    "transaction isolation level": "transaction_isolation",
    "session authorization": "session_authorization",
    "names": "client_encoding",
    "schema": "search_path",
}

_QueryReader = Callable[[int], QueryText]
"""A function that parses the next query. Its argument is the offset at which the query starts."""


class Script(NamedTuple):
    """The statements of an SQL text."""

    statements: tuple[Statement, ...]
    trees: Mapping[str, QueryTree]
    """Maps the text of each query in `statements` to the query's syntax tree."""


def parse(sql: str) -> Script:
    """Parse all statements of `sql`.

    Raises:
        QueryError: If `sql` is too long, or if a statement is invalid, unsupported or not
            read-only.
        RecursionError: If a statement is nested too deeply.
    """
    return Script(*_statements(sql, lambda tokens: QueryParser(tokens).query()))


def parse_commands(sql: str) -> tuple[tuple[Statement, ...], Iterable[str]]:
    """Return the statements of `sql` and the text of their queries, which are not parsed.

    Raises:
        QueryError: If anything but a query is invalid; see `parse`.
    """
    return _statements(sql, _skip_query)


def _skip_query(tokens: Tokens) -> None:
    if tokens.key() not in (*QUERY_WORDS, "("):
        raise tokens.unexpected()
    depth = 0
    while tokens.peek().kind is not Kind.END and (key := tokens.key()) != ";":
        depth += (key == "(") - (key == ")")
        if depth < 0:
            break
        tokens.at += 1


def _statements[T](
    sql: str, read_query: Callable[[Tokens], T]
) -> tuple[tuple[Statement, ...], dict[str, T]]:
    if len(sql) > MAX_TEXT:
        raise TextLimit(
            f"The SQL text has {len(sql):,} characters, which exceeds the limit of "
            f"{MAX_TEXT:,}. Shorten the text."
        )
    tokens, statements, trees, start = Tokens(sql), [], {}, 0

    def query(offset: int) -> QueryText:
        tree = read_query(tokens)
        text = sql[offset : tokens.offset].strip(WHITESPACE)
        trees[text] = tree
        return QueryText(text)

    while tokens.peek().kind is not Kind.END:
        if tokens.key() != ";":
            statements.append(_command(tokens, query) or query(start))
        start = tokens.offset + 1
        if tokens.peek().kind is not Kind.END:
            tokens.expect(";")
    return tuple(statements), trees


def _command(tokens: Tokens, query: _QueryReader) -> Statement | None:
    word = tokens.key()
    if tokens.take("copy"):
        return parse_copy(tokens, query)
    if tokens.take("lock table", "lock"):
        tokens.listed(tokens.dotted)
        # pg_dump takes this lock, which only blocks changes to a table's definition.
        if tokens.take("in access share mode nowait", "in access share mode"):
            return Set("LOCK TABLE", "")
    if word in _WRITING:
        raise ReadOnly(
            f"Cannot execute {word.upper()} because datasets are read-only. Change the data at "
            "its source."
        )
    if word in _REMEDIES:
        raise not_supported(word.upper(), _REMEDIES[word])
    if tokens.take("explain"):
        analyzes = _explain_options(tokens)
        return Explain(query(tokens.offset), analyzes)
    if tokens.take("summarize"):
        if tokens.key() in (*QUERY_WORDS, "("):
            return Summarize(query(tokens.offset))
        return Summarize(QueryText(f"SELECT * FROM {'.'.join(map(quoted, tokens.dotted()))}"))
    return _transaction(tokens) or _setting(tokens) or _cursor(tokens, query)


def _explain_options(tokens: Tokens) -> bool:
    """Parse the options of EXPLAIN, and return whether they include ANALYZE.

    Options such as VERBOSE, which only control how much detail PostgreSQL prints, are ignored.
    """

    def option() -> bool:
        name = tokens.take(*_EXPLAIN_OPTIONS)
        if not name:
            raise not_supported("this option of EXPLAIN", "use EXPLAIN or EXPLAIN ANALYZE")
        return (
            tokens.take("true", "on", "false", "off") not in ("false", "off") and name == "analyze"
        )

    if tokens.key() == "(" and tokens.key(1) not in (*QUERY_WORDS, "("):
        return any(tokens.enclosed(option))
    analyzes = bool(tokens.take("analyze"))
    tokens.take("verbose")
    return analyzes


def _transaction(tokens: Tokens) -> TransactionControl | None:
    if word := tokens.take("savepoint", "release savepoint", "release"):
        return TransactionControl(word.split()[0].upper(), savepoint=tokens.name())
    word = tokens.take("begin", "start transaction", "commit", "end", "rollback", "abort")
    if not word:
        return None
    tokens.take("work", "transaction")
    if word in ("commit", "end"):
        return TransactionControl("COMMIT")
    if word in ("rollback", "abort"):
        savepoint = tokens.name() if tokens.take("to savepoint", "to") else ""
        return TransactionControl("ROLLBACK", savepoint=savepoint)
    return TransactionControl(word.upper(), _isolation(tokens))


def _isolation(tokens: Tokens) -> str:
    """Parse the transaction modes and return the isolation level, if any.

    Other modes, such as READ ONLY, are ignored.
    """
    level = ""
    while mode := tokens.take(
        "isolation level", "read only", "read write", "deferrable", "not deferrable", ","
    ):
        if mode == "isolation level":
            level = tokens.expect(*ISOLATIONS)
    return level


def _setting(tokens: Tokens) -> Show | Set | None:
    if tokens.take("show"):
        return Show(_setting_name(tokens))
    if tokens.take("reset"):
        return Set("RESET", _setting_name(tokens))
    if phrase := tokens.take("set transaction", "set session characteristics as transaction"):
        level, is_local = _isolation(tokens), phrase == "set transaction"
        name = "transaction_isolation" if is_local else "default_transaction_isolation"
        return Set("SET", name if level else "", level, is_local)
    if not tokens.take("set"):
        return None
    is_local = tokens.key(1) != "authorization" and tokens.take("local", "session") == "local"
    name = _setting_name(tokens)
    tokens.take("to", "=")
    if tokens.peek().kind is Kind.PARAMETER:
        raise tokens.unexpected()
    if tokens.take("default", "local"):
        return Set("SET", name, None, is_local)
    return Set(
        "SET", name, ", ".join(tokens.listed(lambda: tokens.take("-") + tokens.next())), is_local
    )


def _setting_name(tokens: Tokens) -> str:
    return _SETTING_PHRASES.get(tokens.take(*_SETTING_PHRASES)) or ".".join(tokens.dotted()).lower()


def _cursor(tokens: Tokens, query: _QueryReader) -> Declare | Fetch | Release | None:
    if tokens.take("declare"):
        name = tokens.name()
        tokens.take("no scroll")
        kind = tokens.take("cursor for", "cursor without hold for", "cursor with hold for")
        if not kind:
            raise not_supported("this kind of cursor", "use DECLARE name CURSOR FOR")
        return Declare(name, query(tokens.offset), kind == "cursor with hold for")
    if word := tokens.take("fetch", "move"):
        tokens.take("forward", "next")
        count = tokens.integer() if tokens.peek().kind is Kind.NUMBER else 1
        is_all = tokens.take("all")
        tokens.take("from", "in")
        return Fetch(word.upper(), tokens.name(), None if is_all else count)
    if word := tokens.take("close", "deallocate prepare", "deallocate"):
        tag = "CLOSE CURSOR" if word == "close" else "DEALLOCATE"
        return Release(f"{tag} ALL") if tokens.take("all") else Release(tag, tokens.name())
    if word := tokens.take("discard all", "unlisten *"):
        return Release(word.removesuffix(" *").upper())
    return None
