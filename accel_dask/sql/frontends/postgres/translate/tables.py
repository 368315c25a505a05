"""Translates the FROM clause: datasets, catalog tables, subqueries, functions and joins."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

from msgspec.structs import replace

from accel_dask.errors import InvalidQuery, QueryError, UnknownTable
from accel_dask.model.system_tables import SYSTEM_DATABASE, system_table
from accel_dask.sql.compose import Sql, identifier, joined, number
from accel_dask.sql.frontends.constructs import Reference, Series, Unnest
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.catalog.contents import DATABASE, rows_query
from accel_dask.sql.frontends.postgres.catalog.relations import (
    EXPANDING_FUNCTIONS,
    KEYWORDS,
    RELATIONS,
)
from accel_dask.sql.frontends.postgres.settings import searches
from accel_dask.sql.frontends.postgres.syntax.tree import Call, Expression, Join, Name, Table
from accel_dask.sql.frontends.postgres.translate.calls import invoke, operate
from accel_dask.sql.frontends.postgres.translate.casts import coerce, unified
from accel_dask.sql.frontends.postgres.translate.catalog_tables import relation_sql
from accel_dask.sql.frontends.postgres.translate.context import Context
from accel_dask.sql.frontends.postgres.translate.expressions import Expressions, Subqueries
from accel_dask.sql.frontends.postgres.translate.scope import (
    NumberedRows,
    Output,
    Presence,
    Relation,
    Scope,
    Source,
    renamed,
)
from accel_dask.sql.frontends.postgres.translate.system import expands_nothing
from accel_dask.sql.frontends.postgres.translate.values import Value
from accel_dask.sql.frontends.postgres.types import PgType
from accel_dask.sql.tree import CATALOG


class Tables:
    """Translates FROM items. Its methods raise AccelError for invalid, unknown or unsupported
    input.
    """

    def __init__(
        self, context: Context, subquery: Subqueries, marked: Collection[str] = ()
    ) -> None:
        """Create a translator. The items named in `marked` get a `Presence.marker` column."""
        self._marked = marked
        self._context = context
        self._subquery = subquery

    def source(self, items: Sequence[Table | Join], outer: Scope) -> Source:
        found = Source()
        for item in items:
            right = self._item(item, outer, outer.within(found))
            sql = Sql("{}, {}", found.sql, right.sql)
            found = self._combine(found, right, sql) if found.sql else right
        return found

    def _combine(self, left: Source, right: Source, sql: str) -> Source:
        if duplicates := left.tables.keys() & right.tables.keys():
            raise InvalidQuery(f'table name "{min(duplicates)}" specified more than once')
        self._context.spend(len(sql) + len(left.columns))
        return Source(
            sql,
            left.columns + right.columns,
            {**left.tables, **right.tables},
            left.is_empty or right.is_empty,
            left.qualifiable | right.qualifiable,
            presence={**left.presence, **right.presence},
            table_oids={**left.table_oids, **right.table_oids},
        )

    def _item(self, node: Table | Join, outer: Scope, lateral: Scope) -> Source:
        """Translate one item of a FROM clause.

        `outer` is the scope of the enclosing query. `lateral` is the scope for a LATERAL item. It
        also includes the preceding FROM items.
        """
        if isinstance(node, Join):
            return self._join(node, outer, lateral)
        alias = self._context.new_alias()
        match node.source:
            case Name(parts):
                name, found = parts[-1], self._named(parts, alias, outer)
            case Call() as call:
                name, found = call.name, self._function(call, node, alias, lateral)
            case query:
                rows = self._subquery(query, lateral if node.is_lateral else outer)
                sql = Sql("LATERAL ({})" if node.is_lateral else "({})", rows.sql)
                name, found = alias, _derived(sql, alias, rows)
        if node.sample:
            percentage = self._percentage(node.sample)
            sql = Sql("{} TABLESAMPLE bernoulli({} PERCENT)", found.sql, percentage)
            found = replace(found, sql=sql, numbered=None, table_oids={})
        presence = Presence()
        if (node.alias or name) in self._marked:
            # The marker's name is longer than the name of any column.
            marker = "_" * max((len(own) for own, _ in found.columns), default=0) + "_row"
            sql = Sql("(SELECT *, true AS {} FROM {}) AS {}", marker, found.sql, alias)
            found, presence = replace(found, sql=sql), Presence(Reference("{}.{}", alias, marker))
        columns = renamed(found.columns, node.columns)
        self._context.spend(50 * len(columns))
        qualifiable = frozenset() if node.alias else found.qualifiable
        return replace(
            found,
            columns=columns,
            tables={node.alias or name: columns},
            qualifiable=qualifiable,
            presence={node.alias or name: presence},
            table_oids=dict(zip([node.alias or name], found.table_oids.values(), strict=False)),
        )

    def _percentage(self, node: Expression) -> str:
        value = Expressions(self._context, Scope(), self._subquery).value(node)
        text = coerce(self._context, value, types.FLOAT8).known("a sample size")
        if not 0 <= float(text or 0) <= 100:
            raise InvalidQuery("sample percentage must be between 0 and 100")
        return number(f"{float(text or 0):.12f}")

    def _named(self, parts: tuple[str, ...], alias: str, scope: Scope) -> Source:
        context, tenant = self._context, self._context.principal.tenant
        *qualifiers, name = parts[1:] if parts[:-2] == (CATALOG,) else parts
        schema = ".".join(qualifiers)
        if not schema and name in scope.ctes:
            rows = scope.ctes[name]()
            return _derived(rows.sql, alias, rows)
        if (key := f"{schema or 'pg_catalog'}.{name}") in RELATIONS:
            return replace(self._catalog_table(key, alias), qualifiable=frozenset([name]))
        if (system := system_table(tenant, schema, name)) is not None:
            context.reads_catalog = True
            context.system_tables.add(name)
            kinds = {column.name: types.of_engine(column.type) for column in system.columns}
            table = _table(Sql("{}.{}", SYSTEM_DATABASE, identifier(name)), alias, kinds)
            return replace(table, qualifiable=frozenset([name]))
        if schema not in (tenant, "public") and (schema or not searches(context.settings, tenant)):
            raise UnknownTable(
                f'Relation "{".".join(parts)}" does not exist. Datasets are in the schema {tenant}.'
            )
        columns = context.datasets[name] = context.datasets.get(name) or context.columns_of(name)
        kinds = {column.name: types.of_engine(column.type) for column in columns}
        table = _table(Sql("{}.{}", identifier(tenant), identifier(name)), alias, kinds)
        return replace(table, qualifiable=frozenset([name]))

    def _catalog_table(self, key: str, alias: str) -> Source:
        relation = RELATIONS[key]
        table = self._catalog_rows(relation_sql(self._context, key), alias, relation.columns)
        # The OID must be NULL in the rows that an outer join adds. Only those rows have NULL in the
        # first column.
        first = table.columns[0].value.sql
        oid = Value(Sql("CASE WHEN {} IS NOT NULL THEN {} END", first, relation.oid), types.OID)
        return table if relation.is_view else replace(table, table_oids={key: oid})

    def _catalog_rows(self, sql: str | None, alias: str, kinds: Mapping[str, PgType]) -> Source:
        self._context.reads_catalog = True
        table = _table(sql or Sql("({})", rows_query(kinds, ())), alias, kinds)
        return replace(table, is_empty=sql is None)

    def _function(self, call: Call, node: Table, alias: str, scope: Scope) -> Source:
        if call.name == "pg_get_keywords":
            return self._catalog_rows(f"{DATABASE}.pg_get_keywords", alias, KEYWORDS)
        if call.name == "pg_show_all_settings":
            return self._catalog_table("pg_catalog.pg_settings", alias)
        if expands_nothing(call):
            return self._catalog_rows(None, alias, EXPANDING_FUNCTIONS[call.name])
        value = Expressions(self._context, scope, self._subquery).value(call)
        sql = value.sql if call.name == "unnest" else Sql("(SELECT {} AS _1)", value.sql)
        if isinstance(value.sql, Series):
            sql = value.sql.table_function
        elif node.has_ordinality and isinstance(value.sql, Unnest):
            sql = value.sql
        columns = [Output(node.alias or call.name, Value(Reference("{}._1", alias), value.type))]
        if not node.has_ordinality:
            return Source(Sql("{} AS {}(_1)", sql, alias), tuple(columns))
        columns.append(Output("ordinality", Value(Reference("{}._2", alias), types.INT8)))
        return Source(Sql("{} WITH ORDINALITY AS {}(_1, _2)", sql, alias), tuple(columns))

    def _join(self, node: Join, outer: Scope, lateral: Scope) -> Source:
        left = self._item(node.left, outer, lateral)
        right = self._item(node.right, outer, lateral.within(left))
        other = Sql("({})", right.sql) if isinstance(node.right, Join) else right.sql
        both = self._combine(left, right, Sql("{} {} JOIN {}", left.sql, node.kind, other))
        if node.kind == "CROSS":
            return both
        preserved = {"LEFT": [left], "RIGHT": [right], "FULL": [left, right]}.get(node.kind, [both])
        for side in {"LEFT": [right], "RIGHT": [left], "FULL": [both]}.get(node.kind, []):
            for presence in side.presence.values():
                presence.is_optional = True
        columns, condition = both.columns, "false"
        if node.on is None:
            columns, condition = self._using(node, left, right)
        else:
            with suppress(*(QueryError,) * both.is_empty):
                written = Expressions(self._context, outer.within(both), self._subquery).condition(
                    node.on
                )
                condition = "false" if both.is_empty else written
        is_empty = all(side.is_empty for side in preserved)
        sql = Sql("{} ON {}", both.sql, condition)
        return replace(both, sql=sql, columns=columns, is_empty=is_empty)

    def _using(self, node: Join, left: Source, right: Source) -> tuple[tuple[Output, ...], str]:
        """Return the columns and the condition of a USING or NATURAL join.

        The shared columns come first in PostgreSQL, but not in DuckDB.
        """
        on_right = {name for name, _ in right.columns}
        names = node.using or tuple(name for name, _ in left.columns if name in on_right)
        shared, conditions = [], []
        for name in names:
            self._context.spend(len(left.columns) + len(right.columns))
            pair = [Scope(side).column([name]) for side in (left, right)]
            conditions.append(operate(self._context, "=", pair).sql)
            either = invoke(self._context, "coalesce", pair)
            shared.append(
                Output(
                    name,
                    either
                    if node.kind == "FULL"
                    else unified(self._context, pair)[node.kind == "RIGHT"].opaque,
                )
            )
        rest = (column for column in left.columns + right.columns if column.name not in names)
        return (*shared, *rest), joined(" AND ", conditions) or "true"


def _derived(sql: str, alias: str, rows: Relation) -> Source:
    source = Source(Sql("{} AS {}", sql, alias), rows.seen_as(alias), is_empty=rows.is_empty)
    if not rows.is_sorted:
        return source
    numbered = Sql("(SELECT *, row_number() OVER () AS _0 FROM {}) AS {}", sql, alias)
    return replace(source, numbered=NumberedRows(numbered, Reference("{}._0", alias)))


def _table(sql: str, alias: str, kinds: Mapping[str, PgType]) -> Source:
    columns = (
        Output(name, Value(Reference("{}.{}", alias, identifier(name)), kind))
        for name, kind in kinds.items()
    )
    return Source(Sql("{} AS {}", sql, alias), tuple(columns))
