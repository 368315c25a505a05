"""Rewrites expressions for which DuckDB is known to return wrong results or to be slow.

The bugs of `date_trunc` and `date_part` are described in `accel_dask.model.duckdb_workarounds`,
which rewrites row filters.

DuckDB 2.0 also averages dates as TIMESTAMP_NS, which covers only the years 1677 to 2262, so a
single date such as 9999-12-31 causes an error. The dates are therefore cast to TIMESTAMP. The
average then also has the same type as the median.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set
from typing import Final

from sqlglot import exp

from accel_dask.errors import UnsupportedQuery
from accel_dask.model.duckdb_workarounds import date_part, date_trunc
from accel_dask.model.names import folded
from accel_dask.sql.bind.columns import may_read
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.compose import Sql
from accel_dask.sql.constants import is_constant
from accel_dask.sql.frontends.duckdb.implicit_names import (
    check_field_names,
    is_part_of_name,
    last_name,
    name_preserving_edits,
)
from accel_dask.sql.functions.table import EXTRACTIONS, TRUNCATIONS, names_of
from accel_dask.sql.nodes import BASIC_COMPARISONS
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit, ParsedQuery, span_of
from accel_dask.sql.types import DATE, TIMESTAMP, TIMESTAMPTZ

_TIMES: Final = date_part.TYPES | {"TIMESTAMP", "TIMESTAMP WITH TIME ZONE"}
_COMPARISONS: Final = (*BASIC_COMPARISONS, exp.Between)
_AVERAGES: Final = names_of("avg")
_OTHER_UNITS: Final = frozenset(exp.DType[name] for name in date_part.TYPES)

_DATE_TRUNC_REASON: Final = (
    "date_trunc is hidden from DuckDB's optimizer, which mishandles it for dates"
)
_DATE_PART_REASON: Final = (
    "date_part is replaced with dedicated functions, because DuckDB mishandles it for "
    "TIMESTAMP_S, TIMESTAMP_MS and TIMESTAMP_NS"
)


def workaround_edits(names: Names) -> tuple[list[Edit], list[str]]:
    """Return the edits for the calls that trigger known DuckDB bugs, and notes for EXPLAIN.

    Raises:
        UnsupportedQuery: If such a call has a form that cannot be rewritten.
    """
    parsed = names.parsed
    truncations, parts = list(_truncations(names)), list(_parts(names))
    edits = [*truncations, *parts, *_averages(names)]
    edits += list(_instants(names, edits))
    if not edits:
        return [], []
    check_field_names(parsed, edits)
    reasons = [_DATE_TRUNC_REASON] * bool(truncations) + [_DATE_PART_REASON] * bool(parts)
    return [*edits, *name_preserving_edits(parsed, edits)], reasons


def _truncations(names: Names) -> Iterator[Edit]:
    parsed, example = names.parsed, "date_trunc('hour', x)"
    for call in _calls(parsed, TRUNCATIONS):
        unit, time, whole, start = _two_arguments(call, example)
        word = folded(unit.name) if unit.is_string or isinstance(unit, exp.Var) else ""
        if word in date_trunc.DAY_OR_LONGER or is_constant(time):
            continue
        # For timestamp columns, DuckDB optimizes date_trunc correctly and uses it to skip row
        # groups, so leave those calls alone.
        if word == "era" or _column_name(time) not in names.bindings.names_of(_TIMES):
            # An insertion would belong to the argument, and be copied with it.
            separator = parsed.text[start - 1 : start]
            yield Edit(start=start - 1, end=start, replacement=f"{separator}coalesce(")
            yield Edit(start=whole[1] - 1, end=whole[1], replacement=", NULL))")


def _parts(names: Names) -> Iterator[Edit]:
    parsed, example = names.parsed, "date_part('year', x)"
    if EXTRACTIONS.isdisjoint(parsed.calls) or not (
        "make_timestamp_ns" in parsed.calls
        or any(map(_may_have_other_unit, parsed.find_all(exp.DataType)))
        or may_read(names, lambda kind: any(name in kind for name in date_part.TYPES))
    ):
        return
    for call in _calls(parsed, EXTRACTIONS):
        if not isinstance(call, exp.Extract | exp.Anonymous):
            continue  # sqlglot has its own node for the day of the week
        part, _, whole, start = _two_arguments(call, example)
        if not (part.is_string or isinstance(part, exp.Var | exp.Array)):
            raise _unsupported(example)
        if function := date_part.GROWING_PARTS.get(folded(part.name)):
            yield Edit(start=whole[0], end=start, replacement=f"{function}(")


def _may_have_other_unit(kind: exp.DataType) -> bool:
    """Return whether `kind` might be TIMESTAMP_S, TIMESTAMP_MS or TIMESTAMP_NS."""
    has_precision = bool(kind.expressions) and kind.this in exp.DataType.TEMPORAL_TYPES
    return has_precision or kind.this in _OTHER_UNITS


def _averages(names: Names) -> Iterator[Edit]:
    parsed = names.parsed
    if _AVERAGES.isdisjoint(parsed.calls) or not may_read(names, lambda kind: "DATE" in kind):
        return
    dates = names.bindings.names_of(frozenset(["DATE"]))
    for call in _calls(parsed, _AVERAGES):
        arguments = _arguments(call)
        if len(arguments) == 1 and isinstance(arguments[0], exp.Distinct):
            arguments = arguments[0].expressions
        span = span_of(arguments[0]) if len(arguments) == 1 else None
        if span is not None and _column_name(arguments[0]) in dates:
            yield Edit(start=span[1], end=span[1], replacement="::TIMESTAMP")


def _is_instant(node: exp.Expr, names: Names) -> bool:
    if isinstance(node, exp.Column | exp.Literal):
        return False
    return names.type_of(node) == TIMESTAMPTZ and is_constant(node, with_clock=True)


def _instants(names: Names, others: Sequence[Edit]) -> Iterator[Edit]:
    """Cast a constant instant to TIMESTAMP where a filter compares it with a date or a timestamp.

    In `d > now()`, DuckDB would convert each row's value to the time zone, which is several times
    slower. Executors run in UTC, so the result is the same.
    """
    text = SplicedText(names.parsed)
    for comparison in names.parsed.find_all(*_COMPARISONS):
        operands = list(comparison.iter_expressions())
        instants = [one for one in operands if _is_instant(one, names)]
        clause = comparison.find_ancestor(exp.Where, exp.Select) if instants else None
        if not isinstance(clause, exp.Where) or is_part_of_name(comparison):
            continue
        rest = {names.type_of(x) for x in operands if not any(x is one for one in instants)}
        spans = [text.span(one) for one in instants if not one.find(exp.Placeholder)]
        is_filter = isinstance(clause.parent, exp.Select)
        if is_filter and rest and rest <= {DATE, TIMESTAMP} and len(spans) == len(instants):
            for start, end in filter(None, spans):
                if not any(start <= edit.start < end for edit in others):
                    cast = Sql("CAST({} AS TIMESTAMP)", text.cut(start, end))
                    yield Edit(start=start, end=end, replacement=cast)


def _calls(parsed: ParsedQuery, functions: Set[str]) -> list[exp.Expr]:
    return [call for name, calls in parsed.calls.items() if name in functions for call in calls]


def _arguments(call: exp.Expr) -> list[exp.Expr]:
    if isinstance(call, exp.DateTrunc | exp.TimestampTrunc):
        return [call.args["unit"], call.this]
    return call.expressions if isinstance(call, exp.Anonymous) else list(call.iter_expressions())


def _two_arguments(call: exp.Expr, example: str) -> tuple[exp.Expr, exp.Expr, tuple[int, int], int]:
    """Return the two arguments of `call`, its span, and the start of the second argument."""
    arguments, whole = _arguments(call), span_of(call)
    last = span_of(arguments[1]) if len(arguments) == 2 else None
    if whole is None or last is None:
        raise _unsupported(example)
    return arguments[0], arguments[1], whole, last[0]


def _column_name(node: exp.Expr) -> str:
    name = last_name(node)
    return "" if name is None else folded(name.name)


def _unsupported(example: str) -> UnsupportedQuery:
    name = example.partition("(")[0]
    return UnsupportedQuery(f"The query calls {name} in an unsupported form; use {example}.")
