"""The rules for result types that depend on the arguments; see `Function.returns`.

A rule takes the types of the arguments, of which there is at least one. It may return `UNKNOWN`,
but never a type that differs from DuckDB's. Its result for an invalid call does not matter.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from accel_dask.sql import types
from accel_dask.sql.types import Kind, Type

Rule = Callable[[Sequence[Type]], Type]

_INTEGER_PARTS: Final = frozenset([
    "century", "day", "dayofmonth", "dayofweek", "dayofyear", "decade", "dow", "doy", "era", "hour",
    "isodow", "isoyear", "microsecond", "millennium", "millisecond", "minute", "month", "quarter",
    "second", "week", "weekday", "weekofyear", "year", "yearweek",
])  # fmt: skip


def first(arguments: Sequence[Type]) -> Type:
    return arguments[0].plain


def listed(arguments: Sequence[Type]) -> Type:
    return types.list_of(arguments[0])


def summed(arguments: Sequence[Type]) -> Type:
    return types.sum_type(arguments[0])


def element(arguments: Sequence[Type]) -> Type:
    return arguments[0].element


def of_numbers(arguments: Sequence[Type]) -> Type:
    """Return the type of a number that is computed from the elements of a list."""
    return types.NUMBER if arguments[0].element.is_number else types.UNKNOWN


def same_list(arguments: Sequence[Type]) -> Type:
    """Return the type of some elements of a list or array, or of a slice of a string."""
    found = arguments[0]
    return (
        found.plain
        if found.kind is Kind.TEXT
        else types.list_of(found.element)
        if found.element
        else types.UNKNOWN
    )


def subscript(arguments: Sequence[Type]) -> Type:
    """Return the type of `value[key]`."""
    value, key = arguments[0], arguments[-1].literal
    if value.kind is Kind.STRUCT and isinstance(key, str):
        return value.at([key.lower()]) if key.isascii() else types.UNKNOWN
    if value.kind is Kind.MAP:
        return value.parts[1][1]
    return value.plain if value.kind is Kind.TEXT else value.element


def one_or_list(count: int) -> Rule:
    """Return the rule of `max(x)` or a similar function, where one more argument means a list."""
    return lambda arguments: listed(arguments) if len(arguments) > count else first(arguments)


def unnested(arguments: Sequence[Type]) -> Type:
    """Return the type of `unnest`, which can flatten several levels if it has options."""
    return element(arguments) if len(arguments) == 1 else types.UNKNOWN


def operator(sign: str) -> Rule:
    """Return the rule of the binary operator `sign`, which is `+`, `-`, `*`, `/`, `//` or `%`."""

    def rule(arguments: Sequence[Type]) -> Type:
        if len(arguments) != 2:
            return types.UNKNOWN
        left, right = arguments
        if left.is_number and right.is_number:
            return types.arithmetic_type(sign, left, right)
        return _time_arithmetic(sign, left, right) or (
            _time_arithmetic(sign, right, left) if sign in "+*" else types.UNKNOWN
        )

    return rule


def _time_arithmetic(sign: str, left: Type, right: Type) -> Type:
    if left == types.INTERVAL and (right.is_number if sign in "*/" else right == left):
        return left
    if left == types.DATE and right.is_number:
        return left
    if left in {*types.NATIVE_TIMES, types.TIMESTAMP_NS} and right == types.INTERVAL:
        return types.TIMESTAMP if left == types.DATE else left
    if left.is_time and (left == right or {left, right}.issubset(types.NATIVE_TIMES)):
        return types.BIGINT if left == right == types.DATE else types.INTERVAL
    return types.UNKNOWN


def concatenated(arguments: Sequence[Type]) -> Type:
    """Return the type of `||` or `concat`, which also apply to lists."""
    is_text = all(one and not one.parts and one != types.BLOB for one in arguments)
    return types.VARCHAR if is_text else types.UNKNOWN


def magnitude(arguments: Sequence[Type]) -> Type:
    return first(arguments) if arguments[0].is_number else types.UNKNOWN


def rounded(arguments: Sequence[Type]) -> Type:
    """Return the type of `round`, which adds a digit if 95 can become 100."""
    kind, places = cut(arguments), arguments[-1].literal
    if kind.kind is Kind.DECIMAL and kind.name and not arguments[0].scale and arguments[1:]:
        carries = isinstance(places, int) and -kind.precision <= places < 0
        return types.decimal(min(kind.precision + carries, types.MAX_DIGITS), 0)
    return kind


def cut(arguments: Sequence[Type]) -> Type:
    """Return the type of `trunc`."""
    value, places = arguments[0], arguments[1].literal if arguments[1:] else 0
    if value.kind is Kind.DECIMAL:
        is_known = value.name and isinstance(places, int)
        scale = min(max(places, 0), value.scale) if isinstance(places, int) else 0
        return types.decimal(value.precision, scale) if is_known else types.SOME_DECIMAL
    is_same = value.kind is Kind.FLOAT or value in {types.INTEGER, types.BIGINT, types.HUGEINT}
    return value.plain if is_same else types.NUMBER


def whole(arguments: Sequence[Type]) -> Type:
    """Return the type of `floor` or `ceil`."""
    return types.DOUBLE if arguments[0].kind is Kind.INTEGER else cut(arguments)


def average(arguments: Sequence[Type]) -> Type:
    value = arguments[0]
    is_same = value in {types.TIMESTAMP, types.TIMESTAMPTZ, types.INTERVAL}
    return types.DOUBLE if value.is_number else value if is_same else types.UNKNOWN


def interpolated(arguments: Sequence[Type]) -> Type:
    """Return the type of `median` or `quantile_cont`."""
    value = arguments[0]
    if not all(fraction.is_number for fraction in arguments[1:]):
        return types.UNKNOWN
    return {Kind.INTEGER: types.DOUBLE, Kind.DATE: types.TIMESTAMP}.get(value.kind, value.plain)


def quantile(arguments: Sequence[Type]) -> Type:
    """Return the type of `quantile_disc`, which is a list for a list of fractions."""
    if arguments[-1].kind is Kind.LIST and arguments[1:]:
        return listed(arguments)
    return first(arguments) if all(one.is_number for one in arguments[1:]) else types.UNKNOWN


def date_part(arguments: Sequence[Type]) -> Type:
    if len(arguments) == 1:  # sqlglot has its own node for `extract(dow FROM x)`
        return types.NUMBER
    part = str(arguments[0].literal).lower()
    if part.removesuffix("s") in _INTEGER_PARTS:
        return types.BIGINT
    return (
        types.DOUBLE
        if part == "epoch"
        else types.NUMBER
        if arguments[0].kind is Kind.TEXT
        else types.UNKNOWN
    )


def epoch_ms(arguments: Sequence[Type]) -> Type:
    if arguments[0].kind is Kind.INTEGER:
        return types.TIMESTAMP
    return types.BIGINT if arguments[0].is_time else types.UNKNOWN


def truncated(arguments: Sequence[Type]) -> Type:
    """Return the type of `date_trunc`. sqlglot moves the unit, so the position is not used."""
    value = next((one for one in arguments if one.is_time or one == types.INTERVAL), types.UNKNOWN)
    return types.TIMESTAMP if value.kind in {Kind.DATE, Kind.TIMESTAMP} else value


def bucket(arguments: Sequence[Type]) -> Type:
    """Return the type of `time_bucket`."""
    times = {one for one in arguments if one != types.INTERVAL}
    is_same = len(times) == 1 and times.issubset(types.NATIVE_TIMES)
    return times.pop() if is_same else types.UNKNOWN


def other_zone(arguments: Sequence[Type]) -> Type:
    """Return the type of `timezone(zone, value)`."""
    value = arguments[-1] if len(arguments) == 2 else types.UNKNOWN
    if value == types.TIMESTAMPTZ:
        return types.TIMESTAMP
    return types.TIMESTAMPTZ if value in {types.DATE, types.TIMESTAMP} else types.UNKNOWN
