"""Compiles the functions that can be sent to a fallback engine.

A function of one argument needs only `Function.fallback` in the function table. This module has the
calls that need more checks: date truncation, interval arithmetic, string functions and `abs`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Final

from sqlglot import exp

from accel_dask.sql.fallback import literals
from accel_dask.sql.fallback.coerce import cast, coerced, in_utc
from accel_dask.sql.fallback.refusals import check_arguments, describe, refuse
from accel_dask.sql.fallback.tree import Node, signed
from accel_dask.sql.functions.records import Function, Group
from accel_dask.sql.functions.table import EXTRACTIONS, FUNCTIONS
from accel_dask.sql.tree import called
from accel_dask.sql.types import (
    BIGINT,
    BOOLEAN,
    DATE,
    TIMESTAMP,
    TIMESTAMPTZ,
    VARCHAR,
    Kind,
)

Read = Callable[[exp.Expr], Node]

_TRUNCATIONS: Final = frozenset({"YEAR", "QUARTER", "MONTH", "WEEK", "DAY", "HOUR", "MINUTE"})
_SHIFTS: Final = frozenset({"YEAR", "MONTH", "WEEK", "DAY", "HOUR", "MINUTE", "SECOND"})
_TIMES: Final = frozenset({DATE, TIMESTAMP, TIMESTAMPTZ})
_SECONDS: Final = {"SECOND": 1, "MINUTE": 60, "HOUR": 3600}
_PER_YEAR: Final = {"MONTH": 12, "QUARTER": 4, "YEAR": 1}
_PART_FUNCTIONS: Final = {"dow": "dayofweek", "doy": "dayofyear"} | {
    f"{unit}s": unit for unit in map(str.lower, _SHIFTS)
}
"""The date parts that do not have the name of the function that extracts them."""
_COUNT: Final = re.compile(r"-?\d{1,6}")
_COUNT_AND_UNIT: Final = re.compile(r"(-?\d{1,6}) +([A-Za-z]+)")


def _date_or_timestamp(node: exp.Expr, read: Read) -> Node:
    value = read(node)
    if value.type not in _TIMES:
        refuse(describe(node), "the value is not a date or timestamp")
    return value


def _on_timestamp(op: str, value: Node, unit: str, *numbers: int) -> Node:
    """Apply `op` to `value` as a TIMESTAMP. The result has a time zone if `value` has one."""
    found = Node(op, TIMESTAMP, (cast(value, TIMESTAMP),), text=unit, numbers=numbers)
    return coerced(found, TIMESTAMPTZ) if value.type == TIMESTAMPTZ else found


def _truncated(node: exp.Expr, read: Read) -> Node:
    check_arguments(node, "this", "unit")
    unit = node.text("unit").upper()
    if unit not in _TRUNCATIONS:
        refuse(f"date_trunc to {unit or 'a unit that is not a literal'}")
    return _on_timestamp("trunc", _date_or_timestamp(node.this, read), unit)


def _extracted(node: exp.Expr, read: Read) -> Node:
    check_arguments(node, "this", "expression")
    return date_parts(node.this.name, node.expression, read)


def date_parts(part: str, of: exp.Expr, read: Read) -> Node:
    """Compile `extract(part FROM value)`. The argument `of` is the date or timestamp value."""
    row = FUNCTIONS.get(_PART_FUNCTIONS.get(part.lower(), part.lower()))
    if row is None or row.group is not Group.TIMES:
        return refuse(f"the date part {part}")
    return portable_call(row, [of], read)


def portable_call(row: Function, arguments: Sequence[exp.Expr], read: Read) -> Node:
    """Compile a call of a function that has its spellings in the function table."""
    if row.fallback is None or len(arguments) != 1:
        return refuse(f"{row.name}()")
    value = in_utc(read(arguments[0]))
    if value.type not in row.fallback.accepts:
        refuse(f"{row.name}({describe(arguments[0])})", f"the argument has the type {value.type}")
    return Node("call", row.result_of([value.type]), (value,), row.name, row.fallback.bits)


def _anonymous(node: exp.Expr, read: Read) -> Node:
    name = str(node.this).lower()
    if name in EXTRACTIONS and len(node.expressions) == 2:
        part = node.expressions[0]
        if isinstance(part, exp.Literal) and part.is_string:
            return date_parts(part.this, node.expressions[1], read)
    return refuse(f"{name}()")


def _difference(node: exp.Expr, read: Read) -> Node:
    """Compile `date_diff`, which counts the boundaries of the unit between two times."""
    check_arguments(node, "this", "expression", "unit", "date_part_boundary")
    unit = node.text("unit").upper()
    sides = [in_utc(_date_or_timestamp(side, read)) for side in (node.this, node.expression)]
    if unit in {"DAY", "WEEK"}:
        days = tuple(cast(side, DATE) for side in sides)
        found, divisor = Node("days_between", BIGINT, days, size=32), 7 if unit == "WEEK" else 1
    elif unit in _SECONDS:
        times = (Node("trunc", TIMESTAMP, (cast(side, TIMESTAMP),), text=unit) for side in sides)
        found, divisor = Node("seconds_between", BIGINT, tuple(times), size=45), _SECONDS[unit]
    elif unit in _PER_YEAR:
        return Node("sub", BIGINT, tuple(_periods(side, unit) for side in sides), size=32)
    else:
        return refuse(describe(node), "the unit must be a literal from second to year")
    if divisor == 1:
        return found
    return Node("intdiv", BIGINT, (found, literals.integer(divisor)), size=found.size)


def _periods(time: Node, unit: str) -> Node:
    """Return the number of the month, quarter or year of `time`, counted from a fixed origin."""
    year, part = (Node("call", BIGINT, (time,), name, 20) for name in ("year", unit.lower()))
    if unit == "YEAR":
        return year
    whole = Node("mul", BIGINT, (year, literals.integer(_PER_YEAR[unit])), size=24)
    return Node("add", BIGINT, (whole, part), size=25)


def elapsed_comparison(node: exp.Expr, read: Read) -> tuple[Node, Node] | None:
    """Return the sides of `a > b + INTERVAL ...` if `node` is like `a - b > INTERVAL ...`."""
    difference, interval = node.this.unnest(), node.expression.unnest()
    if not (isinstance(difference, exp.Sub) and isinstance(interval, exp.Interval)):
        return None
    end, start = in_utc(read(difference.this)), in_utc(read(difference.expression))
    limit = shift(start, interval, "+")
    if not end.type == start.type == TIMESTAMP or limit.text in {"MONTH", "YEAR"}:
        refuse(describe(node), "it must compare two timestamps' difference with at most weeks")
    return end, limit


def shift(value: Node, interval: exp.Interval, sign: str) -> Node:
    """Return `value` shifted by a literal interval. A DATE becomes a TIMESTAMP."""
    check_arguments(interval, "this", "unit")
    if value.type not in _TIMES:
        refuse(f"{value.type} {sign} an interval")
    written = interval.this
    text = str(written.this) if isinstance(written, exp.Literal) else ""
    unit_node = interval.args.get("unit")
    unit = unit_node.name.upper() if unit_node is not None else ""
    both = _COUNT_AND_UNIT.fullmatch(text)
    if both and not unit:
        text, unit = both[1], both[2].upper()
    unit = unit.removesuffix("S") if unit not in _SHIFTS else unit
    if not _COUNT.fullmatch(text) or unit not in _SHIFTS:
        refuse(
            describe(interval),
            "the interval must be an integer literal with a unit, as in INTERVAL 3 DAY",
        )
    count = int(text) * (-1 if sign == "-" else 1)
    return _on_timestamp("shift", value, unit, count)


def _abs(node: exp.Expr, read: Read) -> Node:
    check_arguments(node, "this")
    value = read(node.this)
    if not value.type.is_number:
        refuse(describe(node))
    return signed(value, "abs")


def _substring(node: exp.Expr, read: Read) -> Node:
    check_arguments(node, "this", "start", "length")
    value, start = read(node.this), read(node.args["start"])
    length = read(node.args["length"]) if node.args.get("length") is not None else None
    return _slice(value, start, length, describe(node))


def _left(node: exp.Expr, read: Read) -> Node:
    check_arguments(node, "this", "expression")
    one = Node("literal", BIGINT, text="1")
    return _slice(read(node.this), one, read(node.expression), describe(node))


def _slice(value: Node, start: Node, length: Node | None, what: str) -> Node:
    numbers = [start] if length is None else [start, length]
    if value.type != VARCHAR or any(
        number.op != "literal" or number.type.kind is not Kind.INTEGER for number in numbers
    ):
        refuse(what, "the arguments must be a string and literal positions")
    if int(start.text) < 1 or (length is not None and int(length.text) < 0):
        refuse(what, "databases treat zero and negative positions differently")
    return Node("substring", VARCHAR, (value,), numbers=tuple(int(one.text) for one in numbers))


def _concatenated(node: exp.Expr, read: Read) -> Node:
    check_arguments(node, "this", "expression", "safe")
    left, right = read(node.this), read(node.expression)
    if left.type != VARCHAR or right.type != VARCHAR:
        refuse(describe(node), "|| is supported only for strings; cast the operands to VARCHAR")
    return Node("concat", VARCHAR, (left, right))


def _like_call(before: str, after: str) -> Callable[[exp.Expr, Read], Node]:
    """Return a compiler that turns `starts_with`, `ends_with` or `contains` into a LIKE.

    `before` and `after` are the wildcards to put around the search string: '%' or ''.
    """

    def read_test(node: exp.Expr, read: Read) -> Node:
        check_arguments(node, "this", "expression")
        value, part = read(node.this), read(node.expression)
        if value.type != VARCHAR or part.type != VARCHAR or part.op != "literal":
            refuse(describe(node), "the arguments must be a string and a string literal")
        plain = "".join("\\" + letter if letter in "%_\\" else letter for letter in part.text)
        return Node("like", BOOLEAN, (value,), text=before + plain + after)

    return read_test


def _strings(node: exp.Expr, read: Read, *names: str) -> tuple[Node, ...]:
    """Compile the first argument, a string, and the arguments `names`, which are literals."""
    value, *others = (read(node.args[name]) for name in ("this", *names))
    if value.type != VARCHAR or any((one.op, one.type) != ("literal", VARCHAR) for one in others):
        refuse(describe(node), "the arguments must be a string and string literals")
    return value, *others


def _regexp_matches(node: exp.Expr, read: Read) -> Node:
    check_arguments(node, "this", "expression")
    if called(node) != "regexp_matches":  # operators such as ~ have the same node
        refuse(describe(node))
    value, pattern = _strings(node, read, "expression")
    return Node("regexp_matches", BOOLEAN, (value,), text=pattern.text)


def _regexp_replace(node: exp.Expr, read: Read) -> Node:
    """Compile `regexp_replace`. The node's text has the literals, separated by NUL characters."""
    check_arguments(node, "this", "expression", "replacement", "modifiers", "single_replace")
    value, pattern, replacement = _strings(node, read, "expression", "replacement")
    flags = _strings(node, read, "modifiers")[1].text if node.args.get("modifiers") else ""
    if flags not in {"", "g"}:
        refuse(describe(node), "the only supported option is 'g'")
    text = f"{pattern.text}\0{replacement.text}\0{flags}"
    return Node("regexp_replace", VARCHAR, (value,), text=text)


def _date(node: exp.Expr, read: Read) -> Node:
    check_arguments(node, "this")
    return cast(read(node.this), DATE)


CALLS: Final[Mapping[type[exp.Expr], Callable[[exp.Expr, Read], Node]]] = MappingProxyType(
    {
        exp.TimestampTrunc: _truncated,
        exp.DateTrunc: _truncated,
        exp.DateDiff: _difference,
        exp.Extract: _extracted,
        # sqlglot has this node for `extract(dow FROM x)`.
        exp.DayOfWeek: lambda node, read: date_parts("dow", node.this, read),
        exp.Anonymous: _anonymous,
        exp.Abs: _abs,
        exp.Date: _date,
        exp.RegexpLike: _regexp_matches,
        exp.RegexpReplace: _regexp_replace,
        exp.Substring: _substring,
        exp.Left: _left,
        exp.DPipe: _concatenated,
        exp.StartsWith: _like_call("", "%"),
        exp.EndsWith: _like_call("%", ""),
        exp.Contains: _like_call("%", "%"),
    }
)
