"""Speeds up expressions by using the minimum and maximum values in the shards' statistics.

The rewrites apply to statements that a single executor runs. They do not change any result.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.datasets.unix_times import UNIX_TYPES
from accel_dask.model.names import folded, quoted
from accel_dask.model.serving.zone_hints import MAX_DAYS, ZONE, hinted_conversion
from accel_dask.query_planner.distribute.templates import Placeholders
from accel_dask.query_planner.prune.bounds import value_range
from accel_dask.query_planner.prune.outliers import typical_range
from accel_dask.sql.bind.columns import may_read
from accel_dask.sql.bind.inference import declared_type
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.calls import calls_in, distinct_argument, without_filter
from accel_dask.sql.constants import DAY_MICROSECONDS, conversion_of
from accel_dask.sql.folding import results_of
from accel_dask.sql.frontends.duckdb.implicit_names import is_part_of_name
from accel_dask.sql.functions.table import EXTRACTIONS, names_of
from accel_dask.sql.nodes import unparenthesized
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.rewrites.session_zone import (
    CALENDAR_UNITS,
    CLOCK_UNITS,
    FIELDS,
    hides_a_zone,
    unit_of,
)
from accel_dask.sql.templates import SqlTemplate
from accel_dask.sql.tree import Edit, called
from accel_dask.sql.types import DATE, TIMESTAMP, TIMESTAMPTZ, UNKNOWN

_MIN_ROWS: Final = 20_000
"""A time zone conversion is optimized only if it applies to at least this many rows.

With fewer rows, the longer SQL text costs more time than the faster conversion saves.
"""
_LAST_DAY: Final = 99_999
_MARGIN_DAYS: Final = 8
"""How far a converted expression, such as the start of a week, is assumed to be from its column."""
_PARAMETER: Final = '"accel:time"'
_TIME_NAMES: Final = frozenset([DATE.name, TIMESTAMP.name, TIMESTAMPTZ.name])
_UNITS: Final = frozenset([*CLOCK_UNITS, *CALENDAR_UNITS, "decade", "century"])
_MAX_DEPTH: Final = 5
"""The limit on nested calendar functions, each of which repeats the work for those inside it."""
_TRUNCATIONS: Final = names_of("date_trunc", "time_bucket")
_CALENDAR_FUNCTIONS: Final = frozenset([*_TRUNCATIONS, *EXTRACTIONS, *FIELDS, "date", "strftime"])
_SCALING: Final = frozenset(
    [exp.Cast, exp.Div, exp.IntDiv, exp.Literal, exp.Mul, exp.Paren, exp.Round]
)
_BITMAP_TYPES: Final = frozenset(["INTEGER", "BIGINT", "UINTEGER", "UBIGINT"])
_BITMAP_BITS: Final = range(2**15, 2**24)
"""`count(DISTINCT x)` uses a bitmap only if the number of possible values is in this range.

Below this range, a hash table is small enough to fit in the CPU's cache.
"""
_BEFORE_ALIASES: Final = frozenset(["expressions", "where", "group"])
"""The clauses in which a table's column takes precedence over an alias with the same name."""

_Replacement = tuple[tuple[int, int], Scan, Callable[[Scan], str]]
"""The span of an expression, the scan that it reads, and the function that returns its new SQL."""


def range_edits(text: SplicedText, names: Names, placeholders: Placeholders) -> Iterator[Edit]:
    """Yield edits that speed up time zone conversions and `count(DISTINCT ...)`."""
    if not names.bindings.is_complete:
        return
    yield from (zones := zone_edits(text, names, placeholders))
    # Each group would need a bitmap of its own, and so would each run of a correlated subquery.
    if isinstance(tree := text.parsed.tree, exp.Select) and not tree.args.get("group"):
        yield from _distinct_edits(tree, text, zones, names, placeholders)


def zone_edits(text: SplicedText, names: Names, placeholders: Placeholders) -> list[Edit]:
    """Return edits that speed up the expressions which look up a time zone for every row.

    If one such expression cannot be edited, no expression of its kind is. Editing only some could
    make an expression in the select list differ from its copy in GROUP BY.
    """
    has_instants = "to_timestamp" in text.parsed.calls or may_read(names, TIMESTAMPTZ.name.__eq__)
    in_utc = [*_utc_calls(text, names), *_durations(text, names)] if has_instants else []
    edits = [
        Edit(start=start, end=end, replacement=f"({placeholders.from_statistics(scan, write)})")
        for (start, end), scan, write in in_utc
    ]
    # An operand can contain other conversions, so the inner ones come first.
    for conversion in sorted(_conversions(text, names), key=lambda one: one.span[1] - one.span[0]):
        start, end = conversion.span
        if conversion.column:
            sql = placeholders.from_statistics(conversion.scan, conversion.of_column)
        else:
            call = placeholders.from_statistics(conversion.scan, conversion.start_of_call)
            sql = f"{call}{text.cut(*conversion.operand, edits)})"
        edits.append(Edit(start=start, end=end, replacement=f"({sql})"))
    return edits


class _Conversion(NamedTuple):
    """An expression such as `ts AT TIME ZONE 'Europe/Paris'`, which gets a hint."""

    span: tuple[int, int]
    operand: tuple[int, int]
    column: str
    """The SQL of the operand if it is a column, and otherwise ''."""
    zone: str
    is_local: bool
    scan: Scan
    source: Column
    """The time column whose values the operand is probably close to."""

    def of_column(self, scan: Scan) -> str:
        return self._hinted(self.column, scan) or f"timezone('{self.zone}', {self.column})"

    def start_of_call(self, scan: Scan) -> str:
        """Return the SQL before the operand. A lambda lets the hint repeat only a name."""
        body = self._hinted(_PARAMETER, scan)
        return f"invoke(lambda {_PARAMETER}: {body}, " if body else f"timezone('{self.zone}', "

    def _hinted(self, name: str, scan: Scan) -> str:
        times = likely_times(scan, self.source, scan.shards)
        if times is None or _known_rows(scan) < _MIN_ROWS:
            return ""
        margin = 0 if self.column and not self.is_local else _MARGIN_DAYS
        first, last = times[0] // DAY_MICROSECONDS - margin, times[1] // DAY_MICROSECONDS + margin
        if not 0 <= last <= _LAST_DAY:
            return ""
        first = max(first, last - MAX_DAYS, 0)
        return hinted_conversion(self.zone, name, first, last, is_local=self.is_local)


def _conversions(text: SplicedText, names: Names) -> list[_Conversion]:
    """Return the conversions that run for every row, or nothing if one of them cannot be edited."""
    found = []
    for call in text.parsed.find_all(exp.AtTimeZone, exp.Anonymous, exp.Cast):
        zone, operand = conversion_of(call) or _cast_in_utc(call, names) or ("", call)
        columns = [*operand.find_all(exp.Column)] if zone else []
        if not columns or _is_after_grouping(operand):
            continue
        plain = [column for column in columns if len(column.parts) <= 2]
        sources = [source for column in plain if (source := _table_column(column, names))]
        span, inner = editable_span(call, text), text.span(operand)
        if not (len(sources) == len(columns) and span and inner and ZONE.fullmatch(zone)):
            return []
        kinds = UNIX_TYPES if any(map(_unix_column, operand.walk())) else ()
        times = [one for one in sources if one[1].type in {*_TIME_NAMES, *kinds}]
        if times and (kind := names.type_of(operand)) in {TIMESTAMP, TIMESTAMPTZ}:
            column = _sql(columns[0]) if unparenthesized(operand) is columns[0] else ""
            found.append(_Conversion(span, inner, column, zone, kind == TIMESTAMP, *times[0]))
    return found


def _cast_in_utc(node: exp.Expr, names: Names) -> tuple[str, exp.Expr] | None:
    """Return the zone and the operand of a cast from TIMESTAMP to TIMESTAMPTZ, which uses ICU."""
    if not (isinstance(node, exp.Cast) and declared_type(node.to) == TIMESTAMPTZ):
        return None
    is_converted = node.find(exp.Column) and names.type_of(node.this) == TIMESTAMP
    return ("UTC", node.this) if is_converted else None


def _is_after_grouping(operand: exp.Expr) -> bool:
    """Return whether `operand` is computed once for each group, and not for each row."""
    select = operand.parent_select
    group = select.args.get("group") if select else None
    is_plain = group and not group.find(exp.Rollup, exp.Cube, exp.GroupingSets)
    keys = [key.unnest() for key in group.expressions] if group and is_plain else []
    is_key = any(operand.unnest() == key for key in keys if not isinstance(key, exp.Column))
    return is_key or bool(operand.find(exp.AggFunc, exp.Query))


def _utc_calls(text: SplicedText, names: Names) -> list[_Replacement]:
    """Compute calls such as `date_trunc('day', ts)` on a TIMESTAMP instead of a TIMESTAMPTZ.

    Executors run in UTC, where both give the same result, but DuckDB uses ICU for a TIMESTAMPTZ.
    """
    found: list[_Replacement] = []
    for call in text.parsed.find_all(exp.Func, exp.Add, exp.Sub):
        if isinstance(call.parent, exp.Dot):  # The operand of `ts.year()` is not an argument.
            return []
        column, depth = _calendar_operand(call), 0
        while column is not None and _returns_instant(column):
            column, depth = _calendar_operand(column), depth + 1
            if depth > _MAX_DEPTH:
                return []
        unix = column and _unix_column(column)
        if not isinstance(column := unix or column, exp.Column):
            continue
        if (source := _table_column(column, names)) is None:
            return []
        if source[1].type not in (UNIX_TYPES if unix else [TIMESTAMPTZ.name]):
            continue
        # DuckDB turns a comparison of `date_trunc(unit, ts)` into a range, but not BETWEEN or IN.
        is_filter = called(call) in _TRUNCATIONS and _clause(call, source[0]) == "where"
        if is_filter and not isinstance(call.parent, exp.Between | exp.In):
            continue
        span, fast = editable_span(call, text), _in_utc(call, text)
        if span and fast and not SqlTemplate.parse(fast).slots:
            earliest = 0 if unix else -_LAST_DAY * DAY_MICROSECONDS
            write = partial(_if_since, earliest, fast, text.cut(*span), (source[1],))
            found.append((span, source[0], write))
        elif _clause(call, source[0]) != "where":
            return []
    return found


def _durations(text: SplicedText, names: Names) -> list[_Replacement]:
    """Subtract two TIMESTAMPTZ columns of one table as TIMESTAMPs; see `_utc_calls`."""
    found: list[_Replacement] = []
    calls = [(call, [*_operand_columns(call)]) for call in text.parsed.find_all(exp.Sub)]
    # A copy in ORDER BY can have names of unknown types, so copies are found by their names.
    instants = {folded(x.name) for _, own in calls for x in own if names.type_of(x) == TIMESTAMPTZ}
    for call, columns in calls:
        if sum(folded(one.name) in instants for one in columns) < 2:
            continue
        end, start = (_table_column(one, names) if len(one.parts) <= 2 else None for one in columns)
        span = editable_span(call, text)
        is_typed = all(names.type_of(one) == TIMESTAMPTZ for one in columns)
        if not (end and start and span and is_typed and end[0] is start[0]):
            return []
        fast = " - ".join(f"make_timestamp(epoch_us({_sql(one)}))" for one in columns)
        # Before 1970, the two types can divide a difference into days and hours differently.
        write = partial(_if_since, 0, fast, text.cut(*span), (end[1], start[1]))
        found.append((span, end[0], write))
    return found


def _operand_columns(call: exp.Expr) -> Iterator[exp.Column]:
    operands = map(unparenthesized, call.iter_expressions())
    return (one for one in operands if isinstance(one, exp.Column))


def _unix_column(node: exp.Expr) -> exp.Column | None:
    """Return `n` for `to_timestamp(n)`, also if `n` is scaled. Its sign is that of the result."""
    if called(node) != "to_timestamp" or not isinstance(node.this, exp.Expr):
        return None
    parts = node.this.walk(prune=lambda part: isinstance(part, exp.Column))
    others = [part for part in parts if not _keeps_sign(part)]
    return others[0] if len(others) == 1 and isinstance(others[0], exp.Column) else None


def _keeps_sign(node: exp.Expr) -> bool:
    if isinstance(node, exp.DataType):
        return declared_type(node).is_number
    return type(node) in _SCALING and not node.is_string


def _calendar_operand(call: exp.Expr) -> exp.Expr | None:
    """Return the only argument with a column, if `call` might read its date or its time of day."""
    if isinstance(call, exp.Cast):
        if declared_type(call.to) not in {DATE, TIMESTAMP, UNKNOWN}:
            return None
    elif isinstance(call, exp.Add | exp.Sub):
        if not isinstance(unparenthesized(call.expression), exp.Interval | exp.Cast):
            return None
    elif called(call) not in _CALENDAR_FUNCTIONS or unit_of(call) == "epoch":
        return None  # The fractions of `epoch` are rounded differently for the two types.
    operands = [one for one in call.iter_expressions() if one.find(exp.Column)]
    return unparenthesized(operands[0]) if len(operands) == 1 else None


def _in_utc(call: exp.Expr, text: SplicedText) -> str | None:
    """Return `call` with its operand as a TIMESTAMP, or None if the result could differ."""
    name, operand = called(call), _calendar_operand(call)
    outer, inner = text.span(call), text.span(operand) if operand else None
    if not (operand and outer and inner and _is_exact(call, name)):
        return None
    value = _in_utc(operand, text) if _returns_instant(operand) else text.cut(*inner)
    before, after = text.text[outer[0] : inner[0]], text.text[inner[1] : outer[1]]
    sql = f"{before} make_timestamp(epoch_us({value})){after}"
    return value and (f"make_timestamptz(epoch_us({sql}))" if _returns_instant(call) else sql)


def _returns_instant(call: exp.Expr) -> bool:
    return isinstance(call, exp.Add | exp.Sub) or called(call) in _TRUNCATIONS


def _is_exact(call: exp.Expr, name: str) -> bool:
    """Return whether the constant arguments of `call` mean the same for both types."""
    if isinstance(call, exp.Cast):
        return declared_type(call.to) != UNKNOWN
    if hides_a_zone(call, name):
        return False
    if name == "time_bucket" or isinstance(call, exp.Add | exp.Sub):
        step = unparenthesized(call.this if name else call.expression)
        digits = step.name.removeprefix("-") if isinstance(step, exp.Interval) else ""
        is_small = digits.isdecimal() and len(digits) <= 5
        return is_small and unit_of(step).removesuffix("s") in CLOCK_UNITS | CALENDAR_UNITS
    if name in EXTRACTIONS and not isinstance(call, exp.DayOfWeek):
        return unit_of(call) in FIELDS
    return name not in _TRUNCATIONS or unit_of(call) in _UNITS


def _if_since(earliest: int, fast: str, written: str, columns: Sequence[Column], scan: Scan) -> str:
    """Return `fast` for a large scan whose `columns` are finite and not before `earliest`."""
    # `epoch_us` returns NULL for an infinite value, and the types number the years BC differently.
    ranges = (_measured_range(scan, column) for column in columns)
    is_large = _known_rows(scan) >= _MIN_ROWS
    return fast if is_large and all(times and times[0] >= earliest for times in ranges) else written


def _table_column(column: exp.Column, names: Names) -> tuple[Scan, Column] | None:
    """Return the scan and column of a name, unless an alias in a select list might hide it."""
    source = names.table_column(column)
    if source is None or column.table or _clause(column, source[0]) in _BEFORE_ALIASES:
        return source
    node, name = column.parent, folded(column.name)
    while node is not None:
        if isinstance(node, exp.Select) and any(folded(e.alias) == name for e in node.expressions):
            return None
        node = node.parent
    return source


def _clause(node: exp.Expr, scan: Scan) -> str | None:
    """Return the key of the clause around `node`, if it belongs to the SELECT that reads `scan`."""
    while node.parent is not None and not isinstance(node.parent, exp.Select):
        node = node.parent
    return node.arg_key if node.parent is scan.reference.node.parent_select else None


def _distinct_edits(
    select: exp.Select,
    text: SplicedText,
    inner: Sequence[Edit],
    names: Names,
    placeholders: Placeholders,
) -> Iterator[Edit]:
    """Yield edits that compute `count(DISTINCT x)` with a bitmap, and apply the `inner` edits."""
    # With SELECT DISTINCT, ORDER BY must repeat the select list's expressions exactly.
    if select.args.get("distinct"):
        return
    for call in (call for item in select.expressions for call in calls_in(item)):
        function = without_filter(call)
        argument = distinct_argument(function) if isinstance(function, exp.Count) else None
        if argument is None or call.find_ancestor(exp.Window, exp.Lambda):
            continue
        source = _counted_column(argument, names)
        whole, own, value = editable_span(call, text), text.span(function), text.span(argument)
        if source and whole and own and value:
            start, bounds = (
                placeholders.from_statistics(source[0], partial(_counter, part, source[1]))
                for part in range(2)
            )
            counted, suffix = text.cut(*value, inner), text.cut(own[1], whole[1], inner)
            sql = f"coalesce({start}{counted}{bounds}){suffix}), 0)"
            yield Edit(start=whole[0], end=whole[1], replacement=sql)


def _counted_column(argument: exp.Expr, names: Names) -> tuple[Scan, Column] | None:
    """Return the integer column from which `argument`, such as a CASE, takes all of its values."""
    kind = names.type_of(argument).name
    match [one for one in results_of(argument) if not _is_null(one)]:
        case [exp.Column() as column] if len(column.parts) <= 2 and kind in _BITMAP_TYPES:
            source = names.table_column(column)
            return source if source and source[1].type == kind else None
    return None


def _is_null(node: exp.Expr) -> bool:
    return isinstance(node.this if isinstance(node, exp.Cast) else node, exp.Null)


def _counter(part: int, column: Column, scan: Scan) -> str:
    """Return the SQL before (0) or after (1) the argument of a distinct count of `column`."""
    # DuckDB raises an error for a value outside the bitmap, so the bounds must have been measured.
    values = _measured_range(scan, column)
    bits = values[1] - values[0] if values else 0
    if values is None or bits not in _BITMAP_BITS or bits > _known_rows(scan):
        return ("(count(DISTINCT ", "")[part]
    bounds = "".join(f", CAST('{value}' AS {column.type})" for value in values)
    return ("bit_count(bitstring_agg(", bounds)[part]


def likely_times(scan: Scan, column: Column, shards: Collection[int]) -> tuple[int, int] | None:
    """Return the `typical_range` of a time column in `shards`."""
    index = _index_of(scan, column)
    return None if index is None else typical_range(scan.route, index, shards)


def _measured_range(scan: Scan, column: Column) -> tuple[int, int] | None:
    # The bounds of a cold shard come from the source.
    index = _index_of(scan, column) if scan.route.cold is ColdPolicy.REFUSE else None
    return None if index is None else value_range(scan.route, index, scan.shards)


def _index_of(scan: Scan, column: Column) -> int | None:
    """Return the index of a dataset's column, or None for a measure of a rollup."""
    names = [one.name for one in scan.route.columns]
    return names.index(column.name) if column.name in names else None


def _known_rows(scan: Scan) -> int:
    return sum(scan.route.shards[index].rows or 0 for index in scan.shards)


def editable_span(call: exp.Expr, text: SplicedText) -> tuple[int, int] | None:
    """Return the start and end of `call`, or None if the call cannot safely be replaced.

    For example, a replacement could rename a result column or overlap another edit.
    """
    span = text.span(call)
    if span is None or isinstance(call.parent, exp.Dot) or is_part_of_name(call):
        return None
    return None if any(edit.overlaps(*span) for edit in text.edits) else span


def _sql(column: exp.Column) -> str:
    return ".".join(quoted(part.name) for part in column.parts)
