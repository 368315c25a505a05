"""The entry point for PostgreSQL's SQL: splits a text into statements and translates queries."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from itertools import chain
from typing import Any, Final, NamedTuple

from msgspec import Struct
from msgspec.structs import astuple, replace

from accel_dask.errors import InvalidQuery, QueryError
from accel_dask.model.datasets.snapshot import Column
from accel_dask.sql.cache import LockProvider
from accel_dask.sql.frontends.cache.layouts import MARKER, Divider, Layout, undivided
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
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.syntax.expressions import ExpressionParser
from accel_dask.sql.frontends.postgres.syntax.statements import MAX_TEXT, parse, parse_commands
from accel_dask.sql.frontends.postgres.syntax.tokens import Kind, Tokens
from accel_dask.sql.frontends.postgres.syntax.tree import (
    Call,
    Constant,
    Declare,
    Expression,
    Name,
    Operation,
    QueryText,
    QueryTree,
    Select,
    SessionCall,
    Statement,
    Target,
)
from accel_dask.sql.frontends.postgres.translate.context import Context, Parameters, SchemaName
from accel_dask.sql.frontends.postgres.translate.expressions import Expressions
from accel_dask.sql.frontends.postgres.translate.queries import (
    SESSION_FUNCTIONS,
    Translation,
    session_function,
    translate,
)
from accel_dask.sql.frontends.postgres.translate.scope import Scope
from accel_dask.sql.frontends.postgres.translate.selects import has_grouping_sets
from accel_dask.sql.frontends.postgres.translate.tracing import compile_by_tracing
from accel_dask.sql.frontends.postgres.translate.values import Value, negated
from accel_dask.sql.frontends.postgres.types import PgType
from accel_dask.sql.lexer.fingerprint import POSTGRES, LiteralType, LiteralValue
from accel_dask.sql.lexer.rules import WHITESPACE
from accel_dask.sql.templates import SqlTemplate

_QUERY: Final = re.compile(r"(?:select|with)\b|\(", re.IGNORECASE)

_Builder = Callable[[Sequence[Any]], Any]
"""Returns a syntax tree, given the values of its literals."""


class _Result(NamedTuple):
    translation: Translation
    datasets: Mapping[str, Sequence[Column]]
    parameter_types: Sequence[PgType]


class _Predicate(NamedTuple):
    build: _Builder
    parameters: Sequence[int]
    """The number of each occurrence of a parameter."""


class _Clause(NamedTuple):
    """The state of a translation when it reached a WHERE clause."""

    scope: Scope
    columns: dict[tuple[str, ...], Value]
    """The columns that have been looked up in `scope`."""
    datasets: Mapping[str, Sequence[Column]]
    reads_catalog: bool


class _ClauseScope(Scope, frozen=True, kw_only=True):
    """The scope of a predicate that is translated after the rest of its query."""

    clause: _Clause

    def column(self, parts: Sequence[str]) -> Value:
        key = tuple(parts)
        found = self.clause.columns.get(key)
        if found is None:
            found = self.clause.scope.column(parts)
            if len(key) < 3:  # Any schema name is accepted, so such keys are unlimited.
                self.clause.columns[key] = found
        return found

    def whole_row(self, node: Expression) -> None:
        if self.clause.scope.whole_row(node):  # This can change the FROM clause.
            raise NotSeparable


class PostgresTranslator(CachingTranslator[Context, _Result]):
    """Translates the PostgreSQL statements of one tenant to DuckDB's SQL. Thread-safe."""

    _LEXICON = POSTGRES
    _DIVIDER = Divider(POSTGRES, '"', ["or"])
    _NOT_INPUTS = frozenset(
        ["parameters", "datasets", "reads_catalog", "system_tables", "new_alias", "spend", "defer"]
    )

    def split(self, text: str, compile_lock: LockProvider = nullcontext) -> tuple[Statement, ...]:
        """Split `text` into statements, and check the syntax of each.

        The check is skipped for a query that was seen before with other literals. If one of the new
        literals is invalid, `translate` reports it later.

        Raises:
            QueryError: If `text` is too long, or if a statement is invalid, unsupported or not
                read-only.
            RecursionError: If a statement is nested too deeply.
        """
        return self._run(compile_lock, self._split, text)

    def translate(
        self, text: str, context: Context, compile_lock: LockProvider = nullcontext
    ) -> Translation:
        """Translate the query `text` to DuckDB's SQL.

        Record the query's datasets in `context.datasets`. Record the inferred parameter types in
        `context.parameters`.

        Raises:
            AccelError: If `text` is not exactly one valid and supported query.
            RecursionError: If the query is nested too deeply.
        """
        given = context.parameters
        strings = partial(self._strings, text, given.text_values or ())
        context.schema_name = SchemaName(context.principal.tenant, strings)
        sql, result = self._run(
            compile_lock, self._translate, text, context, given.text_values, given
        )
        context.datasets.update(result.datasets)
        context.reads_catalog = result.translation.reads_catalog
        context.parameters.kinds[:] = result.parameter_types
        return replace(result.translation, sql=sql)

    def _strings(self, text: str, parameters: Sequence[str | None]) -> Iterator[str]:
        """Yield the value of each string literal in the query `text`, and of each parameter."""
        fingerprint = self._fingerprint(text)
        # Strings with an unusual spelling, such as E'a', are part of the fingerprint.
        key = self._LEXICON, SchemaName, fingerprint.key
        if (kept := self._cache.get(key)) is None:
            kept = [Tokens(code).strings(Kind.STRING) for code in fingerprint.key[::2]]
            self._cache.put(key, kept, 2048 + 32 * len(text))
        for before, kind, literal in zip(
            kept, fingerprint.types, fingerprint.literals, strict=False
        ):
            yield from before
            if kind == LiteralType.STRING:
                yield POSTGRES.value(literal)
            elif kind == LiteralType.STRING_LIST:
                yield from POSTGRES.items(literal)
        yield from kept[-1]
        yield from filter(None, parameters)

    def _split(self, text: str, *, is_locked: bool) -> tuple[Statement, ...]:
        query = QueryText(text.lstrip(WHITESPACE).rstrip(WHITESPACE + ";"))
        fingerprint = self._fingerprint(query.text)
        is_single = (
            len(text) <= MAX_TEXT
            and _QUERY.match(fingerprint.text)
            and ";" not in "".join(fingerprint.key)
        )
        if is_single:
            return (self._checked(query.text, is_locked=is_locked),)
        return self._script(text, self._statements, is_locked=is_locked)

    def _statements(self, text: str) -> tuple[Statement, ...]:
        try:
            statements, queries = parse_commands(text)
            checked = {query: self._checked(query, is_locked=True) for query in queries}
        except QueryError:
            parse(text)  # Report the first error, and the token that follows a truncated query.
            raise
        return tuple(_with_session_calls(one, checked) for one in statements)

    def _checked(self, text: str, *, is_locked: bool) -> QueryText | SessionCall:
        """Check the syntax of one query. Its trees stay in the cache for `translate`."""
        fingerprint = self._fingerprint(text)
        if not self._divide(fingerprint, is_locked=is_locked):
            query = self._query(undivided(fingerprint.text), (), is_locked=is_locked)
            if found := session_function(query.tree):
                return SessionCall(*found)
        return QueryText(text)

    def _parse_query(self, text: str, *, has_markers: bool) -> QueryTree:
        match parse(text):
            case (QueryText(query),), trees:
                match trees[query].body:
                    case Select((Target(Call(name)),)) if has_markers and name in SESSION_FUNCTIONS:
                        raise NotSeparable  # Some calls are recognized by their WHERE clause.
                    case _:
                        return trees[query]
            case _:
                raise InvalidQuery("The SQL text must consist of exactly one query.")

    def _joined(self, tree: Any, layout: Layout, bound: Bound) -> Any:
        match tree:
            case Name((name,)) if name[0] == MARKER:
                tests = tuple([one.tree.build(values) for one, values in bound[int(name[1:])]])
                return Operation("and", tests) if len(tests) > 1 else tests[0]
            case tuple():
                return tuple([self._joined(child, layout, bound) for child in tree])
            case Struct():
                return type(tree)(*[self._joined(child, layout, bound) for child in astuple(tree)])
            case _:
                return tree

    def _parse_predicate(
        self, text: str, indexes: Mapping[int, int], values: Sequence[LiteralValue]
    ) -> Predicate:
        tokens, replaceable = Tokens(text), set[int]()
        parser = ExpressionParser(tokens, _no_subquery)
        node = parser.operand()
        is_connective = tokens.peek().kind is not Kind.END
        if is_connective:
            node = parser.expression(left=node)
        if tokens.peek().kind is not Kind.END:
            raise NotSeparable
        build = _builder(node, indexes, values, replaceable) or (lambda _: node)
        numbers = [int(number) for number in tokens.strings(Kind.PARAMETER)]
        return Predicate(_Predicate(build, numbers), replaceable, is_connective)

    def _inputs(
        self,
        tree: QueryTree,  # noqa: ARG002
        options: Parameters,
        layout: Layout,
        bound: Bound,
    ) -> Hashable:
        kinds, values = options.kinds, options.text_values
        if not kinds and not values and not layout.parameter_count:
            return values is None
        # The inferred type of a parameter depends on the order of translation.
        if bound and (types.UNKNOWN in kinds or len(kinds) < layout.parameter_count):
            raise NotSeparable
        own = layout.rest.parameters
        used = values and [x if own is None or n in own else None for n, x in enumerate(values)]
        return used if used is None else tuple(used), *[(kind.name, kind.engine) for kind in kinds]

    def _translate_query(
        self,
        tree: QueryTree,
        context: Context,
        log: ReadLog,
        inputs: Hashable,  # noqa: ARG002
        defer: Defer | None,
    ) -> tuple[str, _Result]:
        own = _copy(context, {})

        def condition(index: int, scope: Scope) -> Value:
            assert defer is not None
            # The CTEs are dropped, because they refer to the session.
            names = None
            for level in reversed(list(scope.levels())):
                names = Scope(level.source, names)
            clause = _Clause(names or Scope(), {}, dict(own.datasets), own.reads_catalog)
            return Value(defer(index, clause), types.BOOL)

        own.defer = condition if defer else None
        found = translate(tree, log.observe(own))
        own.defer = None  # Otherwise only the garbage collector could free the context.
        return found.sql, _Result(replace(found, sql=""), own.datasets, own.parameters.kinds)

    def _compile_query(
        self,
        tree: QueryTree,
        indexes: Mapping[int, int],
        times: Values,
        context: Context,
        defer: Defer | None,
    ) -> Compiled:
        # Each occurrence of a time must be replaceable, so each gets an index of its own.
        numbers, replaceable = [*indexes.values()], set[int]()
        own = {offset: index for index, offset in enumerate(indexes)}
        build = _builder(tree, own, [times[number] for number in numbers], replaceable)
        if build is None or len(replaceable) < len(own) or _has_grouping_sets(tree):
            raise NotSeparable

        def condition(index: int, clause: _Clause) -> str:
            assert defer is not None
            # The predicates will be translated in the scope of a query with other times.
            for source in (level.source for level in clause.scope.levels()):
                for _, value in chain(source.columns, *source.tables.values()):
                    if value.text is not None or SqlTemplate.parse(value.sql).slots:
                        raise NotSeparable
            return defer(index, clause)

        def translated(variables: Values) -> str:
            query, log = build([variables[number] for number in numbers]), ReadLog(self._NOT_INPUTS)
            sql, result = self._translate_query(query, context, log, None, defer and condition)
            if result.translation.row is not None:
                raise NotSeparable
            return sql

        return compile_by_tracing(translated, times)

    def _translate_predicate(
        self,
        tree: _Predicate,
        scope: _Clause,
        context: Context,
        values: Values,
        log: ReadLog | None = None,
    ) -> str:
        own, names = _copy(context, scope.datasets), _ClauseScope(clause=scope)
        if tree.parameters:
            strings = [None] * len(own.parameters.kinds)
            for number, value in zip(tree.parameters[::-1], values[::-1], strict=False):
                if number > 0:
                    strings[number - 1] = value
            own.parameters = Parameters(own.parameters.kinds, strings)
        expressions = Expressions(log.observe(own) if log else own, names, _no_subquery)
        sql = expressions.condition(tree.build(values))
        if own.reads_catalog > scope.reads_catalog or own.has_aliases or names.usage.aggregates:
            raise NotSeparable
        return sql

    def _compile_predicate(
        self, tree: _Predicate, scope: _Clause, context: Context, values: Values, log: ReadLog
    ) -> Compiled:
        if len(set(tree.parameters)) < len(tree.parameters):
            raise NotSeparable
        return compile_by_tracing(
            lambda variables: self._translate_predicate(tree, scope, context, variables, log),
            values,
        )


def _copy(context: Context, datasets: Mapping[str, Sequence[Column]]) -> Context:
    """Return a context with the inputs of `context`, in which nothing has been translated."""
    return Context(
        principal=context.principal,
        settings=context.settings,
        process_id=context.process_id,
        columns_of=context.columns_of,
        parameters=Parameters(list(context.parameters.kinds), context.parameters.text_values),
        check=context.check,
        schema_name=context.schema_name,
        datasets=dict(datasets),
    )


def _has_grouping_sets(node: object) -> bool:
    """Return whether the result could depend on whether two spellings mean the same time."""
    if isinstance(node, Select) and has_grouping_sets(node):
        return True
    children = astuple(node) if isinstance(node, Struct) else node
    return isinstance(children, tuple) and any(map(_has_grouping_sets, children))


def _no_subquery(*_: object) -> Any:
    raise NotSeparable


def _builder(
    node: Any, indexes: Mapping[int, int], values: Sequence[LiteralValue], replaceable: set[int]
) -> _Builder | None:
    """Return a function that copies `node` with new literals, or None if it has no literals.

    `indexes` maps each literal's offset to its index in `values`. The indexes of the literals that
    the function replaces are added to `replaceable`.
    """
    match node:
        case Constant(str(text), kind, offset) if offset in indexes:
            index = indexes[offset]
            if isinstance(values[index], tuple):
                return None
            replaceable.add(index)
            # The parser includes a minus sign in the number that follows it.
            if kind == "number" and text[0] == "-":
                return lambda new: Constant(negated(new[index]).text, kind)
            return lambda new: Constant(new[index], kind)
        case Operation("in", (left, Constant(_, kind, offset), *_)) if (
            offset in indexes and isinstance(values[indexes[offset]], tuple)
        ):
            index = indexes[offset]
            replaceable.add(index)
            first = _builder(left, indexes, values, replaceable) or (lambda _: left)
            return lambda new: Operation(
                "in", (first(new), *[Constant(item, kind) for item in new[index]])
            )
        case tuple() | Struct():
            children = node if isinstance(node, tuple) else astuple(node)
        case _:
            return None
    pairs = [(child, _builder(child, indexes, values, replaceable)) for child in children]
    if not any(build for _, build in pairs):
        return None
    if isinstance(node, tuple):
        return lambda new: tuple([build(new) if build else child for child, build in pairs])
    create = type(node)
    return lambda new: create(*[build(new) if build else child for child, build in pairs])


def _with_session_calls(
    statement: Statement, queries: Mapping[str, QueryText | SessionCall]
) -> Statement:
    match statement:
        case QueryText(text):
            return queries[text]
        case Declare(query=QueryText(text)):
            return dataclasses.replace(statement, query=queries[text])
        case _:
            return statement
