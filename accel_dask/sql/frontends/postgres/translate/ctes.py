"""Translates a WITH clause, and determines which of its queries can refer to which others."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from accel_dask.sql.compose import Sql, listed
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.sqlstate import State, not_supported
from accel_dask.sql.frontends.postgres.syntax.tree import QueryTree, SetOperation, Table
from accel_dask.sql.frontends.postgres.translate.context import Context
from accel_dask.sql.frontends.postgres.translate.expressions import Subqueries
from accel_dask.sql.frontends.postgres.translate.scope import Relation, Scope, renamed


class WithClause:
    """The common table expressions (CTEs) of one query.

    Without RECURSIVE, a CTE can refer to the CTEs before it. With RECURSIVE, it can refer to all of
    them, including itself. DuckDB allows references only to earlier CTEs. The translation therefore
    reorders the CTEs, so that each is defined before it is used.
    """

    def __init__(self, context: Context, subquery: Subqueries) -> None:
        self._context = context
        self._subquery = subquery
        self._scopes: dict[str, Scope] = {}
        self._aliases: dict[str, str] = {}
        self._relations: dict[str, Relation] = {}
        self._recursive: dict[str, Relation] = {}
        """The columns with which each recursive CTE reads itself."""
        self._unfinished: list[str] = []
        self._written: list[str] = []
        self._has_recursion = False

    def translate(self, query: QueryTree, outer: Scope) -> tuple[str, Scope]:
        """Translate the WITH clause. Return its DuckDB SQL and the scope for the query's body.

        Raises:
            QueryError: If a name is repeated, or a CTE is invalid or not supported.
        """
        scope = outer
        for cte in query.ctes:
            if cte.alias in self._scopes:
                raise State.DUPLICATE_ALIAS.error(
                    f'WITH query name "{cte.alias}" specified more than once'
                )
            self._scopes[cte.alias], self._aliases[cte.alias] = scope, self._context.new_alias()
            scope = replace(scope, ctes={**scope.ctes, cte.alias: partial(self._resolve, cte)})
        if query.is_recursive:
            self._scopes = dict.fromkeys(self._scopes, scope)
        for cte in query.ctes:
            self._resolve(cte)
        keyword = "WITH RECURSIVE" if self._has_recursion else "WITH"
        return Sql("{} {} ", keyword, listed(self._written)) if self._written else "", scope

    def _resolve(self, cte: Table) -> Relation:
        name = cte.alias
        assert isinstance(cte.source, QueryTree)
        if name in self._unfinished:
            return self._self_reference(cte, cte.source)
        if name not in self._relations:
            self._unfinished.append(name)
            try:
                rows = self._rows(name, cte.source)
            finally:
                self._unfinished.pop()
            self._written.append(Sql("{} AS ({})", self._aliases[name], rows.sql))
            self._relations[name] = self._named(cte, rows)
        return self._relations[name]

    def _rows(self, name: str, query: QueryTree) -> Relation:
        """Translate the query of a CTE.

        In a recursive CTE, the recursive term can give a column more decimal places than the first
        term does. The query is then translated again with the wider column. If the column gains
        places again, it would grow in every iteration, so the query is rejected.
        """
        for _ in range(2):
            rows = self._subquery(query, self._scopes[name])
            assumed = self._recursive.get(name)
            if assumed is None or _engine_types(assumed) == _engine_types(rows):
                return rows
            self._recursive[name] = rows
        raise not_supported(
            "a numeric value whose number of decimal places grows with each iteration of the "
            f'recursive query "{name}"',
            "round the value, as in round(x * 1.05, 2), or cast it to double precision",
        )

    def _self_reference(self, cte: Table, query: QueryTree) -> Relation:
        """Return the relation that a recursive CTE reads when it refers to itself.

        The column types are taken from the CTE's non-recursive term. `_rows` can widen them later.
        """
        name, body = cte.alias, query.body
        if self._unfinished[-1] != name:
            raise not_supported(
                f'mutual recursion between "{name}" and "{self._unfinished[-1]}"',
                "these WITH queries refer to each other. If one of the references is meant for a "
                "table of the same name, rename the WITH query that hides the table",
            )
        is_in_first_term = self._unfinished.count(name) > 1
        if is_in_first_term or not (isinstance(body, SetOperation) and "UNION" in body.operator):
            raise State.INVALID_RECURSION.error(
                f'recursive query "{name}" does not have the form non-recursive-term UNION [ALL] '
                "recursive-term"
            )
        if query.ctes:
            raise not_supported(
                f'WITH inside the recursive query "{name}"',
                "move the inner WITH queries to the outer WITH clause",
            )
        self._has_recursion = True
        if name not in self._recursive:
            self._unfinished.append(name)
            try:
                self._recursive[name] = self._subquery(body.left, self._scopes[name])
            finally:
                self._unfinished.pop()
        return self._named(cte, self._recursive[name])

    def _named(self, cte: Table, rows: Relation) -> Relation:
        outputs = renamed(rows.outputs, cte.columns)
        return replace(rows, sql=self._aliases[cte.alias], outputs=outputs)


def _engine_types(rows: Relation) -> list[str]:
    return [types.widened(value.type).engine for _, value in rows.outputs]
