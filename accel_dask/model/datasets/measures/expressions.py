"""Derives the DuckDB type of a measure's argument, and a key that identifies its value.

The SQL translators and the client can each add different casts to the same formula. Two expressions
have the same key if they differ only in ways that cannot change a value:

- Arithmetic on integers and decimals is exact unless it raises an error, so a cast to a wider exact
  type is not part of the key. Two expressions with the same key can therefore have different types.
  The query planner casts the result to the type that the query expects.
- Every other conversion is part of the key, whether it is written or implicit.
- The two operands of a commutative operator, and the elements of an IN list, are sorted.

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
from typing import Final

from accel_dask.model.datasets.measures.syntax import LITERALS, Expression, UnsupportedExpression
from accel_dask.model.names import folded, quoted
from accel_dask.model.sort_keys import COLLATOR, SORT_KEY
from accel_dask.sql.types import FLOATS, INTEGERS, Type

MAX_DIGITS: Final = 38
_INT64_DIGITS: Final = 18
_DOUBLE_DIGITS: Final = 15
"""The maximum number of digits in a DECIMAL literal that this module converts to DOUBLE itself.

Up to this length, DuckDB and Python both convert the literal to the nearest DOUBLE. DuckDB might
round a longer literal differently.
"""
_DECIMAL: Final = re.compile(r"DECIMAL\((\d+),(\d+)\)")
_EXACT_NUMBER: Final = re.compile(r"-?\d+(?:\.\d+)?")
_INTEGER_DIGITS: Final = {
    "TINYINT": 3, "SMALLINT": 5, "INTEGER": 10, "BIGINT": 19, "HUGEINT": 38,
    "UTINYINT": 3, "USMALLINT": 5, "UINTEGER": 10, "UBIGINT": 20,
}  # fmt: skip
_RANGES: Final = {
    **{
        kind: range(-(2 ** (8 * 2**n - 1)), 2 ** (8 * 2**n - 1))
        for n, kind in enumerate(["TINYINT", "SMALLINT", "INTEGER", "BIGINT", "HUGEINT"])
    },
    **{
        kind: range(2 ** (8 * 2**n))
        for n, kind in enumerate(["UTINYINT", "USMALLINT", "UINTEGER", "UBIGINT"])
    },
}
_TIMES: Final = frozenset(["DATE", "TIMESTAMP", "TIMESTAMP WITH TIME ZONE"])
_SCALARS: Final = INTEGERS | FLOATS | _TIMES | frozenset(
    [
        "BOOLEAN", "HUGEINT", "TIME", "TIMESTAMP_MS", "TIMESTAMP_NS", "TIMESTAMP_S", "UHUGEINT",
        "UUID", "VARCHAR",
    ]
)  # fmt: skip
_COMMUTATIVE: Final = frozenset(["+", "*", "=", "<>", "AND", "OR"])
_SIGNATURES: Final[dict[tuple[str, ...], str]] = {
    **{(name, "BOOLEAN", "BOOLEAN"): "BOOLEAN" for name in ("AND", "OR")},
    **{(name, "VARCHAR", "VARCHAR"): "BOOLEAN" for name in ("LIKE", "ILIKE", "starts_with")},
    **{(name, "DOUBLE"): "DOUBLE" for name in ("ceil", "floor", "ln", "round", "sqrt")},
    **{(name, "DOUBLE", "INTEGER"): "DOUBLE" for name in ("round", "round_even")},
    **{(name, "VARCHAR"): "VARCHAR" for name in ("lower", "upper")},
    **{("isnan", kind): "BOOLEAN" for kind in FLOATS},
    **{("epoch", kind): "DOUBLE" for kind in _TIMES},
    **{("date_diff", "VARCHAR", kind, kind): "BIGINT" for kind in _TIMES},
    ("NOT", "BOOLEAN"): "BOOLEAN",
    ("length", "VARCHAR"): "BIGINT",
    (SORT_KEY, "VARCHAR", "VARCHAR"): "VARCHAR",
}
"""Maps a function's name and argument types to its result type. See also `_RULES`."""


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
        return cast(node.operands[0], node.value)
    if not node.columns and not _is_never_null(node):
        # DuckDB gives an unpredictable type to a call with an argument that is always NULL.
        raise UnsupportedExpression(
            f"{node.operator} is not supported when all of its arguments are constants"
        )
    kind, keys = _RULES.get(node.operator, _by_signature)(node)
    if node.operator in _COMMUTATIVE:
        keys = sorted(keys)
    return replace(node, type=kind, key=f"{node.operator}({','.join(keys)})")


def column(name: str, kind: str, table: str = "") -> Expression:
    """Return a typed column reference. `table` is empty for a column of the rollup's dataset."""
    key = f"{quoted(table)}.{quoted(folded(name))}"
    return Expression("COLUMN", value=name, table=table, type=kind, key=key)


def cast(node: Expression, kind: str) -> Expression:
    """Return the typed expression `node` converted to the type `kind`.

    Raises:
        UnsupportedExpression: If the type of `node` is not scalar.
    """
    if node.type == kind and node.operator not in LITERALS:
        return node
    if node.type not in {kind, "NULL"} and not is_scalar(node.type):
        raise _unsupported("CAST", [node])
    return Expression("CAST", (node,), kind, type=kind, key=_converted_key(node, kind))


def exact_size(kind: str) -> tuple[int, int] | None:
    """Return the precision and scale of an integer or decimal type, or None for other types."""
    if kind in _INTEGER_DIGITS:
        return _INTEGER_DIGITS[kind], 0
    decimal = _DECIMAL.fullmatch(kind)
    return (int(decimal[1]), int(decimal[2])) if decimal else None


def is_scalar(kind: str) -> bool:
    """Return whether a rollup can store and compare values of the type `kind`."""
    return kind in _SCALARS or bool(exact_size(kind) or Type.of(kind).labels)


def _literal(node: Expression) -> Expression:
    if node.operator != "NUMBER":
        kind = "VARCHAR" if node.operator == "STRING" else node.operator
        return replace(node, type=kind, key=node.value)
    if "e" in node.value:
        return replace(node, type="DOUBLE", key=f"{float(node.value)!r}d")
    whole, _, fraction = node.value.removeprefix("-").partition(".")
    if len(whole + fraction) > MAX_DIGITS:
        raise UnsupportedExpression(f"a number has more than {MAX_DIGITS} digits")
    if fraction:
        kind = f"DECIMAL({len(whole + fraction)},{len(fraction)})"
    else:
        kind = next(k for k in ("INTEGER", "BIGINT", "HUGEINT") if int(whole) in _RANGES[k])
    digits = f"{int(whole)}.{fraction}".rstrip("0").rstrip(".")
    sign = "-" if Decimal(node.value) < 0 else ""
    return replace(node, type=kind, key=sign + digits)


def _is_never_null(node: Expression) -> bool:
    """Return whether an operation on constants is known not to be NULL."""
    keys = [operand.key for operand in node.operands]
    if node.operator == "nullif":
        return len(set(keys)) > 1 and all(map(_EXACT_NUMBER.fullmatch, keys))
    return "NULL" not in keys and node.operator in {"+", "-", "*", "NEGATE", "IS NULL", SORT_KEY}


def _converted_key(node: Expression, kind: str) -> str:
    source, target = exact_size(node.type), exact_size(kind)
    if node.type == kind or node.key == "NULL":
        return node.key
    if node.type == "BOOLEAN" and target:
        return f"INTEGER({node.key})"
    is_literal = _EXACT_NUMBER.fullmatch(node.key) is not None
    if source and target and (node.type in _RANGES or kind not in _RANGES):
        whole = len(str(abs(int(Decimal(node.key))))) if is_literal else source[0] - source[1]
        is_wide = target[0] == MAX_DIGITS or target[0] - target[1] >= whole
        if is_wide and target[1] >= source[1]:
            return node.key
    if source and kind == "DOUBLE":
        if is_literal and abs(Decimal(node.key)) * 10 ** source[1] < 10**_DOUBLE_DIGITS:
            return f"{float(node.key)!r}d"
        return f"DOUBLE({node.key},{source[1]})"  # The scale affects how DuckDB rounds.
    return f"{kind}({node.key},{node.type})"


def _keys(operands: Sequence[Expression], kind: str) -> list[str]:
    """Return the `Expression.key` that each operand has once it is converted to the type `kind`."""
    if exact_size(kind):
        return [operand.key for operand in operands]
    return [_converted_key(operand, kind) for operand in operands]


def _common_type(name: str, operands: Sequence[Expression], *, is_result: bool = True) -> str:
    """Return the type to which DuckDB converts `operands` to compare or combine them.

    Pass `is_result=False` if the operands are only compared. The exact type then matters less, so
    the returned integer or decimal type can be wider or narrower than the one DuckDB uses.
    """
    operands = [operand for operand in operands if operand.type != "NULL"]
    kinds = {operand.type for operand in operands}
    if len(kinds) == 1:
        return kinds.pop()
    sizes = [size for kind in kinds if (size := exact_size(kind))]
    if kinds and len(sizes) == len(kinds - FLOATS):
        if kinds & FLOATS:
            return "DOUBLE" if "DOUBLE" in kinds else "FLOAT"
        literals = [one for one in operands if one.operator == "NUMBER" and one.type in _RANGES]
        small = (kinds & INTEGERS) - {"INTEGER", "BIGINT"}
        is_unsigned = any(kind.startswith("U") for kind in small)
        if is_result and len(operands) > 2 and (is_unsigned or (small and literals)):
            raise _unsupported(name, operands)  # DuckDB's type depends on the operands' order.
        if kinds <= _RANGES.keys():
            return _integer_type(name, operands, literals)
        scale = max(scale for _, scale in sizes)
        digits = scale + max(digits - scale for digits, scale in sizes)
        if digits <= MAX_DIGITS:
            return f"DECIMAL({digits},{scale})"
    others = {operand.type for operand in operands if operand.operator != "STRING"}
    if not is_result and len(others) == 1 and not any(map(exact_size, others)):
        return others.pop()
    raise _unsupported(name, operands)


def _integer_type(name: str, operands: Sequence[Expression], literals: Sequence[Expression]) -> str:
    # A literal takes the type of the other operand if it fits.
    kinds = {operand.type for operand in operands if operand not in literals}
    widest = max(kinds, key=lambda kind: _RANGES[kind].stop, default="")
    kinds |= {one.type for one in literals if not widest or int(one.value) not in _RANGES[widest]}
    if len({kind.startswith("U") for kind in kinds}) > 1:
        raise _unsupported(name, operands)
    return max(kinds, key=lambda kind: _RANGES[kind].stop)


def _arithmetic(node: Expression) -> tuple[str, list[str]]:
    name, operands = node.operator, node.operands
    kinds = {operand.type for operand in operands}
    sizes = [size for operand in operands if (size := exact_size(operand.type))]
    if any(
        one.key == "NULL" or not (exact_size(one.type) or one.type in FLOATS) for one in operands
    ):
        raise _unsupported(name, operands)
    if name in {"//", "%"} and not kinds <= _RANGES.keys():
        raise _unsupported(name, operands)
    if name == "/" and not kinds & FLOATS:
        return "DOUBLE", _keys(operands, "DOUBLE")
    if kinds & FLOATS or kinds <= _RANGES.keys():
        kind = _common_type(name, operands)
        return kind, _keys(operands, kind)
    if name == "*":
        digits, scale = sum(size[0] for size in sizes), sum(size[1] for size in sizes)
        if max(sizes)[0] <= _INT64_DIGITS and scale < _INT64_DIGITS:
            digits = min(digits, _INT64_DIGITS)  # DuckDB keeps such a product in 64 bits.
    else:
        digits, scale = exact_size(_common_type(name, operands)) or (0, 0)
        digits += 1
    if scale >= MAX_DIGITS:
        raise _unsupported(name, operands)
    kind = f"DECIMAL({min(digits, MAX_DIGITS)},{scale})"
    return kind, _keys(operands, kind)


def _sign(node: Expression) -> tuple[str, list[str]]:
    operand, *others = node.operands
    is_signed = operand.type in FLOATS or (exact_size(operand.type) and operand.type[0] != "U")
    if others or not is_signed or operand.key == "NULL":
        raise _unsupported(node.operator, node.operands)
    return operand.type, [operand.key]


def _comparison(node: Expression) -> tuple[str, list[str]]:
    kind = _common_type(node.operator, node.operands, is_result=False)
    if not is_scalar(kind):
        raise _unsupported(node.operator, node.operands)
    first, *others = _keys(node.operands, kind)
    return "BOOLEAN", [first, *(sorted(set(others)) if node.operator == "IN" else others)]


def _choice(node: Expression) -> tuple[str, list[str]]:
    kind = _common_type(node.operator, node.operands)
    if not is_scalar(kind):
        raise _unsupported(node.operator, node.operands)
    return kind, _keys(node.operands, kind)


def _case(node: Expression) -> tuple[str, list[str]]:
    conditions, results = node.operands[:-1:2], (*node.operands[1::2], node.operands[-1])
    if any(condition.type != "BOOLEAN" for condition in conditions):
        raise _unsupported("WHEN", conditions)
    kind = _common_type("CASE", results)
    return kind, [*_keys(conditions, "BOOLEAN"), *_keys(results, kind)]


def _nullif(node: Expression) -> tuple[str, list[str]]:
    value = node.operands[0]
    if len(node.operands) != 2 or value.key == "NULL":
        raise _unsupported(node.operator, node.operands)
    # The result is not converted to the type in which the operands are compared.
    return value.type, [*_comparison(node)[1], "" if exact_size(value.type) else value.type]


def _sort_key(node: Expression) -> tuple[str, list[str]]:
    if [operand.value for operand in node.operands[1:] if not operand.columns] != [f"'{COLLATOR}'"]:
        raise UnsupportedExpression(f"the second argument of {SORT_KEY} must be '{COLLATOR}'")
    return _by_signature(node)


def _by_signature(node: Expression) -> tuple[str, list[str]]:
    kind = _SIGNATURES.get((node.operator, *(operand.type for operand in node.operands)))
    if kind is None or any(operand.key == "NULL" for operand in node.operands):
        raise _unsupported(node.operator, node.operands)
    return kind, [operand.key for operand in node.operands]


def _unsupported(name: str, operands: Sequence[Expression]) -> UnsupportedExpression:
    kinds = ", ".join(Type.of(operand.type).abbreviated for operand in operands)
    return UnsupportedExpression(f"{name} of ({kinds}) is not supported")


_RULES: Final[dict[str, Callable[[Expression], tuple[str, list[str]]]]] = {
    **dict.fromkeys(["+", "-", "*", "/", "//", "%"], _arithmetic),
    **dict.fromkeys(["NEGATE", "abs"], _sign),
    **dict.fromkeys(["=", "<>", "<", "<=", ">", ">=", "BETWEEN", "IN"], _comparison),
    **dict.fromkeys(["coalesce", "greatest", "least"], _choice),
    "CASE": _case,
    "IS NULL": lambda node: ("BOOLEAN", [node.operands[0].key]),
    "nullif": _nullif,
    SORT_KEY: _sort_key,
}
"""For each operator, the function that returns its result type and the keys of its operands."""
OPERATORS: Final = frozenset(
    [*_RULES, *(name for name, *_ in _SIGNATURES), *LITERALS, "CAST", "COLUMN"]
)
"""The operators and functions that a measure can contain."""
