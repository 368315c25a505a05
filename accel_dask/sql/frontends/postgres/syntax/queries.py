"""Parses SELECT, VALUES and WITH."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from accel_dask.errors import ReadOnly
from accel_dask.sql.frontends.postgres.sqlstate import State, not_supported
from accel_dask.sql.frontends.postgres.syntax.expressions import QUERY_WORDS, ExpressionParser
from accel_dask.sql.frontends.postgres.syntax.tokens import Tokens
from accel_dask.sql.frontends.postgres.syntax.tree import (
    Call,
    Constant,
    Expression,
    Join,
    Name,
    Operation,
    QueryTree,
    Select,
    SetOperation,
    Star,
    Table,
    Target,
    Values,
    Window,
)

_NOT_ALIASES: Final = ("year", "month", "day", "hour", "minute", "second")
"""Words that require AS when they are used as aliases.

Without AS, such a word could be mistaken for an interval unit, as in `INTERVAL '1' DAY`.
"""


class QueryParser:
    """A parser for queries. Each method parses one construct or raises QueryError."""

    def __init__(self, tokens: Tokens) -> None:
        self._tokens = tokens
        # `self.query` would form a cycle, which only the garbage collector could free.
        self._expressions = ExpressionParser(tokens, lambda first: QueryParser(tokens).query(first))
        self._expression = self._expressions.expression

    def query(self, first: QueryTree | None = None) -> QueryTree:
        """Parse a query.

        `first` is any leading part that has already been parsed, such as the left side of a UNION.
        """
        tokens = self._tokens
        keyword = "" if first else tokens.take("with recursive", "with")
        ctes = tokens.listed(self._cte) if keyword else ()
        query = self._intersection(first)
        while operator := self._set_operator("union", "except"):
            query = QueryTree(SetOperation(operator, query, self._intersection()))
        query = self._with_order_and_limit(query)
        if tokens.key() in ("for", "into"):
            raise ReadOnly(
                "SELECT INTO and FOR UPDATE are not allowed, because datasets are read-only."
            )
        if not ctes:
            return query
        if query.ctes:
            raise State.SYNTAX_ERROR.error("multiple WITH clauses not allowed")
        return replace(query, ctes=ctes, is_recursive=keyword == "with recursive")

    def _with_order_and_limit(self, query: QueryTree) -> QueryTree:
        tokens = self._tokens
        if not query.order and (order := self._expressions.order_by()):
            query = replace(query, order=order)
        while True:
            if not query.limit and tokens.take("limit"):
                query = replace(query, limit=None if tokens.take("all") else self._expression())
            elif not query.limit and tokens.take("fetch first", "fetch next"):
                count = (
                    Constant("1", "number")
                    if tokens.key() in ("row", "rows")
                    else self._expression()
                )
                tokens.expect("row only", "rows only")
                query = replace(query, limit=count)
            elif not query.offset and tokens.take("offset"):
                query = replace(query, offset=self._expression())
                tokens.take("row", "rows")
            else:
                return query

    def _cte(self) -> Table:
        name, columns = self._tokens.name(), self._column_names()
        self._tokens.expect("as (", "as materialized (", "as not materialized (")
        return Table(self._tokens.closed(self.query()), name, columns)

    def _column_names(self) -> tuple[str, ...]:
        return self._tokens.enclosed(self._tokens.name) if self._tokens.key() == "(" else ()

    def _set_operator(self, *words: str) -> str:
        word = self._tokens.take(*words).upper()
        return f"{word} ALL" if word and self._tokens.take("all", "distinct") == "all" else word

    def _intersection(self, first: QueryTree | None = None) -> QueryTree:
        query = first or self._operand()
        while operator := self._set_operator("intersect"):
            query = QueryTree(SetOperation(operator, query, self._operand()))
        return query

    def _operand(self) -> QueryTree:
        tokens = self._tokens
        match tokens.expect("select", "(", "values", "table"):
            case "select":
                return QueryTree(self._select())
            case "(":
                return tokens.closed(self.query())
            case "values":
                return QueryTree(Values(tokens.listed(lambda: tokens.enclosed(self._expression))))
            case _:
                return QueryTree(Select((Target(Star()),), (Table(Name(tokens.dotted())),)))

    def _select(self) -> Select:
        tokens = self._tokens
        distinct = None
        # EXISTS needs no select list, as in `EXISTS (SELECT FROM t)`.
        has_no_list = tokens.key() == "from" and tokens.key(-3) == "exists"
        if tokens.take("distinct", "all") == "distinct":
            distinct = tokens.enclosed(self._expression) if tokens.take("on") else ()
        return Select(
            distinct=distinct,
            targets=(Target(Constant(None)),) if has_no_list else tokens.listed(self._target),
            tables=tokens.listed(self._joined) if tokens.take("from") else (),
            where=self._expression() if tokens.take("where") else None,
            groups=tokens.listed(self._group) if tokens.take("group by") else (),
            having=self._expression() if tokens.take("having") else None,
            windows=tokens.listed(self._named_window) if tokens.take("window") else (),
        )

    def _target(self) -> Target:
        return (
            Target(Star()) if self._tokens.take("*") else Target(self._expression(), self._alias())
        )

    def _alias(self) -> str:
        tokens = self._tokens
        has_alias = tokens.take("as") or (tokens.has_name and tokens.key() not in _NOT_ALIASES)
        return tokens.name() if has_alias else ""

    def _group(self) -> Expression:
        tokens = self._tokens
        if phrase := tokens.take("rollup (", "cube (", "grouping sets ("):
            return Operation(phrase.removesuffix(" ("), tokens.closed(tokens.listed(self._group)))
        return self._expression()

    def _named_window(self) -> tuple[str, Window]:
        return self._tokens.closed(self._tokens.name(), "as"), self._expressions.window()

    def _joined(self) -> Table | Join:
        tokens, left = self._tokens, self._table()
        while tokens.key() in ("join", "natural", "inner", "left", "right", "full", "cross"):
            is_natural = bool(tokens.take("natural"))
            kind = tokens.take("inner", "left", "right", "full", "cross").upper() or "INNER"
            tokens.expect("outer join", "join")
            if is_natural or kind == "CROSS":
                left = Join(kind, left, self._table(), is_natural=is_natural)
                continue
            right = self._joined()
            if tokens.expect("on", "using") == "on":
                left = Join(kind, left, right, on=self._expression())
            else:
                left = Join(kind, left, right, using=tokens.enclosed(tokens.name))
        return left

    def _table(self) -> Table | Join:
        tokens = self._tokens
        is_lateral = tokens.take("lateral", "only") == "lateral"
        source: Name | Call | QueryTree
        if not tokens.take("("):
            parts = tokens.dotted()
            source = self._expressions.call(parts) if tokens.key() == "(" else Name(parts)
        elif tokens.key() in QUERY_WORDS:
            source = tokens.closed(self.query())
        else:
            match self._joined():
                case Table(QueryTree() as first, ""):
                    source = tokens.closed(self.query(first))
                case inner:
                    return tokens.closed(inner)
        has_ordinality = isinstance(source, Call) and bool(tokens.take("with ordinality"))
        table = Table(source, self._alias(), self._column_names(), is_lateral, has_ordinality)
        if isinstance(source, Name) and tokens.take("tablesample"):
            tokens.expect("bernoulli (", "system (")
            table = replace(table, sample=tokens.closed(self._expression()))
            if tokens.take("repeatable"):
                raise not_supported(
                    "TABLESAMPLE with REPEATABLE",
                    "for a repeatable sample, filter by a hash, as in md5(id::text) < '1a'",
                )
        return table
