"""Checks calls whose result size depends on an argument, such as `lpad(x, 10, '0')`.

A call is allowed only if its maximum result size is evident from the SQL text, without reading any
data. The length of a series (`range` or `generate_series`) is checked later against the tenant's
limits; see `series`.
"""

from __future__ import annotations

import re
from typing import Final

from sqlglot import exp

from accel_dask.errors import InvalidQuery, TextLimit, UnsupportedQuery
from accel_dask.sql.functions.records import Volatility
from accel_dask.sql.functions.table import SIZED, names_where
from accel_dask.sql.tree import called

SERIES: Final = frozenset(["generate_series", "range"])
MAX_WIDTH: Final = 1000
"""The maximum width that `lpad`, `rpad`, `format` or `printf` can request, in characters.

For a format string, the limit applies to the sum of all widths and precisions.
"""
MAX_LAMBDA_SIZE: Final = 50
"""The maximum number of names, values and operators in a lambda."""
MAX_LIST: Final = 1000
"""The maximum length of a list that is built for every row, such as `range(10)`."""

_FIELDS: Final = {
    "format": re.compile(r"\{\{|\{((?:t\}|[^}])*)"),
    "printf": re.compile(r"%%|%([^A-Za-z%]*)"),
}
"""Maps each formatting function to a regular expression for the widths in its format string.

The expression captures the width part of each format field. It also matches the escapes `{{` and
`%%`, so that they are skipped. In a field of `format`, the letter `t` means that the next character
is the thousands separator. A `}` that follows `t` is therefore that separator, and does not end the
field.
"""
_NUMBER: Final = re.compile(r"[0-9]+")
_VARYING: Final = (
    exp.Column, exp.Columns, exp.Dot, exp.Query, exp.Values, exp.Star, exp.Lambda, exp.Window,
)  # fmt: skip
_VARYING_CALLS: Final = SERIES | names_where(
    lambda row: (
        row.is_aggregate
        or row.is_window
        or row.returns_rows
        or row.volatility is Volatility.VOLATILE
    )
)


def is_series(node: object) -> bool:
    return called(node) in SERIES


def is_generated(source: exp.Expr) -> bool:
    """Return whether a FROM item is a VALUES list or a call of `range` or `generate_series`."""
    rows = source.this if isinstance(source, exp.Table | exp.Lateral) else source
    return isinstance(rows, exp.Values) or is_series(rows)


def check_sized_call(call: exp.Anonymous) -> None:
    """Validate a call whose arguments determine the size of its result, such as `lpad` or `range`.

    Calls of functions that are not in `SIZED` are ignored.

    Raises:
        InvalidQuery: If the call has no arguments, or has named arguments.
        UnsupportedQuery: If the result size depends on the data.
        TextLimit: If the requested width exceeds the limit.
    """
    name, arguments = called(call), call.expressions
    if name not in SIZED:
        return
    if not arguments or any(_moves_arguments(argument) for argument in arguments):
        raise InvalidQuery(
            f"{name}() requires positional arguments. Do not use name := value or *COLUMNS(...) "
            "in the call."
        )
    if name in SERIES:
        _check_series(call)
        return
    width = _format_width(name, arguments[0]) if name in _FIELDS else _pad_width(name, arguments)
    if width > MAX_WIDTH:
        raise TextLimit(
            f"{name}() requests a width of {width:,.0f} characters, which exceeds the limit of "
            f"{MAX_WIDTH:,}. Use a smaller width."
        )


def _moves_arguments(argument: exp.Expr) -> bool:
    is_unpacked = any(columns.args.get("unpack") for columns in argument.find_all(exp.Columns))
    return is_unpacked or isinstance(argument, exp.PropertyEQ | exp.Kwarg | exp.Alias)


def _check_series(call: exp.Anonymous) -> None:
    parts = (part for argument in call.expressions for part in argument.walk())
    if call.find_ancestor(exp.Lambda) or any(
        isinstance(part, _VARYING) or called(part) in _VARYING_CALLS for part in parts
    ):
        raise UnsupportedQuery(
            "The bounds of range() and generate_series() can use only constants, parameters, "
            "current_date and now(). A series also cannot be generated inside a lambda. If the "
            "bounds depend on the data, generate a series that is long enough and filter it: "
            "WHERE d BETWEEN (SELECT min(day) FROM t) AND (SELECT max(day) FROM t)."
        )


def _format_width(name: str, pattern: exp.Expr) -> float:
    fields = " ".join(_FIELDS[name].findall(pattern.name))
    from_argument = "{" if name == "format" else "*"
    if not pattern.is_string or from_argument in fields:
        raise UnsupportedQuery(
            f"{name}() requires a literal format string, and cannot take a field width from "
            "another argument. Write the width in the string, as in "
            "format('{:8.2f}', x) or printf('%8.2f', x)."
        )
    return sum(map(float, _NUMBER.findall(fields)))


def _pad_width(name: str, arguments: list[exp.Expr]) -> float:
    width = arguments[1] if len(arguments) > 1 else None
    if not isinstance(width, exp.Literal) or not _NUMBER.fullmatch(width.name):
        raise UnsupportedQuery(f"{name}() requires a literal width, as in {name}(x, 2, '0').")
    return float(width.name)


def check_lambda(node: exp.Lambda) -> None:
    """Check that a lambda cannot use an unbounded amount of memory.

    If a lambda refers to a column, DuckDB copies the column's value once per list element. Such a
    lambda is therefore allowed only if the SQL text shows that the list is short.

    Raises:
        UnsupportedQuery: If the size of the result is unbounded.
        TextLimit: If the lambda is too large.
    """
    call = node.parent
    if not isinstance(call, exp.ArrayFilter | exp.Transform | exp.Columns):
        raise UnsupportedQuery(
            "Lambdas are supported only in list_filter, list_transform and COLUMNS. To reduce "
            "a list to one value, use list_sum, list_max or array_to_string."
        )
    if node.this.find(exp.Query, exp.Values, exp.Star, exp.Columns, exp.Lambda) or (
        node.find(exp.Column) and not _is_short_list(call.this)
    ):
        raise UnsupportedQuery(
            "A lambda cannot contain a subquery, * or another lambda. It can refer to table "
            "columns only if it is applied to a series, such as range(10), or to a list literal, "
            "such as [a, b]. Use only the lambda's parameters and constants, or unnest the list "
            "instead: FROM t, unnest(t.items) AS u(item)."
        )
    size = sum(1 for _ in node.walk())
    if size > MAX_LAMBDA_SIZE:
        raise TextLimit(
            f"A lambda has {size} names, values and operators, which exceeds the limit of "
            f"{MAX_LAMBDA_SIZE}. Simplify the lambda."
        )


def _is_short_list(node: exp.Expr) -> bool:
    if isinstance(node, exp.Array):
        is_written = not node.find(exp.Query, exp.Values, exp.Columns, exp.Lambda)
        return is_written and len(node.expressions) <= MAX_LIST
    return is_series(node)
