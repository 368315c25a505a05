"""Computes all percentiles of one value with one aggregate, and without sorting.

DuckDB copies and partitions a group's values once for each percentile, unless a single call lists
the fractions. The planner therefore replaces each call with an element of such a list.

A continuous percentile of n values interpolates between two rows. SQL that applies its own formula,
as PostgreSQL's dialect does, must take them from a sorted list, because the fraction that selects
such a row depends on n, and DuckDB requires a constant. However, that fraction differs from the
percentile's own by less than 2/n, and only its order of magnitude matters. A geometric sequence of
about 50 fractions therefore selects the row for any n, and a logarithm tells which one does.

The rewrite applies to statements that a single executor runs. It changes no result, except that
it can choose the other of the equal values 0.0 and -0.0.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Hashable, Iterator, Sequence
from fractions import Fraction
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.query_planner.distribute.ranges import editable_span
from accel_dask.query_planner.percentiles import (
    PERCENTILE_FUNCTIONS,
    Percentile,
    interpolated_row,
    percentile_of,
    without_repetitions,
)
from accel_dask.sql.bind.identity import identity, same_expression
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.calls import calls_in, plain_arguments, without_filter
from accel_dask.sql.functions.table import RANDOM_FUNCTIONS
from accel_dask.sql.nodes import clauses_of
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit, span_of

MAX_ROWS: Final = 2**36
"""The largest group for which the fractions are right. Its doubles would take 512 GiB."""
TOLERANCE: Final = Fraction(1, 2**49)
"""DuckDB can treat a DOUBLE fraction as if it were smaller by up to this much."""
_INTERPOLATED: Final = 0.5, 0.9999
"""The range of fractions whose rows are selected. Lower ones gain little over a sort."""
_MAX_SEQUENCES: Final = 6
"""Sorting is as fast as selecting more rows than these, which belong to three percentiles."""
_MAX_CALLS: Final = 64
"""Each call repeats the whole list, so the work grows with the square of their number."""
_MAX_LENGTH: Final = 256 * 1024
"""The limit on the rewritten SQL. It leaves half of an executor's limit for the names of shards."""


class _Call(NamedTuple):
    """A percentile that can be taken from a list of fractions."""

    percentile: Percentile
    span: tuple[int, int]
    written: Hashable
    """A value that is equal for the calls that DuckDB computes only once."""
    rows: str
    """The SQL after the list of fractions: WITHIN GROUP and FILTER."""
    fractions: tuple[float, ...]
    offset: str = ""
    """For a row of a sorted list, SQL that is added to the position of the first fraction."""


def quantile_edits(text: SplicedText, names: Names) -> list[Edit]:
    """Return edits that combine the percentiles of each value."""
    parsed = text.parsed
    count = sum([len(parsed.calls.get(name, ())) for name in PERCENTILE_FUNCTIONS])
    if not 0 < count <= _MAX_CALLS or not RANDOM_FUNCTIONS.isdisjoint(parsed.calls):
        return []
    if parsed.find_all(exp.Columns):  # DuckDB rejects a subscript beside `*COLUMNS(...)`.
        return []
    edits = [edit for one in parsed.find_all(exp.Select) for edit in _edits_of(one, text, names)]
    return edits if edits and len(text.all(edits)) <= _MAX_LENGTH else []


def _edits_of(select: exp.Select, text: SplicedText, names: Names) -> list[Edit]:
    scope, groups = SelectScope(select, names), defaultdict[Hashable, list[_Call | None]](list)
    for part in (*select.expressions, *clauses_of(select, "having", "qualify", "order")):
        for call in calls_in(part):
            found = percentile_of(call, names.type_of)
            if found and found.accepts(names.type_of(found.value)):
                key = identity(found.value, scope), found.is_continuous, found.is_descending
                groups[key, _filter_of(call, scope)].append(_call(call, found, text, scope))
    edits = list[Edit]()
    for group in groups.values():
        # With DISTINCT, ORDER BY must repeat an item exactly, so all calls change or none does.
        if len(own := [*filter(None, group)]) == len(group):
            edits += _combined(own)
    return [*edits, *without_repetitions(select, edits, text, names.type_of)]


def _filter_of(call: exp.Expr, scope: SelectScope) -> Hashable:
    return identity(call.expression, scope) if isinstance(call, exp.Filter) else None


def _call(call: exp.Expr, found: Percentile, text: SplicedText, scope: SelectScope) -> _Call | None:
    value, function, whole = map(span_of, (found.value, without_filter(call), call))
    span, written = editable_span(found.whole, text), identity(call, scope)
    if not (span and value and function and whole) or found.whole.find(exp.Placeholder):
        return None
    order = f"({text.cut(*value)}){' DESC' if found.is_descending else ''}"
    rows = f" WITHIN GROUP (ORDER BY {order}){text.cut(function[1], whole[1])}"
    if found.row is None:
        convert = float if found.is_continuous else _discrete
        fractions = [x for one in found.fractions if (x := convert(one)) is not None]
        is_complete = len(fractions) == len(found.fractions)
        return _Call(found, span, written, rows, (*fractions,)) if is_complete else None
    row = interpolated_row(found.row)
    if row is None or not _INTERPOLATED[0] <= row.fraction <= _INTERPOLATED[1]:
        return None
    match plain_arguments(row.count_call), span_of(found.row), span_of(row.count_call):
        case [counted], (start, end), (first, last) if same_expression(
            counted, found.value, scope
        ) and _filter_of(row.count_call, scope) == _filter_of(call, scope):
            position, count = f"({text.cut(start, end)})", text.cut(first, last)
            sequence, offset = _sequence(row.fraction, position, count, is_upper=row.is_upper)
            return _Call(found, span, written, rows, sequence, offset)
    return None


def _discrete(digits: str) -> float | None:
    """Return a double that selects the row `ceil(fraction * n)` for every n, if there is one."""
    fraction = Fraction(digits)
    if fraction - TOLERANCE < (fraction - TOLERANCE / 2).limit_denominator(MAX_ROWS) < fraction:
        return None  # For some n, the product is barely above an integer.
    nearest = float(fraction)
    return math.nextafter(nearest, 0) if nearest > fraction else nearest


def _sequence(
    fraction: float, row: str, count: str, *, is_upper: bool
) -> tuple[tuple[float, ...], str]:
    """Return fractions of which one selects `row`, and the SQL for that one's offset.

    Any fraction from `(row - 1) / n`, exclusive, to `row / n` selects the row. Let `far` be the
    distance from `fraction` to the farther end of that range. The distance to the nearer end is at
    most `far / ratio`. Each step of the sequence is a little smaller than `ratio`, so the element
    that is closest to `far / sqrt(ratio)` lies well within the range.
    """
    if is_upper:
        sign, least, far = 1, 1 - fraction, f"{row} / {count} - {fraction!r}e0"
    else:
        sign, least, far = -1, fraction, f"{fraction!r}e0 + (1 - {row}) / {count}"
    ratio = min(1 + 1 / least, 32)
    step = round(ratio**0.85, 2)
    powers = range(-1, round(math.log(MAX_ROWS / least, step)) + 1)
    distances = (float(f"{step**-power / math.sqrt(ratio):.2e}") for power in powers)
    fractions = [min(max(0, round(fraction + sign * one, 16)), 1) for one in distances]
    # For an empty group, the logarithm is infinite.
    return (*fractions,), f"1 - TRY_CAST(log({step}e0, {far}) AS BIGINT)"


def _combined(calls: Sequence[_Call]) -> Iterator[Edit]:
    """Yield edits that replace the percentiles of one value with elements of one list."""
    sequences = len({one.fractions for one in calls if one.offset})
    if sequences > _MAX_SEQUENCES:
        calls, sequences = [one for one in calls if not one.offset], 0
    if not sequences and len({one.written for one in calls}) < 2:
        return
    starts, fractions = dict[tuple[float, ...], int](), list[float]()
    for one in calls:
        if one.fractions not in starts:
            starts[one.fractions] = len(fractions) + 1
            fractions += one.fractions
    # DuckDB binds one string much faster than a list of numbers.
    listed = f"CAST('[{','.join(map(repr, fractions))}]' AS DOUBLE[])"
    for percentile, (start, end), _, rows, own, offset in calls:
        name, first = "cont" if percentile.is_continuous else "disc", starts[own]
        last = f":{first + len(own) - 1}" if percentile.is_list else offset and f" + {offset}"
        sql = f"(percentile_{name}({listed}){rows})[{first}{last}]"
        yield Edit(start=start, end=end, replacement=sql)
