"""Limits the number of values that `range` and `generate_series` produce.

If the arguments are constants, the length of the series is computed during planning. If they use
bound values or the executor's clock, the length is unknown. Such a series is given a
maximum length, which DuckDB checks before it produces the first row.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sqlglot import exp

from accel_dask.errors import TextLimit, UnsupportedQuery
from accel_dask.model.names import quoted_text
from accel_dask.query_planner.plan import Series
from accel_dask.sql.bind.known_values import series_arguments
from accel_dask.sql.constants import DAY_MICROSECONDS, TIMES, constant_of
from accel_dask.sql.frontends.duckdb.sized_calls import MAX_LIST
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit, Values, called

MAX_OPEN_SERIES: Final = 1_000_000
"""The maximum row count of a series in a FROM clause when its bounds are not constant."""
MAX_UNNESTED: Final = 100_000
"""The maximum total length of all `range` and `generate_series` calls inside `unnest`.

DuckDB builds each of these series as a list in memory.
"""


def counted_series(
    calls: Sequence[exp.Expr], values: Values, spare_rows: int
) -> tuple[Series, ...]:
    """Return a `Series` with the maximum row count for each `range` or `generate_series` call.

    `spare_rows` is `max_scan_rows` minus the rows that the query reads from its tables.

    Raises:
        TextLimit: If a series that is used as a list is too long.
        UnsupportedQuery: If a series is used as a list outside `unnest`, and its bounds are not
            constant.
    """
    counts = [_count(call, values) for call in calls]
    allowance = max(spare_rows - sum(filter(None, counts)), 0) // max(counts.count(None), 1)
    unnested = MAX_UNNESTED // max(sum(map(_is_unnested, calls)), 1)
    series = []
    for call, count in zip(calls, counts, strict=True):
        max_values = MAX_OPEN_SERIES
        if not isinstance(call.parent, exp.Table | exp.Lateral):
            max_values = unnested if _is_unnested(call) else MAX_LIST
            _check_list(call, count, max_values)
        series.append(
            _open(call, max_values, allowance) if count is None else Series(call=call, rows=count)
        )
    return tuple(series)


def guard_edits(series: Sequence[Series], text: SplicedText) -> list[Edit]:
    """Return edits that check the length of a series at run time if its bounds are not constant.

    Raises:
        UnsupportedQuery: If the parser did not record the position of a call.
    """
    pairs = zip(series, text.parsed.series, strict=True)  # `text` may have been parsed again
    return [_guard(one, call, text) for one, call in pairs if one.refusal]


def guard_key(series: Sequence[Series]) -> tuple[str, ...]:
    """Return a value that is equal for two runs of a statement if their `guard_edits` are equal."""
    return tuple([one.refusal for one in series])


def _guard(series: Series, call: exp.Expr, text: SplicedText) -> Edit:
    start, end = _span(call, text)
    is_long = f"EXISTS (FROM {text.cut(start, end)} LIMIT 1 OFFSET {series.rows})"
    *others, last = _typed_arguments(call.expressions, text)
    guard = f"if({is_long}, error({quoted_text(series.refusal)}), {last})"
    return Edit(start=start, end=end, replacement=f"{called(call)}({', '.join([*others, guard])})")


def _typed_arguments(arguments: list[exp.Expr], text: SplicedText) -> list[str]:
    """Return the SQL of each argument of a series, with explicit casts on string literals.

    The run-time length check wraps one argument in an expression with a subquery. DuckDB then
    cannot infer the types of string literals, so they need casts.
    """
    spans = (_span(argument, text) for argument in arguments)
    # Include one more character to capture an edit that inserts directly after the argument.
    typed = [text.cut(start, end + 1)[:-1] for start, end in spans]
    for index in reversed(range(len(arguments))):
        argument = arguments[index].unnest()
        if not argument.is_string:
            continue
        if len(arguments) != 3 or argument.name.lstrip("-").isdigit():
            typed[index] = f"CAST({typed[index]} AS BIGINT)"
        elif index == 2:
            typed[index] = f"CAST({typed[index]} AS INTERVAL)"
        else:  # take the time zone from the other bound, if it has one
            typed[index] = f"if(true, {typed[index]}, ({typed[1 - index]}) + INTERVAL 0 DAY)"
    return typed


def _span(node: exp.Expr, text: SplicedText) -> tuple[int, int]:
    span = text.span(node)
    if span is None:
        raise UnsupportedQuery(
            "This call of range() or generate_series() has an unsupported form. Use "
            "range(start, stop, step)."
        )
    return span


def _open(call: exp.Expr, max_values: int, allowance: int) -> Series:
    rows = min(max_values, allowance)
    limit = (
        "the remainder of max_scan_rows"
        if allowance < max_values
        else "the limit for bounds that are not constant"
    )
    refusal = (
        f"{called(call)} produces more than {rows:,} values, which is {limit}. Use a larger "
        "step or narrower bounds."
    )
    return Series(call=call, rows=rows, refusal=refusal)


def _check_list(call: exp.Expr, count: int | None, max_values: int) -> None:
    name = called(call)
    instead = f"Use FROM {name}(...) AS s(value) instead."
    if count is None and not _is_unnested(call):
        raise UnsupportedQuery(
            f"{name}() requires literal bounds when it is used as a list value rather than as a "
            f"table. {instead}"
        )
    if count is not None and count > max_values:
        raise TextLimit(
            f"{name}() produces a list of up to {count:,} values, which exceeds the limit of "
            f"{max_values:,}. {instead}"
        )


def _is_unnested(call: exp.Expr) -> bool:
    """Return whether `call` is the argument of an `unnest` that is evaluated only once.

    An `unnest` is evaluated once if it is in a FROM clause, or in a SELECT that has no FROM clause.
    Anywhere else, it is evaluated for each table row.
    """
    parent, select = call.parent, call.parent_select
    if not isinstance(parent, exp.Unnest | exp.Explode) or select is None:
        return False
    is_source = parent.arg_key == "this" and isinstance(parent.parent, exp.From | exp.Join)
    return is_source or not select.args.get("from_")


def _count(call: exp.Expr, values: Values) -> int | None:
    """Return the number of values in the series, or None if its arguments are not constants.

    A step in months is counted as 28 days per month, so the result may be too high.
    """
    start, stop, step = (_number(one, values) for one in series_arguments(call))
    if start is None or stop is None or not step:
        return None
    steps, rest = divmod(stop - start, step)
    return max(steps + bool(rest or called(call) == "generate_series"), 0)


def _number(argument: exp.Expr, values: Values) -> int | None:
    """Return the value of a constant argument as an integer, or None if it is not a constant.

    Dates, timestamps and intervals are converted to microseconds.
    """
    constant = constant_of(argument, values)
    if constant is None or constant.kind not in {"integer", "interval", *TIMES}:
        return None
    if constant.months * int(constant.value) < 0:
        return None
    return int(constant.value) + constant.months * 28 * DAY_MICROSECONDS
