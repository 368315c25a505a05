"""The entry point for MySQL's SQL: splits a text into statements and translates queries."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from sqlglot import exp

from accel_dask.sql.cache import DEFAULT_BUDGET, CacheBudget, Turn
from accel_dask.sql.frontends.cache.translations import TranslationCache
from accel_dask.sql.frontends.mysql.parse import marks, parse, statements
from accel_dask.sql.frontends.mysql.queries import translate
from accel_dask.sql.frontends.mysql.scope import Context, Output, Relation
from accel_dask.sql.frontends.mysql.templates import NOT_INPUTS, translate_template
from accel_dask.sql.frontends.mysql.values import Constant
from accel_dask.sql.frontends.mysql.variables import NO_LIMIT
from accel_dask.sql.lexer.fingerprint import MYSQL


class Description(NamedTuple):
    """The number of parameters and the result columns of a prepared query."""

    parameter_count: int
    columns: tuple[Output, ...]


class MySqlTranslator:
    """Translates the MySQL statements of one tenant to DuckDB's SQL. Thread-safe.

    Translations are cached, and statements that differ only in their literals share a cache entry.
    `describe` does not use the cache. All methods ignore `context.parameters`.

    The `turn` argument lets the caller limit concurrent compilation. Parsing and translation run
    inside this context manager. A cache hit does not enter it.
    """

    def __init__(self, budget: CacheBudget = DEFAULT_BUDGET) -> None:
        self._translations = TranslationCache[Context, Relation](budget, NOT_INPUTS, ["now"])

    def split(self, text: str) -> list[str]:
        """Split `text` into statements and remove the comments.

        The code inside MySQL's executable comments (`/*! ... */`) is kept.

        Raises:
            InvalidQuery: If a comment is not terminated.
        """
        return statements(text)

    def describe(self, text: str, context: Context, turn: Turn = nullcontext) -> Description:
        """Return the parameter count and the columns of the query `text`.

        Raises:
            AccelError: If the query is invalid or not supported.
        """
        with turn():
            tree = parse(text)
            rows = translate(tree, replace(context, parameters=None))
            return Description(len(marks(tree)), rows.columns)

    def translate(
        self,
        text: str,
        context: Context,
        values: Sequence[Constant] = (),
        row_limit: int = NO_LIMIT,
        turn: Turn = nullcontext,
    ) -> Relation:
        """Translate the query `text` to DuckDB's SQL.

        Args:
            text: One statement, as `split` returns it.
            context: The session that runs the query.
            values: The values of the `?` parameters, in order.
            row_limit: The LIMIT to apply if the query has none (`sql_select_limit`).
            turn: A context manager inside which parsing and translation run.

        Raises:
            AccelError: If the query is invalid or not supported.
        """
        form = MYSQL.fingerprint(text)
        key, all_values = (form.key, row_limit, len(values)), [*MYSQL.values(form), *values]
        if found := self._translations.find(key, all_values, context, turn):
            return replace(found[1], sql=found[0])
        with turn():
            tree = parse(text)
            parameters = dict(zip(marks(tree), values, strict=True)) if values else {}
            if row_limit != NO_LIMIT and not tree.args.get("limit"):
                tree = tree.copy()
                tree.set("limit", exp.Limit(expression=exp.Literal.number(row_limit)))
            context = replace(context, parameters=parameters)
            rows = translate(tree, context)
            self._translations.learn(
                key,
                all_values,
                context,
                (rows.sql, replace(rows, sql="")),
                partial(translate_template, tree, form, context),
                len(text),
            )
            return rows
