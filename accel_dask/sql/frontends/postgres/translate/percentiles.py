"""Translates `percentile_cont` and `percentile_disc`.

DuckDB's functions of the same names round differently, both when they choose a row and when they
interpolate. The SQL therefore sorts the values into a list and applies PostgreSQL's formulas.
Sorting is several times as slow as DuckDB's selection of a row, so that selection is still used
where it is certain to find the same row.
"""

from __future__ import annotations

import re
from fractions import Fraction
from typing import Final

from msgspec import Struct

from accel_dask.sql.compose import Sql, number
from accel_dask.sql.frontends.constructs import Aggregate
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.sqlstate import not_supported
from accel_dask.sql.frontends.postgres.translate.casts import coerce, convert, resolved
from accel_dask.sql.frontends.postgres.translate.context import Context
from accel_dask.sql.frontends.postgres.translate.documents import sortable
from accel_dask.sql.frontends.postgres.translate.values import (
    Value,
    array,
    check_repeatable,
    composed,
    only_if,
    raising,
)

_MIDDLE_ROWS: Final = "[0.5, 0.5000000000001]"
"""The fractions that select the two middle rows of up to 5 trillion rows, in one aggregate."""


class _Rows(Struct, frozen=True):
    """The sorted input of a percentile. `tail` is the SQL of the call's FILTER clause."""

    key: Value
    is_descending: bool
    tail: str

    @property
    def count(self) -> str:
        return Aggregate("count({}){}", self.key.sql, self.tail)

    def at(self, row: str) -> Value:
        """Return the value in the row number `row`, counted from 1."""
        check_repeatable(self.key)
        key, direction = self.key.sql, "DESC" if self.is_descending else "ASC"
        order = "" if self.key.is_constant else Sql(" ORDER BY {} {} NULLS LAST", key, direction)
        values = Sql("array_agg({}{}){}", key, order, self.tail)
        return Value(Sql("list_extract({}, CAST({} AS BIGINT))", values, row), self.key.type)

    def selected(self, fraction: str) -> str:
        """Return the value in the row `ceil(fraction * count)`, computed without rounding.

        For a list of fractions, the result is a list.
        """
        order = self.key.sql + (" DESC" if self.is_descending else "")
        return Sql("percentile_disc({}) WITHIN GROUP (ORDER BY {}){}", fraction, order, self.tail)


def percentile(
    context: Context, name: str, fraction: Value, key: Value, tail: str, *, is_descending: bool
) -> Value:
    """Translate `name(fraction) WITHIN GROUP (ORDER BY key)`. `fraction` can be an array."""
    if name == "percentile_disc":
        write, key = _discrete, sortable(resolved(context, key))
    elif key.type in (types.INTERVAL, types.TIME):
        write, key = _continuous, convert(context, key, types.INTERVAL)
    else:
        write, key = _continuous, coerce(context, key, types.FLOAT8)
    rows = _Rows(key, is_descending, tail)
    if not fraction.type.element:
        return write(rows, coerce(context, fraction, types.FLOAT8))
    fractions = coerce(context, fraction, types.array_of(types.FLOAT8))
    if fractions.items is None and not fraction.is_constant:
        raise not_supported(
            f"{name} of a computed array", "list the fractions, as in ARRAY[0.5, 0.9]"
        )
    context.spend(len(fractions.items or ()) * 10 * len(rows.count))
    found = array([write(rows, one) for one in fractions.items or ()], key.type)
    return only_if(rows.count + (" > 0 AND false" if fractions.items is None else " > 0"), found)


def _discrete(rows: _Rows, fraction: Value) -> Value:
    if fraction.text and _multiplies_exactly(fraction.text):
        return Value(rows.selected(number(fraction.text)), rows.key.type)
    # Unlike greatest(), this expression is NULL if the fraction is NULL.
    row = Sql("ceil({} * {}) + CAST({} = 0 AS INT)", _checked(fraction), rows.count, fraction.sql)
    return rows.at(row)


def _multiplies_exactly(fraction: str) -> bool:
    """Return whether `ceil(fraction * n)` is the same for doubles as in exact arithmetic.

    The results differ only if the product should be an integer but is rounded to the next larger
    double, as for 0.07 * 100. That requires a relative error above 2**-54 in the fraction.
    """
    if not re.fullmatch(r"0\.\d{0,3}[1-9]", fraction):
        return False
    return Fraction(float(fraction)) / Fraction(fraction) <= 1 + Fraction(1, 2**54)


def _continuous(rows: _Rows, fraction: Value) -> Value:
    position = Sql("({} * ({} - 1))", _checked(fraction), rows.count)
    if fraction.text == "0.5":
        both = rows.selected(_MIDDLE_ROWS)
        first, second = (Value(Sql("list_extract({}, {})", both, n), rows.key.type) for n in "12")
    else:
        first, second = (rows.at(Sql(row, position)) for row in ("floor({}) + 1", "ceil({}) + 1"))
    template = "CASE WHEN {2} = 0 THEN {0} ELSE {0} + ({1} - {0}) * {2} END"
    proportion = Value(Sql("({} % 1)", position), types.FLOAT8)
    return composed(template, rows.key.type, first, second, proportion)


def _checked(fraction: Value) -> str:
    if fraction.is_constant and 0 <= float(fraction.text or 0) <= 1:
        return fraction.sql
    check_repeatable(fraction)
    message = "the fraction of a percentile is out of range. It must be between 0 and 1"
    return raising(Sql("{} NOT BETWEEN 0 AND 1", fraction.sql), message, fraction.sql)
