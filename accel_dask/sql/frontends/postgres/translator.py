"""The entry point for PostgreSQL's SQL: splits a text into statements and translates queries."""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from contextlib import nullcontext
from dataclasses import replace
from functools import partial

from accel_dask.errors import InvalidQuery
from accel_dask.sql.cache import (
    DEFAULT_BUDGET,
    TREE_BYTES_PER_CHARACTER,
    BoundedCache,
    CacheBudget,
    Turn,
)
from accel_dask.sql.frontends.cache.translations import TranslationCache
from accel_dask.sql.frontends.postgres.syntax.statements import MAX_TEXT, parse
from accel_dask.sql.frontends.postgres.syntax.tree import (
    Declare,
    QueryText,
    QueryTree,
    SessionCall,
    Statement,
)
from accel_dask.sql.frontends.postgres.templates import (
    NOT_INPUTS,
    Metadata,
    translate_template,
    with_metadata,
)
from accel_dask.sql.frontends.postgres.translate.catalog_tables import asks_for_public
from accel_dask.sql.frontends.postgres.translate.context import Context
from accel_dask.sql.frontends.postgres.translate.queries import (
    Translation,
    session_function,
    translate,
)
from accel_dask.sql.lexer.fingerprint import MAX_LENGTH, POSTGRES, Fingerprint
from accel_dask.sql.lexer.rules import WHITESPACE


class PostgresTranslator:
    """Translates the PostgreSQL statements of one tenant to DuckDB's SQL. Thread-safe.

    Translations are cached. Statements that differ only in their literals have the same *form*, and
    share a cache entry.

    The `turn` argument lets the caller limit concurrent compilation. Parsing and translation run
    inside this context manager. A cache hit does not enter it.
    """

    def __init__(self, budget: CacheBudget = DEFAULT_BUDGET) -> None:
        self._translations = TranslationCache[Context, Metadata](budget.split(4, 3), NOT_INPUTS)
        self._scripts = BoundedCache[str, tuple[Statement, ...]](budget.split(16))
        """A cache of parsed statements, keyed by the SQL text. A text that consists of a single
        query is not stored here.
        """
        self._query_forms = BoundedCache[Hashable, bool](budget.split(16))
        """The statement forms that are known to consist of a single query. `split` does not need to
        parse a text that has one of these forms.
        """
        self._trees = BoundedCache[str, QueryTree](budget.split(8))
        """The syntax trees from `split`, so that `translate` need not parse a query again."""
        self._last_form = "", POSTGRES.fingerprint("")

    def split(self, text: str, turn: Turn = nullcontext) -> tuple[Statement, ...]:
        """Split `text` into statements, and check the syntax of each.

        The check is skipped if `text` is a single query that was seen before with other literals.
        If one of the new literals is invalid, `translate` reports it later.

        Raises:
            QueryError: If `text` is too long, or if a statement is invalid, unsupported or not
                read-only.
            RecursionError: If a statement is nested too deeply.
        """
        query = text.lstrip(WHITESPACE).rstrip(WHITESPACE + ";")
        key = self._form(query).key
        if len(text) <= MAX_TEXT and self._query_forms.get(key):
            return (QueryText(query),)
        if (statements := self._scripts.get(text)) is not None:
            return statements
        with turn():
            statements, trees = parse(text)
            statements = tuple(_with_session_calls(statement, trees) for statement in statements)
        if statements != (QueryText(query),):
            self._scripts.put(text, statements, TREE_BYTES_PER_CHARACTER * len(text))
            return statements
        self._query_forms.put(key, value=True, size=2 * len(query))
        if text.startswith(query):  # Otherwise the offsets in the tree do not apply to `query`.
            self._trees.put(query, trees[query], TREE_BYTES_PER_CHARACTER * len(query))
        return statements

    def translate(self, text: str, context: Context, turn: Turn = nullcontext) -> Translation:
        """Translate the query `text` to DuckDB's SQL.

        Record the query's datasets in `context.datasets`. Record the inferred parameter types in
        `context.parameters`.

        Raises:
            AccelError: If `text` is not exactly one valid and supported query.
            RecursionError: If the query is nested too deeply.
        """
        form, parameters = self._form(text), context.parameters
        kinds, text_values = tuple(parameters.kinds), parameters.text_values
        values = [*POSTGRES.values(form), *(text_values or ())]
        context.asks_for_public = asks_for_public(text, context)
        key = (
            form.key,
            context.asks_for_public,
            text_values is None,
            len(values),
            *[(kind.name, kind.engine) for kind in kinds],
        )
        if found := self._translations.find(key, values, context, turn):
            sql, (translation, datasets, inferred) = found
            context.datasets.update(datasets)
            context.reads_catalog, parameters.kinds[:] = translation.reads_catalog, inferred
            return replace(translation, sql=sql)
        with turn():
            tree = self._trees.get(form.text) or _parse_query(form.text)
            translation = translate(tree, context)
            self._translations.learn(
                key,
                values,
                context,
                with_metadata(translation, context),
                partial(translate_template, tree, form, context, kinds),
                len(text),
            )
            return translation

    def _form(self, text: str) -> Fingerprint:
        """Return the statement form of `text`, in which placeholders replace the literals.

        The latest result is cached, because `split` and `translate` usually receive the same text,
        one call after the other.
        """
        last_text, form = self._last_form
        if text != last_text:
            form = POSTGRES.fingerprint(text)
            if len(text) <= MAX_LENGTH:
                self._last_form = text, form
        return form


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
