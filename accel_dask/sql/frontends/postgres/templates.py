"""Translates a PostgreSQL query into a template for the translation cache."""

from __future__ import annotations

import datetime as dt
import re
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

from accel_dask.errors import InvariantViolated
from accel_dask.model.datasets.snapshot import Column
from accel_dask.sql.frontends.cache.conditions import (
    INTEGER_LITERALS,
    STRING_LITERALS,
    STRINGS,
    Values,
    Verbatim,
    integers,
)
from accel_dask.sql.frontends.cache.translations import TemplateBuilder
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.syntax.tree import (
    Constant,
    Deferred,
    Expression,
    Name,
    Operation,
    Parameter,
    QueryTree,
    Select,
    Subquery,
)
from accel_dask.sql.frontends.postgres.translate.context import Context, Parameters
from accel_dask.sql.frontends.postgres.translate.expressions import Expressions
from accel_dask.sql.frontends.postgres.translate.queries import Translation, translate
from accel_dask.sql.frontends.postgres.translate.scope import Relation, Scope
from accel_dask.sql.frontends.postgres.translate.values import Value
from accel_dask.sql.frontends.postgres.types import PgType
from accel_dask.sql.lexer.fingerprint import Fingerprint, LiteralType

NOT_INPUTS: Final = frozenset(
    ["parameters", "datasets", "reads_catalog", "asks_for_public", "new_alias", "spend", "check"]
)
"""The `Context` attributes that are not checked on a cache hit.

Each is either an output of the translation or already part of the cache key.
"""

_SIMPLE_OPERATORS: Final = frozenset(["=", "<>", "<", "<=", ">", ">=", "in", "between"])
_INTEGER_PARAMETERS: Final = {
    types.INT2: integers(4),
    types.INT4: integers(9),
    types.INT8: integers(18),
}
_LEAVES: Final = (Constant, Name)
_STRING_TYPES: Final = (types.TEXT, types.VARCHAR)


def _timestamps(offset: str, suffixes: tuple[str, str]) -> Verbatim:
    """Return a `Verbatim` that accepts timestamps in ISO format, and renders them in UTC.

    `offset` is a regular expression for the text after the time of day. `suffixes` are two example
    strings that match `offset`.
    """
    pattern = re.compile(
        rf"[1-8]\d{{3}}-\d\d-\d\d[ T](?:[01]\d|2[0-3]):\d\d:\d\d(?:\.\d{{1,6}})?{offset}", re.ASCII
    )

    def render(value: object) -> str | None:
        if not isinstance(value, str) or not pattern.fullmatch(value):
            return None
        try:
            at = dt.datetime.fromisoformat(value)
        except ValueError:
            return None
        return f"'{at.replace(tzinfo=None) - (at.utcoffset() or dt.timedelta())}'"

    return Verbatim(
        render,
        lambda slot: f"2345-06-07 08:09:10.{slot + 1:06}{suffixes[0]}",
        (f"1000-01-01 00:00:00{suffixes[0]}", f"8999-12-31T23:59:59.999{suffixes[1]}"),
    )


_TIMESTAMP_LITERALS: Final = {
    types.TIMESTAMP: _timestamps("", ("", "")),
    # Without an offset, the value would depend on the session's time zone.
    types.TIMESTAMPTZ: _timestamps(r"(?:Z|[+-](?:0\d|1[0-4])(?::[0-5]\d)?)", ("Z", "-14:30")),
}


class Metadata(NamedTuple):
    """Everything that a translation produces apart from its SQL."""

    translation: Translation
    """The translation, with empty SQL."""
    datasets: Mapping[str, Sequence[Column]]
    parameter_types: tuple[PgType, ...]


def with_metadata(translation: Translation, context: Context) -> tuple[str, Metadata]:
    """Split a finished translation into the SQL and the metadata that the cache stores."""
    kinds = tuple(context.parameters.kinds)
    return translation.sql, Metadata(replace(translation, sql=""), dict(context.datasets), kinds)


def translate_template(
    tree: QueryTree,
    form: Fingerprint,
    context: Context,
    kinds: Sequence[PgType],
    builder: TemplateBuilder[Context],
) -> tuple[str, Metadata]:
    """Translate the query `tree` a second time, to create a template for the cache.

    `kinds` lists the original parameter types, before the first translation inferred any.
    """
    fresh = _new_context(context, Parameters(list(kinds), context.parameters.text_values), {})
    fresh.check = context.check
    # Predicates must stay in their query in two cases. The first is a query with inferred parameter
    # types, because inference depends on the order of translation. The second is a catalog query,
    # because it ignores some translation errors.
    is_typed = types.UNKNOWN not in kinds and len(kinds) == len(context.parameters.kinds)
    has_values = len(context.parameters.text_values or ()) == len(kinds)
    if builder.defers and is_typed and has_values and not context.reads_catalog:
        slots = _Slots(form)
        builder.uses.update(slots.used_in(tree))
        tree = _Deferrer(slots, fresh, builder).query(tree)
    return with_metadata(translate(tree, builder.log.observe(fresh)), fresh)


def _new_context(
    context: Context, parameters: Parameters, datasets: Mapping[str, Sequence[Column]]
) -> Context:
    return Context(
        principal=context.principal,
        settings=context.settings,
        process_id=context.process_id,
        asks_for_public=context.asks_for_public,
        columns_of=context.columns_of,
        parameters=parameters,
        datasets=dict(datasets),
    )


def _children(node: Any) -> Sequence[Any]:
    if isinstance(node, tuple):
        return node
    return [getattr(node, name) for name in node.__match_args__]


def _walk(root: Any) -> list[Any]:
    """Return the nodes of a syntax tree in depth-first order."""
    nodes, pending = [], [root]
    while pending:
        node = pending.pop()
        if isinstance(node, tuple):
            pending += node[::-1]
        elif hasattr(node, "__match_args__"):
            nodes.append(node)
            if not isinstance(node, _LEAVES):
                pending += _children(node)[::-1]
    return nodes


def _rewritten(node: Any, rule: Callable[[Any], Any]) -> Any:
    """Return a copy of a syntax tree in which each node is replaced by `rule(node)`.

    If `rule` returns None, the node is kept.
    """
    if not isinstance(node, tuple) and not hasattr(node, "__match_args__"):
        return node
    if (new := rule(node)) is not None:
        return new
    children = [_rewritten(child, rule) for child in _children(node)]
    return tuple(children) if isinstance(node, tuple) else node.__class__(*children)


class _Slots:
    """Maps a statement's literals and parameters to *slots*, or indexes into its list of values."""

    def __init__(self, form: Fingerprint) -> None:
        self.types: Final = form.types
        self._literals: dict[int, int] = {}
        self._lists: dict[int, int] = {}
        for slot, (offset, kind) in enumerate(zip(form.offsets, form.types, strict=True)):
            (self._lists if kind.endswith("list") else self._literals)[offset] = slot

    def of(self, node: object) -> int | None:
        """Return the slot of `node`, or None if it has none.

        Only literals, parameters and IN lists of literals have slots.
        """
        match node:
            case Constant(offset=offset):
                return self._literals.get(offset)
            case Parameter(number):
                return len(self.types) + number - 1
            case Operation("in", (_, Constant(offset=offset), *_)):
                return self._lists.get(offset)
            case _:
                return None

    def used_in(self, node: object) -> list[int]:
        return [slot for part in _walk(node) if (slot := self.of(part)) is not None]

    def substituted(self, node: Any, values: Values) -> Any:
        """Return a copy of `node` with its literals replaced by the new `values`."""

        def rule(part: object) -> Expression | None:
            slot = self.of(part)
            match part:
                case Constant(str(text), kind) if slot is not None:
                    # The parser includes a minus sign in the number that follows it.
                    sign = "-" if kind == "number" and text[0] == "-" else ""
                    return Constant(sign + values[slot], kind)
                case Operation(operator, (left, Constant(_, kind), *_)) if slot is not None:
                    items = (Constant(item, kind) for item in values[slot])
                    return Operation(operator, (_rewritten(left, rule), *items))
                case Name():
                    return part
                case _:
                    return None

        return _rewritten(node, rule)


class _Deferrer:
    """Replaces each WHERE predicate by a `Deferred` node, so that it is translated separately.

    This includes the predicates of subqueries in FROM, WITH and WHERE. Subqueries in other clauses
    are left alone. The translator needs their complete SQL, for example to match expressions with
    GROUP BY keys.
    """

    def __init__(self, slots: _Slots, context: Context, builder: TemplateBuilder[Context]) -> None:
        self._slots, self._context, self._builder = slots, context, builder

    def query(self, node: Any) -> Any:
        return _rewritten(node, self._in_query)

    def _in_query(self, node: object) -> object:
        if isinstance(node, Select):
            where = node.where and self._condition(node.where)
            return replace(node, tables=self.query(node.tables), where=where)
        return node if isinstance(node, Expression) else None

    def _in_predicate(self, node: object) -> object:
        return replace(node, query=self.query(node.query)) if isinstance(node, Subquery) else None

    def _condition(self, node: Expression) -> Any:
        if isinstance(node, Operation) and node.operator in ("and", "or", "not"):
            return Operation(node.operator, tuple(map(self._condition, node.operands)))
        if any(isinstance(part, Subquery) for part in _walk(node)):
            return _rewritten(node, self._in_predicate)
        return Deferred(lambda expressions: self._translate(node, expressions))

    def _translate(self, node: Expression, expressions: Expressions) -> Value:
        def resolve() -> _Term:
            names = (part.parts for part in _walk(node) if isinstance(part, Name))
            columns = {parts: expressions.scope.column(parts) for parts in names}
            kinds, datasets = self._context.parameters.kinds, self._context.datasets
            return _Term(node, self._slots, columns, tuple(kinds), dict(datasets))

        sql = self._builder.defer(id(node), self._slots.used_in(node), resolve)
        return expressions.value(node) if sql is None else Value(sql, types.BOOL)


@dataclass(frozen=True, slots=True)
class _ResolvedScope(Scope):
    resolved: Mapping[tuple[str, ...], Value] = field(default_factory=dict)

    def column(self, parts: Sequence[str]) -> Value:
        return self.resolved[tuple(parts)]


def _no_subquery(_: QueryTree, __: Scope) -> Relation:
    raise InvariantViolated("A cached predicate contains a subquery.")


@dataclass(frozen=True, slots=True)
class _Term:
    """A PostgreSQL WHERE predicate that the cache can translate separately."""

    node: Expression
    slots: _Slots
    columns: Mapping[tuple[str, ...], Value]
    kinds: tuple[PgType, ...]
    datasets: Mapping[str, Sequence[Column]]

    def translate(
        self, context: Context, values: Values, observe: Callable[[Any], Any] | None
    ) -> str | None:
        parameters = Parameters(list(self.kinds), values[len(self.slots.types) :])
        own = _new_context(context, parameters, self.datasets)
        scope = _ResolvedScope(resolved=self.columns)
        expressions = Expressions(observe(own) if observe else own, scope, _no_subquery)
        value = expressions.value(self.slots.substituted(self.node, values))
        has_effects = own.reads_catalog or own.has_aliases or scope.usage.aggregates
        return value.sql if value.type == types.BOOL and not has_effects else None

    def verbatim(self, slot: int) -> Verbatim | None:
        match self.node:
            case Operation(operator, (Name(parts), *others)) if (
                operator in _SIMPLE_OPERATORS
                and all(isinstance(other, Constant | Parameter) for other in others)
            ):
                column = self.columns[parts].type
            case _:
                return None
        is_integer, is_string = column in types.INTEGERS, column in _STRING_TYPES
        if slot < len(self.slots.types):
            if column in _TIMESTAMP_LITERALS and self.slots.types[slot] == LiteralType.STRING:
                return _TIMESTAMP_LITERALS[column]
            classes = INTEGER_LITERALS if is_integer else STRING_LITERALS if is_string else {}
            return classes.get(self.slots.types[slot])
        kind = self.kinds[slot - len(self.slots.types)]
        if is_integer:
            return _INTEGER_PARAMETERS.get(kind)
        return STRINGS if is_string and kind in _STRING_TYPES else None

    def shape(self) -> Hashable | None:
        node, used = self.node, self.slots.used_in(self.node)
        if not isinstance(node, Operation) or len(set(used)) < len(used):
            return None
        operands: list[object] = []
        for operand in node.operands[1:] if self.slots.of(node) is None else ():
            match operand:
                case Constant(str(text), kind) if self.slots.of(operand) is not None:
                    operands.append((kind, kind == "number" and text[0] == "-"))
                case Parameter(number):
                    operands.append(repr(self.kinds[number - 1]))
                case _:
                    return None
        # Types are compared by `repr`, because equal types can have different DuckDB types.
        column = repr([*self.columns.values()])
        return node.operator, column, tuple(operands), *map(tuple, self.datasets.values())
