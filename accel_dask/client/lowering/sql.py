"""Small builders for sqlglot nodes.

SQL function calls are built as `exp.Anonymous` nodes, which sqlglot prints as they are. It could
rewrite a call to a function that it recognizes.
"""

from __future__ import annotations

import datetime as dt
import math
from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal
from functools import cache
from typing import Any, Final

from sqlglot import exp
from sqlglot.dialects.duckdb import DuckDB

from accel_dask.client.lowering.dtypes import DType, Kind, nanoseconds_of

_GENERATOR: Final = DuckDB()
_ATOMS: Final = (exp.Column, exp.Literal, exp.Anonymous, exp.Paren, exp.Coalesce,
                 exp.Boolean, exp.Null, exp.Subquery, exp.Window, exp.Nullif,
                 exp.Interval)  # fmt: skip


def render(node: exp.Expr) -> str:
    """Return `node` as SQL text. This can modify `node` as a side effect."""
    return _GENERATOR.generate(node, copy=False)


def name(text: str) -> exp.Identifier:
    return exp.Identifier(this=text, quoted=True)


def column(table: str, text: str) -> exp.Column:
    return exp.Column(this=name(text), table=exp.Identifier(this=table, quoted=False))


def func(text: str, *operands: exp.Expr) -> exp.Anonymous:
    return exp.Anonymous(this=text, expressions=list(operands))


def number(value: int) -> exp.Expr:
    return exp.Neg(this=exp.Literal.number(-value)) if value < 0 else exp.Literal.number(value)


def interval(count: int, unit: str) -> exp.Expr:
    return exp.Interval(this=exp.Literal.string(str(count)), unit=exp.Var(this=unit))


def text(value: str) -> exp.Expr:
    return exp.Literal.string(value)


@cache
def _type(sql: str) -> str:
    return exp.DataType.build(sql, dialect="duckdb").sql("duckdb")


def cast(node: exp.Expr, sql: str) -> exp.Expr:
    # exp.Cast is avoided because it is slow. Its generator checks for types that never occur here,
    # and those checks take a sixth of a frame's compilation time.
    return func("CAST", exp.Alias(this=node, alias=exp.Identifier(this=_type(sql), quoted=False)))


def paren(node: exp.Expr) -> exp.Expr:
    """Parenthesize `node` unless it is atomic."""
    return node if isinstance(node, _ATOMS) else exp.Paren(this=node)


def no_position(node: exp.Expr) -> exp.Expr:
    """Wrap a constant in a cast for use in GROUP BY or ORDER BY. Other nodes are unchanged.

    In those clauses, DuckDB reads a plain integer as a column position and rejects other constants.
    """
    inner = node.this if isinstance(node, exp.Neg) else node
    if isinstance(inner, exp.Null | exp.Boolean):
        return cast(node, "BOOLEAN")
    if not isinstance(inner, exp.Literal):
        return node
    return cast(node, "VARCHAR" if inner.is_string else "BIGINT" if inner.is_int else "DOUBLE")


def binary(kind: type[exp.Binary], left: exp.Expr, right: exp.Expr) -> exp.Expr:
    is_chain = kind in (exp.Add, exp.Mul) and type(left) is kind
    return kind(this=left if is_chain else paren(left), expression=paren(right))


def connect(kind: type[exp.Connector], conditions: Sequence[exp.Expr]) -> exp.Expr:
    """Combine all `conditions` with AND or OR."""
    node = _operand_of(kind, conditions[0])
    for condition in conditions[1:]:
        node = kind(this=node, expression=_operand_of(kind, condition))
    return node


def _operand_of(kind: type[exp.Connector], node: exp.Expr) -> exp.Expr:
    is_loose = isinstance(node, exp.Connector) and not isinstance(node, kind)
    return exp.Paren(this=node) if is_loose else node


def negation(node: exp.Expr) -> exp.Expr:
    return exp.Not(this=paren(node))


def coalesce(node: exp.Expr, *others: exp.Expr) -> exp.Expr:
    return exp.Coalesce(this=node, expressions=list(others))


def boolean(value: bool) -> exp.Expr:
    return exp.Boolean(this=value)


def is_null(node: exp.Expr) -> exp.Expr:
    return exp.Is(this=paren(node), expression=exp.Null())


def is_not_null(node: exp.Expr) -> exp.Expr:
    return exp.Not(this=is_null(node))


def without_nan(node: exp.Expr) -> exp.Expr:
    return exp.Nullif(this=node, expression=cast(text("nan"), "DOUBLE"))


def case(branches: Iterable[tuple[exp.Expr, exp.Expr]], default: exp.Expr | None) -> exp.Expr:
    ifs = [exp.If(this=condition, true=value) for condition, value in branches]
    return exp.Case(ifs=ifs, default=default) if default is not None else exp.Case(ifs=ifs)


def literal(value: Any, dtype: DType) -> exp.Expr:
    """Return a plain Python value as a SQL literal of type `dtype`."""
    for kind, lower in _LITERALS:
        if isinstance(value, kind):
            return lower(value, dtype)
    raise AssertionError(f"Cannot write {value!r} as a SQL literal.")


def _float(value: float, dtype: DType) -> exp.Expr:
    if not math.isfinite(value):
        return cast(text(repr(value)), "DOUBLE")
    written = repr(value)
    if dtype.kind is Kind.DECIMAL and "e" not in written:
        return _signed(written)
    # DuckDB reads a literal with an exponent as DOUBLE, and one without as DECIMAL.
    return _signed(written if "e" in written else f"{written}e0")


def _signed(written: str) -> exp.Expr:
    if written.startswith("-"):
        return exp.Neg(this=exp.Literal.number(written[1:]))
    return exp.Literal.number(written)


def _instant(value: dt.datetime) -> str:
    zone = value.tzinfo is not None
    value = value.astimezone(dt.UTC) if zone else value
    # isoformat is avoided because pandas' override of it appends nanoseconds.
    written = f"{value.year:04d}-{value.month:02d}-{value.day:02d}"
    written += f" {value.hour:02d}:{value.minute:02d}:{value.second:02d}"
    rest = nanoseconds_of(value)
    written += f".{value.microsecond:06d}" if value.microsecond or rest else ""
    return written + (f"{rest:03d}" if rest else "") + ("+00" if zone and not rest else "")


def _datetime(value: dt.datetime, _: DType) -> exp.Expr:
    written = text(_instant(value))
    if nanoseconds_of(value):
        time = cast(written, "TIMESTAMP_NS")
        return time if value.tzinfo is None else func("timezone", text("UTC"), time)
    return cast(written, "TIMESTAMPTZ" if value.tzinfo else "TIMESTAMP")


def _duration(value: dt.timedelta, dtype: DType) -> exp.Expr:
    if dtype.unit == "ns":
        return number(microseconds(value) * 1000 + nanoseconds_of(value))
    return number(microseconds(value))


def microseconds(value: dt.timedelta) -> int:
    """Return `value` in microseconds, dropping the nanoseconds of a pandas `Timedelta`."""
    return (value.days * 86_400 + value.seconds) * 1_000_000 + value.microseconds


def ordered(node: exp.Expr, *, is_ascending: bool, nulls_first: bool) -> exp.Ordered:
    # By default, DuckDB sorts NULLs last in both directions.
    return exp.Ordered(this=node, desc=not is_ascending, nulls_first=nulls_first)


# The order matters, because bool subclasses int and datetime subclasses date.
_LITERALS: Final[tuple[tuple[type, Callable[[Any, DType], exp.Expr]], ...]] = (
    (type(None), lambda _, __: exp.Null()),
    (bool, lambda value, _: boolean(value)),
    (int, lambda value, _: number(value)),
    (float, _float),
    (Decimal, lambda value, _: _signed(format(value, "f"))),
    (str, lambda value, _: text(value)),
    (dt.datetime, _datetime),
    (dt.date, lambda value, _: cast(text(value.isoformat()), "DATE")),
    (dt.timedelta, _duration),
)
