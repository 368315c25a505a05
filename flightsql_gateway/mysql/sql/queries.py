"""Translates a query. Every name is resolved here, and the engine gets unambiguous ones."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.errors import InvalidQuery, TextLimit
from accel_dask.model.names import folded
from flightsql_gateway.mysql.sql import aggregates, clauses
from flightsql_gateway.mysql.sql.calls import compare
from flightsql_gateway.mysql.sql.coercions import as_condition, as_shown, unified
from flightsql_gateway.mysql.sql.expressions import translate_expression
from flightsql_gateway.mysql.sql.parse import only, refused
from flightsql_gateway.mysql.sql.scope import Context, Named, Output, Relation, Scope
from flightsql_gateway.mysql.sql.values import TEXT, Kind, Value

_BUDGET: Final = 4 << 20
"""Characters that a translation may write and names that it may compare, on all of its levels.
Rules repeat their operands, so a short text could grow without it."""
_MAX_EXPRESSION: Final = 128 << 10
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
    """The query `tree` in the engine's SQL.

    Raises:
        UnsupportedQuery: a part has no translation with the same meaning.
        InvalidQuery, UnknownTable: it is wrong in MySQL, too.
        TextLimit: it is too deep or too large.
    """
    translator = _Translator(context)
    try:
        return translator.query(tree, Scope(translator=translator))
    except RecursionError as error:
        raise TextLimit("the SQL text is nested too deep") from error


class _From(NamedTuple):
    """What stands behind FROM, with `Scope`'s fields of these names."""

    sql: str
    columns: Sequence[Named]
    visible: Sequence[Named]


class _Translator:
    def __init__(self, context: Context) -> None:
        self.context = context
        self._numbers = itertools.count(1)
        self._spent = 0

    def spend(self, amount: int) -> None:
        self.context.check()
        self._spent += amount
        if self._spent > _BUDGET:
            raise TextLimit("the query is too large to translate; nest fewer expressions")

    def value(self, node: exp.Expr, scope: Scope) -> Value:
        value = translate_expression(node, scope)
        self.spend(len(value.sql) if len(value.sql) <= _MAX_EXPRESSION else _BUDGET + 1)
        if value.sql.count("random()") > 1 and value.sql.count("random()") > _random_calls(node):
            raise refused("RAND() in this place", "select it in a subquery")
        return value

    def query(self, node: exp.Expr, outer: Scope) -> Relation:
        prefix, scope = self._with(node, Scope(translator=self, outer=outer, ctes=outer.ctes))
        if isinstance(node, exp.Select):
            rows = self._select(node, scope)
        elif isinstance(node, exp.SetOperation):
            rows = self._modified(self._set_operation(node, scope), node, scope)
        elif isinstance(node, exp.Subquery):
            only(node, "this", "alias", *_MODIFIERS)
            rows = self._modified(self.query(node.this, scope), node, scope)
        else:
            raise refused(f"{node.key.upper()} in the place of a query", "write a SELECT")
        self.spend(len(rows.sql))
        return replace(rows, sql=prefix + rows.sql)

    def _with(self, node: exp.Expr, scope: Scope) -> tuple[str, Scope]:
        clause, parts = node.args.get("with_"), []
        if clause is None:
            return "", scope
        only(clause, "expressions")
        for cte in clause.expressions:
            only(cte, "this", "alias")
            rows, name = _renamed(self.query(cte.this, scope), cte), f"w{next(self._numbers)}"
            parts.append(f"{name} AS ({rows.sql})")
            scope = replace(
                scope, ctes={**scope.ctes, folded(cte.alias): Relation(name, rows.columns)}
            )
        return f"WITH {', '.join(parts)} ", scope

    def _select(self, node: exp.Expr, scope: Scope) -> Relation:
        only(node, *_CLAUSES, *_MODIFIERS, "operation_modifiers")  # the last are hints
        source = self._from(node, scope)
        windows = {window.name.lower(): window for window in node.args.get("windows") or ()}
        scope = replace(scope, columns=source.columns, visible=source.visible, windows=windows)
        exact = clauses.selected(node, scope)
        outputs = [output._replace(value=as_shown(output.value)) for output in exact]
        where = node.args.get("where")
        tests = [as_condition(scope.value(where.this)).sql] if where else []
        scope = replace(scope, aliases=outputs)
        grouping = clauses.grouping(node, scope, exact)
        if grouping.startswith(" HAVING ") and not _aggregates(node):  # then it filters rows
            tests, grouping = [*tests, grouping.removeprefix(" HAVING ")], ""
        rest = source.sql and f" FROM {source.sql}"
        rest += f" WHERE {' AND '.join(tests)}" if tests else ""
        rest += grouping + clauses.ordering(node, scope) + clauses.limit(node, scope)
        if distinct := node.args.get("distinct"):
            only(distinct)
        rows = _projected(outputs, rest, "DISTINCT " if distinct else "")
        if rest in {"", " LIMIT 1"} and all(output.value.is_constant for output in outputs):
            return replace(rows, constants=tuple(output.value.constant for output in outputs))
        return rows

    def _set_operation(self, node: exp.Expr, scope: Scope) -> Relation:
        only(node, "this", "expression", "distinct", *_MODIFIERS)
        sides = [self.query(side, scope) for side in (node.this, node.expression)]
        if len(sides[0].columns) != len(sides[1].columns):
            raise InvalidQuery(f"the sides of {node.key.upper()} differ in their number of columns")
        left, right = sources = [self._aliased(f"({side.sql})", side, "") for side in sides]
        common = [
            unified([a.value, b.value]) for a, b in zip(left.columns, right.columns, strict=True)
        ]
        parts = []
        for index, (side, source) in enumerate(zip(sides, sources, strict=True)):
            values = [pair[index] for pair, _ in common]
            if values != [column.value for column in source.columns]:
                parts.append(
                    _projected([Named("", "", v) for v in values], f" FROM {source.sql}").sql
                )
            elif index == 0 and type(node.this) is type(node):  # a chain does not nest
                parts.append(side.sql)
            else:
                parts.append(f"({side.sql})")
        word = node.key.upper() + ("" if node.args.get("distinct") else " ALL")
        columns = (
            c._replace(type=kind, enum="")
            for c, (_, kind) in zip(sides[0].columns, common, strict=True)
        )
        return Relation(f" {word} ".join(parts), tuple(columns))

    def _modified(self, rows: Relation, node: exp.Expr, scope: Scope) -> Relation:
        """With the ORDER BY and LIMIT behind a set operation or parentheses."""
        if not any(node.args.get(name) for name in _MODIFIERS):
            return rows
        source = self._aliased(f"({rows.sql})", rows, "")
        scope = replace(scope, aliases=source.columns)
        rest = clauses.ordering(node, scope) + clauses.limit(node, scope)
        return _projected(source.columns, f" FROM {source.sql}{rest}")

    def _from(self, node: exp.Expr, scope: Scope) -> _From:
        clause, joins = node.args.get("from_"), node.args.get("joins") or ()
        if clause is None or _is_dual(clause.this):
            if joins:
                raise InvalidQuery("syntax error: a join needs a table before it")
            return _From("", (), ())
        groups = [self._table(clause.this, scope)]  # commas bind less than JOIN
        for join in joins:
            if not _is_comma(join):
                groups[-1] = self._join(groups[-1], join, scope)
            else:
                groups.append(self._table(join.this, scope))
        return _From(
            ", ".join(group.sql for group in groups),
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
                rows = _renamed(self.query(node.this, scope), node)
                source = self._aliased(f"({rows.sql})", rows, node.alias)
            else:
                source = self._table(node.this, scope)
        else:
            raise refused(f"this {node.key.upper()} in FROM", "write a table, or (SELECT ...) AS t")
        joins = node.args.get("joins") or ()
        if any(map(_is_comma, joins)) and not all(map(_is_comma, joins)):
            raise refused("a comma beside JOIN in parentheses", "write CROSS JOIN")
        for join in joins:
            source = self._join(source, join, scope)
        return source._replace(sql=f"({source.sql})") if joins else source

    def _aliased(self, sql: str, rows: Relation, name: str) -> _From:
        alias, columns = f"t{next(self._numbers)}", []
        self.spend(len(sql) + 100 * len(rows.columns))
        for column in rows.columns:
            value = Value(f"{alias}.{column.engine_name}", column.type)
            is_ordered = value.type.engine.startswith(("ENUM(", "INTERVAL")) and not column.enum
            if value.kind is Kind.TEXT and value.type.engine != TEXT.engine and not is_ordered:
                value = value.cast(TEXT)  # such as a UUID
            columns.append(Named(folded(name), column.name, replace(value, enum=column.enum)))
        return _From(f"{sql} AS {alias}", columns, columns)

    def _join(self, left: _From, join: exp.Join, scope: Scope) -> _From:
        only(join, "this", "on", "side", "kind", "using")
        if join.side == "FULL" or join.kind not in {"", "INNER", "OUTER", "CROSS", "STRAIGHT_JOIN"}:
            raise refused(f"{join.side or join.kind} JOIN")
        right = self._table(join.this, scope)
        columns, visible = [*left.columns, *right.columns], [*left.visible, *right.visible]
        if using := join.args.get("using"):
            first, second = (right, left) if join.side == "RIGHT" else (left, right)
            test, visible = _using(first, second, {name.name for name in using}, scope)
        elif on := join.args.get("on"):
            test = as_condition(replace(scope, columns=columns, visible=visible).value(on)).sql
        else:
            test = "TRUE"
        return _From(
            f"{left.sql} {join.side or 'INNER'} JOIN {right.sql} ON {test}", columns, visible
        )


def _using(first: _From, second: _From, names: set[str], scope: Scope) -> tuple[str, list[Named]]:
    """The condition, and the columns of `*`: MySQL puts the common ones first."""
    pairs = {}
    for name in sorted(names):
        a, b = scope.find(first.visible, "", name), scope.find(second.visible, "", name)
        if a is None or b is None:
            raise InvalidQuery(f"unknown column {name[:64]!r} in USING")
        pairs[a] = b
    test = " AND ".join(compare("=", a.value, b.value).sql for a, b in pairs.items())
    merged = set(pairs.values())
    visible = sorted(first.visible, key=lambda column: column not in pairs)
    return test, [*visible, *(column for column in second.visible if column not in merged)]


def _projected(outputs: Sequence[Named], rest: str, distinct: str = "") -> Relation:
    numbered = list(enumerate(outputs, 1))
    items = ", ".join(f"{output.value} AS c{n}" for n, output in numbered)
    columns = tuple(
        Output(output.name, f"c{n}", output.value.type, output.value.enum) for n, output in numbered
    )
    return Relation(f"SELECT {distinct}{items}{rest}", columns)


def _renamed(rows: Relation, node: exp.Expr) -> Relation:
    names = node.alias_column_names
    if not names:
        return rows
    if len(names) != len(rows.columns):
        raise InvalidQuery(f"{len(names)} names are given to {len(rows.columns)} columns")
    pairs = zip(rows.columns, names, strict=True)
    return Relation(rows.sql, tuple(column._replace(name=name) for column, name in pairs))


def _is_comma(join: exp.Expr) -> bool:
    return not any(part for name, part in join.args.items() if name != "this")


def _is_dual(table: exp.Expr) -> bool:
    return (
        table.name.upper() == "DUAL" and not table.text("db") and not table.this.args.get("quoted")
    )


def _random_calls(node: exp.Expr) -> int:
    return sum(call.name.upper() == "RAND" for call in node.find_all(exp.Anonymous))


def _aggregates(select: exp.Expr) -> bool:
    return any(
        call.parent_select is select and not isinstance(call.parent, exp.Window)
        for call in select.find_all(exp.Anonymous, exp.GroupConcat)
        if isinstance(call, exp.GroupConcat) or call.name.upper() in aggregates.FUNCTIONS
    )
