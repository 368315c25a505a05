"""Translates queries. All names are resolved here, so DuckDB receives only unambiguous names."""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import Final, NamedTuple

from msgspec.structs import replace
from sqlglot import exp

from accel_dask.errors import InvalidQuery, TextLimit
from accel_dask.model.names import folded
from accel_dask.sql import types as duckdb_types
from accel_dask.sql.compose import Sql, concatenated, joined, listed, walk
from accel_dask.sql.frontends.constructs import Aggregate, Over
from accel_dask.sql.frontends.mysql import clauses, collations
from accel_dask.sql.frontends.mysql.calls import compare
from accel_dask.sql.frontends.mysql.coercions import MOMENT, as_number, as_shown, as_text, unified
from accel_dask.sql.frontends.mysql.expressions import translate_expression
from accel_dask.sql.frontends.mysql.groups import Groups
from accel_dask.sql.frontends.mysql.parse import only, refused
from accel_dask.sql.frontends.mysql.rounding import (
    Use,
    accepts_conditions,
    has_aggregate,
    keeps_places,
    reads_one_row,
    rounding_of,
)
from accel_dask.sql.frontends.mysql.scope import Context, Named, Output, Relation, Scope, Subqueries
from accel_dask.sql.frontends.mysql.values import (
    INTEGER,
    MOMENTS,
    NUMBERS,
    TEXT,
    Collation,
    Kind,
    Type,
    Value,
    clause,
    decimal,
    failure,
    literal,
)
from accel_dask.sql.lexer.fingerprint import LiteralValue

_BUDGET: Final = 4 << 20
"""The maximum amount of work for one translation. Each generated character and each name comparison
counts as one unit.

Some translation rules repeat their operands. Without a limit, the SQL for a short query could grow
exponentially.
"""
_MAX_EXPRESSION: Final = 128 << 10
_MAX_RECURSION: Final = 1000
"""The maximum number of iterations of a recursive CTE, as in MySQL's default configuration."""
_MODIFIERS: Final = ("with_", "order", "limit", "offset")
_CLAUSES: Final = (
    "expressions",
    "distinct",
    "from_",
    "joins",
    "where",
    "group",
    "having",
    "windows",
)


def translate(tree: exp.Expr, context: Context) -> Relation:
    """Translate the query `tree` to DuckDB's SQL.

    Raises:
        UnsupportedQuery: If a construct has no translation with the same meaning.
        InvalidQuery, UnknownTable: If the query is also invalid in MySQL.
        TextLimit: If the query is too large or nested too deeply.
    """
    return QueryTranslator(context).statement(tree)


class _From(NamedTuple):
    """A translated FROM clause. `columns` and `visible` have the same meaning as in `Scope`."""

    sql: str
    columns: Sequence[Named]
    visible: Sequence[Named]


class QueryTranslator:
    def __init__(self, context: Context) -> None:
        self.context = context
        self.literals: Mapping[int, LiteralValue] = {}
        self._numbers = itertools.count(1)
        self._spent = 0
        self._operand_collation = Collation.DEFAULT
        """The strongest collation among the translated operands of the current expression."""

    @cached_property
    def session_collation(self) -> Collation:
        is_binary = collations.is_binary(self.context.variable("collation_connection"))
        return Collation.DEFAULT if is_binary else Collation.IGNORES_CASE

    def statement(self, tree: exp.Expr) -> Relation:
        try:
            return self.query(tree, Scope(translator=self), Use.STORED)
        except RecursionError as error:
            raise TextLimit(
                "The SQL text is nested too deeply. Use fewer levels of parentheses and subqueries."
            ) from error

    def spend(self, amount: int) -> None:
        self.context.check()
        self._spent += amount
        if self._spent > _BUDGET:
            raise TextLimit("The query is too large to translate. Use fewer nested expressions.")

    def value(self, node: exp.Expr, scope: Scope) -> Value:
        if scope.groups and reads_one_row(node):
            before = len(scope.usage.references)
            value = self.value(node, replace(scope, groups=None))
            if all(column.table for column in scope.usage.references[before:]):  # no aliases
                value = scope.groups.per_group(value)
                self.spend(len(value.sql))
                return value
        counts = scope.reference_counts() if scope.rounding.stores_operands else None
        value = self._collated(node, scope)
        if value.kind in MOMENTS and isinstance(node, exp.Func):
            value = replace(value, is_function_result=True)
        if scope.parses_formatted_dates:
            value = replace(value, formatted=None)
        if counts and as_shown(value) != value and any(scope.referenced_since(counts)):
            self.spend(sum(1 for _ in (node.parent or node).walk()))
            value = as_shown(value) if scope.rounding.stores(node) else value
        self.spend(len(value.sql) if len(value.sql) <= _MAX_EXPRESSION else _BUDGET + 1)
        if value.random_calls > 1 and value.random_calls > clauses.count_calls(node, "RAND"):
            raise refused(
                "RAND() in this expression, because the translated query would draw several "
                "random values instead of one",
                "compute the random value in a subquery",
            )
        return value

    def _collated(self, node: exp.Expr, scope: Scope) -> Value:
        """Translate `node`. A string inherits the strongest collation of its operands."""
        siblings, self._operand_collation = self._operand_collation, Collation.DEFAULT
        try:
            value = translate_expression(node, scope)
            inherited = self._operand_collation
        finally:
            self._operand_collation = siblings
        if value.kind is not Kind.TEXT:
            return value
        if not isinstance(node, exp.Collate | exp.Column | exp.Subquery):
            value = replace(
                value, collation=max(value.collation, inherited, self.session_collation)
            )
        if collations.passes_collation(node):
            self._operand_collation = max(siblings, value.collation)
        return value

    def query(self, node: exp.Expr, outer: Scope, use: Use) -> Relation:
        ctes, scope = self._with(node, Scope(translator=self, outer=outer, ctes=outer.ctes))
        if isinstance(node, exp.Select):
            rows = self._select(node, scope, use)
        elif isinstance(node, exp.SetOperation):
            rows = self._modified(self._set_operation(node, scope), node, scope)
        elif isinstance(node, exp.Subquery):
            only(node, "this", "alias", *_MODIFIERS)
            use = Use.STORED if use is Use.TABLE and node.args.get("limit") else use
            rows = self._modified(self.query(node.this, scope, use), node, scope)
        else:
            raise refused(f"{node.key.upper()} where a query is expected", "use a SELECT")
        self.spend(len(rows.sql))
        return replace(rows, sql=Sql("WITH {} {}", listed(ctes), rows.sql)) if ctes else rows

    def _with(self, node: exp.Expr, scope: Scope) -> tuple[list[str], Scope]:
        with_, parts = node.args.get("with_"), list[str]()
        if with_ is None:
            return [], scope
        only(with_, "expressions", "recursive")
        names: set[str] = set()
        for cte in with_.expressions:
            only(cte, "this", "alias")
            if folded(cte.alias) in names:
                raise InvalidQuery(
                    f"The name {cte.alias[:64]!r} is specified more than once in WITH."
                )
            names.add(folded(cte.alias))
            if with_.args.get("recursive") and _references(cte.this, cte.alias):
                rows = self._recursive(cte, scope)
            else:
                rows = _renamed(self.query(cte.this, scope, Use.TABLE), cte)
            name = f"w{next(self._numbers)}"
            parts.append(Sql("{} AS ({})", name, rows.sql))
            scope = replace(
                scope, ctes={**scope.ctes, folded(cte.alias): Relation(name, rows.columns)}
            )
        return parts, scope

    def _recursive(self, cte: exp.Expr, scope: Scope) -> Relation:
        """Translate a CTE that refers to itself. Its first SELECT determines the column types."""
        union, name = cte.this.unnest(), f"w{next(self._numbers)}"
        step, table = _recursive_step(union, cte.alias)
        first = _renamed(self.query(union.this, scope, Use.STORED), cte)
        start = self._aliased(Sql("({})", first.sql), first, "")
        initial = [
            column._replace(value=_widened(column.value, constant))
            for column, constant in zip(
                start.columns, first.constants or itertools.repeat(None), strict=False
            )
        ]
        anchor = _projected([*initial, Named("", clauses.DEPTH, literal(0))], " FROM ", start.sql)
        ctes = {**scope.ctes, folded(cte.alias): Relation(name, anchor.columns)}
        inner = Scope(translator=self, outer=scope.outer, ctes=ctes)
        rows = self._select(step, inner, Use.STORED, (table.alias_or_name, clauses.DEPTH))
        if len(rows.columns) != len(anchor.columns):
            raise InvalidQuery("The queries combined by UNION have different numbers of columns.")
        source = self._aliased(Sql("({})", rows.sql), rows, "")
        *values, depth = (column.value for column in source.columns)
        following = [_assigned(value, to.value) for value, to in zip(values, initial, strict=True)]
        error = failure(
            f"the recursive CTE exceeds {_MAX_RECURSION} iterations; end it with a WHERE condition"
        )
        # UNION DISTINCT ends a cycle only if a repeated row also has the same depth.
        is_distinct = bool(union.args.get("distinct"))
        next_depth = depth if is_distinct else INTEGER.value("({} + 1)", depth)
        repeated = _projected(
            [Named("", "", value) for value in (*following, next_depth)],
            clause("FROM", source.sql),
            Sql(" WHERE CASE WHEN {} < {} THEN TRUE ELSE {} END", depth, _MAX_RECURSION, error),
        )
        result = self._aliased(name, Relation(name, anchor.columns[:-1]), "")
        final = (
            _grouped(result.columns, result.sql)
            if is_distinct
            else _projected(result.columns, " FROM ", result.sql)
        )
        body = Sql("{} UNION {}{}", anchor.sql, "" if is_distinct else "ALL ", repeated.sql)
        return replace(final, sql=Sql("WITH RECURSIVE {} AS ({}) {}", name, body, final.sql))

    def _select(
        self, node: exp.Expr, scope: Scope, use: Use, extra: tuple[str, str] | None = None
    ) -> Relation:
        """Translate a SELECT.

        `extra` is a `(table, column)` pair that names a column to add to the select list.
        """
        # Modifiers such as SQL_BIG_RESULT are only hints.
        only(node, *_CLAUSES, *_MODIFIERS, "operation_modifiers")
        source = self._from(node, scope)
        windows = {window.name.lower(): window for window in node.args.get("windows") or ()}
        scope = replace(scope, columns=source.columns, visible=source.visible, windows=windows)
        where = node.args.get("where")
        tests = clauses.conditions(where.this, scope) if where else []
        scope = replace(scope, allows_aggregates=True, rounding=rounding_of(node))
        exact = clauses.selected(node, scope)
        keys = clauses.group_keys(node, replace(scope, aliases=_rounded(exact)))
        if any(key.formatted for key in keys) and clauses.count_calls(node, "STR_TO_DATE"):
            scope = replace(scope, parses_formatted_dates=True)
            exact = clauses.selected(node, scope)
            keys = clauses.group_keys(node, replace(scope, aliases=_rounded(exact)))
        if unrounded := clauses.unrounded_keys(node, scope, keys):
            exact = clauses.selected(node, replace(scope, keys=unrounded))
            scope = replace(scope, keys={sql: as_shown(key) for sql, key in unrounded.items()})
        if keys or scope.usage.has_aggregates:
            is_rollup = bool(keys and node.args["group"].args.get("rollup"))
            columns = (column.value for column in scope.columns)
            groups = Groups(keys, columns, unrounded, is_rollup=is_rollup)
            exact = clauses.selected(node, replace(scope, groups=groups, keys=unrounded), exact)
            scope = replace(scope, groups=groups)
        scope = replace(scope, aliases=_rounded(exact))
        group_by, having, totals = clauses.grouping(node, scope, keys, exact)
        order = clauses.sort_keys(node, scope)
        if row_order := clauses.order_before_windows(node, scope, order):
            exact = clauses.selected(node, replace(scope, aliases=(), row_order=row_order))
            if any(row_order in walk(column.value.sql) for column in exact):
                # Rows that tie must be returned in the order in which the windows saw them.
                order = [
                    (INTEGER.value("row_number(){}", Over(" OVER (ORDER BY {})", row_order)), "ASC")
                ]
        if not (group_by or scope.usage.has_aggregates):  # HAVING acts as WHERE
            tests, having = [*tests, *having], []
        rest = [
            clause("FROM", source.sql),
            clause("WHERE", joined(" AND ", tests)),
            clause("GROUP BY", group_by),
            clause("HAVING", joined(" AND ", having)),
            clause("ORDER BY", totals),
        ]
        limit = clauses.limit(node, scope)
        outputs = _exported(node, exact, use, has_tables=bool(source.sql))
        if extra:
            outputs.append(Named("", "", scope.lookup(*extra)))
        if distinct := node.args.get("distinct"):
            only(distinct)
            if _has_spellings([output.value for output in outputs]):
                return self._distinct(outputs, rest, order, limit)
        rest.append(clause("ORDER BY", clauses.ordering(order, scope.aliases)))
        rows = _projected(outputs, *rest, limit, is_distinct=bool(distinct))
        is_one_row = not any(rest) and limit in {"", " LIMIT 1"}
        if is_one_row and all(output.value.is_constant for output in outputs):
            return replace(rows, constants=tuple(output.value.constant for output in outputs))
        return rows

    def _distinct(
        self, outputs: list[Named], rest: list[str], order: Sequence[tuple[Value, str]], limit: str
    ) -> Relation:
        """Translate a SELECT DISTINCT that compares strings without regard to case.

        A case-sensitive DISTINCT runs first, so that fewer rows need a sort key.
        """
        selected = [output.value for output in outputs]
        hidden = [Named("", "", key) for key, _ in order if key not in selected]
        rows = _projected([*outputs, *hidden], *rest, is_distinct=True)
        source = self._aliased(Sql("({})", rows.sql), rows, "")
        values = [*selected, *(column.value for column in hidden)]
        keys = []
        for key, how in order:
            value = source.columns[values.index(key)].value
            keys.append((replace(value, sql=Aggregate("min({})", value)), how))
        suffix = clause("ORDER BY", clauses.ordering(keys, ())) + limit
        return _grouped(source.columns[: len(outputs)], source.sql, suffix)

    def _set_operation(self, node: exp.Expr, scope: Scope) -> Relation:
        """Translate a UNION, INTERSECT or EXCEPT.

        Each SELECT is cast directly to the final result's types, even if the set operations are
        nested.
        """
        operands = [self.query(operand, scope, Use.VALUES) for operand in _operands(node)]
        if len({len(rows.columns) for rows in operands}) > 1:
            raise InvalidQuery(
                f"The queries combined by {node.key.upper()} have different numbers of columns."
            )
        sources = [self._aliased(Sql("({})", rows.sql), rows, "") for rows in operands]
        common = [
            _stored([column.value for column in columns])
            for columns in zip(*(source.columns for source in sources), strict=True)
        ]
        parts: list[str] = []
        for index, (rows, source) in enumerate(zip(operands, sources, strict=True)):
            values = [converted[index] for converted, _ in common]
            if values == [column.value for column in source.columns]:
                parts.append(Sql("({})", rows.sql))
            else:
                outputs = [Named("", "", value) for value in values]
                parts.append(_projected(outputs, " FROM ", source.sql).sql)
        columns = tuple(
            Output(
                column.name,
                column.engine_name,
                kind,
                collation=collations.strongest(source.columns[n].value for source in sources)
                if kind.kind is Kind.TEXT
                else Collation.DEFAULT,
            )
            for n, (column, (_, kind)) in enumerate(zip(operands[0].columns, common, strict=True))
        )
        return Relation(self._combined(node, iter(parts), columns), columns)

    def _combined(self, node: exp.Expr, parts: Iterator[str], columns: tuple[Output, ...]) -> str:
        """Return the SQL for the nested set operations in `node`.

        `parts` yields the translated SQL of each operand, from left to right.
        """
        sides = []
        for side in node.this, node.expression:
            nested = _nested_operation(side)
            sql = self._combined(nested, parts, columns) if nested else next(parts)
            is_chain = side is node.this and type(side) is type(
                node
            )  # a chain needs no parentheses
            sides.append(Sql("({})", sql) if nested and not is_chain else sql)
        is_distinct, is_union = node.args.get("distinct"), isinstance(node, exp.Union)
        sql = joined(f" {node.key.upper()}{'' if is_distinct else ' ALL'} ", sides)
        if not _has_spellings([column.value("") for column in columns]):
            return sql
        if is_union:
            parent = node.parent
            is_repeated = isinstance(parent, exp.Union) and parent.args.get("distinct")
            if not is_distinct or is_repeated:
                return sql
            source = self._aliased(Sql("({})", sql), Relation("", columns), "")
            return Sql("({})", _grouped(source.columns, source.sql).sql)
        if not is_distinct:
            raise refused(
                f"{node.key.upper()} ALL of strings with a case-insensitive collation",
                "omit ALL, or add COLLATE utf8mb4_bin to the strings",
            )
        names = listed(column.engine_name for column in columns)
        select = "SELECT {}, {} AS side FROM ({}) AS s"
        sql = joined(" UNION ALL ", (Sql(select, names, *pair) for pair in enumerate(sides)))
        source = self._aliased(Sql("({})", sql), Relation("", columns), "")
        test = "max(side) = 0" if isinstance(node, exp.Except) else "min(side) < max(side)"
        rows = _grouped(source.columns, source.sql, f" HAVING {test}", " FILTER (WHERE side = 0)")
        return Sql("({})", rows.sql)

    def _modified(self, rows: Relation, node: exp.Expr, scope: Scope) -> Relation:
        """Apply the ORDER BY and LIMIT that follow a set operation or a parenthesized query."""
        if not any(node.args.get(name) for name in _MODIFIERS):
            return rows
        source = self._aliased(Sql("({})", rows.sql), rows, "")
        scope = replace(scope, aliases=source.columns)
        order = clause("ORDER BY", clauses.ordering(clauses.sort_keys(node, scope), scope.aliases))
        return _projected(source.columns, " FROM ", source.sql, order, clauses.limit(node, scope))

    def _from(self, node: exp.Expr, scope: Scope) -> _From:
        first, joins = node.args.get("from_"), node.args.get("joins") or ()
        if first is None or _is_dual(first.this):
            if joins:
                raise InvalidQuery("Syntax error: JOIN must follow a table.")
            return _From("", (), ())
        groups = [self._table(first.this, scope)]  # a comma has lower precedence than JOIN
        for join in joins:
            if not _is_comma(join):
                groups[-1] = self._join(groups[-1], join, scope)
            else:
                groups.append(self._table(join.this, scope))
        return _From(
            joined(", ", (group.sql for group in groups)),
            [column for group in groups for column in group.columns],
            [column for group in groups for column in group.visible],
        )

    def _table(self, node: exp.Expr, scope: Scope) -> _From:
        if isinstance(node, exp.Table) and isinstance(node.this, exp.Identifier):
            only(node, "this", "db", "alias", "joins", "hints")
            cte = None if node.db else scope.ctes.get(folded(node.name))
            rows = _renamed(cte or self.context.table(node.db, node.name), node)
            source = self._aliased(rows.sql, rows, node.alias_or_name)
        elif isinstance(node, exp.Subquery):
            only(node, "this", "alias", "joins")
            if node.alias:
                rows = _renamed(self.query(node.this, scope, Use.TABLE), node)
                source = self._aliased(Sql("({})", rows.sql), rows, node.alias)
            else:
                source = self._table(node.this, scope)
        else:
            raise refused(
                f"this {node.key.upper()} in FROM", "use a table name or (SELECT ...) AS t"
            )
        joins = node.args.get("joins") or ()
        if any(map(_is_comma, joins)) and not all(map(_is_comma, joins)):
            raise refused(
                "mixing commas and JOIN inside parentheses", "replace the commas with CROSS JOIN"
            )
        for join in joins:
            source = self._join(source, join, scope)
        return source._replace(sql=Sql("({})", source.sql)) if joins else source

    def _aliased(self, sql: str, rows: Relation, name: str) -> _From:
        # In a subquery, DuckDB would take an outer alias such as t1 for a column of that name.
        alias, columns = f"_t{next(self._numbers)}", []
        self.spend(len(sql) + 100 * len(rows.columns))
        for column in rows.columns:
            value = column.value(alias)
            is_ordered = value.type.engine.startswith(("ENUM(", "INTERVAL")) and not column.enum
            if value.kind is Kind.TEXT and value.type.engine != TEXT.engine and not is_ordered:
                value = value.cast(TEXT)  # for example, a UUID
            if value.kind is Kind.TEXT:
                value = self._string_column(value, column)
            hidden = column.unrounded
            unrounded = hidden and hidden.value(alias)
            columns.append(Named(folded(name), column.name, value, column.subqueries, unrounded))
        return _From(Sql("{} AS {}", sql, alias), columns, columns)

    def _string_column(self, value: Value, column: Output) -> Value:
        if column.collation is not None:
            return replace(value, enum=column.enum, collation=column.collation)
        labels = duckdb_types.Type.of(column.type.engine).labels
        return replace(
            value,
            enum=column.enum,
            collation=Collation.IGNORES_CASE
            if column.type.ignores_case
            else self.session_collation,
            has_one_spelling=bool(labels) and collations.have_one_spelling(labels),
        )

    def _join(self, left: _From, join: exp.Join, scope: Scope) -> _From:
        only(join, "this", "on", "side", "kind", "using", *["method"] * (join.method == "NATURAL"))
        if join.side == "FULL" or join.kind not in {"", "INNER", "OUTER", "CROSS", "STRAIGHT_JOIN"}:
            raise refused(
                f"{join.side or join.kind} JOIN",
                "use LEFT JOIN. For a full join, combine two LEFT JOINs with UNION",
            )
        right = self._table(join.this, scope)
        columns, visible = [*left.columns, *right.columns], [*left.visible, *right.visible]
        using = {name.name for name in join.args.get("using") or ()}
        if join.method:
            using = set.intersection(
                *({folded(c.name) for c in side.visible} for side in (left, right))
            )
        if using:
            first, second = (right, left) if join.side == "RIGHT" else (left, right)
            test, visible = _using(first, second, using, scope)
        elif on := join.args.get("on"):
            test = joined(
                " AND ", clauses.conditions(on, replace(scope, columns=columns, visible=visible))
            )
        else:
            test = "TRUE"
        sql = Sql("{} {} JOIN {} ON {}", left.sql, join.side or "INNER", right.sql, test)
        return _From(sql, columns, visible)


def _rounded(outputs: Sequence[Named]) -> list[Named]:
    return [
        Named(output.table, output.name, as_shown(output.value), is_computed=output.is_computed)
        for output in outputs
    ]


def _exported(node: exp.Expr, exact: Sequence[Named], use: Use, *, has_tables: bool) -> list[Named]:
    """Return the output columns of a SELECT, with decimals rounded as MySQL would round them.

    `exact` contains the unrounded columns. The rounding depends on `use`, which says whether the
    rows go to the client, to an outer FROM clause or into an expression.
    """
    is_mergeable = has_tables and all(c.subqueries is not Subqueries.PER_ROW for c in exact)
    if keeps_places(node, use) and (is_mergeable or use is Use.VALUES):
        if any(column.unrounded for column in exact) and accepts_conditions(node, use):
            return list(exact)
        return [column._replace(unrounded=None) for column in exact]
    rounded = _rounded(exact)
    pairs = list(zip(rounded, exact, strict=True))
    if (
        any(a.value != b.value for a, b in pairs)
        and has_aggregate(node)
        and accepts_conditions(node, use)
    ):
        return [a if a.value == b.value else a._replace(unrounded=b.value) for a, b in pairs]
    return rounded


def _nested_operation(node: exp.Expr) -> exp.Expr | None:
    """Return `node` without its enclosing parentheses if it is a set operation, such as a UNION.

    Return None if `node` is not a set operation. Also return None if it has its own clauses, such
    as LIMIT.
    """
    while not any(node.args.get(name) for name in _MODIFIERS):
        if not isinstance(node, exp.Subquery):
            return node if isinstance(node, exp.SetOperation) else None
        only(node, "this")
        node = node.this
    return None


def _operands(node: exp.Expr) -> Iterator[exp.Expr]:
    """Yield, from left to right, the queries that nested set operations combine."""
    only(node, "this", "expression", "distinct", *_MODIFIERS)
    for side in node.this, node.expression:
        nested = _nested_operation(side)
        yield from _operands(nested) if nested else [side]


def _has_spellings(values: Sequence[Value]) -> bool:
    """Return whether any of `values` can have several equal spellings, such as 'a' and 'A'."""
    return any(value.distinct_key != value for value in values)


def _grouped(
    columns: Sequence[Named], source: str, suffix: str = "", only_if: str = ""
) -> Relation:
    """Return the distinct values of `columns` in `source`, comparing strings by their collations.

    If 'a' and 'A' count as equal, one of these spellings must be chosen for the result. `only_if`
    is an optional FILTER clause that limits the rows from which it is chosen.
    """
    keys = listed(column.value.distinct_key.sql for column in columns)
    outputs = [
        column._replace(
            value=replace(column.value, sql=Aggregate("min({}){}", column.value, only_if))
        )
        if _has_spellings([column.value])
        else column
        for column in columns
    ]
    return _projected(outputs, " FROM ", source, " GROUP BY ", keys, suffix)


def _references(node: exp.Expr, name: str) -> list[exp.Table]:
    tables = node.find_all(exp.Table)
    return [table for table in tables if not table.db and folded(table.name) == folded(name)]


def _recursive_step(union: exp.Expr, name: str) -> tuple[exp.Expr, exp.Table]:
    """Return the last SELECT of the recursive CTE `name`, and its reference to the CTE."""
    table, *others = _references(union, name)
    step = union.expression.unnest() if isinstance(union, exp.Union) else union
    if (
        step is union
        or others
        or id(table.parent_select) != id(step)
        or any(part.args.get(key) for part in (union, step) for key in _MODIFIERS)
        or step.args.get("group")
        or step.args.get("distinct")
        or has_aggregate(step)
        or step.find(exp.Window)
    ):
        raise refused(
            f"this form of the recursive CTE {name[:64]!r}",
            "use SELECT ... UNION ALL SELECT ..., and refer to the CTE once, in the FROM clause "
            "of the last SELECT. Apply aggregates, DISTINCT, ORDER BY and LIMIT outside the CTE",
        )
    return step, table


def _widened(value: Value, constant: object) -> Value:
    """Widen the type of `value`, a column in the first SELECT of a recursive CTE.

    The wider type must also hold the values that the recursion produces.
    """
    if value.kind is Kind.TEXT:
        is_date = (
            isinstance(constant, str) and len(constant) == 10 and re.fullmatch(MOMENT, constant)
        )
        return replace(
            value.cast(TEXT), collation=value.collation, example=str(constant) if is_date else ""
        )
    if value.kind in {Kind.BOOLEAN, Kind.INTEGER}:
        return value.cast(INTEGER)
    return (
        value.cast(decimal(value.type.places) if value.kind is Kind.DECIMAL else value.type)
        if value.kind is not Kind.NULL
        else value
    )


def _assigned(value: Value, column: Value) -> Value:
    """Convert `value` to the type of a recursive CTE's `column`."""
    kinds = {value.kind, column.kind}
    if column.kind is Kind.TEXT and (not column.example or value.kind is Kind.DATE):
        return as_text(value).cast(TEXT)
    if kinds == {Kind.NULL}:
        return value
    if kinds <= NUMBERS:
        return as_number(value).cast(column.type)
    is_compatible = len(kinds - {Kind.NULL}) == 1 or kinds <= MOMENTS
    if is_compatible and column.kind not in {Kind.NULL, Kind.TEXT}:
        return value.cast(column.type)
    raise refused(
        f"a recursive CTE in which a column is {column.kind} in the first SELECT but {value.kind} "
        "in the recursive SELECT",
        "CAST the column to its final type in the first SELECT",
    )


def _stored(values: Sequence[Value]) -> tuple[list[Value], Type]:
    """Convert one column of a set operation, such as a UNION, to a common type.

    `values` has one expression for each operand of the set operation. Return the converted values
    and their common type.
    """
    converted, kind = unified(values)
    if kind.kind is Kind.TEXT and any(as_shown(value) != value for value in values):
        raise refused(
            "a set operation that combines strings with the result of a division or AVG",
            "apply ROUND or CAST(x AS CHAR) to the number",
        )
    if kind.kind is not Kind.DECIMAL or kind.carried == kind.places:
        return converted, kind
    kind = decimal(kind.places)
    return [value if value.type == kind else value.cast(kind) for value in values], kind


def _using(first: _From, second: _From, names: set[str], scope: Scope) -> tuple[str, list[Named]]:
    """Translate `JOIN ... USING (names)`. Return the condition and the columns that `*` selects.

    The columns in `names` come first.
    """
    pairs = {}
    for name in sorted(names):
        a, b = scope.find(first.visible, "", name), scope.find(second.visible, "", name)
        if a is None or b is None:
            raise InvalidQuery(f"Unknown column {name[:64]!r} in USING.")
        pairs[a] = b
    test = joined(" AND ", (compare("=", a.value, b.value).sql for a, b in pairs.items()))
    merged = set(pairs.values())
    visible = sorted(first.visible, key=lambda column: column not in pairs)
    return test, [*visible, *(column for column in second.visible if column not in merged)]


def _projected(outputs: Sequence[Named], *rest: str, is_distinct: bool = False) -> Relation:
    items, hidden_items, columns = [], [], []
    for n, (_, name, value, subqueries, unrounded, _) in enumerate(outputs, 1):
        items.append(Sql("{} AS c{}", value, n))
        hidden = Output(name, f"x{n}", unrounded.type) if unrounded else None
        hidden_items += [Sql("{} AS x{}", unrounded, n)] if unrounded else []
        example = value.example if re.fullmatch(MOMENT, value.example) else ""
        columns.append(
            Output(
                name, f"c{n}", value.type, value.enum, subqueries, hidden, value.collation, example
            )
        )
    keyword = "SELECT DISTINCT " if is_distinct else "SELECT "
    return Relation(concatenated(keyword, listed(items + hidden_items), *rest), tuple(columns))


def _renamed(rows: Relation, node: exp.Expr) -> Relation:
    names = node.alias_column_names
    if not names:
        return rows
    if len(names) != len(rows.columns):
        raise InvalidQuery(
            f"{len(names)} column aliases are specified, but the table has {len(rows.columns)} "
            "columns."
        )
    pairs = zip(rows.columns, names, strict=True)
    return replace(rows, columns=tuple(column._replace(name=name) for column, name in pairs))


def _is_comma(join: exp.Expr) -> bool:
    return not any(part for name, part in join.args.items() if name != "this")


def _is_dual(table: exp.Expr) -> bool:
    return (
        table.name.upper() == "DUAL" and not table.text("db") and not table.this.args.get("quoted")
    )
