"""Compiles a query's conditions into column predicates for shard pruning.

An expression becomes UNKNOWN unless its meaning is certain. This module performs no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from sqlglot import exp

from accel_dask.model.sort_keys import COLLATOR, SORT_KEY, leading_weights
from accel_dask.query_planner.prune.operands import Resolve, operand_of, terms_of
from accel_dask.query_planner.prune.predicates import (
    FALSE,
    NULL,
    TRUE,
    UNKNOWN,
    And,
    CollatedMatch,
    Comparison,
    IsNull,
    IsTruth,
    Known,
    Membership,
    Not,
    OfSum,
    Or,
    Predicate,
    Prefix,
)
from accel_dask.sql.bind.sources import Operand
from accel_dask.sql.constants import NULL as NULL_CONSTANT
from accel_dask.sql.constants import (
    Constant,
    constant_of,
    evaluator,
    list_evaluator,
    ranges_for,
)
from accel_dask.sql.folding import branches_of
from accel_dask.sql.nodes import (
    COMPARISON_SIGNS,
    flat,
    has_only,
    names_in,
    oriented,
    unparenthesized,
)
from accel_dask.sql.tree import Values, called, parameter_of

_MATCHES: Final[dict[type[exp.Expr], str]] = {
    **{kind: operator for kind, operator in COMPARISON_SIGNS.items() if operator != "<>"},
    exp.In: "=",
    exp.Like: "=",
    exp.Between: "BETWEEN",
}
_WILD: Final = re.compile(r"[%_\\]")
_MAX_PREFIX: Final = 64
_MAX_PREFIXES: Final = 100
_CONDITIONS: Final = (exp.Connector, exp.Not, exp.Predicate)
_MAX_BRANCHES: Final = 16


Condition = Callable[[Values], Predicate]
"""A compiled condition. It takes the values of the statement's parameters."""


def _always(predicate: Predicate) -> Condition:
    return lambda _: predicate


OPAQUE: Final = _always(UNKNOWN)
"""A condition that rules out no shard, whatever the values are."""


def compile_condition(node: exp.Expr, resolve: Resolve) -> Condition:
    """Compile the SQL condition `node` for testing against shard statistics."""
    if type(node) in _MATCHES and _unfolded(node.this) is not node.this:
        return _collated_match(node, resolve)
    convert = _CONVERSIONS.get(type(node))
    found = OPAQUE if convert is None else convert(node, resolve)
    return _of_sum(node, resolve) if found is OPAQUE and type(node) in _MATCHES else found


def _of_sum(node: exp.Expr, resolve: Resolve) -> Condition:
    """Compile a comparison of a sum, such as `year * 100 + month`, with constants."""
    subjects = [one for one in node.iter_expressions() if names_in([one])]
    if len(subjects) != 1 or not isinstance(unparenthesized(subjects[0]), exp.Add | exp.Sub):
        return OPAQUE
    terms = terms_of(subjects[0], resolve) if subjects[0].arg_key in {"this", "expression"} else []
    columns = tuple((factor, one) for factor, one in terms if isinstance(one, Operand))
    if not columns:
        return OPAQUE
    (simple := node.copy()).set(subjects[0].arg_key or "", exp.column("sum"))
    part = compile_condition(simple, lambda _: Operand((), "integer"))

    def predicate(values: Values) -> Predicate:
        constants = [(factor, one(values)) for factor, one in terms if callable(one)]
        offsets = [n * int(one.value) for n, one in constants if one and one.kind == "integer"]
        is_known = len(offsets) == len(constants)
        return OfSum(part(values), columns, sum(offsets)) if is_known else UNKNOWN

    return predicate


def _collated_match(node: exp.Expr, resolve: Resolve) -> Condition:
    """Compile a condition such as `lower(column) = 'a'`, which ignores case."""
    operand = operand_of(_unfolded(node.this), resolve)
    is_plain = has_only(node, "this", "expression", "expressions", "low", "high")
    others = [part for part in node.iter_expressions() if part is not node.this]
    if not is_plain or operand is None or operand.kind != "text":
        return OPAQUE
    has_keys, is_like = _is_sort_key(node.this), isinstance(node, exp.Like)
    operator = _MATCHES[type(node)]
    # A parameter that stands for a whole list includes the calls around its strings.
    is_list = isinstance(node, exp.In) and len(others) == 1 and parameter_of(others[0]) is not None
    kind = "sort key" if has_keys and is_list else "string"
    if not others or (not is_list and any(_is_sort_key(other) != has_keys for other in others)):
        return OPAQUE
    if is_like if has_keys else operator != "=":
        return OPAQUE
    operators = [{"low": ">=", "high": "<="}.get(x.arg_key or "", operator) for x in others]
    strings = list_evaluator([_unfolded(other) for other in others])

    def predicate(values: Values) -> Predicate:
        constants = strings(values)
        prefixes = [str(c.value)[:_MAX_PREFIX] for c in constants if c and c.kind == kind]
        if not len(constants) == len(prefixes) <= _MAX_PREFIXES:
            return UNKNOWN
        starts = [leading_weights(_WILD.split(one)[0] if is_like else one) for one in prefixes]
        if operator == "=":
            return CollatedMatch(operand, operator, tuple(starts))
        pairs = zip(operators, starts, strict=True)
        return And(tuple(CollatedMatch(operand, one, (start,)) for one, start in pairs))

    return predicate


def _is_sort_key(node: exp.Expr) -> bool:
    return called(node) == SORT_KEY and node.expressions[1:] == [exp.Literal.string(COLLATOR)]


def _unfolded(node: exp.Expr) -> exp.Expr:
    """Remove the calls around `node` that preserve the weights of its leading ASCII characters."""
    if _is_sort_key(node):
        node = node.expressions[0]
    while True:
        if isinstance(node, exp.Lower) and has_only(node, "this"):
            node = node.this
        elif called(node) == "strip_accents" and len(node.expressions) == 1:
            node = node.expressions[0]
        elif isinstance(node, exp.Replace) and _starts_outside_ascii(node.expression):
            node = node.this
        else:
            return node


def _starts_outside_ascii(node: exp.Expr) -> bool:
    return node.is_string and not node.name[:1].isascii()


def _connective(node: exp.Expr, resolve: Resolve) -> Condition:
    nodes = flat(node, exp.And if isinstance(node, exp.And) else exp.Or)
    if nodes[0] is node:
        return OPAQUE
    parts = [compile_condition(part, resolve) for part in nodes]
    combine = And if isinstance(node, exp.And) else Or
    return lambda values: combine(tuple([part(values) for part in parts]))


def _paren(node: exp.Expr, resolve: Resolve) -> Condition:
    return compile_condition(node.this, resolve)


def _not(node: exp.Expr, resolve: Resolve) -> Condition:
    part = compile_condition(node.this, resolve)
    return (lambda values: Not(part(values))) if has_only(node, "this") else OPAQUE


def _truth(node: exp.Expr, resolve: Resolve) -> Condition:  # noqa: ARG001 - a conversion
    return _always(Known(NULL if isinstance(node, exp.Null) else TRUE if node.this else FALSE))


def _column(node: exp.Expr, resolve: Resolve) -> Condition:
    assert isinstance(node, exp.Column)
    operand = resolve(node)
    if operand is None or operand.kind != "boolean":
        return OPAQUE
    return _always(Comparison(operand, "=", (1, 1)))


def _comparison(node: exp.Expr, resolve: Resolve) -> Condition:
    if not has_only(node, "this", "expression"):
        return OPAQUE
    operator, left, right = COMPARISON_SIGNS[type(node)], node.this, node.expression
    if (operator, type(right)) == ("=", exp.Any):
        return _in_list(left, right.this, resolve)
    if (operator, type(right)) == ("=", exp.Boolean) and isinstance(left.unnest(), _CONDITIONS):
        part = compile_condition(left, resolve)
        return part if right.this else lambda values: Not(part(values))
    on_left, on_right = bool(names_in([left])), bool(names_in([right]))
    if on_left and on_right:
        return OPAQUE
    if on_right:
        operator, left, right = COMPARISON_SIGNS[oriented(node, right)], right, left
    if not (on_left or on_right):
        one, other = evaluator(left), evaluator(right)
        return lambda values: _constants_compared(operator, one(values), other(values))
    if (operand := operand_of(left, resolve)) is None:
        return _compared_case(unparenthesized(left), operator, right, resolve)
    constant = evaluator(_uncast(operand, right))
    return lambda values: _compared(operand, operator, constant(values))


def _case(
    node: exp.Expr, resolve: Resolve, convert: Callable[[exp.Expr], Condition] | None = None
) -> Condition:
    """Compile a CASE or an `if`. `convert` compiles the results, unless they are conditions."""
    branches = branches_of(node)
    # Each condition is evaluated twice, so nested ones would take exponential time.
    if not 0 < len(branches) <= _MAX_BRANCHES or node.find_ancestor(exp.Case, exp.If):
        return OPAQUE
    convert = convert or partial(compile_condition, resolve=resolve)
    parts = [
        (compile_condition(when or exp.true(), resolve), convert(then)) for when, then in branches
    ]

    def predicate(values: Values) -> Predicate:
        found: Predicate = Known(NULL)
        for when, then in reversed(parts):
            is_chosen = IsTruth(when(values), TRUE)
            found = Or((And((is_chosen, then(values))), And((Not(is_chosen), found))))
        return found

    return predicate


def _compared_case(node: exp.Expr, operator: str, other: exp.Expr, resolve: Resolve) -> Condition:
    """Compile a condition such as `CASE WHEN ... THEN 1 ELSE 0 END = 1`."""
    results = [constant_of(then) for _, then in branches_of(node)]
    # A result of another type could change how the integers are compared.
    if not all(one and one.kind in {"integer", "null"} for one in results):
        return OPAQUE
    constant = evaluator(other)

    def convert(then: exp.Expr) -> Condition:
        result = constant_of(then)
        return lambda values: _constants_compared(operator, result, constant(values))

    return _case(node, resolve, convert)


def _uncast(operand: Operand, node: exp.Expr) -> exp.Expr:
    """Remove a cast to UUID from a constant, because comparing it with `operand` implies one."""
    if operand.kind == "uuid" and type(node) is exp.Cast and node.to.this is exp.DType.UUID:
        inner: exp.Expr = node.this
        return inner
    return node


def _constants_compared(operator: str, left: Constant | None, right: Constant | None) -> Predicate:
    """Evaluate a comparison of two constants, such as `1 = 0`.

    Tools send such a condition to get a table's columns without any rows, or to test a parameter.
    """
    if left is NULL_CONSTANT and right:
        return Known(NULL)
    if not (left and right and left.kind == right.kind and operator in {"=", "<>"}):
        return UNKNOWN
    if left.kind not in {"integer", "string"}:
        return UNKNOWN
    return Known(TRUE if (left.value == right.value) is (operator == "=") else FALSE)


def _compared(operand: Operand, operator: str, *constants: Constant | None) -> Predicate:
    """Return the predicate `operand <operator> constants[0]`.

    A second constant, the other end of a BETWEEN, is not compared with `operand`. It only
    helps to determine the type to which DuckDB converts both sides.
    """
    if None in constants:
        return UNKNOWN
    if constants[0] is NULL_CONSTANT:
        return Known(NULL)
    known = constants[:1] if constants[-1] is NULL_CONSTANT else constants
    ranges = ranges_for(operand.kind, operand.scale, known)  # type: ignore[arg-type]
    if ranges is None:
        return UNKNOWN
    if operator == "<>":
        return Not(Comparison(operand, "=", ranges[0]))
    return Comparison(operand, operator, ranges[0])


def _between(node: exp.Expr, resolve: Resolve) -> Condition:
    if not has_only(node, "this", "low", "high"):
        return OPAQUE
    # All three operands are converted to one type, so all of them must be recognized.
    ends = node.args["low"], node.args["high"]
    if (operand := operand_of(node.this, resolve)) is not None:
        lower, upper = map(evaluator, ends)

        def predicate(values: Values) -> Predicate:
            low, high = lower(values), upper(values)
            return And((_compared(operand, ">=", low, high), _compared(operand, "<=", high, low)))

        return predicate
    first, last = (operand_of(end, resolve) for end in ends)  # DATE '...' BETWEEN first AND last
    if first is None or last is None or first.kind != last.kind:
        return OPAQUE
    subject = evaluator(node.this)
    return lambda values: And(
        (_compared(first, "<=", subject(values)), _compared(last, ">=", subject(values)))
    )


def _in(node: exp.Expr, resolve: Resolve) -> Condition:
    if has_only(node, "this", "field") and (container := node.args.get("field")):
        return _in_list(node.this, container, resolve)
    operand = operand_of(node.this, resolve)
    if operand is None or not has_only(node, "this", "expressions"):
        return OPAQUE
    evaluate = list_evaluator([_uncast(operand, item) for item in node.expressions])
    return lambda values: _membership(operand, evaluate(values))


def _in_list(subject: exp.Expr, container: exp.Expr, resolve: Resolve) -> Condition:
    """Compile the search for `subject` in a list value, as in `x = ANY ([1, 2])`."""
    operand, array = operand_of(subject, resolve), unparenthesized(container)
    if operand is None or type(array) is not exp.Array:
        return OPAQUE
    evaluate = list_evaluator(array.expressions)
    # Unlike in `IN (...)`, the items are converted to their common type first, a string remains a
    # VARCHAR, and the effect of a NULL depends on the spelling.
    excluded = {None, "null"} if operand.kind == "text" else {None, "null", "string"}

    def predicate(values: Values) -> Predicate:
        items = evaluate(values)
        kinds = {item.kind if item else None for item in items}
        return _membership(operand, items) if len(kinds) == 1 and kinds - excluded else UNKNOWN

    return predicate


def _membership(operand: Operand, items: Sequence[Constant | None]) -> Predicate:
    known = [item for item in items if item is not NULL_CONSTANT]
    ranges = None if None in items else ranges_for(operand.kind, operand.scale, known)  # type: ignore[arg-type]
    if ranges is None:
        return UNKNOWN
    lows, highs = zip(*sorted(ranges), strict=True) if ranges else ((), ())
    return Membership(operand, lows, highs, has_null=len(known) < len(items))


def _is(node: exp.Expr, resolve: Resolve) -> Condition:
    if not has_only(node, "this", "expression"):
        return OPAQUE
    match node.expression:
        case exp.Null():
            operand = operand_of(node.this, resolve)
            return _always(Known(TRUE | FALSE) if operand is None else IsNull(operand))
        case exp.Boolean():
            part = compile_condition(node.this, resolve)
            truth = TRUE if node.expression.this else FALSE
            return lambda values: IsTruth(part(values), truth)
        case _:
            return OPAQUE


def _coalesce(node: exp.Expr, resolve: Resolve) -> Condition:
    """Compile `coalesce(condition, false)` or `coalesce(condition, true)`."""
    match [*node.iter_expressions()]:
        case [condition, exp.Boolean(this=default)]:
            part = compile_condition(condition, resolve)
            if default:
                return lambda values: Not(IsTruth(part(values), FALSE))
            return lambda values: IsTruth(part(values), TRUE)
        case _:
            return OPAQUE


def _prefix_match(node: exp.Expr, resolve: Resolve) -> Condition:
    """Compile LIKE or `starts_with`."""
    operand, argument = operand_of(node.this, resolve), evaluator(node.expression)
    if not (operand and operand.kind == "text" and has_only(node, "this", "expression", "negate")):
        return OPAQUE

    def predicate(values: Values) -> Predicate:
        constant = argument(values)
        if constant is None or constant.kind != "string":
            return UNKNOWN
        text = str(constant.value)
        if not isinstance(node, exp.Like):
            return Prefix(operand, text, is_plain_prefix=True)
        return Not(_like(operand, text)) if node.args.get("negate") else _like(operand, text)

    return predicate


def _like(operand: Operand, pattern: str) -> Predicate:
    if "\\" in pattern:
        return UNKNOWN
    wild = min((pattern.index(sign) for sign in "%_" if sign in pattern), default=None)
    if wild is None:
        return Comparison(operand, "=", (pattern, pattern))
    return Prefix(operand, pattern[:wild], is_plain_prefix=pattern[wild:].strip("%") == "")


_CONVERSIONS: Final[dict[type[exp.Expr], Callable[[exp.Expr, Resolve], Condition]]] = {
    exp.And: _connective,
    exp.Or: _connective,
    exp.Not: _not,
    exp.Paren: _paren,
    exp.Boolean: _truth,
    exp.Null: _truth,
    exp.Column: _column,
    exp.Case: _case,
    exp.If: _case,
    exp.Coalesce: _coalesce,
    exp.Between: _between,
    exp.In: _in,
    exp.ArrayContains: lambda node, resolve: _in_list(node.expression, node.this, resolve),
    exp.Is: _is,
    exp.Like: _prefix_match,
    exp.StartsWith: _prefix_match,
    **dict.fromkeys(COMPARISON_SIGNS, _comparison),
}
