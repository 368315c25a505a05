"""Compiles value expressions to sqlglot nodes. Each operation has its own function."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from sqlglot import exp

from accel_dask.client.lowering import dtypes, sql
from accel_dask.client.lowering.aggregate_sql import lower_aggregation
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.client.lowering.expressions import (
    Aggregation,
    Call,
    Column,
    Expr,
    Frame,
    InRows,
    Key,
    Literal,
    Window,
    clean,
)
from accel_dask.client.lowering.nodes import Node
from accel_dask.errors import EpochRetired

_ENUM_COLUMN: Final = "enum_column"
"""A key in the `meta` dict of the sqlglot node for `enum_code(column)`. Its value is the column."""


class Reference(NamedTuple):
    """A column of a table in the FROM clause."""

    table: str
    column: str
    is_enum: bool = False
    """Whether the column is an ENUM. The client's SQL uses the integer codes of such a column."""


class Bound(NamedTuple):
    """An expression together with the scope that resolves its columns."""

    expr: Expr
    scope: Scope


Binding = Reference | Bound
ScopeKey = tuple[Node, str] | Window
Scope = Mapping[ScopeKey, Binding]
"""The columns that one SELECT can refer to, with their definitions.

If a subquery computes a window function, that function also has an entry.
"""


class Values:
    """Generates the SQL for the expressions of one SELECT."""

    def __init__(
        self, scope: Scope, subquery: Callable[[InRows, bool], exp.Expr], pins: dict[str, int]
    ) -> None:
        self.scope = scope
        self.pins = pins
        """The epoch that the SQL must read, by dataset. Entries are added as SQL is generated."""
        self._subquery = subquery

    def of(self, expr: Expr) -> exp.Expr:
        """Return the SQL for the value of `expr`."""
        match expr:
            case Column():
                return self._column(expr)
            case Literal():
                return sql.literal(expr.value, expr.dtype)
            case Call() if expr.op in _LOGIC and expr.dtype.has_na:
                return _three_valued(self, expr)
            case Call() if expr.op in _LOGIC or expr.op in _TESTS:
                node = self.when(expr)
                return node if self._is_certain(expr) else sql.coalesce(node, sql.boolean(False))
            case Call():
                return _OPERATIONS[expr.op](self, expr)
            case Aggregation():
                return lower_aggregation(self, expr)
            case Window():
                return self._window(expr)
            case InRows():
                return sql.coalesce(self.when(expr), sql.boolean(False))
            case _:
                raise AssertionError(f"Unknown expression type {type(expr).__name__}.")

    def cleaned(self, expr: Expr) -> exp.Expr:
        """Return the SQL for the value of `expr`, with NaN replaced by NULL."""
        return self.of(clean(expr))

    def when(self, expr: Expr, wanted: bool = True) -> exp.Expr:
        """Return a SQL condition that is true where the boolean `expr` equals `wanted`.

        `expr` is evaluated by the rules of pandas. Where it does not equal `wanted`, the condition
        is either false or NULL. NULL is deliberately not converted to false, because a COALESCE
        would prevent DuckDB and the planner from using the condition to skip data.
        """
        match expr:
            case Column():
                binding = self.scope[expr.source, expr.name]
                if isinstance(binding, Bound):
                    return self.inner(binding.scope).when(binding.expr, wanted)
            case Literal():
                is_unknown = expr.dtype == dtypes.NA
                return sql.boolean(not is_unknown and bool(expr.value) is wanted)
            case InRows():
                return self._in_rows(expr, wanted)
            case Call() if expr.op in _LOGIC:
                return self._logic(expr, wanted)
            case Call() if expr.op in _TESTS:
                return _TESTS[expr.op](self, expr, wanted)
            case _:
                pass
        result = self.of(expr)
        if wanted:
            return result
        return _negated(expr, result)

    def inner(self, scope: Scope) -> Values:
        return Values(scope, self._subquery, self.pins)

    def keys(self, keys: Sequence[Key]) -> list[exp.Expr]:
        """Return the ORDER BY terms for `keys`, treating NaN as missing.

        Each term normally replaces NaN with NULL, so that the two are tied and the next key
        decides. The last key skips this replacement if it is ascending and puts missing values
        last, because DuckDB already sorts NaN after all numbers.
        """
        last = len(keys) - 1
        return [
            sql.ordered(
                sql.no_position(
                    self.of(key.expr)
                    if index == last and key.is_ascending and not key.nulls_first
                    else self.cleaned(key.expr)
                ),
                is_ascending=key.is_ascending,
                nulls_first=key.nulls_first,
            )
            for index, key in enumerate(keys)
        ]

    def _column(self, expr: Column) -> exp.Expr:
        binding = self.scope[expr.source, expr.name]
        if isinstance(binding, Reference):
            column = sql.column(binding.table, binding.column)
            if not binding.is_enum:
                return column
            code = sql.cast(sql.func("enum_code", column), "INTEGER")
            code.meta[_ENUM_COLUMN] = binding
            return code
        return self.inner(binding.scope).of(binding.expr)

    def _logic(self, expr: Call, wanted: bool) -> exp.Expr:
        if expr.op == "not":
            return self.when(expr.operands[0], not wanted)
        kind = exp.And if (expr.op == "and") is wanted else exp.Or
        return sql.connect(kind, [self.when(operand, wanted) for operand in expr.operands])

    def _is_certain(self, expr: Expr) -> bool:
        """Return whether the SQL condition for `expr` already gives pandas' boolean value.

        This is true if the condition is NULL only where pandas would return a missing value.
        Otherwise, a COALESCE must convert NULL to false.
        """
        if isinstance(expr, Call):
            if expr.op in {"isna", "notna"} or (expr.dtype.has_na and expr.op in _PROPAGATE_NA):
                return True
            if expr.op in _LOGIC or expr.op in _TESTS:
                return all(self._is_certain(operand) for operand in expr.operands)
        return not expr.may_null

    def _window(self, expr: Window) -> exp.Expr:
        known = self.scope.get(expr)
        if isinstance(known, Reference):
            return sql.column(known.table, known.column)
        order = exp.Order(expressions=self.keys(expr.order)) if expr.order else None

        def over(call: exp.Expr) -> exp.Expr:
            return exp.Window(
                this=call,
                partition_by=[self.cleaned(one) for one in expr.partition],
                order=order.copy() if order is not None else None,
                spec=self._spec(expr.frame),
                over="OVER",
            )

        return lower_aggregation(self, expr.call, over)

    def _spec(self, frame: Frame | None) -> exp.WindowSpec | None:
        if frame is None:
            return None
        start, start_side = self._bound(frame.preceding, "PRECEDING")
        end, end_side = self._bound(frame.following, "FOLLOWING")
        kind = "RANGE" if frame.is_range else "ROWS"
        return exp.WindowSpec(
            kind=kind, start=start, start_side=start_side, end=end, end_side=end_side
        )

    def _bound(self, distance: int | Expr | None, side: str) -> tuple[Any, str | None]:
        if distance is None:
            return "UNBOUNDED", side
        if isinstance(distance, Expr):
            return sql.paren(self.of(distance)), side
        return ("CURRENT ROW", None) if distance == 0 else (sql.number(distance), side)

    def _in_rows(self, expr: InRows, wanted: bool) -> exp.Expr:
        result: exp.Expr = exp.In(
            this=sql.paren(self.cleaned(expr.value)), query=self._subquery(expr, False)
        )
        if _may_miss(expr.value) and _may_miss(expr.column) and not expr.dtype.has_na:
            # As in pandas, a missing value matches if the other column also has a missing value.
            # The exception is nullable numbers, for which `pd.NA` never matches.
            missing = sql.is_null(self.cleaned(expr.value))
            others_have_missing = sql.binary(exp.GT, self._subquery(expr, True), sql.number(0))
            result = sql.connect(
                exp.Or, [result, sql.connect(exp.And, [missing, others_have_missing])]
            )
        if wanted:
            return result
        return sql.coalesce(sql.negation(result), sql.boolean(True))


def _negated(expr: Expr, node: exp.Expr) -> exp.Expr:
    """Negate `node`, which is the SQL for `expr`.

    If `expr` has a NumPy dtype, NULL counts as false, and negating NULL gives true.
    """
    negated = sql.negation(node)
    is_false = expr.may_null and not expr.dtype.has_na
    return sql.coalesce(negated, sql.boolean(True)) if is_false else negated


def _may_miss(expr: Expr) -> bool:
    return expr.may_null or expr.may_nan


# Predicates. In pandas, a predicate is true or false even if an operand is missing. With nullable
# dtypes, however, a missing operand gives a missing result, as in SQL.

_COMPARISONS: Final[dict[str, type[exp.Binary]]] = {
    "lt": exp.LT,
    "le": exp.LTE,
    "gt": exp.GT,
    "ge": exp.GTE,
    "eq": exp.EQ,
    "ne": exp.NEQ,
}
_OPPOSITES: Final = {"lt": "ge", "le": "gt", "gt": "le", "ge": "lt", "eq": "ne", "ne": "eq"}


def _three_valued(values: Values, expr: Call) -> exp.Expr:
    """Return SQL for AND, OR or NOT. The SQL uses three-valued logic, where NULL means unknown."""
    operands = [values.of(operand) for operand in expr.operands]
    if expr.op == "not":
        return sql.negation(operands[0])
    return sql.connect(exp.And if expr.op == "and" else exp.Or, operands)


def _comparison(values: Values, expr: Call, wanted: bool) -> exp.Expr:
    op = expr.op
    if expr.dtype.has_na:
        kind = _COMPARISONS[op if wanted else _OPPOSITES[op]]
        return sql.binary(kind, *map(values.cleaned, expr.operands))
    if not wanted and op in {"eq", "ne"}:
        op, wanted = _OPPOSITES[op], True
    left, right = expr.operands
    if left.may_nan and right.may_nan:
        left, right = clean(left), clean(right)
    guarded = _guarded(op, left, right)
    may_null = left.may_null or right.may_null
    if wanted:
        return _compared(values, op, left, right, guarded, may_null=may_null)
    if not may_null and guarded is None:
        return sql.binary(_COMPARISONS[_OPPOSITES[op]], values.of(left), values.of(right))
    sides = [one for one in (left, right) if one.may_null]
    if guarded is None and not (left.may_nan or right.may_nan) and all(map(_is_plain, sides)):
        # Avoid COALESCE, so that the planner can prune shards by this condition.
        opposite = sql.binary(_COMPARISONS[_OPPOSITES[op]], values.of(left), values.of(right))
        return sql.connect(exp.Or, [opposite, *(sql.is_null(values.of(side)) for side in sides)])
    result = _compared(values, op, left, right, guarded, may_null=may_null)
    return sql.coalesce(sql.negation(result), sql.boolean(True))


def _is_plain(expr: Expr) -> bool:
    """Return whether `expr` is cheap enough to evaluate twice."""
    return isinstance(expr, Column | Literal)


def _guarded(op: str, left: Expr, right: Expr) -> Expr | None:
    """Return the operand of a comparison that needs a NaN check, or None if no check is needed.

    In DuckDB, NaN is greater than all numbers, so `x > 1` is true if `x` is NaN. In pandas, the
    same comparison is false.
    """
    if op in {"gt", "ge"} and left.may_nan:
        return left
    return right if op in {"lt", "le"} and right.may_nan else None


def _compared(
    values: Values, op: str, left: Expr, right: Expr, guarded: Expr | None, *, may_null: bool
) -> exp.Expr:
    sides = values.of(left), values.of(right)
    if op == "ne" and may_null:
        if isinstance(left, Literal) or isinstance(right, Literal):
            return exp.NullSafeNEQ(this=sql.paren(sides[0]), expression=sql.paren(sides[1]))
        return sql.coalesce(sql.binary(exp.NEQ, *sides), sql.boolean(True))
    result = sql.binary(_COMPARISONS[op], *sides)
    if guarded is None:
        return result
    return sql.connect(exp.And, [result, sql.negation(sql.func("isnan", values.of(guarded)))])


def _missing(values: Values, expr: Call, wanted: bool) -> exp.Expr:
    node = values.cleaned(expr.operands[0])
    return sql.is_null(node) if (expr.op == "isna") is wanted else sql.is_not_null(node)


def _is_in(values: Values, expr: Call, wanted: bool) -> exp.Expr:
    operand, *members = expr.operands
    (with_null,) = expr.options
    parts: list[exp.Expr] = []
    if members:
        listed = [values.of(member) for member in members]
        parts.append(exp.In(this=sql.paren(values.of(operand)), expressions=listed))
    if with_null:
        parts.append(sql.is_null(values.cleaned(operand)))
    if not parts:
        return sql.boolean(not wanted)
    result = sql.connect(exp.Or, parts)
    if wanted:
        return result
    negated = sql.negation(result)
    return sql.coalesce(negated, sql.boolean(True)) if operand.may_null else negated


def _matches(values: Values, expr: Call, wanted: bool) -> exp.Expr:
    (function,) = expr.options
    result = sql.func(function, *map(values.of, expr.operands))
    return result if wanted else _negated(expr.operands[0], result)


_LOGIC: Final = frozenset(["and", "or", "not"])
_PROPAGATE_NA: Final = frozenset([*_COMPARISONS, "matches"])
"""The predicates that return `pd.NA` if an operand is `pd.NA`."""
_TESTS: Final[dict[str, Callable[[Values, Call, bool], exp.Expr]]] = {
    **dict.fromkeys(_COMPARISONS, _comparison),
    "isna": _missing,
    "notna": _missing,
    "isin": _is_in,
    "matches": _matches,
}


# Operations


def _widened(values: Values, operand: Expr) -> exp.Expr:
    """Return an arithmetic operand, widened to 64 bits so that it does not overflow."""
    result = values.of(operand)
    if isinstance(operand, Literal):
        return sql.number(int(operand.value)) if isinstance(operand.value, bool) else result
    if operand.dtype.kind is Kind.BOOL:
        return sql.cast(result, "BIGINT")
    if operand.dtype.kind is Kind.INT and operand.dtype.sql not in {"BIGINT", "HUGEINT"}:
        return sql.cast(result, "BIGINT")
    if operand.dtype.sql == "FLOAT":
        return sql.cast(result, "DOUBLE")
    return result


def _arithmetic(kind: type[exp.Binary]) -> Callable[[Values, Call], exp.Expr]:
    def lower(values: Values, expr: Call) -> exp.Expr:
        left, right = (_widened(values, operand) for operand in expr.operands)
        return sql.binary(kind, left, right)

    return lower


def _double(values: Values, operand: Expr) -> exp.Expr:
    if operand.dtype.sql == "DOUBLE":
        return values.of(operand)
    if isinstance(operand, Literal) and isinstance(operand.value, int | float):
        return sql.literal(float(operand.value), dtypes.FLOAT)
    return sql.cast(values.of(operand), "DOUBLE")


def _divide(values: Values, expr: Call) -> exp.Expr:
    left, right = expr.operands
    return sql.binary(exp.Div, _double(values, left), _double(values, right))


def _remainder(values: Values, expr: Call) -> exp.Expr:
    """Return SQL for the `%` operator with the semantics of Python.

    The result has the sign of the divisor. A divisor of 0 gives NULL.
    """
    left, right = expr.operands
    pick = _double if expr.dtype.kind is Kind.FLOAT else _widened
    divisor = pick(values, right)
    if not (isinstance(right, Literal) and right.value):
        divisor = exp.Nullif(this=divisor, expression=sql.number(0))
    first = sql.binary(exp.Mod, pick(values, left), divisor)
    is_other_sign = sql.connect(
        exp.And,
        [
            sql.binary(exp.NEQ, first, sql.number(0)),
            sql.binary(
                exp.NEQ,
                sql.binary(exp.LT, first.copy(), sql.number(0)),
                sql.binary(exp.LT, divisor.copy(), sql.number(0)),
            ),
        ],
    )
    moved = sql.binary(exp.Add, first.copy(), divisor.copy())
    return sql.case([(is_other_sign, moved)], first.copy())


def _floor_divide(values: Values, expr: Call) -> exp.Expr:
    left, right = expr.operands
    pick = _double if expr.dtype.kind is Kind.FLOAT else _widened
    remainder = _remainder(values, expr)
    rest = sql.binary(exp.Sub, pick(values, left), remainder)
    if expr.dtype.kind is not Kind.FLOAT:
        return sql.func("divide", rest, pick(values, right))
    divisor = _double(values, right)
    nonzero = exp.Nullif(this=divisor, expression=sql.number(0))
    whole = sql.func("round", sql.binary(exp.Div, rest, nonzero))
    by_zero = sql.binary(exp.EQ, divisor.copy(), sql.number(0))
    branches = [(by_zero, sql.binary(exp.Div, _double(values, left), divisor.copy()))]
    if _may_be_infinite(right):
        # The remainder equals the divisor only if the divisor is infinite or precision was lost.
        is_all = sql.binary(exp.EQ, remainder.copy(), _double(values, clean(right)))
        branches.append((is_all, sql.literal(-1.0, dtypes.FLOAT)))
    return sql.case(branches, whole)


def _may_be_infinite(expr: Expr) -> bool:
    if isinstance(expr, Literal):
        return isinstance(expr.value, float) and math.isinf(expr.value)
    return expr.dtype.kind is Kind.FLOAT


def _round(values: Values, expr: Call) -> exp.Expr:
    (digits,) = expr.options
    if expr.dtype.kind is Kind.DECIMAL:
        return sql.func("round_even", values.of(expr.operands[0]), sql.number(digits))
    result = _double(values, expr.operands[0])
    if digits == 0:
        return sql.func("round_even", result, sql.number(0))
    factor = sql.literal(10.0 ** abs(digits), dtypes.FLOAT)
    up, down = (exp.Mul, exp.Div) if digits > 0 else (exp.Div, exp.Mul)
    scaled = sql.func("round_even", sql.binary(up, result, factor), sql.number(0))
    return sql.binary(down, scaled, factor.copy())


def _function(name: str) -> Callable[[Values, Call], exp.Expr]:
    def lower(values: Values, expr: Call) -> exp.Expr:
        return sql.func(name, *map(values.of, expr.operands))

    return lower


def _named_function(values: Values, expr: Call) -> exp.Expr:
    return sql.func(expr.options[0], *map(values.of, expr.operands))


def _field(values: Values, expr: Call) -> exp.Expr:
    result = values.of(expr.operands[0])
    is_name = isinstance(result, exp.Column | exp.Dot)
    return exp.Dot(
        this=result if is_name else exp.Paren(this=result), expression=sql.name(*expr.options)
    )


def _elements(values: Values, expr: Call) -> exp.Expr:
    """Unnest a list into one row per element. An empty list gives one NULL row."""
    result = values.of(expr.operands[0])
    is_any = sql.binary(exp.GT, sql.func("len", result), sql.number(0))
    nothing = exp.Array(expressions=[exp.Null()])
    return sql.func("unnest", sql.case([(is_any, result.copy())], nothing))


def _places(values: Values, expr: Call) -> exp.Expr:
    """Return SQL for the position of each element within its list.

    The positions correspond to the rows that `_elements` produces from the list.
    """
    places = exp.Var(this="lambda element, place: place")
    return sql.func("unnest", sql.func("list_transform", values.of(expr.operands[0]), places))


def _double_function(values: Values, expr: Call) -> exp.Expr:
    return sql.func(expr.options[0], *(_double(values, operand) for operand in expr.operands))


def _logarithm(values: Values, expr: Call) -> exp.Expr:
    """Return SQL for a logarithm. As in NumPy, 0 gives -inf and a negative value gives NaN.

    DuckDB's own functions raise an error for these values.
    """
    value, zero = _double(values, expr.operands[0]), sql.number(0)
    name, least = {"log": "ln"}.get(expr.options[0], expr.options[0]), zero
    result: exp.Expr = sql.func(name, value)
    if name == "log1p":
        # DuckDB has no log1p. For a small value, the sum `1 + value` has a rounding error. Scaling
        # the logarithm by `value / (sum - 1)` corrects that error.
        more = sql.binary(exp.Add, sql.literal(1.0, dtypes.FLOAT), value)
        least, result = sql.number(-1), sql.func("ln", more)
        rounded = sql.binary(exp.Sub, more.copy(), sql.literal(1.0, dtypes.FLOAT))
        scaled = sql.binary(exp.Div, sql.binary(exp.Mul, result.copy(), value.copy()), rounded)
        is_tiny = sql.binary(exp.EQ, rounded.copy(), zero.copy())
        is_small = sql.binary(exp.LT, sql.func("abs", value.copy()), sql.literal(0.5, dtypes.FLOAT))
        result = sql.case([(is_tiny, value.copy()), (is_small, scaled)], result)
    return sql.case(
        [
            (sql.binary(exp.GT, value.copy(), least), result),
            (sql.binary(exp.EQ, value.copy(), least.copy()), _special("-inf")),
            (sql.binary(exp.LT, value.copy(), least.copy()), _special("nan")),
        ],
        None,
    )


def _square_root(values: Values, expr: Call) -> exp.Expr:
    """Return SQL for a square root. A negative value gives NaN instead of an error."""
    value = _double(values, expr.operands[0])
    is_negative = sql.binary(exp.LT, value, sql.number(0))
    return sql.case([(is_negative, _special("nan"))], sql.func("sqrt", value.copy()))


def _special(value: str) -> exp.Expr:
    return sql.literal(float(value), dtypes.FLOAT)


def _power(values: Values, expr: Call) -> exp.Expr:
    left, right = expr.operands
    if expr.dtype.kind is Kind.INT and isinstance(right, Literal):
        result: exp.Expr = sql.number(1)
        for index in range(right.value):
            base = _widened(values, left)
            result = base if index == 0 else sql.binary(exp.Mul, result, base)
        return result
    result = sql.func("pow", _double(values, left), _double(values, right))
    if isinstance(right, Literal):
        return result
    # Both NaN ** 0 and 1 ** NaN are 1.
    one = sql.literal(1.0, dtypes.FLOAT)
    no_power = sql.binary(exp.EQ, _double(values, right), sql.number(0))
    of_one = sql.binary(exp.EQ, _double(values, left), sql.number(1))
    return sql.case([(no_power, one), (of_one, one.copy())], result)


def _cast(values: Values, expr: Call) -> exp.Expr:
    return sql.cast(values.of(expr.operands[0]), expr.dtype.sql)


def _truncated(values: Values, expr: Call) -> exp.Expr:
    return sql.cast(sql.func("trunc", values.cleaned(expr.operands[0])), "BIGINT")


def _bool_text(values: Values, expr: Call) -> exp.Expr:
    found = values.of(expr.operands[0])
    branches = [(found, sql.text("True")), (sql.negation(found.copy()), sql.text("False"))]
    return sql.case(branches, None)


def _case(values: Values, expr: Call) -> exp.Expr:
    *pairs, default = expr.operands
    branches = [
        (values.when(condition), values.of(value))
        for condition, value in zip(pairs[::2], pairs[1::2], strict=True)
    ]
    is_missing = isinstance(default, Literal) and default.value is None
    return sql.case(branches, None if is_missing else values.of(default))


def _label(values: Values, expr: Call) -> exp.Expr:
    """Return the SQL that converts a category code to its label.

    An ENUM column is simply cast to a string. Any other code needs a CASE over all labels.
    """
    (operand,) = expr.operands
    code = values.of(operand)
    if (column := code.meta.get(_ENUM_COLUMN)) is not None:
        return sql.cast(sql.column(column.table, column.column), "TEXT")
    branches = [
        exp.If(this=sql.number(number), true=sql.text(str(label)))
        for number, label in enumerate(operand.dtype.categories)
    ]
    return exp.Case(this=sql.paren(code), ifs=branches)


def _coalesce(values: Values, expr: Call) -> exp.Expr:
    *firsts, last = expr.operands
    result = [values.cleaned(first) for first in firsts] + [values.of(last)]
    return sql.coalesce(*result)


def _clean(values: Values, expr: Call) -> exp.Expr:
    return sql.without_nan(values.of(expr.operands[0]))


def _negative(values: Values, expr: Call) -> exp.Expr:
    return exp.Neg(this=sql.paren(_widened(values, expr.operands[0])))


def _concat(values: Values, expr: Call) -> exp.Expr:
    left, right = map(values.of, expr.operands)
    is_chain = isinstance(left, exp.DPipe)
    return exp.DPipe(this=left if is_chain else sql.paren(left), expression=sql.paren(right))


def _date_part(values: Values, expr: Call) -> exp.Expr:
    (part,) = expr.options
    return sql.func("date_part", sql.text(part), values.of(expr.operands[0]))


def _date_trunc(values: Values, expr: Call) -> exp.Expr:
    (part,) = expr.options
    (operand,) = expr.operands
    truncated = sql.func("date_trunc", sql.text(part), values.of(operand))
    if operand.dtype.kind is expr.dtype.kind is Kind.TIMESTAMP:
        return truncated
    return sql.cast(truncated, expr.dtype.sql)


def _local(values: Values, expr: Call) -> exp.Expr:
    """Convert a TIMESTAMPTZ to wall-clock time in a zone, or the reverse."""
    (zone,) = expr.options
    return sql.func("timezone", sql.text(zone), values.of(expr.operands[0]))


def _add_microseconds(values: Values, expr: Call) -> exp.Expr:
    instant, distance = expr.operands
    result = values.of(instant)
    if instant.dtype.kind is Kind.DATE:
        result = sql.cast(result, "TIMESTAMP")
    return sql.binary(exp.Add, result, sql.func("to_microseconds", values.of(distance)))


def _microseconds(values: Values, expr: Call) -> exp.Expr:
    (operand,) = expr.operands
    result = values.of(operand)
    if operand.dtype.kind is Kind.DATE:
        result = sql.cast(result, "TIMESTAMP")
    return sql.func("epoch_us", result)


def _checked(values: Values, expr: Call) -> exp.Expr:
    """Return SQL for a value with a run-time check.

    `expr` has three operands: the value, and two expressions that must be equal. If the two
    expressions differ, the query fails with the message `expr.options[0]`.
    """
    result, one, other = (values.of(operand) for operand in expr.operands)
    differ = exp.NullSafeNEQ(this=sql.paren(one), expression=sql.paren(other))
    is_text = expr.dtype.kind is Kind.STRING
    failure = sql.cast(sql.text(expr.options[0]), "BIGINT" if is_text else expr.dtype.sql)
    return sql.case([(differ, sql.cast(failure, "VARCHAR") if is_text else failure)], result)


def _of_nanoseconds(values: Values, expr: Call) -> exp.Expr:
    result = sql.func("make_timestamp_ns", values.of(expr.operands[0]))
    is_zoned = expr.dtype.kind is Kind.TIMESTAMPTZ
    return sql.func("timezone", sql.text("UTC"), result) if is_zoned else result


def _to_microseconds(values: Values, expr: Call) -> exp.Expr:
    """Truncate a nanosecond timestamp to microseconds.

    A cast would round instead, and rounding up could move the timestamp into the next year.
    """
    return sql.func("make_timestamp", sql.func("epoch_us", values.of(expr.operands[0])))


def _same(values: Values, expr: Call) -> exp.Expr:
    return values.of(expr.operands[0])


def _pinned(values: Values, expr: Call) -> exp.Expr:
    """Return the SQL for the operand of `expr`, and record the epochs that the query must read.

    The operand contains values that were computed from those epochs, such as the edges of bins.
    """
    for dataset, epoch in expr.options:
        if values.pins.setdefault(dataset, epoch) != epoch:
            raise EpochRetired(
                "The frame combines bins that were computed from different versions of dataset "
                f"{dataset} (epochs {values.pins[dataset]} and {epoch}). Create the bins again "
                "with cut(), qcut() or resample(), preferably inside `with session.snapshot():`."
            )
    return values.of(expr.operands[0])


def _moved(values: Values, expr: Call) -> exp.Expr:
    """Return SQL that moves a timestamp forward or back by a fixed number of days or months."""
    count, unit = expr.options
    kind = exp.Add if count > 0 else exp.Sub
    return sql.binary(kind, values.of(expr.operands[0]), sql.interval(abs(count), unit))


def _add_months(values: Values, expr: Call) -> exp.Expr:
    instant, months = map(values.of, expr.operands)
    return sql.binary(exp.Add, instant, sql.func("to_months", sql.cast(months, "INTEGER")))


_BIN_ENDS: Final = {
    "week": ("DAY", 6, 0),
    "month": ("MONTH", 1, 1),
    "quarter": ("MONTH", 3, 1),
    "year": ("MONTH", 12, 1),
}


def _bin_end(values: Values, expr: Call) -> exp.Expr:
    """Return SQL for midnight on the last day of a week, month, quarter or year.

    The operand is the start of that period.
    """
    unit, count, days_back = _BIN_ENDS[expr.options[0]]
    start = values.of(expr.operands[0])
    end = sql.binary(exp.Add, start, sql.interval(count, unit))
    if not days_back:
        return end
    return sql.binary(exp.Sub, end, sql.interval(days_back, "DAY"))


_OPERATIONS: Final[dict[str, Callable[[Values, Call], exp.Expr]]] = {
    "add": _arithmetic(exp.Add),
    "sub": _arithmetic(exp.Sub),
    "mul": _arithmetic(exp.Mul),
    "div": _divide,
    "mod": _remainder,
    "floordiv": _floor_divide,
    "pow": _power,
    "neg": _negative,
    "abs": _function("abs"),
    "round": _round,
    "double_function": _double_function,
    "exp": _double_function,
    "log": _logarithm,
    "sqrt": _square_root,
    "function": _named_function,
    "field": _field,
    "element": _function("list_extract"),
    "elements": _elements,
    "places": _places,
    "cast": _cast,
    "truncated": _truncated,
    "bool_text": _bool_text,
    "case": _case,
    "label": _label,
    "coalesce": _coalesce,
    "clean": _clean,
    "concat": _concat,
    "date_part": _date_part,
    "date_trunc": _date_trunc,
    "timezone": _local,
    "add_us": _add_microseconds,
    "add_months": _add_months,
    "us": _microseconds,
    "ns": _function("epoch_ns"),
    "of_ns": _of_nanoseconds,
    "checked": _checked,
    "to_us": _to_microseconds,
    "timestamp_of": _function("make_timestamp"),
    "bin_end": _bin_end,
    "moved": _moved,
    "relabelled": _same,
    "literal_us": _same,
    "nan_guarded": _same,
    "retyped": _same,
    "pinned": _pinned,
}
