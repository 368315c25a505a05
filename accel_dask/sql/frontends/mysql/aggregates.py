"""Aggregates and window functions."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from accel_dask.sql.compose import Sql, joined, listed
from accel_dask.sql.frontends.constructs import Aggregate
from accel_dask.sql.frontends.mysql.coercions import (
    as_double,
    as_number,
    as_shown,
    comparable,
    unified,
)
from accel_dask.sql.frontends.mysql.numbers import divide
from accel_dask.sql.frontends.mysql.values import (
    DOUBLE,
    INTEGER,
    NULL,
    Kind,
    Type,
    Value,
    constant_integer,
    decimal,
    literal,
)

_ONE: Final = literal(1)


class Rows(Struct, frozen=True):
    """The rows that an aggregate or window function reads."""

    is_distinct: bool
    over: str
    """The OVER clause, or the empty string for an aggregate over a group."""
    anchor: str = ""
    """An always-true FILTER clause that tells DuckDB which SELECT the aggregate belongs to.

    An aggregate in a subquery can aggregate the rows of an enclosing SELECT. The clause names a
    column of the intended SELECT, which forces DuckDB to choose that SELECT.
    """
    accumulates: bool = False
    """Whether MySQL stores the aggregate's intermediate result in a temporary table."""

    def call(self, name: str, kind: Type, *arguments: object) -> Value:
        distinct = "DISTINCT " if self.is_distinct else ""
        items = joined(", ", map(str, arguments))
        return Value(Aggregate("{}({}{}){}{}", name, distinct, items, self.anchor, self.over), kind)


def _count(rows: Rows, first: Value, *others: Value) -> Value:
    shown = map(as_shown, (first, *others))
    values = [(value.distinct_key if rows.is_distinct else value).sql for value in shown]
    if not others:
        return rows.call("count", INTEGER, values[0])
    not_null = joined(" AND ", (Sql("{} IS NOT NULL", value) for value in values))
    row = Sql("CASE WHEN {} THEN row({}) END", not_null, listed(values))
    return rows.call("count", INTEGER, row)


def _sum(rows: Rows, value: Value) -> Value:
    number = as_number(value)
    if number.kind is Kind.DOUBLE:
        return rows.call("sum", DOUBLE, number)
    total = rows.call("sum", decimal(number.type.places, number.type.carried), number)
    if number.kind is Kind.INTEGER:
        return Value(total.cast(total.type).sql, total.type, unscaled=total.sql)
    return total


def _average(rows: Rows, value: Value) -> Value:
    number = as_number(value)
    if number.kind is Kind.DOUBLE:
        return rows.call("avg", DOUBLE, number)
    total, count = _sum(rows, number), rows.call("count", INTEGER, number)
    average = divide(total, count)
    return (
        average
        if rows.accumulates
        else replace(average, double=divide(as_double(total), count).sql)
    )


def _extreme(name: str, rows: Rows, value: Value) -> Value:
    comparable(value)
    if value.comparison_key != value and not value.is_constant:
        return replace(rows, is_distinct=False).call(
            f"arg_{name}", value.type, value, value.comparison_key
        )
    return _pick(name, rows, value)


def _pick(name: str, rows: Rows, value: Value) -> Value:
    return rows.call(name, value.type, value)


def _dispersion(name: str, rows: Rows, value: Value) -> Value:
    return rows.call(name, DOUBLE, as_double(value))


def _offset_value(
    name: str, rows: Rows, value: Value, by: Value = _ONE, other: Value = NULL
) -> Value:
    (value, other), kind = unified([value, other])
    return rows.call(name, kind, value, _constant(by, "a LAG or LEAD offset"), other)


def _constant(value: Value, what: str) -> Value:
    return literal(constant_integer(value, what))


def _rank(name: str, kind: Type, rows: Rows) -> Value:
    return rows.call(name, kind)


FUNCTIONS: Final[dict[str, Callable[..., Value]]] = {
    **dict.fromkeys(["STD", "STDDEV", "STDDEV_POP"], partial(_dispersion, "stddev_pop")),
    **dict.fromkeys(["VARIANCE", "VAR_POP"], partial(_dispersion, "var_pop")),
    "AVG": _average,
    "COUNT": _count,
    "CUME_DIST": partial(_rank, "cume_dist", DOUBLE),
    "DENSE_RANK": partial(_rank, "dense_rank", INTEGER),
    "FIRST_VALUE": partial(_pick, "first_value"),
    "GROUPING": lambda _, x: INTEGER.value("grouping({})", as_shown(x).distinct_key),
    "LAG": partial(_offset_value, "lag"),
    "LAST_VALUE": partial(_pick, "last_value"),
    "LEAD": partial(_offset_value, "lead"),
    "MAX": partial(_extreme, "max"),
    "MIN": partial(_extreme, "min"),
    "NTH_VALUE": lambda rows, x, n: rows.call(
        "nth_value", x.type, x, _constant(n, "an NTH_VALUE row number")
    ),
    "NTILE": lambda rows, n: rows.call("ntile", INTEGER, _constant(n, "an NTILE bucket count")),
    "PERCENT_RANK": partial(_rank, "percent_rank", DOUBLE),
    "RANK": partial(_rank, "rank", INTEGER),
    "ROW_NUMBER": partial(_rank, "row_number", INTEGER),
    "STDDEV_SAMP": partial(_dispersion, "stddev_samp"),
    "SUM": _sum,
    "VAR_SAMP": partial(_dispersion, "var_samp"),
}
"""The translation rule for each function name. A rule takes a `Rows` and the SQL arguments."""
RANKS: Final = frozenset(["CUME_DIST", "DENSE_RANK", "PERCENT_RANK", "RANK"])
"""The window functions that give the same value to rows that tie."""
SPREADS: Final = frozenset(
    ["STD", "STDDEV", "STDDEV_POP", "STDDEV_SAMP", "VARIANCE", "VAR_POP", "VAR_SAMP"]
)
"""The standard deviation and variance aggregates. MySQL computes them in floating point."""
