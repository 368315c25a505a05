"""Compiles comparisons of columns with literals and parameters into functions of their values.

The rules evaluate constants, so in general the SQL of a predicate depends on its values in many
ways. In a comparison with a column, it does not, as long as each value has the column's kind.
"""

from __future__ import annotations

import datetime as dt
import re
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final

from sqlglot import exp

from accel_dask.model.names import quoted_text
from accel_dask.model.sort_keys import COLLATOR, SORT_KEY
from accel_dask.sql.compose import plain
from accel_dask.sql.frontends.cache.translations import (
    Compiled,
    NotSeparable,
    Values,
)
from accel_dask.sql.frontends.mysql.casts import cast
from accel_dask.sql.frontends.mysql.coercions import date_literal
from accel_dask.sql.frontends.mysql.collations import has_quotation_mark, is_caseless
from accel_dask.sql.frontends.mysql.scope import Scope
from accel_dask.sql.frontends.mysql.values import MOMENTS, Kind, literal
from accel_dask.sql.templates import SqlTemplate, marker

_COMPARISONS: Final = (exp.EQ, exp.NEQ, exp.LT, exp.LTE, exp.GT, exp.GTE, exp.Between, exp.In)
_NUMBER: Final = re.compile(r"(?:0|[1-9][0-9]{0,17})(?:\.[0-9]{1,18})?")

_Printer = Callable[[Any], str | None]
"""Returns the SQL of a value, or None if the value needs the ordinary rules."""


def compile_comparisons(
    tree: exp.Expr,
    indexes: Mapping[int, int],
    scope: Scope,
    values: Values,
    translate: Callable[[Values], str],
) -> Compiled:
    """Return a function that gives the result of `translate` for the predicate `tree`.

    `indexes` maps the `id` of each literal, list and parameter to the index of its value.

    Raises:
        NotSeparable: If the predicate uses a value in another way.
    """
    samples, printers = list(values), {}
    for column, operand in _comparisons(tree):
        node = operand.this if isinstance(operand, exp.Cast) else operand
        if (index := indexes.get(id(node))) is not None:
            printer, sample = _printer(scope.value(column), operand, index)
            is_list = isinstance(node, exp.In)
            printers[index] = partial(_list, printer) if is_list else printer
            samples[index] = (sample,) if is_list else sample
    if len(printers) < len(indexes):
        raise NotSeparable
    sql = plain(translate(samples))
    for index, printer in printers.items():
        if sql.count(sample := printer(samples[index]) or "") != 1:
            raise NotSeparable
        sql = sql.replace(sample, marker(index))
    template = SqlTemplate.parse(sql)
    start, *pieces = template.pieces[::2]
    outputs = [(n, printers[n], text) for n, text in zip(template.slots, pieces, strict=True)]

    def compiled(new: Values) -> str | None:
        sql = start
        for index, printer, following in outputs:
            if (text := printer(new[index])) is None:
                return None
            sql += text + following
        return sql

    return compiled


def _comparisons(node: exp.Expr) -> Iterator[tuple[exp.Expr, exp.Expr]]:
    """Yield each column and each operand with which it is compared. An IN list is one operand."""
    children = [child.unnest() for child in node.iter_expressions()]
    columns = [child for child in children if isinstance(child, exp.Column)]
    if isinstance(node, exp.And | exp.Or | exp.Not | exp.Paren):
        for child in children:
            yield from _comparisons(child)
    elif isinstance(node, _COMPARISONS) and len(columns) == 1:
        others = [child for child in children if child is not columns[0]]
        bare = [other.this if isinstance(other, exp.Cast) else other for other in others]
        is_first = columns[0] is node.this.unnest() or isinstance(node, exp.Binary)
        if is_first and all(isinstance(one, exp.Literal | exp.Placeholder) for one in bare):
            yield from ((columns[0], other) for other in (node, *others))


def _printer(column: Any, operand: exp.Expr, index: int) -> tuple[_Printer, object]:
    """Return the printer for a value that is compared with `column`, and a distinctive value."""
    first = operand.expressions[0] if isinstance(operand, exp.In) else operand
    if column.kind in MOMENTS and not first.is_number:
        to = operand.args["to"] if isinstance(operand, exp.Cast) else None
        return partial(_moment, to), str(dt.date(2345, 6, 7) + dt.timedelta(index))
    if column.kind in (Kind.INTEGER, Kind.DECIMAL):
        if isinstance(first, exp.Placeholder):
            return _integer, 7 * 10**17 + index
        if first.is_number:
            return _number, str(7 * 10**17 + index)
    if column.kind is Kind.TEXT and (first.is_string or isinstance(first, exp.Placeholder)):
        return _word if column.collation.ignores_case else _string, f"Sample {index}"
    raise NotSeparable


def _list(printer: _Printer, values: Values) -> str | None:
    items: list[Any] = list(map(printer, values))
    return None if None in items else ", ".join(items)


def _integer(value: object) -> str | None:
    return str(value) if type(value) is int and abs(value) < 2**63 else None


def _number(digits: str) -> str | None:
    return digits if _NUMBER.fullmatch(digits) else None


def _string(value: object) -> str | None:
    return quoted_text(value) if type(value) is str else None


def _word(value: object) -> str | None:
    """Print the sort key of a string, unless its characters affect the kind of comparison."""
    if type(value) is not str or not value.isascii():
        return None
    is_special = is_caseless(value) or has_quotation_mark(value)
    return None if is_special else f"{SORT_KEY}('{value.lower()}', '{COLLATOR}')"


def _moment(to: exp.DataType | None, value: Any) -> str | None:
    moment = date_literal(value) if type(value) is str else literal(value)
    if moment and to:
        moment = cast(literal(value), to)
    return plain(moment.sql) if moment and moment.kind in MOMENTS else None
