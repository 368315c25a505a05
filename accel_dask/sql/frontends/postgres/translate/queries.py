"""Translates complete queries, including WITH, set operations, VALUES and LIMIT."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, assert_never

from msgspec import Struct
from msgspec.structs import replace

from accel_dask.errors import InvalidQuery
from accel_dask.sql.compose import Sql, concatenated, listed
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.sqlstate import State, not_supported
from accel_dask.sql.frontends.postgres.syntax.tree import (
    Call,
    Expression,
    Name,
    Operation,
    QueryTree,
    Select,
    SetOperation,
    SortKey,
    Table,
    Target,
    Values,
)
from accel_dask.sql.frontends.postgres.translate.casts import convert, unified
from accel_dask.sql.frontends.postgres.translate.context import Context
from accel_dask.sql.frontends.postgres.translate.ctes import WithClause
from accel_dask.sql.frontends.postgres.translate.documents import sortable
from accel_dask.sql.frontends.postgres.translate.expressions import Expressions, sort_key
from accel_dask.sql.frontends.postgres.translate.scope import (
    MAX_COLUMNS,
    Output,
    Relation,
    Scope,
    select_list,
)
from accel_dask.sql.frontends.postgres.translate.selects import (
    SelectWriter,
    has_grouping_sets,
    output_position,
)
from accel_dask.sql.frontends.postgres.translate.system import NAMED_BY, name_of_oid
from accel_dask.sql.frontends.postgres.translate.tables import Tables
from accel_dask.sql.frontends.postgres.translate.values import (
    Value,
    null,
    sql_list,
    with_untyped_nulls,
)
from accel_dask.sql.frontends.postgres.types import Field

SESSION_FUNCTIONS: Final = {
    "set_config": (types.TEXT, (types.TEXT, types.TEXT, types.BOOL)),
    "pg_cancel_backend": (types.BOOL, (types.INT4,)),
    "pg_terminate_backend": (types.BOOL, (types.INT4,)),
}
"""The result and parameter types of each function that affects a session."""


class Translation(Struct, frozen=True):
    """A translated query: its DuckDB SQL, and the PostgreSQL names and types of its columns."""

    sql: str
    columns: tuple[Field, ...]
    reads_catalog: bool
    system_tables: tuple[str, ...]
    row: tuple[str | None, ...] | None
    """The query's result, if it is known without running the query. Such a result is a single row
    of constants. An example is `SELECT 1`, which drivers send to test a connection.
    """


def translate(query: QueryTree, context: Context) -> Translation:
    """Translate a query to DuckDB's SQL.

    Raises:
        AccelError: If the query is invalid or unsupported, or names an unknown object.
        RecursionError: If the query is nested too deeply.
    """
    rows = _Queries(context).relation(query, Scope())
    sql, values = rows.sql, [value for _, value in rows.outputs]
    if any(value.type.name in NAMED_BY for value in values):
        alias = context.new_alias()
        values = [
            name_of_oid(context, value) if value.type.name in NAMED_BY else value
            for _, value in rows.seen_as(alias)
        ]
        numbered = Sql("SELECT *, row_number() OVER () AS _0 FROM ({})", sql)
        sql = Sql("SELECT {} FROM ({}) AS {} ORDER BY _0", select_list(values), numbered, alias)
    if context.reads_catalog and context.datasets:
        raise not_supported(
            "a query that reads both the system catalog and a dataset",
            "use two separate statements",
        )
    is_row = rows.is_bare and all(
        value.is_constant and (value.type.category in "SB" or value.type in types.INTEGERS)
        for value in values
    )
    columns = tuple(
        Field(name, value.type) for (name, _), value in zip(rows.outputs, values, strict=True)
    )
    return Translation(
        sql,
        columns,
        context.reads_catalog,
        tuple(sorted(context.system_tables)),
        tuple(value.text for value in values) if is_row else None,
    )


def session_function(query: QueryTree) -> tuple[Call, Field] | None:
    """Recognize a query that only calls a session function, such as `SELECT set_config(...)`.

    Return the call and its result column. Return None for any other query.
    """
    match query.body:
        case Select((Target(Call(name) as call, alias),) as targets, tables, where=where) if (
            name in SESSION_FUNCTIONS and query == QueryTree(Select(targets, tables, where=where))
        ):
            column = Field(alias or name, SESSION_FUNCTIONS[name][0])
        case _:
            return None
    match call.arguments, tables, where:
        case _, (), None if len(call.arguments) == len(SESSION_FUNCTIONS[name][1]):
            return call, column
        case (Name(("pid",)),), (Table(Name(("pg_stat_activity",))),), Operation(
            "=", (Name(("pid",)), process)
        ):
            return Call(name, (process,)), column  # the form in which Superset cancels a query
        case (Name(("name",)), value, is_local), (Table(Name((*_, "pg_settings"))),), Operation(
            "=", (Name(("name",)), key)
        ):
            return Call(name, (key, value, is_local)), column  # the form that pg_dump uses
        case _:
            return None


def constant_arguments(call: Call, context: Context) -> tuple[str | None, ...]:
    """Evaluate the constant arguments of a session function such as `set_config`.

    The values are returned in PostgreSQL's text format.
    """
    expressions = Expressions(context, Scope(), _Queries(context).relation)
    pairs = zip(call.arguments, SESSION_FUNCTIONS[call.name][1], strict=False)
    return tuple(
        convert(context, expressions.value(node), kind).known("an argument of this function")
        for node, kind in pairs
    )


class _Queries:
    def __init__(self, context: Context) -> None:
        self._context = context

    def relation(self, query: QueryTree, scope: Scope, *, keeps_unknown: bool = False) -> Relation:
        head, scope = WithClause(self._context, self.relation).translate(query, scope)
        match query.body:
            case Select() as node:
                rows = self._select(node, query.order, scope, keeps_unknown=keeps_unknown)
            case Values(cells):
                rows = self._ordered(self._values(cells, scope), query.order)
            case SetOperation(operator, left, right):
                sides = [self.relation(side, scope, keeps_unknown=True) for side in (left, right)]
                rows = self._ordered(
                    self._combined(operator, sides, _continues_chain(left, operator)), query.order
                )
            case other:
                assert_never(other)
        parts = [head, rows.sql] if head else [rows.sql]
        for keyword, count in ("LIMIT", query.limit), ("OFFSET", query.offset):
            if count is not None:
                value = convert(self._context, self._expressions(scope).value(count), types.INT8)
                parts += () if value == null(types.INT8) else (f" {keyword} ", value.bare.sql)
        sql = concatenated(*parts) if parts[1:] else rows.sql
        self._context.spend(len(sql))
        is_sorted, is_bare = rows.is_sorted or bool(query.order), rows.is_bare and not parts[1:]
        return replace(rows, sql=sql, is_sorted=is_sorted, is_bare=is_bare)

    def _select(
        self,
        node: Select,
        order: Sequence[SortKey],
        scope: Scope,
        *,
        keeps_unknown: bool,
        marked: Sequence[str] = (),
    ) -> Relation:
        source = Tables(self._context, self.relation, marked).source(node.tables, scope)

        def new_writer(*, is_opaque: bool, dependent: frozenset[str] = frozenset()) -> SelectWriter:
            inner = replace(scope.within(source), windows=dict(node.windows))
            expressions = Expressions(
                self._context,
                inner,
                self.relation,
                is_grouped=bool(node.groups),
                is_opaque=is_opaque,
                dependent=dependent,
            )
            return SelectWriter(self._context, node, expressions)

        # With grouping sets, DuckDB replaces a key by NULL in the subtotal rows. It finds the key
        # in an expression only if the SQL is exactly the same as in GROUP BY.
        writer = new_writer(is_opaque=has_grouping_sets(node))
        rows = writer.relation(order, keeps_unknown=keeps_unknown)
        needed = [name for name, one in source.presence.items() if one.is_used and one.is_optional]
        if needed and not marked:
            return self._select(node, order, scope, keeps_unknown=keeps_unknown, marked=needed)
        dependent = writer.dependent_columns()
        if writer.needs_opaque_values or dependent:
            writer = new_writer(is_opaque=writer.needs_opaque_values, dependent=dependent)
            return writer.relation(order, keeps_unknown=keeps_unknown)
        return rows

    def _expressions(self, scope: Scope) -> Expressions:
        return Expressions(self._context, scope, self.relation)

    def _values(self, cells: Sequence[Sequence[Expression]], scope: Scope) -> Relation:
        value, alias = self._expressions(scope).value, self._context.new_alias()
        rows = self._aligned([[value(cell) for cell in row] for row in cells])
        outputs = tuple(
            Output(f"column{at}", Value(f"_{at}", cell.type)) for at, cell in enumerate(rows[0], 1)
        )
        written = listed(Sql("({})", sql_list(row)) for row in rows)
        names = sql_list(cell for _, cell in outputs)
        return Relation(Sql("SELECT * FROM (VALUES {}) AS {}({})", written, alias, names), outputs)

    def _aligned(self, rows: Sequence[Sequence[Value]]) -> list[tuple[Value, ...]]:
        if len(set(map(len, rows))) > 1 or len(rows[0]) > MAX_COLUMNS:
            raise State.SYNTAX_ERROR.error(
                "All rows of a VALUES list or set operation must have the same number of "
                f"columns, and no row can have more than {MAX_COLUMNS} columns."
            )
        columns = [
            with_untyped_nulls(unified(self._context, column)) for column in zip(*rows, strict=True)
        ]
        return list(zip(*columns, strict=True))

    def _combined(self, operator: str, sides: Sequence[Relation], is_chain: bool) -> Relation:
        alias = self._context.new_alias()
        given = [
            [
                own if own.type == types.UNKNOWN else seen
                for (_, own), (_, seen) in zip(side.outputs, side.seen_as(alias), strict=True)
            ]
            for side in sides
        ]
        converted = self._aligned(given)
        if operator != "UNION ALL":
            converted[0] = tuple(map(sortable, converted[0]))
        left, right = (
            side.sql
            if sql_list(before) == sql_list(after)
            else side.projected(select_list(after), alias)
            for side, before, after in zip(sides, given, converted, strict=True)
        )
        outputs = tuple(
            Output(name, Value(f"_{at + 1}", converted[0][at].type))
            for at, (name, _) in enumerate(sides[0].outputs)
        )
        return Relation(
            Sql("{} {} ({})" if is_chain else "({}) {} ({})", left, operator, right),
            outputs,
            all(side.is_empty for side in sides),
        )

    def _ordered(self, rows: Relation, order: Sequence[SortKey]) -> Relation:
        self._context.spend(len(order) * len(rows.outputs))
        positions = [output_position(key.value, rows.outputs) for key in order]
        if not all(positions):
            raise InvalidQuery(
                "ORDER BY on a set operation or VALUES accepts only output column names and "
                "positions."
            )
        for at in positions:
            sortable(rows.outputs[at - 1].value)
        keys = listed(map(sort_key, map(str, positions), order, strict=True))
        return replace(rows, sql=Sql("{} ORDER BY {}", rows.sql, keys)) if order else rows


def _continues_chain(left: QueryTree, operator: str) -> bool:
    """Return whether `left` is itself a set operation with the given `operator`.

    If so, the operations form a chain such as `a UNION b UNION c`. A chain is written without
    parentheses, to stay within the planner's limit on nesting.
    """
    return (
        isinstance(left.body, SetOperation)
        and left.body.operator == operator
        and left == QueryTree(left.body)
    )
