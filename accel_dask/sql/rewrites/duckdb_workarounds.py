"""Rewrites expressions for which DuckDB is known to return wrong results.

The bugs are described in `accel_dask.model.duckdb_workarounds`.
"""

from __future__ import annotations

import re
from typing import Final

from accel_dask.errors import UnsupportedQuery
from accel_dask.model import duckdb_workarounds
from accel_dask.model.duckdb_workarounds.date_average import Average, averages_of_columns
from accel_dask.model.duckdb_workarounds.date_part import TYPES, PartOfTime, parts_of_times
from accel_dask.model.duckdb_workarounds.date_trunc import Truncation, short_truncations
from accel_dask.sql.bind.columns import may_read
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.frontends.duckdb.implicit_names import check_field_names, name_preserving_edits
from accel_dask.sql.tree import Edit, ParsedQuery

_TIMES: Final = TYPES | {"TIMESTAMP", "TIMESTAMP WITH TIME ZONE"}
_DATES: Final = frozenset(["DATE"])
_NEEDS_PART: Final = re.compile(r"timestamp\s*[_(]", re.IGNORECASE)
"""Matches a cast or function call that can return TIMESTAMP_S, TIMESTAMP_MS or TIMESTAMP_NS."""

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
    truncated, parts = _truncations(names, parsed), _parts(names, parsed)
    calls: list[Truncation | PartOfTime | Average] = [
        *truncated,
        *parts,
        *_averages(names, parsed),
    ]
    if not calls:
        return [], []
    if not all(call.is_understood for call in calls):
        raise UnsupportedQuery(f"The query {duckdb_workarounds.refusal(parsed.text)}.")
    edits = [Edit(start=a, end=b, replacement=new) for call in calls for a, b, new in call.edits]
    check_field_names(parsed, edits)
    edits = [*edits, *name_preserving_edits(parsed, edits)]
    reasons = [_DATE_TRUNC_REASON] * bool(truncated) + [_DATE_PART_REASON] * bool(parts)
    return edits, reasons


def _truncations(names: Names, parsed: ParsedQuery) -> list[Truncation]:
    truncations = short_truncations(parsed.text)
    if not truncations or not all(truncation.is_understood for truncation in truncations):
        return truncations
    # For timestamp columns, DuckDB optimizes date_trunc correctly and uses it to skip row groups,
    # so leave those calls alone.
    times = names.bindings.names_of(_TIMES)
    return [truncation for truncation in truncations if truncation.column not in times]


def _averages(names: Names, parsed: ParsedQuery) -> list[Average]:
    averages = averages_of_columns(parsed.text)
    if not averages or not may_read(names, lambda kind: "DATE" in kind):
        return []
    dates = names.bindings.names_of(_DATES)
    return [average for average in averages if average.column in dates]


def _parts(names: Names, parsed: ParsedQuery) -> list[PartOfTime]:
    parts = parts_of_times(parsed.text)
    if not parts or _NEEDS_PART.search(parsed.text):
        return parts
    is_affected = may_read(names, lambda kind: any(name in kind for name in TYPES))
    return parts if is_affected else []
