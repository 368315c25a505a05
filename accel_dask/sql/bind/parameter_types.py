"""Infers the types of a statement's parameters from the expressions around them.

Drivers such as JDBC's bind only values of the declared type. The rules resemble PostgreSQL's. A
value of another type is still accepted, because DuckDB binds the statement again for each run.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain, islice
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.functions.table import EXTRACTIONS, TIME_PARTS, TRUNCATIONS, names_of
from accel_dask.sql.printers.duckdb import placeholders
from accel_dask.sql.tree import called, span_of
from accel_dask.sql.types import (
    BIGINT,
    BOOLEAN,
    DATE,
    DOUBLE,
    INTEGER,
    INTEGERS,
    INTERVAL,
    NULL,
    NUMBER,
    TIMESTAMP,
    UNKNOWN,
    Kind,
    Type,
    common_type,
)

_WITH_UNIT: Final = EXTRACTIONS | TRUNCATIONS | names_of("time_bucket")
"""The functions whose second argument is a time."""
_QUANTILES: Final = names_of(
    "approx_quantile", "percentile_cont", "percentile_disc", "quantile_cont", "quantile_disc"
)
_ARITHMETIC: Final = (exp.Add, exp.Sub, exp.Mul, exp.Div, exp.IntDiv, exp.Mod)
_FRACTIONAL_UNITS: Final = frozenset(["SECOND", "SECONDS", "MILLISECOND", "MILLISECONDS"])


class _Expected(NamedTuple):
    """The type that an operation expects of an operand.

    A number type without a name is only a default, which any named type replaces.
    """

    type: Type
    is_required: bool = False
    """Whether the operation also rejects wider types, as date arithmetic does."""


_NOTHING: Final = _Expected(UNKNOWN)
_DAY: Final = _Expected(DATE, is_required=True)
_DAYS: Final = _Expected(INTEGER, is_required=True)


def parameter_types(names: Names) -> tuple[str, ...]:
    """Return the name of a type for each parameter, or '' where the type is unknown."""
    expected = _Expectations(names)
    uses: list[list[_Expected]] = [[] for _ in range(names.parsed.parameters)]
    for placeholder, number in placeholders(names.parsed):
        if (found := expected.of(placeholder)).type:
            uses[number].append(found)
    return tuple(_declared(found).name for found in uses)


def _declared(uses: Sequence[_Expected]) -> Type:
    """Return a type that suits all uses of one parameter."""
    for required in (_DAY, _DAYS):
        if required in uses:
            return required.type
    kinds = [one.type for one in uses if one.type.name] or [one.type for one in uses] or [UNKNOWN]
    found = common_type(kinds) or kinds[0]
    if found.is_number and not found.name:
        return BIGINT if found.kind is Kind.INTEGER else DOUBLE
    # Arrow's JDBC driver cannot bind an interval, but a string can be cast to one.
    return UNKNOWN if found == INTERVAL else found


class _Expectations:
    """What the operations of one statement expect of their operands."""

    def __init__(self, names: Names) -> None:
        self._names = names
        # Results are stored by node ID, because one IN list or sum can have many parameters.
        self._expected: dict[int, _Expected] = {}
        self._operands: dict[int, Type] = {}

    def of(self, node: exp.Expr) -> _Expected:
        """Return the type that the parent of `node` expects it to have."""
        pending: list[exp.Expr] = []
        above: exp.Expr | None = node
        while above is not None and id(above) not in self._expected:
            pending.append(above)
            above = above.parent
        for one in reversed(pending):  # From the top, because a long sum is too deep for recursion.
            self._expected[id(one)] = self._infer(one)
        return self._expected[id(node)]

    def _infer(self, node: exp.Expr) -> _Expected:  # noqa: PLR0911 - one case per kind of node
        match parent := node.parent:
            case None:
                return _NOTHING
            case exp.Paren():
                return self.of(parent)
            case exp.Cast():
                return _Expected(self._names.type_of(parent))
            case exp.Limit() | exp.Offset() | exp.Fetch() | exp.Interval():
                return _Expected(DOUBLE if _takes_fractions(parent) else BIGINT)
            case exp.Connector() | exp.Not() | exp.Where() | exp.Having():
                return _Expected(BOOLEAN)
            case exp.In() if parent.args.get("field"):  # One operand is a list or a string.
                return _NOTHING
            case exp.Predicate() if not isinstance(parent, exp.Func):
                return _Expected(self._type_of_operands(parent))
            case exp.Coalesce() | exp.Greatest() | exp.Least() | exp.Nullif():
                return _preferred(self._type_of_operands(parent), self.of(parent))
            case _ if isinstance(parent, _ARITHMETIC):
                return self._of_operand(node, parent)
            case _:
                return _Expected(_of_argument(node, parent))

    def _type_of_operands(self, operation: exp.Expr) -> Type:
        """Return the first type with a name among the operands, or else a number type."""
        if id(operation) not in self._operands:
            kinds = [*map(self._type_of, operation.iter_expressions())]
            named = (one for one in kinds if one.name and one != NULL)
            numbers = (one for one in kinds if one.is_number)
            self._operands[id(operation)] = next(chain(named, numbers), UNKNOWN)
        return self._operands[id(operation)]

    def _type_of(self, operand: exp.Expr) -> Type:
        # The digits of a literal say nothing about those of the parameter next to it.
        found = self._names.type_of(operand).plain
        return Type("", found.kind) if operand.unnest().is_number else found

    def _of_operand(self, node: exp.Expr, operation: exp.Expr) -> _Expected:
        other, result = self._type_of_operands(operation), self.of(operation)
        if isinstance(operation, exp.Mul | exp.Div):
            # A product is never a date, so in `day - 7 * ?` it is a number of days.
            is_days = other != INTERVAL and (result == _DAYS or result.type == DATE)
            return _DAYS if is_days else _Expected(NUMBER)
        is_addition = isinstance(operation, exp.Add)
        if is_addition or (isinstance(operation, exp.Sub) and node is operation.this):
            if other == INTERVAL:
                return _Expected(TIMESTAMP)
            if other.is_number and result.type.is_time:
                return _DAY
        if other.is_time and (is_addition or result.type.is_time):
            return _DAYS if other == DATE else _Expected(INTERVAL)
        found = _preferred(other, result)
        if found.type.name in INTEGERS and not found.is_required:
            return _Expected(BIGINT)
        return _DAY if found.type == DATE else found


def _preferred(operands: Type, result: _Expected) -> _Expected:
    """Return the type of an operation's other operands, unless that of its result says more."""
    if result == _DAYS:
        return result if operands.is_number or not operands else _Expected(operands)
    if operands.name or operands.kind is Kind.FLOAT or not result.type.is_number:
        return _Expected(operands)
    if result.type.kind is Kind.INTEGER:
        return _Expected(operands if operands.kind is Kind.DECIMAL else BIGINT)
    return result if result.type.kind is Kind.DECIMAL else _Expected(NUMBER)


def _takes_fractions(clause: exp.Expr) -> bool:
    """Return whether `clause` is a percentage or an interval of seconds."""
    options = clause.args.get("limit_options")
    is_percentage = options is not None and options.args.get("percent")
    return bool(is_percentage) or clause.text("unit").upper() in _FRACTIONAL_UNITS


def _of_argument(node: exp.Expr, call: exp.Expr) -> Type:
    if isinstance(call, exp.Array) and call.parent is not None:
        node, call = call, call.parent
    name, arguments = called(call), call.iter_expressions()
    if name in _QUANTILES:
        return DOUBLE if [*islice(arguments, 3)][-1] is node else UNKNOWN
    if name not in TIME_PARTS | _WITH_UNIT:
        return UNKNOWN
    # sqlglot moves or removes the unit, so the arguments are sorted by their place in the text.
    first = sorted(islice(arguments, 3), key=lambda one: span_of(one) or (0, 0))
    return TIMESTAMP if len(first) <= 1 + (name in _WITH_UNIT) and first[-1] is node else UNKNOWN
