"""Derives the DuckDB type of a rollup's expression, and a key that identifies its value.

The SQL translators and the client can each add different casts to the same formula. Two expressions
have the same key if they differ only in ways that cannot change a value:

- Arithmetic on integers and decimals is exact unless it raises an error, so a cast to a wider exact
  type is not part of the key. Two expressions with the same key can therefore have different types.
  The query planner casts the result to the type that the query expects.
- Every other conversion is part of the key, whether it is written or implicit.
- The two operands of a commutative operator, and the elements of an IN list, are sorted.
- A comparison of a boolean with a constant, such as `x = TRUE`, is replaced with `x` or `NOT x`.
- A JSON path such as `$.a.b` is expressed as one extraction for each of its members.
- Every inequality, including a negated one and BETWEEN, is expressed with `<` and `<=`.

Operations are not regrouped, as in `(a + b) + c` to `a + (b + c)`, and constant expressions are not
evaluated, because that can change floating-point results. An expression is rejected if DuckDB would
round a decimal implicitly. The loader compares each derived type with DuckDB's before it builds a
rollup.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from decimal import Decimal
from itertools import permutations, product
from typing import Final

from accel_dask.model.datasets.measures.syntax import (
    ARROWS,
    CASTS,
    LITERALS,
    SUBSCRIPT,
    Expression,
    UnsupportedExpression,
)
from accel_dask.model.names import folded, quoted
from accel_dask.model.sort_keys import COLLATOR, SORT_KEY
from accel_dask.sql import types
from accel_dask.sql.functions import results
from accel_dask.sql.functions.table import FUNCTIONS, names_where
from accel_dask.sql.lexer.rules import unquoted
from accel_dask.sql.types import (
    BOOLEAN,
    DATE,
    DOUBLE,
    INTERVAL,
    MAX_DIGITS,
    NULL,
    UNKNOWN,
    VARCHAR,
    Kind,
    Type,
)

_DOUBLE_DIGITS: Final = 15
"""The maximum number of digits in a DECIMAL literal that this module converts to DOUBLE itself.

Up to this length, DuckDB and Python both convert the literal to the nearest DOUBLE. DuckDB might
round a longer literal differently.
"""
_EXACT_NUMBER: Final = re.compile(r"-?\d+(?:\.\d+)?")
_JSON_PATH: Final = re.compile(r"'\$(?:\.[A-Za-z_]\w*)+'", re.ASCII)
_OF_DOCUMENT: Final = {"json_array_length": Type.of("UBIGINT"), "json_type": VARCHAR}
"""The result types of the JSON functions whose path is optional."""
_JSON_RESULTS: Final = _OF_DOCUMENT | {
    ARROWS["->"]: types.JSON, ARROWS["->>"]: VARCHAR, "json_exists": BOOLEAN, "json_value": VARCHAR,
}  # fmt: skip
_SUBSCRIPTS: Final = {
    "array_extract": Kind.LIST, "list_extract": Kind.LIST, "struct_extract": Kind.STRUCT,
}  # fmt: skip
"""The functions that are equivalent to a subscript, if they are applied to this kind of value."""
_TRUTHS: Final = {"true": True, "1": True, "false": False, "0": False}
_COMMUTATIVE: Final = frozenset(["+", "*", "=", "<>", "AND", "OR"])
_NEGATED: Final = {"=": "<>", "<>": "=", "<": ">=", ">=": "<", ">": "<=", "<=": ">"}
"""The opposite of each comparison. It also holds for NaN, which DuckDB orders after all numbers."""
_NEVER_NULL: Final = frozenset([
    "+", "-", "*", "NEGATE", "IS NULL", "abs", "floor", "isfinite", "isinf", "replace", "round",
    SORT_KEY, *_NEGATED,
])  # fmt: skip
"""The operators that return NULL only if an operand is NULL."""
_SIGNATURES: Final = {
    **dict.fromkeys(["AND", "OR"], (BOOLEAN, BOOLEAN)),
    **dict.fromkeys(["GLOB", "LIKE", "ILIKE"], (VARCHAR, VARCHAR)),
    "NOT": (BOOLEAN,),
}
"""The operand types of the logical operators. For functions, see `Function.in_measures`."""
_FACTORS: Final = (types.INTEGER, types.BIGINT, DOUBLE)
_TIME_ARITHMETIC: Final = frozenset([
    *((left, "-", right) for left, right in product(types.NATIVE_TIMES, repeat=2)),
    (types.TIMESTAMP_NS, "-", types.TIMESTAMP_NS),
    *product([*types.NATIVE_TIMES, types.TIMESTAMP_NS, INTERVAL], "+-", [INTERVAL]),
    *product([DATE], "+-", [types.INTEGER]),
    *product([INTERVAL], "*", _FACTORS), *product(_FACTORS, "*", [INTERVAL]),
])  # fmt: skip
"""The supported operations on times, each as the left type, the operator and the right type."""
_FIXED_ARGUMENTS: Final = {
    SORT_KEY: (1, f"'{COLLATOR}'"),
    "printf": (0, "'%.15g'"),
}
"""The functions that are supported with one literal only, and the position of that literal.

For example, another format could make `printf` allocate any amount of memory.
"""


def typed(node: Expression, resolve: Callable[[Expression], Expression]) -> Expression:
    """Return `node` with a type and a key assigned to every subexpression.

    `resolve` is called for each column reference. It must look up the column's type, and return a
    typed reference that it builds with the function `column`.

    Raises:
        UnsupportedExpression: If a function or a combination of types is not supported.
    """
    if node.operator == "COLUMN":
        return resolve(node)
    if node.operator in LITERALS:
        return _literal(node)
    node = replace(node, operands=tuple(typed(operand, resolve) for operand in node.operands))
    if node.operator == "CAST":
        return cast(node.operands[0], Type.of(node.value))
    if node.operator == "TRY_CAST" and node.columns:
        found = cast(node.operands[0], Type.of(node.value))
        return replace(node, type=found.type, key=f"TRY({found.key},{found.type})")
    if not node.columns and not _is_never_null(node):
        # DuckDB gives an unpredictable type to a call with an argument that is always NULL.
        raise UnsupportedExpression(
            f"{node.operator} is not supported when all of its arguments are constants"
        )
    if node.operator == "CASE":
        operands = list(node.operands)
        operands[:-1:2] = map(_as_condition, operands[:-1:2])
        node = replace(node, operands=tuple(operands))
    return _tested_boolean(node) or _operation(node)


def _as_condition(node: Expression) -> Expression:
    """Return `x` for `coalesce(x, FALSE)`, because WHEN treats NULL as FALSE."""
    has_default = node.operator == "coalesce" and [x.key for x in node.operands[1:]] == ["false"]
    return node.operands[0] if has_default else node


def _tested_boolean(node: Expression) -> Expression | None:
    """Return `x` or `NOT x` if `node` compares the boolean `x` with TRUE, FALSE, 1 or 0."""
    for value, other in permutations(node.operands) if node.operator in {"=", "<>"} else ():
        is_number = value.operator == "CAST" and value.type.kind is Kind.INTEGER
        tested = value.operands[0] if is_number else value
        is_truth = other.key in _TRUTHS and other.type.kind is not Kind.DECIMAL
        if tested.type == BOOLEAN and tested.columns and is_truth:
            is_same = _TRUTHS[other.key] == (node.operator == "=")
            return tested if is_same else _operation(Expression("NOT", (tested,)))
    return None


def _operation(node: Expression) -> Expression:
    """Return `node`, whose operands are typed, with its own type and key."""
    same = node
    if node.operator == "NOT" and (opposite := _NEGATED.get(node.operands[0].operator)):
        same = replace(node.operands[0], operator=opposite)
    if len(node.operands) == 2 and _SUBSCRIPTS.get(node.operator) is node.operands[0].type.kind:
        same = replace(node, operator=SUBSCRIPT)
    kind, keys = _RULES.get(same.operator, _by_signature)(same)
    return replace(node, type=kind.plain, key=_key(same.operator, *keys))


def _key(operator: str, *operands: str) -> str:
    if operator == "BETWEEN":
        value, low, high = operands
        return _key("AND", _key("<=", low, value), _key("<=", value, high))
    if operator in {">", ">="}:
        return _key(operator.replace(">", "<"), *reversed(operands))
    return f"{operator}({','.join(sorted(operands) if operator in _COMMUTATIVE else operands)})"


def column(name: str, kind: str, table: str = "") -> Expression:
    """Return a typed column reference. `table` is empty for a column of the rollup's dataset."""
    key = f"{quoted(table)}.{quoted(folded(name))}"
    return Expression("COLUMN", value=name, table=table, type=Type.of(kind), key=key)


def cast(node: Expression, kind: Type) -> Expression:
    """Return the typed expression `node` converted to the type `kind`.

    Raises:
        UnsupportedExpression: If the type of `node` is not scalar.
    """
    if node.type == kind and node.operator not in LITERALS:
        return node
    if node.type not in {kind, NULL, types.JSON} and not is_scalar(node.type):
        raise _unsupported("CAST", [node])
    return Expression("CAST", (node,), kind.name, type=kind, key=_converted_key(node, kind))


def is_scalar(kind: Type) -> bool:
    """Return whether a rollup can store and compare values of the type `kind`."""
    is_other = kind in {BOOLEAN, VARCHAR, types.TIME, types.UUID} or kind.kind is Kind.ENUM
    return is_other or kind.is_time or bool(kind.is_number and kind.name)


def can_group(kind: Type) -> bool:
    """Return whether an expression of the type `kind` can be a dimension."""
    return is_scalar(kind) or kind == types.JSON


def _literal(node: Expression) -> Expression:
    if node.operator != "NUMBER":
        kind = {"STRING": VARCHAR, "BOOLEAN": BOOLEAN, "NULL": NULL}[node.operator]
        return replace(node, type=kind, key=node.value)
    kind = types.number_type(node.value)
    if kind == DOUBLE:
        return replace(node, type=kind, key=f"{float(node.value)!r}d")
    if not kind.name:
        raise UnsupportedExpression(f"a number has more than {MAX_DIGITS} digits")
    whole, _, fraction = node.value.removeprefix("-").partition(".")
    digits = f"{int(whole)}.{fraction}".rstrip("0").rstrip(".")
    sign = "-" if Decimal(node.value) < 0 else ""
    return replace(node, type=kind, key=sign + digits)


def _is_never_null(node: Expression) -> bool:
    """Return whether an operation on constants is known not to be NULL."""
    keys = [operand.key for operand in node.operands]
    if node.operator == "nullif":
        return len(set(keys)) > 1 and all(map(_EXACT_NUMBER.fullmatch, keys))
    return "NULL" not in keys and node.operator in _NEVER_NULL


def _converted_key(node: Expression, target: Type) -> str:
    source = node.type
    if source == target or node.key == "NULL":
        return node.key
    if source == BOOLEAN and target.is_exact:
        return f"INTEGER({node.key})"
    is_literal = _EXACT_NUMBER.fullmatch(node.key) is not None
    if source.is_exact and target.kind in {source.kind, Kind.DECIMAL}:
        digits = source.precision - source.scale
        whole = len(str(abs(int(Decimal(node.key))))) if is_literal else digits
        is_wide = target.precision == MAX_DIGITS or target.precision - target.scale >= whole
        if is_wide and target.scale >= source.scale:
            return node.key
    if source.is_exact and target == DOUBLE:
        if is_literal and abs(Decimal(node.key)) * 10**source.scale < 10**_DOUBLE_DIGITS:
            return f"{float(node.key)!r}d"
        return f"DOUBLE({node.key},{source.scale})"  # The scale affects how DuckDB rounds.
    return f"{target}({node.key},{source})"


def _keys(operands: Sequence[Expression], kind: Type) -> list[str]:
    """Return the `Expression.key` that each operand has once it is converted to the type `kind`."""
    return [one.key if kind.is_exact else _converted_key(one, kind) for one in operands]


def _common_type(name: str, operands: Sequence[Expression]) -> Type:
    """Return the type to which DuckDB converts `operands`, which must be alike or be numbers."""
    kinds = {operand.type for operand in operands} - {NULL}
    are_alike = len(kinds) == 1 or kinds == {DATE, types.TIMESTAMP}
    if are_alike or (kinds and all(kind.is_number for kind in kinds)):
        common = types.common_type(operand.type for operand in operands)
        if common.name:
            return common
    raise _unsupported(name, operands)


def _arithmetic(node: Expression) -> tuple[Type, list[str]]:
    name, (left, right) = node.operator, node.operands
    has_null = "NULL" in {left.key, right.key}
    if (left.type, name, right.type) in _TIME_ARITHMETIC and not has_null:
        return results.operator(name)([left.type, right.type]), [left.key, right.key]
    kind = types.arithmetic_type(name, left.type, right.type)
    is_whole = left.type.kind is right.type.kind is Kind.INTEGER
    if name in {"+", "-", "%"}:
        _common_type(name, node.operands)  # DuckDB would round a decimal that does not fit.
    if has_null or (name == "//" and not is_whole):
        kind = UNKNOWN
    if not kind.name or kind.scale >= MAX_DIGITS:
        raise _unsupported(name, node.operands)
    return kind, _keys(node.operands, kind)


def _sign(node: Expression) -> tuple[Type, list[str]]:
    operand, *others = node.operands
    if others or not operand.type.is_number or operand.type.is_unsigned or operand.key == "NULL":
        raise _unsupported(node.operator, node.operands)
    return operand.type, [operand.key]


def _comparison(node: Expression) -> tuple[Type, list[str]]:
    # A string literal takes the type of the other operands.
    compared = [one for one in node.operands if one.operator != "STRING" and one.type != NULL]
    is_adapted = len({one.type for one in compared}) == 1 and not compared[0].type.is_exact
    kind = _common_type(node.operator, compared if is_adapted else node.operands)
    if not is_scalar(kind) and kind != INTERVAL:
        raise _unsupported(node.operator, node.operands)
    first, *others = _keys(node.operands, kind)
    return BOOLEAN, [first, *(sorted(set(others)) if node.operator == "IN" else others)]


def _choice(node: Expression) -> tuple[Type, list[str]]:
    kind = _common_type(node.operator, node.operands)
    if not is_scalar(kind):
        raise _unsupported(node.operator, node.operands)
    return kind, _keys(node.operands, kind)


def _case(node: Expression) -> tuple[Type, list[str]]:
    conditions, results, otherwise = node.operands[:-1:2], node.operands[1::2], node.operands[-1]
    if any(condition.type != BOOLEAN for condition in conditions):
        raise _unsupported("WHEN", conditions)
    kind = _common_type("CASE", (otherwise, *results))  # DuckDB starts with ELSE.
    return kind, [*_keys(conditions, BOOLEAN), *_keys((*results, otherwise), kind)]


def _nullif(node: Expression) -> tuple[Type, list[str]]:
    value = node.operands[0]
    if len(node.operands) != 2 or value.key == "NULL":
        raise _unsupported(node.operator, node.operands)
    # The result is not converted to the type in which the operands are compared.
    return value.type, [*_comparison(node)[1], "" if value.type.is_exact else value.type.name]


def _with_fixed_argument(node: Expression) -> tuple[Type, list[str]]:
    result, (at, literal) = _by_signature(node), _FIXED_ARGUMENTS[node.operator]
    if (node.operands[at].operator, node.operands[at].value) != ("STRING", literal):
        position = ("first", "second")[at]
        raise UnsupportedExpression(f"the {position} argument of {node.operator} must be {literal}")
    return result


def _truncation(node: Expression) -> tuple[Type, list[str]]:
    result, (unit, time) = _by_signature(node), node.operands
    units = ["'day'"]
    if time.type != INTERVAL:
        units += "'week'", "'month'", "'quarter'", "'year'"
        # For a shorter unit, DuckDB can optimize a comparison wrongly unless the time is a column.
        if time.operator == "COLUMN":
            units += "'hour'", "'minute'"
    if unit.operator != "STRING" or unit.value not in units:
        listed = " ".join(units)
        raise UnsupportedExpression(f"the first argument of date_trunc must be one of {listed}")
    return result


def _date_diff(node: Expression) -> tuple[Type, list[str]]:
    kind, (unit, *times) = _by_signature(node)
    return kind, [unit.lower() if node.operands[0].operator == "STRING" else unit, *times]


def _concatenation(node: Expression) -> tuple[Type, list[str]]:
    for one in node.operands:
        is_key = one.type.kind is Kind.INTEGER or one.type == types.UUID
        if not (is_key or one.type in {VARCHAR, DATE}) or one.key == "NULL":
            raise _unsupported(node.operator, node.operands)
    return VARCHAR, [
        (one if one.type == VARCHAR else cast(one, VARCHAR)).key for one in node.operands
    ]


def _json_member(node: Expression) -> tuple[Type, list[str]]:
    document, path = node.operands[0], node.operands[-1]
    kind, is_arrow = _JSON_RESULTS[node.operator], node.operator in ARROWS.values()
    if document.operator == "CAST" and document.type == types.JSON:
        document = document.operands[0] if document.operands[0].type == VARCHAR else document
    is_json = document.type in {VARCHAR, types.JSON}
    if is_json and node.operator in _OF_DOCUMENT and len(node.operands) == 1:
        return kind, [document.key]
    # A path with a wildcard returns a list.
    is_path = path.operator == "STRING" and "*" not in path.value
    is_index = is_arrow and path.operator == "NUMBER"
    if len(node.operands) != 2 or not is_json or not (is_path or is_index):
        raise _unsupported(node.operator, node.operands)
    keys = [document.key, path.value]
    if is_arrow and _JSON_PATH.fullmatch(path.value):
        first, *others = (f"'$.{name}'" for name in path.value[3:-1].split("."))
        keys = [document.key, first]
        for member in others:
            keys = [_key(ARROWS["->"], *keys), member]
    return kind, keys


def _document(node: Expression) -> tuple[Type, list[str]]:
    """Type `to_json(x)`, through which the PostgreSQL dialect reads a struct or a map."""
    value, *others = node.operands
    if others or value.operator != "COLUMN" or not value.type.parts:
        raise _unsupported(node.operator, node.operands)
    return types.JSON, [value.key]


def _subscript(node: Expression) -> tuple[Type, list[str]]:
    value, index = node.operands
    name = unquoted(index.value) if index.operator == "STRING" else None
    kind = results.subscript([value.type, replace(index.type, literal=name)])
    if not kind.name or index.operator not in {"STRING", "NUMBER"}:
        raise _unsupported("a subscript", node.operands)
    return kind, [value.key, folded(index.value) if value.type.fields else index.value]


def _by_signature(node: Expression) -> tuple[Type, list[str]]:
    row, operands = FUNCTIONS.get(node.operator), node.operands
    if row is not None and row.returns == DOUBLE:  # DuckDB converts any number for such a function.
        operands = tuple(cast(one, DOUBLE) if one.type.is_number else one for one in operands)
    kinds, keys = tuple(one.type for one in operands), [one.key for one in operands]
    signatures = row.in_measures if row else [_SIGNATURES.get(node.operator)]
    general = tuple(types.SOME_DECIMAL if one.kind is Kind.DECIMAL else one for one in kinds)
    is_listed = general in signatures and keys.count("NULL") == kinds.count(NULL)
    if not is_listed or not (kind := row.result_of(kinds) if row else BOOLEAN).name:
        raise _unsupported(node.operator, node.operands)
    return kind, keys


def _unsupported(name: str, operands: Sequence[Expression]) -> UnsupportedExpression:
    kinds = ", ".join(operand.type.abbreviated for operand in operands)
    return UnsupportedExpression(f"{name} of ({kinds}) is not supported")


_RULES: Final[dict[str, Callable[[Expression], tuple[Type, list[str]]]]] = {
    **dict.fromkeys(["+", "-", "*", "/", "//", "%"], _arithmetic),
    **dict.fromkeys(["NEGATE", "abs"], _sign),
    **dict.fromkeys(["=", "<>", "<", "<=", ">", ">=", "BETWEEN", "IN"], _comparison),
    **dict.fromkeys(["coalesce", "greatest", "least"], _choice),
    **dict.fromkeys(["||", "concat"], _concatenation),
    **dict.fromkeys(_JSON_RESULTS, _json_member),
    SUBSCRIPT: _subscript,
    "CASE": _case,
    "IS NULL": lambda node: (BOOLEAN, [node.operands[0].key]),
    **dict.fromkeys(["date_diff", "date_sub"], _date_diff),
    "date_trunc": _truncation,
    "nullif": _nullif,
    "to_json": _document,
    **dict.fromkeys(_FIXED_ARGUMENTS, _with_fixed_argument),
}
"""For each operator, the function that returns its result type and the keys of its operands."""
OPERATORS: Final = names_where(lambda row: row.in_measures).union(
    _RULES, _SIGNATURES, _SUBSCRIPTS, LITERALS, CASTS, ["COLUMN"]
)
"""The operators and functions that a measure or a dimension can contain."""


def check_operators(node: Expression) -> None:
    """Raise `UnsupportedExpression` if `node` calls a function that is not in `OPERATORS`."""
    for part in node.walk():
        if part.operator not in OPERATORS:
            raise UnsupportedExpression(f"the function {part.operator} is not supported")
