"""Compiles comparisons with constant operands into functions of the literals and parameters.

The rules evaluate constants, so in general the SQL of a predicate depends on its values in many
ways. In a comparison with a column or an expression over columns, it does not, as long as each
operand has the kind of that subject. A literal is then printed directly. An operand such as
`NOW() - INTERVAL 7 DAY` is computed by repeating the calls that the rules pass to `Scope.apply`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final, NoReturn

from msgspec.structs import replace
from sqlglot import exp

from accel_dask.model.names import quoted_text
from accel_dask.model.sort_keys import COLLATOR, SORT_KEY
from accel_dask.sql.cache import MAX_INLINE_LENGTH
from accel_dask.sql.compose import plain
from accel_dask.sql.frontends.cache.translations import (
    Compiled,
    NotSeparable,
    Values,
)
from accel_dask.sql.frontends.mysql.coercions import date_literal
from accel_dask.sql.frontends.mysql.collations import has_quotation_mark, ignores_case, is_caseless
from accel_dask.sql.frontends.mysql.expressions import in_list, translate_expression, written
from accel_dask.sql.frontends.mysql.scope import Context, Scope
from accel_dask.sql.frontends.mysql.values import MOMENTS, NULL, TEXT, Kind, Slot, Value, literal
from accel_dask.sql.nodes import BASIC_COMPARISONS
from accel_dask.sql.templates import SqlTemplate, marker

_COMPARISONS: Final = (*BASIC_COMPARISONS, exp.Between, exp.In)
_NUMBER: Final = re.compile(r"(?:0|[1-9][0-9]{0,17})(?:\.[0-9]{1,18})?")
_EXACT: Final = (Kind.INTEGER, Kind.DECIMAL)
_APPLIED: Final = Value("", NULL.type)

_Printer = Callable[[Any], str | None]
"""Returns the SQL of a value, or None if the value needs the ordinary rules."""
_Evaluator = Callable[[Values, Context], Value]
_Operand = tuple[exp.Expr, _Evaluator | None]
"""A node, with an evaluator unless it is a literal, a parameter or an IN list of literals."""


class _ConstantScope(Scope, frozen=True, kw_only=True):
    """Records the function that a rule applies, and rejects a rule that needs anything else."""

    calls: list[tuple[Callable[..., Value], tuple[exp.Expr, ...], bool]]

    def apply(
        self, function: Callable[..., Value], *operands: exp.Expr, with_clock: bool = False
    ) -> Value:
        self.calls.append((function, operands, with_clock))
        return _APPLIED

    def value(self, *_: object) -> NoReturn:
        raise NotSeparable

    def lookup(self, *_: object) -> NoReturn:
        raise NotSeparable


def compile_comparisons(
    tree: exp.Expr,
    indexes: Mapping[int, int],
    scope: Scope,
    translate: Callable[[Mapping[int, Value]], str],
) -> Compiled:
    """Return a function that gives the result of `translate` for the predicate `tree`.

    `indexes` maps the `id` of each literal, list and parameter to the index of its value. The
    argument of `translate` has values that replace nodes.

    Raises:
        NotSeparable: If the predicate uses a value in another way.
    """
    replaced, unused = {}, set(indexes)
    outputs: list[Compiled] = []
    for comparison, subject, operands in _comparisons(tree, indexes, scope):
        for operand, evaluate in operands:
            slot = Value(Slot("{}", marker(len(outputs))), subject.type)
            if evaluate is not None:
                unused -= set(map(id, operand.walk()))
                replaced[id(operand)] = slot
                outputs.append(partial(_computed, subject.kind in MOMENTS, evaluate))
                continue
            unused.remove(id(operand))
            if subject.kind is Kind.TEXT:  # The rules treat all strings that `_word` prints alike.
                collation = scope.translator.session_collation
                slot = Value(slot.sql, TEXT, "a", collation=collation)
            printer = _printer(comparison, subject, operand, slot)
            if isinstance(operand, exp.In):
                printer, slot = partial(_list, printer), in_list(subject, slot)
            replaced[id(operand)] = slot
            outputs.append(partial(_given, printer, indexes[id(operand)]))
    if unused:
        raise NotSeparable
    template = SqlTemplate.parse(translate(replaced))
    start, *pieces = template.pieces[::2]
    steps = [(outputs[n], text) for n, text in zip(template.slots, pieces, strict=True)]

    def compiled(new: Values, context: Context) -> str | None:
        sql = start
        for output, following in steps:
            if (text := output(new, context)) is None:
                return None
            sql += text + following
        return sql

    return compiled


def _comparisons(
    node: exp.Expr, indexes: Mapping[int, int], scope: Scope
) -> Iterator[tuple[exp.Expr, Value, list[_Operand]]]:
    """Yield each comparison that can be compiled, with its subject and its constant operands."""
    children = [child.unnest() for child in node.iter_expressions()]
    if isinstance(node, exp.And | exp.Or | exp.Not | exp.Paren):
        for child in children:
            yield from _comparisons(child, indexes, scope)
    elif isinstance(node, _COMPARISONS):
        operands: list[_Operand] = [(node, None)] if id(node) in indexes else []
        subjects = []
        for child in [node.this.unnest()] if operands else children:
            is_given = id(child) in indexes and not isinstance(child, exp.In)
            try:
                operands.append((child, None if is_given else _evaluator(child, indexes, scope)))
            except NotSeparable:
                subjects.append(child)
        if len(subjects) == 1 and (subjects[0] is node.this.unnest() or len(children) == 2):
            subject, is_computed = scope.value(subjects[0]), any(x for _, x in operands)
            if not subject.is_constant and (subject.kind in {*MOMENTS, *_EXACT} or not is_computed):
                yield node, subject, operands


def _evaluator(node: exp.Expr, indexes: Mapping[int, int], scope: Scope) -> _Evaluator:
    """Return a function that translates the constant expression `node`, or raise NotSeparable."""
    node, found = node.unnest(), _ConstantScope(translator=scope.translator, calls=[])
    function: Callable[..., Value]
    operands: list[Callable[[Values, Context], Any]] = []
    index, with_clock = indexes.get(id(node)), False
    if index is not None and not isinstance(node, exp.In):
        function = literal if isinstance(node, exp.Placeholder) else partial(written, node)
        operands = [lambda values, _: values[index]]
    elif (result := translate_expression(node, found)) is _APPLIED:
        ((function, nodes, with_clock),) = found.calls
        operands = [_evaluator(operand, indexes, scope) for operand in nodes]
    elif found.calls:
        raise NotSeparable
    else:
        function = partial(replace, result)
    collation = scope.translator.session_collation

    def evaluate(values: Values, context: Context) -> Value:
        arguments = [operand(values, context) for operand in operands]
        value = function(context.now(), *arguments) if with_clock else function(*arguments)
        if len(value.sql) > MAX_INLINE_LENGTH:  # Only the ordinary rules limit their work.
            raise NotSeparable
        return replace(value, collation=collation) if value.type.kind is Kind.TEXT else value

    return evaluate


def _computed(
    is_moment: bool, evaluate: _Evaluator, values: Values, context: Context
) -> str | None:
    value = evaluate(values, context)
    if value.kind in (MOMENTS if is_moment else _EXACT):
        return plain(value.sql)
    return _moment(value.constant) if is_moment and value.kind is Kind.TEXT else None


def _given(printer: _Printer, index: int, values: Values, _: Context) -> str | None:
    return printer(values[index])


def _printer(comparison: exp.Expr, subject: Value, operand: exp.Expr, slot: Value) -> _Printer:
    """Return the printer for the values of `operand`, for which `slot` stands in `comparison`."""
    first = operand.expressions[0] if isinstance(operand, exp.In) else operand
    if subject.kind in MOMENTS and not first.is_number:
        return _moment
    if subject.kind in _EXACT:
        if isinstance(first, exp.Placeholder):
            return _integer
        if first.is_number:
            return _number
    if subject.kind is Kind.TEXT and (first.is_string or isinstance(first, exp.Placeholder)):
        is_ordered = not isinstance(comparison, exp.EQ | exp.NEQ | exp.In)
        return _word if ignores_case([subject, slot], is_ordered=is_ordered) else _string
    raise NotSeparable


def _list(printer: _Printer, values: Values) -> str | None:
    items: list[Any] = list(map(printer, values))
    return None if None in items else ", ".join(items)


def _integer(value: object) -> str | None:
    return str(value) if type(value) is int and abs(value) < 2**63 else None


def _number(digits: str) -> str | None:
    return digits if _NUMBER.fullmatch(digits) else None


def _string(value: object) -> str | None:
    return quoted_text(value) if type(value) is str else None


def _word(value: object) -> str | None:
    """Print the sort key of a string, unless its characters affect the kind of comparison."""
    if type(value) is not str or not value.isascii():
        return None
    is_special = is_caseless(value) or has_quotation_mark(value)
    return None if is_special else f"{SORT_KEY}('{value.lower()}', '{COLLATOR}')"


def _moment(value: Any) -> str | None:
    moment = date_literal(value) if type(value) is str else literal(value)
    return plain(moment.sql) if moment and moment.kind in MOMENTS else None
