"""Translates a MySQL query into a template for the translation cache."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from sqlglot import exp

from accel_dask.sql.frontends.cache.conditions import (
    INTEGER_LITERALS,
    STRING_LITERALS,
    STRINGS,
    Values,
    Verbatim,
    integers,
    lists,
)
from accel_dask.sql.frontends.cache.translations import TemplateBuilder
from accel_dask.sql.frontends.mysql.collations import has_quotation_mark, is_caseless
from accel_dask.sql.frontends.mysql.parse import OFFSET
from accel_dask.sql.frontends.mysql.queries import QueryTranslator
from accel_dask.sql.frontends.mysql.rounding import Use
from accel_dask.sql.frontends.mysql.scope import Context, Relation, Scope
from accel_dask.sql.frontends.mysql.values import BOOLEAN, Kind, Value, literal
from accel_dask.sql.lexer.fingerprint import MYSQL, Fingerprint, LiteralType

NOT_INPUTS: Final = frozenset(["parameters", "check"])
"""The `Context` attributes that are not checked on a cache hit.

Each is either irrelevant to the translation or already part of the cache key.
"""

_SIMPLE: Final[tuple[type[exp.Expr], ...]] = (
    exp.EQ,
    exp.NEQ,
    exp.LT,
    exp.LTE,
    exp.GT,
    exp.GTE,
    exp.Between,
    exp.In,
)
_LITERAL_PARENTS: Final = (
    *_SIMPLE, exp.Add, exp.Anonymous, exp.Cast, exp.Div, exp.Like, exp.Mul, exp.Neg, exp.Paren,
    exp.Sub,
)  # fmt: skip
"""The syntax nodes whose literal operands the cache can replace.

Replacing is safe because sqlglot builds these nodes in the same way for every literal value.
"""
_AROUND_SELECTS: Final[tuple[type[exp.Expr], ...]] = (
    exp.Subquery,
    exp.From,
    exp.Join,
    exp.CTE,
    exp.With,
    exp.SetOperation,
)
_CONNECTIVES: Final[tuple[type[exp.Expr], ...]] = (exp.And, exp.Or, exp.Not, exp.Paren, exp.Where)
_INTEGER_PARAMETERS: Final = integers(18, int)
_WORDS: Final = Verbatim(
    lambda value: (
        literal(value).root_key.sql
        if type(value) is str
        and value.isascii()
        and not (is_caseless(value) or has_quotation_mark(value))
        else None
    ),
    lambda slot: f"Sample {slot}",
    ("A", " 1Z\\%"),
)
"""The strings that the cache can insert, as sort keys, into a case-insensitive comparison."""
_WORD_LITERALS: Final[Mapping[str, Verbatim]] = {
    LiteralType.STRING: _WORDS,
    LiteralType.STRING_LIST: lists(_WORDS),
}


def translate_template(
    tree: exp.Expr, form: Fingerprint, context: Context, builder: TemplateBuilder[Context]
) -> tuple[str, Relation]:
    """Translate the query `tree` into a template for the translation cache.

    Return the template's SQL and a `Relation` that describes the result columns. The relation's own
    `sql` is empty, because the cache stores the SQL separately.
    """
    slots, terms = _Slots(form, tuple(context.parameters or ())), {}
    if builder.defers and context.parameters is not None:
        tree = tree.copy()
        builder.uses.update(slots.used_in(tree))
        for node in list(_predicates(tree)):
            terms[id(node)] = node.copy()
            # Replace the literals with 0. The translation rules can then see the structure of the
            # predicate, but the template cannot depend on its values.
            for constant in node.find_all(exp.Literal):
                constant.set("this", "0")
    translator = _DeferringTranslator(builder.log.observe(context), slots, terms, builder)
    rows = translator.query(tree, Scope(translator=translator), Use.STORED)
    return rows.sql, replace(rows, sql="")


def _predicates(node: exp.Expr) -> Iterator[exp.Expr]:
    """Yield the predicates in the WHERE clauses of a query and of its nested SELECTs.

    If a predicate contains a subquery, only the subquery's own predicates are yielded. Subqueries
    in the select list are skipped entirely. MySQL can use their text as a column name, so their
    literals must not change.
    """
    if isinstance(node, exp.Select):
        for child in node.iter_expressions():
            if isinstance(child, exp.Where):
                yield from _in_condition(child)
            elif child.arg_key in ("from_", "joins", "with_"):
                yield from _predicates(child)
    elif isinstance(node, _AROUND_SELECTS):
        for part in node.iter_expressions():
            yield from _predicates(part)


def _in_condition(node: exp.Expr) -> Iterator[exp.Expr]:
    if isinstance(node, _CONNECTIVES):
        for child in node.iter_expressions():
            yield from _in_condition(child)
    elif node.find(exp.Select):
        for part in node.iter_expressions():
            yield from _predicates(part)
    else:
        yield node


class _Slots:
    """Maps a statement's literals and parameters to *slots*, or indexes into its list of values."""

    def __init__(self, form: Fingerprint, parameters: Sequence[int]) -> None:
        """Index the literals of the statement `form`, and its `?` parameters.

        `parameters` contains the offset of each `?` in the SQL text, in order.
        """
        self.types: Final = form.types
        self.parameters: Final = parameters
        self._slots = {offset: slot for slot, offset in enumerate((*form.offsets, *parameters))}
        self._values = MYSQL.values(form)

    def of(self, node: exp.Expr) -> int | None:
        """Return the slot of `node`, or None if it has none.

        Only literals, parameters and IN lists of literals have slots.
        """
        value: object
        if isinstance(node, exp.Placeholder):
            return self._slots.get(node.meta[OFFSET])
        if isinstance(node, exp.In) and node.expressions:
            first, value = node.expressions[0], tuple(item.name for item in node.expressions)
        elif isinstance(node, exp.Literal) and isinstance(node.parent, _LITERAL_PARENTS):
            first, value = node, node.name
        else:
            return None
        slot = self._slots.get(first.meta.get("start", -1), len(self._values))
        return slot if slot < len(self._values) and self._values[slot] == value else None

    def used_in(self, node: exp.Expr) -> list[int]:
        return [slot for part in node.walk() if (slot := self.of(part)) is not None]

    def substituted(self, node: exp.Expr, values: Values) -> exp.Expr:
        """Return a copy of `node` with its literals replaced by the new `values`."""
        copy = node.copy()
        for part, slot in [(part, self.of(part)) for part in copy.walk()]:
            if slot is not None and isinstance(part, exp.In):
                is_string = part.expressions[0].is_string
                items = [exp.Literal(this=item, is_string=is_string) for item in values[slot]]
                part.set("expressions", items)
            elif slot is not None and isinstance(part, exp.Literal):
                part.set("this", values[slot])
        return copy


class _DeferringTranslator(QueryTranslator):
    def __init__(
        self,
        context: Context,
        slots: _Slots,
        terms: Mapping[int, exp.Expr],
        builder: TemplateBuilder[Context],
    ) -> None:
        """Create a translator that leaves the WHERE predicates to `builder`.

        In the tree to be translated, the predicates contain no literal values. `terms` maps the
        `id()` of each predicate to a copy that still has the original literals.
        """
        super().__init__(context)
        self._slots, self._terms, self._builder = slots, terms, builder

    def value(self, node: exp.Expr, scope: Scope) -> Value:
        term = self._terms.get(id(node))
        if term is None:
            return super().value(node, scope)

        def resolve() -> _Term:
            names = ((column.text("table"), column.name) for column in term.find_all(exp.Column))
            return _Term(term, self._slots, {name: scope.lookup(*name) for name in names})

        sql = self._builder.defer(id(node), self._slots.used_in(term), resolve)
        return super().value(term, scope) if sql is None else Value(sql, BOOLEAN)


@dataclass(frozen=True, slots=True, kw_only=True)
class _ResolvedScope(Scope):
    resolved: Mapping[tuple[str, str], Value] = field(default_factory=dict)

    def lookup(self, table: str, name: str) -> Value:
        return self.resolved[table, name]


@dataclass(frozen=True, slots=True)
class _Term:
    """A MySQL WHERE predicate that the cache can translate separately."""

    node: exp.Expr
    slots: _Slots
    columns: Mapping[tuple[str, str], Value]

    def translate(
        self, context: Context, values: Values, observe: Callable[[Any], Any] | None
    ) -> str | None:
        bound = zip(self.slots.parameters, values[len(self.slots.types) :], strict=True)
        own = replace(context, parameters=dict(bound), check=lambda: None)
        translator = QueryTranslator(observe(own) if observe else own)
        scope = _ResolvedScope(translator=translator, resolved=self.columns)
        value = scope.value(self.slots.substituted(self.node, values))
        return value.sql if value.type == BOOLEAN and not scope.usage.has_aggregates else None

    def verbatim(self, slot: int) -> Verbatim | None:
        node = self.node
        if not isinstance(node, _SIMPLE) or not isinstance(node.this, exp.Column):
            return None
        others = (part for part in node.iter_expressions() if part.arg_key != "this")
        if not all(isinstance(other, exp.Literal | exp.Placeholder) for other in others):
            return None
        column = self.columns[node.this.text("table"), node.this.name]
        kind = column.kind
        if kind not in (Kind.INTEGER, Kind.TEXT):
            return None
        if column.collation.ignores_case:
            is_parameter = slot >= len(self.slots.types)
            return _WORDS if is_parameter else _WORD_LITERALS.get(self.slots.types[slot])
        if slot >= len(self.slots.types):
            return STRINGS if kind is Kind.TEXT else _INTEGER_PARAMETERS
        classes = STRING_LITERALS if kind is Kind.TEXT else INTEGER_LITERALS
        return classes.get(self.slots.types[slot])

    def shape(self) -> None:
        return None
