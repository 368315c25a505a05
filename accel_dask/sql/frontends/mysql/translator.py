"""The entry point for MySQL's SQL: splits a text into statements and translates queries."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from functools import partial, reduce
from typing import Final, NamedTuple

from msgspec.structs import replace
from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.cache import LockProvider
from accel_dask.sql.frontends.cache.layouts import MARKER, Divider, Layout, Part
from accel_dask.sql.frontends.cache.reads import ReadLog
from accel_dask.sql.frontends.cache.translations import (
    Bound,
    CachingTranslator,
    Compiled,
    Defer,
    NotSeparable,
    Predicate,
    Values,
)
from accel_dask.sql.frontends.mysql.coercions import as_condition
from accel_dask.sql.frontends.mysql.comparisons import compile_comparisons
from accel_dask.sql.frontends.mysql.parse import (
    OFFSET,
    check_interval_value,
    marks,
    parse,
    statements,
)
from accel_dask.sql.frontends.mysql.queries import QueryTranslator
from accel_dask.sql.frontends.mysql.rounding import FIXED, fixed_columns
from accel_dask.sql.frontends.mysql.scope import Context, Named, Output, Relation, Scope
from accel_dask.sql.frontends.mysql.values import BOOLEAN, Constant, Value
from accel_dask.sql.frontends.mysql.variables import NO_LIMIT
from accel_dask.sql.lexer.fingerprint import MYSQL, LiteralValue
from accel_dask.sql.tree import TreeOwner

_LITERAL_PARENTS: Final = (
    exp.Add, exp.Anonymous, exp.Between, exp.Cast, exp.Div, exp.EQ, exp.GT, exp.GTE, exp.In,
    exp.Interval, exp.Like, exp.LT, exp.LTE, exp.Mod, exp.Mul, exp.Neg, exp.NEQ, exp.Paren, exp.Sub,
)  # fmt: skip
"""The nodes whose literal operands can be replaced.

sqlglot builds these nodes in the same way for every value, and the rules read the operands only by
translating them. The unit of the functions in `_WITH_UNIT` is an exception.
"""
_WITH_UNIT: Final = ("TIMESTAMPADD", "TIMESTAMPDIFF")
_CONNECTIVES: Final = (exp.And, exp.Or, exp.Xor)


class Description(NamedTuple):
    """The number of parameters and the result columns of a prepared query."""

    parameter_count: int
    columns: tuple[Output, ...]


class _Options(NamedTuple):
    values: Sequence[Constant] | None
    """The values of the parameters, or None if the query is only described."""
    row_limit: int


class _Query(NamedTuple):
    tree: exp.Expr
    parameters: Sequence[int]
    """The offsets of the parameters."""
    grouped: frozenset[str]
    """The names of the query's columns, if it has GROUP BY."""
    owner: TreeOwner


class _Predicate(NamedTuple):
    tree: exp.Expr
    parameters: Sequence[int]
    literals: Sequence[tuple[int, int]]
    """The `id` of each node with a replaceable value, and the index of that value."""
    fixed: Sequence[Sequence[tuple[str, int | None]]]
    """The columns that the predicate can restrict to one value, as an operand of AND and as a whole
    clause. If a column has an index, that value is a list, which must have a single item.
    """
    owner: TreeOwner


class _Inputs(NamedTuple):
    options: _Options
    """The options, with only the parameters outside the predicates."""
    spelling: str
    """Distinguishes parameters that are equal in Python, such as 1 and 1.0."""
    parameter_count: int
    fixed: Sequence[frozenset[str]]
    """The columns that each condition restricts to one value. See `rounding.fixed_columns`."""


class _Clause(NamedTuple):
    """The names that are visible in a WHERE clause."""

    levels: Sequence[tuple[Sequence[Named], Sequence[Named]]]
    """The `columns` and `visible` of each scope, outermost first."""
    columns: dict[tuple[str, str], Value]
    """The columns that have been looked up."""


class _ClauseScope(Scope, frozen=True, kw_only=True):
    """The scope of a predicate that is translated after the rest of its query."""

    clause: _Clause
    operands: Mapping[int, Value]
    """The values that replace expressions, by the `id` of the node."""

    def value(self, node: exp.Expr) -> Value:
        return self.operands.get(id(node)) or self.translator.value(node, self)

    def lookup(self, table: str, name: str) -> Value:
        key = folded(table), folded(name)
        found = self.clause.columns.get(key)
        if found is None:
            scope = Scope(translator=self.translator)
            for columns, visible in self.clause.levels:
                scope = replace(scope, outer=scope, columns=columns, visible=visible)
            found = self.clause.columns[key] = scope.lookup(table, name)
        return found


class _DeferringTranslator(QueryTranslator):
    """Translates a query in which markers stand for the conditions."""

    def __init__(self, context: Context, defer: Defer) -> None:
        super().__init__(context)
        self._defer = defer

    def value(self, node: exp.Expr, scope: Scope) -> Value:
        if not _is_marker(node):
            return super().value(node, scope)
        # A predicate on a rounded column depends on its position; see `clauses.conditions`.
        is_operand = isinstance(node.parent, (exp.Where, *_CONNECTIVES))
        if not is_operand or any(column.unrounded for column in scope.columns):
            raise NotSeparable
        levels = [(level.columns, level.visible) for level in scope.levels()][::-1]
        return Value(self._defer(int(node.name[1:]), _Clause(levels, {})), BOOLEAN)


class MySqlTranslator(CachingTranslator[Context, tuple[Relation, int]]):
    """Translates the MySQL statements of one tenant to DuckDB's SQL. Thread-safe.

    All methods ignore `context.parameters`.
    """

    _LEXICON = MYSQL
    _DIVIDER = Divider(MYSQL, "`", ["or", "xor", "||", "&&"])
    _NOT_INPUTS = frozenset(["parameters", "check"])

    def split(self, text: str) -> list[str]:
        """Split `text` into statements and remove the comments.

        The code inside MySQL's executable comments (`/*! ... */`) is kept.

        Raises:
            InvalidQuery: If a comment is not terminated.
        """
        return statements(text)

    def describe(
        self, text: str, context: Context, compile_lock: LockProvider = nullcontext
    ) -> Description:
        """Return the parameter count and the columns of the query `text`.

        Raises:
            AccelError: If the query is invalid or not supported.
        """
        options = _Options(None, NO_LIMIT)
        _, (rows, count) = self._run(compile_lock, self._translate, text, context, None, options)
        return Description(count, rows.columns)

    def translate(
        self,
        text: str,
        context: Context,
        values: Sequence[Constant] = (),
        row_limit: int = NO_LIMIT,
        compile_lock: LockProvider = nullcontext,
    ) -> Relation:
        """Translate the query `text` to DuckDB's SQL.

        Args:
            text: One statement, as `split` returns it.
            context: The session that runs the query.
            values: The values of the `?` parameters, in order.
            row_limit: The LIMIT to apply if the query has none (`sql_select_limit`).
            compile_lock: A context manager inside which expensive work runs.

        Raises:
            AccelError: If the query is invalid or not supported.
        """
        options = _Options(values, row_limit)
        sql, (rows, _) = self._run(compile_lock, self._translate, text, context, values, options)
        return replace(rows, sql=sql)

    def _parse_query(self, text: str, *, has_markers: bool) -> _Query:
        tree = parse(text)
        is_grouped = has_markers and tree.find(exp.Group) is not None
        columns = tree.find_all(exp.Column) if is_grouped else ()
        grouped = frozenset(folded(column.name) for column in columns)
        return _Query(tree, marks(tree), grouped, TreeOwner(tree.walk()))

    def _parse_predicate(
        self, text: str, indexes: Mapping[int, int], values: Sequence[LiteralValue]
    ) -> Predicate:
        tree, literals = parse(text, exp.Condition), []
        for node in tree.walk():
            value: LiteralValue
            if isinstance(node, exp.Query):
                raise NotSeparable
            if isinstance(node, exp.In) and node.expressions:
                first, value = node.expressions[0], tuple(item.name for item in node.expressions)
            elif isinstance(node, exp.Literal) and isinstance(node.parent, _LITERAL_PARENTS):
                if node.index == 0 and node.parent.name.upper() in _WITH_UNIT:
                    continue
                first, value = node, node.name
            else:
                continue
            index = indexes.get(first.meta.get("start", -1))
            if index is not None and values[index] == value:
                literals.append((id(node), index))
        lists = {node: index for node, index in literals if isinstance(values[index], tuple)}
        fixed = [
            [(name, lists.get(node)) for name, node in fixed_columns(tree, lists, is_clause=flag)]
            for flag in (False, True)
        ]
        predicate = _Predicate(tree, marks(tree), literals, fixed, TreeOwner(tree.walk()))
        return Predicate(
            predicate, {index for _, index in literals}, isinstance(tree, _CONNECTIVES)
        )

    def _joined(self, tree: _Query, layout: Layout, bound: Bound) -> _Query:
        root = _renumbered(tree, layout.rest)
        for marker in [*filter(_is_marker, root.walk())]:
            number = int(marker.name[1:])
            pairs = zip(bound[number], layout.conditions[number].predicates, strict=True)
            tests = [_with_values(one.tree, part, values) for (one, values), part in pairs]
            marker.replace(reduce(lambda a, b: exp.And(this=a, expression=b), tests))
        return _Query(root, marks(root), frozenset(), TreeOwner(root.walk()))

    def _inputs(self, tree: _Query, options: _Options, layout: Layout, bound: Bound) -> _Inputs:
        values = options.values
        if bound and values is not None:
            if len(values) != layout.parameter_count:
                raise NotSeparable
            values = [values[number] for number in layout.rest.parameters or ()]
        fixed = []
        for predicates, (_, is_clause) in zip(
            bound if tree.grouped else (), layout.conditions, strict=False
        ):
            names: set[str] = set()
            is_whole = is_clause and len(predicates) == 1
            for predicate, own in predicates:
                for name, index in predicate.tree.fixed[is_whole]:
                    if index is None or len(own[index]) == 1:
                        names.add(name)
            fixed.append(tree.grouped & names)
        count = layout.parameter_count if bound else len(tree.parameters)
        return _Inputs(_Options(values, options.row_limit), repr(values), count, fixed)

    def _translate_query(
        self, tree: _Query, context: Context, log: ReadLog, inputs: _Inputs, defer: Defer | None
    ) -> tuple[str, tuple[Relation, int]]:
        root, (values, row_limit) = tree.tree, inputs.options
        has_limit = row_limit != NO_LIMIT and not root.args.get("limit")
        if has_limit or any(inputs.fixed):
            root = root.copy()
            for marker in filter(_is_marker, root.walk()) if inputs.fixed else ():
                marker.meta[FIXED] = inputs.fixed[int(marker.name[1:])]
        if has_limit:
            root.set("limit", exp.Limit(expression=exp.Literal.number(row_limit)))
        parameters = None if values is None else _by_offset(tree.parameters, values)
        own = log.observe(dataclasses.replace(context, parameters=parameters))
        rows = (_DeferringTranslator(own, defer) if defer else QueryTranslator(own)).statement(root)
        return rows.sql, (replace(rows, sql=""), inputs.parameter_count)

    def _translate_predicate(
        self,
        tree: _Predicate,
        scope: _Clause,
        context: Context,
        values: Values,
        operands: Mapping[int, Value] | None = None,
        log: ReadLog | None = None,
    ) -> str:
        if tree.parameters:
            given = values[-len(tree.parameters) :]
            context = dataclasses.replace(context, parameters=_by_offset(tree.parameters, given))
        translator = QueryTranslator(log.observe(context) if log else context)
        translator.literals = {node: values[index] for node, index in tree.literals}
        names = _ClauseScope(translator=translator, clause=scope, operands=operands or {})
        sql = as_condition(names.value(tree.tree)).sql
        if names.usage.has_aggregates:
            raise NotSeparable
        return sql

    def _compile_predicate(
        self, tree: _Predicate, scope: _Clause, context: Context, values: Values, log: ReadLog
    ) -> Compiled:
        indexes, first = dict(tree.literals), len(values) - len(tree.parameters)
        for node in tree.tree.find_all(exp.Placeholder):
            indexes[id(node)] = first + tree.parameters.index(node.meta[OFFSET])
        translator = QueryTranslator(log.observe(context))
        names = _ClauseScope(translator=translator, clause=scope, operands={})
        translate = partial(self._translate_predicate, tree, scope, context, values, log=log)
        return compile_comparisons(tree.tree, indexes, names, translate)


def _renumbered(parsed: _Query | _Predicate, part: Part) -> exp.Expr:
    """Copy the tree of `part`. Each parameter gets its number in the query as its offset."""
    if part.parameters is None or len(part.parameters) != len(parsed.parameters):
        raise NotSeparable
    tree, numbers = parsed.tree.copy(), dict(zip(parsed.parameters, part.parameters, strict=True))
    for mark in tree.find_all(exp.Placeholder):
        mark.meta[OFFSET] = numbers[mark.meta[OFFSET]]
    return tree


def _with_values(predicate: _Predicate, part: Part, values: Values) -> exp.Expr:
    """Copy the tree of `predicate`, with `values` in place of the literals that were parsed."""
    tree, indexes = _renumbered(predicate, part), dict(predicate.literals)
    for original, node in [*zip(predicate.tree.walk(), tree.walk(), strict=True)]:
        if (index := indexes.get(id(original))) is None:
            continue
        if isinstance(node, exp.In):
            item = partial(exp.Literal, is_string=node.expressions[0].is_string)
            node.set("expressions", [item(this=text) for text in values[index]])
        else:
            node.set("this", values[index])
            if isinstance(node.parent, exp.Interval):
                check_interval_value(node)
    return tree


def _is_marker(node: exp.Expr) -> bool:
    return type(node) is exp.Column and node.name.startswith(MARKER)


def _by_offset(offsets: Sequence[int], values: Sequence[Constant]) -> dict[int, Constant]:
    return dict(zip(offsets, values, strict=True)) if values else {}
