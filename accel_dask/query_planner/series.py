"""How many values `range` and `generate_series` make.

A series between constants is counted here. Plans know neither the clock nor parameters, so any
other gets an allowance, and the engine checks it before it makes the first row.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sqlglot import exp

from accel_dask.errors import TextLimit, UnsupportedQuery
from accel_dask.model.names import quoted_text
from accel_dask.query_planner.gate.sized_calls import MAX_LIST, called
from accel_dask.query_planner.physical import SplicedText
from accel_dask.query_planner.plan import Edit, Series
from accel_dask.query_planner.prune.constants import constant_of, least_length

MAX_OPEN_SERIES: Final = 1_000_000
"""Rows of a series in FROM whose bounds are no constants."""
MAX_UNNESTED: Final = 100_000
"""Values of all series in `unnest` together: the engine holds each as one list."""


def counted_series(calls: Sequence[exp.Expr], spare_rows: int) -> tuple[Series, ...]:
    """`calls` with their bounds. `spare_rows`: what the tables leave of `max_scan_rows`.

    Raises:
        TextLimit: a list is too long.
        UnsupportedQuery: a list for each row has no constant bounds.
    """
    counts = [_count(call) for call in calls]
    share = max(spare_rows - sum(filter(None, counts)), 0) // max(counts.count(None), 1)
    unnested = MAX_UNNESTED // max(sum(map(_is_unnested, calls)), 1)
    series = []
    for call, count in zip(calls, counts, strict=True):
        most = MAX_OPEN_SERIES
        if not isinstance(call.parent, exp.Table | exp.Lateral):
            most = unnested if _is_unnested(call) else MAX_LIST
            _check_list(call, count, most)
        series.append(_open(call, most, share) if count is None else Series(call=call, rows=count))
    return tuple(series)


def guard_edits(series: Sequence[Series], text: SplicedText) -> list[Edit]:
    """Edits that make a series fail if it exceeds its allowance. They repeat its arguments, so
    parameters in `text` must have numbers.

    Raises:
        UnsupportedQuery: the parser did not note where it stands.
    """
    return [_guard(one, text) for one in series if one.refusal]


def _guard(series: Series, text: SplicedText) -> Edit:
    call = series.call
    start, end = _span(call, text)
    is_long = f"EXISTS (FROM {text.cut(start, end)} LIMIT 1 OFFSET {series.rows})"
    *others, last = _typed_arguments(call.expressions, text)
    guard = f"if({is_long}, error({quoted_text(series.refusal)}), {last})"
    return Edit(start=start, end=end, replacement=f"{called(call)}({', '.join([*others, guard])})")


def _typed_arguments(arguments: list[exp.Expr], text: SplicedText) -> list[str]:
    """Beside a subquery the engine no longer takes a string for a number, a time or an interval."""
    spans = (_span(argument, text) for argument in arguments)
    # One character more, for what an edit puts directly behind the argument.
    typed = [text.cut(start, end + 1)[:-1] for start, end in spans]
    for place in reversed(range(len(arguments))):
        argument = arguments[place].unnest()
        if not argument.is_string:
            continue
        if len(arguments) != 3 or argument.name.lstrip("-").isdigit():
            typed[place] = f"CAST({typed[place]} AS BIGINT)"
        elif place == 2:
            typed[place] = f"CAST({typed[place]} AS INTERVAL)"
        else:  # with a time zone if the other bound has one
            typed[place] = f"if(true, {typed[place]}, ({typed[1 - place]}) + INTERVAL 0 DAY)"
    return typed


def _span(node: exp.Expr, text: SplicedText) -> tuple[int, int]:
    span = text.span(node) or text.name_span(node)
    if span is None:
        raise UnsupportedQuery(
            "a series is not served in this form; write range(start, stop, step)"
        )
    return span


def _open(call: exp.Expr, most: int, share: int) -> Series:
    rows = min(most, share)
    limit = "what is left of max_scan_rows" if share < most else "the limit for such bounds"
    refusal = (
        f"{called(call)} makes more than {rows:,} values, which is {limit}; take a longer step or "
        "nearer bounds"
    )
    return Series(call=call, rows=rows, refusal=refusal)


def _check_list(call: exp.Expr, count: int | None, most: int) -> None:
    name = called(call)
    instead = f"write FROM {name}(...) AS s(value)"
    if count is None and not _is_unnested(call):
        raise UnsupportedQuery(f"{name}() as a list is served with literal bounds; {instead}")
    if count is not None and count > most:
        raise TextLimit(
            f"{name}() makes a list of up to {count:,} values; the limit is {most:,}; {instead}"
        )


def _is_unnested(call: exp.Expr) -> bool:
    """Whether the list becomes rows at once, and is not made for each row of a table."""
    parent, select = call.parent, call.parent_select
    if not isinstance(parent, exp.Unnest | exp.Explode) or select is None:
        return False
    is_source = parent.arg_key == "this" and isinstance(parent.parent, exp.From | exp.Join)
    return is_source or not select.args.get("from_")


def _count(call: exp.Expr) -> int | None:
    """Its values, of months a few more; None: the text does not say."""
    numbers = [number for number in map(_number, call.expressions) if number is not None]
    if len(numbers) != len(call.expressions):
        return None
    start, stop, step = (0, numbers[0], 1) if len(numbers) == 1 else (*numbers, 1)[:3]
    if not step:
        return None
    steps, rest = divmod(stop - start, step)
    return max(steps + bool(rest or called(call) == "generate_series"), 0)


def _number(argument: exp.Expr) -> int | None:
    """An integer, or microseconds."""
    if isinstance(argument, exp.Interval):
        return least_length(argument)
    constant = constant_of(argument)
    if constant is None or constant.kind not in {"integer", "date", "timestamp"}:
        return None
    return int(constant.value)
