"""Rewrites SUMMARIZE as aggregates, so that executors send partial results instead of rows."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from sqlglot import exp

from accel_dask.model.names import quoted, quoted_text
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.bind.sources import OutputColumn
from accel_dask.sql.tree import LACKS_FROM, Edit, span_of
from accel_dask.sql.types import BIGINT, TIME, TIMESTAMP, VARCHAR, Kind, decimal

SUMMARY_COLUMNS: Final = {
    **dict.fromkeys(["column_name", "column_type", "min", "max"], VARCHAR),
    "approx_unique": BIGINT,
    **dict.fromkeys(["avg", "std", "q25", "q50", "q75"], VARCHAR),
    "count": BIGINT,
    "null_percentage": decimal(9, 2),
}
"""The columns of DuckDB's SUMMARIZE, which returns one row for each column of its query."""


def summary_edits(names: Names) -> Iterator[Edit]:
    """Yield the edits that rewrite each SUMMARIZE whose columns have known names and types."""
    for node in () if names.parsed.series else names.parsed.find_all(exp.Summarize):
        output, span = names.columns_of(node.this.unnest()), span_of(node)
        rows = [_statistics(column, names) for column in output.columns]
        if span is None or not (output.are_all and rows and all(rows)):
            continue
        start, end = span
        if len({*output.names}) < len(rows) or any(one.start == end for one in names.parsed.edits):
            continue
        inner, outer = [], []
        for at, (name, kind) in enumerate(SUMMARY_COLUMNS.items()):
            own = {n: row[at] for n, row in enumerate(rows) if row[at]}
            inner += [f"{sql} AS s{n}_{at}" for n, sql in own.items()]
            # As in DuckDB, a statistic that no column has gets the type of NULL.
            values = [
                f"CAST(s{n}_{at} AS {kind})" if n in own else "NULL" for n in range(len(rows))
            ]
            outer.append(f"unnest([{', '.join(values)}]) AS {quoted(name)}")
        is_table = LACKS_FROM in node.meta
        head = f"SELECT {', '.join(outer)} FROM (SELECT {', '.join(inner)} FROM ("  # noqa: S608 - quoted names
        yield Edit(start=start, end=start + len("SUMMARIZE"), replacement=head + "FROM" * is_table)
        yield Edit(start=end, end=end, replacement=") AS summarized) AS totals")


def _statistics(column: OutputColumn, names: Names) -> list[str]:
    """Return the SQL of each of `SUMMARY_COLUMNS`, or nothing if the column is not known.

    The SQL is empty for a statistic that does not apply to the column's type.
    """
    kind = column.type
    if not kind and len(column.expressions) == 1:
        kind = names.type_of(column.expressions[0])
    if not (column.spelling and kind.name) or kind.kind is Kind.NULL:
        return []
    x = f"summarized.{quoted(column.spelling)}"
    is_ordered = kind.is_number or kind.is_time or kind == TIME
    # DuckDB applies these conversions implicitly, but a state needs to know its type.
    has_other_unit = kind.kind is Kind.TIMESTAMP and kind != TIMESTAMP
    value = f"CAST({x} AS TIMESTAMP_NS)" if has_other_unit else x
    averaged = f"CAST({x} AS TIMESTAMP_NS)" if kind.kind is Kind.DATE else value
    return [
        quoted_text(column.spelling),
        quoted_text(kind.name),
        f"min({x})",
        f"max({x})",
        f"approx_count_distinct({x})",
        f"avg({averaged})" if is_ordered else "",
        f"stddev({x})" if kind.is_number else "",
        *(f"approx_quantile({value}, 0.{n})" if is_ordered else "" for n in (25, 50, 75)),
        "count(*)",
        f"CASE WHEN count(*) > 0 THEN (1 - count({x}) / count(*)) * 100 END",
    ]
