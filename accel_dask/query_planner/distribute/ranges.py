"""Speeds up expressions by using the minimum and maximum values in the shards' statistics.

The rewrites apply to statements that a single executor runs. They do not change any result.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from functools import partial
from typing import Final

from sqlglot import exp

from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import folded, quoted
from accel_dask.model.serving.zone_hints import MAX_DAYS, ZONE, hinted_conversion
from accel_dask.query_planner.distribute.templates import Placeholders
from accel_dask.query_planner.prune.bounds import value_range
from accel_dask.sql.bind.nodes import has_only, unparenthesized
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.constants import DAY_MICROSECONDS
from accel_dask.sql.frontends.duckdb.implicit_names import is_part_of_name
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit, ParsedQuery

_MIN_ROWS: Final = 20_000
"""A time zone conversion is optimized only if it applies to at least this many rows.

With fewer rows, the longer SQL text costs more time than the faster conversion saves.
"""
_LAST_DAY: Final = 99_999
_BITMAP_TYPES: Final = frozenset(["INTEGER", "BIGINT", "UINTEGER", "UBIGINT"])
_BITMAP_BITS: Final = range(2**15, 2**24)
"""`count(DISTINCT x)` uses a bitmap only if the number of possible values is in this range.

Below this range, a hash table is small enough to fit in the CPU's cache.
"""


def range_edits(text: SplicedText, names: Names, placeholders: Placeholders) -> Iterator[Edit]:
    """Yield edits that speed up time zone conversions and `count(DISTINCT ...)`."""
    if not names.bindings.is_complete:
        return
    yield from zone_edits(text, names, placeholders)
    # Each group would need a bitmap of its own, and so would each run of a correlated subquery.
    if isinstance(tree := text.parsed.tree, exp.Select) and not tree.args.get("group"):
        yield from _distinct_edits(tree, text, names, placeholders)


def zone_edits(text: SplicedText, names: Names, placeholders: Placeholders) -> list[Edit]:
    """Return edits that speed up expressions such as `ts AT TIME ZONE 'Europe/Paris'`.

    Each edit adds a hint to the conversion. If any conversion of a column cannot be edited, the
    function returns no edits at all. Editing only some conversions could make an expression in the
    select list differ from its copy in GROUP BY.
    """
    found = []
    for call, operand, zone in _conversions(text.parsed):
        column = operand.unnest()
        if not isinstance(column, exp.Column):
            continue
        source = None if _may_be_alias(column) else names.table_column(column)
        span = _editable_span(call, text)
        is_known = zone.is_string and ZONE.fullmatch(zone.name) and len(column.parts) <= 2
        if not (is_known and source and span and source[1].type == "TIMESTAMP WITH TIME ZONE"):
            return []
        found.append((span, source[0], partial(_local_time, zone.name, _sql(column), source[1])))
    return [
        Edit(start=start, end=end, replacement=f"({placeholders.from_statistics(scan, write)})")
        for (start, end), scan, write in found
    ]


def _may_be_alias(column: exp.Column) -> bool:
    """Return whether `column` has the same name as an alias in the select list.

    In HAVING, such a name may refer to the alias instead of the column.
    """
    node, name = column.parent, folded(column.name)
    while node is not None and not column.table:
        if isinstance(node, exp.Select) and any(folded(e.alias) == name for e in node.expressions):
            return True
        node = node.parent
    return False


def _conversions(parsed: ParsedQuery) -> Iterator[tuple[exp.Expr, exp.Expr, exp.Expr]]:
    """Yield (call, operand, zone) for each `AT TIME ZONE` and each call of `timezone`."""
    for node in parsed.find_all(exp.AtTimeZone, exp.Anonymous):
        if isinstance(node, exp.AtTimeZone):
            yield node, node.this, node.args["zone"]
        elif node.name.lower() == "timezone" and len(node.expressions) == 2:
            yield node, node.expressions[1], node.expressions[0]


def _local_time(zone: str, sql: str, column: Column, scan: Scan) -> str:
    times = column_range(scan, column, scan.shards)
    if times is not None and _known_rows(scan) >= _MIN_ROWS:
        first, last = (at // DAY_MICROSECONDS for at in times)
        if 0 <= last <= _LAST_DAY:
            return hinted_conversion(zone, sql, max(first, last - MAX_DAYS, 0), last)
    return f"timezone('{zone}', {sql})"


def _distinct_edits(
    select: exp.Select, text: SplicedText, names: Names, placeholders: Placeholders
) -> Iterator[Edit]:
    """Yield edits that use a bitmap to compute `count(DISTINCT x)` for an integer column."""
    # With SELECT DISTINCT, ORDER BY must repeat the select list's expressions exactly.
    if select.args.get("distinct"):
        return
    for call in (call for item in select.expressions for call in item.find_all(exp.Count)):
        argument = call.this
        if (
            not isinstance(argument, exp.Distinct)
            or not has_only(argument, "expressions")
            or not has_only(call, "this", "big_int")
            or call.find_ancestor(exp.Query, exp.Window, exp.Filter, exp.Lambda) is not select
        ):
            continue
        column, *others = map(unparenthesized, argument.expressions)
        if others or not isinstance(column, exp.Column) or len(column.parts) > 2:
            continue
        source, span = names.table_column(column), _editable_span(call, text)
        if source and span and source[1].type in _BITMAP_TYPES:
            write = partial(_distinct_count, _sql(column), source[1])
            yield Edit(
                start=span[0],
                end=span[1],
                replacement=placeholders.from_statistics(source[0], write),
            )


def _distinct_count(sql: str, column: Column, scan: Scan) -> str:
    # DuckDB raises an error for a value outside the bitmap, so the bounds must have been measured.
    # The bounds of a cold shard come from the source.
    is_measured = scan.route.cold is ColdPolicy.REFUSE
    values = column_range(scan, column, scan.shards) if is_measured else None
    bits = values[1] - values[0] if values else 0
    if values is None or bits not in _BITMAP_BITS or bits > _known_rows(scan):
        return f"count(DISTINCT {sql})"
    low, high = (f"CAST('{value}' AS {column.type})" for value in values)
    return f"coalesce(bit_count(bitstring_agg({sql}, {low}, {high})), 0)"


def column_range(scan: Scan, column: Column, shards: Collection[int]) -> tuple[int, int] | None:
    """Return the bounds of an integer or time column in `shards`, or None if they are unknown."""
    names = [one.name for one in scan.route.columns]
    if column.name not in names:  # a measure of a rollup
        return None
    return value_range(scan.route, names.index(column.name), shards)


def _known_rows(scan: Scan) -> int:
    return sum(scan.route.shards[index].rows or 0 for index in scan.shards)


def _editable_span(call: exp.Expr, text: SplicedText) -> Sequence[int] | None:
    """Return the start and end of `call`, or None if the call cannot safely be replaced.

    For example, a replacement could rename a result column or overlap another edit.
    """
    span = text.span(call)
    if span is None or isinstance(call.parent, exp.Dot) or is_part_of_name(call):
        return None
    return None if any(e.start < span[1] and e.end > span[0] for e in text.edits) else span


def _sql(column: exp.Column) -> str:
    return ".".join(quoted(part.name) for part in column.parts)
