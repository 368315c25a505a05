"""The entry point for PostgreSQL's SQL: splits a text into statements and translates queries."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import nullcontext
from dataclasses import replace

from accel_dask.errors import InvalidQuery
from accel_dask.sql_dialects.postgres.syntax.statements import parse
from accel_dask.sql_dialects.postgres.syntax.tree import (
    Declare,
    QueryText,
    QueryTree,
    SessionCall,
    Statement,
)
from accel_dask.sql_dialects.postgres.translate.context import Context
from accel_dask.sql_dialects.postgres.translate.queries import (
    Translation,
    session_function,
    translate,
)
from accel_dask.sql_text.cache import DEFAULT_BUDGET, BoundedCache, CacheBudget, Turn


class PostgresTranslator:
    """Translates the statements of one tenant. Thread-safe."""

    def __init__(self, budget: CacheBudget = DEFAULT_BUDGET) -> None:
        self._trees: BoundedCache[str, QueryTree] = BoundedCache(budget)

    def split(self, text: str, turn: Turn = nullcontext) -> tuple[Statement, ...]:
        """Return the statements of `text`, after checking the syntax of all of them.

        Raises:
            QueryError: If a statement is invalid, writes or is not supported, or `text` is too
                long.
            RecursionError: If a statement is nested too deeply.
        """
        with turn():
            statements, trees = parse(text)
            for query, tree in trees.items():
                self._trees.put(query, tree, 100 * len(query))
            return tuple(_with_session_calls(statement, trees) for statement in statements)

    def translate(self, text: str, context: Context, turn: Turn = nullcontext) -> Translation:
        """Translate the query `text` to DuckDB's SQL.

        The datasets that the query reads are recorded in `context.datasets`, and the inferred
        types of its parameters in `context.parameters`.

        Raises:
            AccelError: If `text` is not exactly one valid and supported query.
            RecursionError: If the query is nested too deeply.
        """
        with turn():
            return translate(self._trees.get(text) or _parse_query(text), context)


def _parse_query(text: str) -> QueryTree:
    match parse(text):
        case (QueryText(query),), trees:
            return trees[query]
        case _:
            raise InvalidQuery("The SQL text must consist of exactly one query.")


def _with_session_calls(statement: Statement, trees: Mapping[str, QueryTree]) -> Statement:
    match statement:
        case QueryText(text) if found := session_function(trees[text]):
            return SessionCall(*found)
        case Declare(query=QueryText(text)) if found := session_function(trees[text]):
            return replace(statement, query=SessionCall(*found))
        case _:
            return statement
