"""Limit and format the results of `accel-dask query`."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Sequence
from decimal import Decimal
from typing import TYPE_CHECKING, Final

from rich.cells import cell_len, set_cell_size
from rich.table import Table
from rich.text import Text

from accel_dask.cli.terminal import console
from accel_dask.errors import LimitExceeded, UnsupportedOperation
from accel_dask.sql.lexer.tokens import code_tokens

if TYPE_CHECKING:
    import pyarrow as pa

    from accel_dask.client.transport import ResultStream

_Row = tuple[str | Text, ...]

_MAX_CHARACTERS: Final = 500
"""Longer values are truncated when printed."""
_HOUR_MICROSECONDS: Final = 3600 * 10**6
_BOUNDED_BY: Final = frozenset(["limit", "fetch", "offset", "sample"])


def first_rows(sql: str, count: int) -> str | None:
    """Return the query `sql` with `LIMIT count` appended.

    Return None if `sql` already limits its rows, contains several statements, or reads no table.
    """
    depth = end = 0
    is_over = reads = False
    for token in code_tokens(sql):
        lexeme = token.text.lower()
        reads |= lexeme == "from"
        is_over |= lexeme == ";"
        if is_over and lexeme != ";":
            return None
        if not is_over:
            depth += (lexeme in "([{") - (lexeme in ")]}")
            end = token.end
        if not depth and lexeme in _BOUNDED_BY:
            return None
    return f"{sql[:end]}\nLIMIT {count}" if reads else None


def print_rows(
    result: ResultStream, limit: int, *, is_bounded: bool, limit_error: LimitExceeded | None = None
) -> None:
    """Print the first `limit` rows, followed by a note if rows or values were truncated.

    Args:
        result: The result to print.
        limit: The maximum number of rows to print.
        is_bounded: Whether a LIMIT was added to the query. If so, the total row count is unknown.
        limit_error: The error that prevented reading further rows, if any.
    """
    rows: list[_Row] = []
    total, note = 0, _limit_note(limit, limit_error) if limit_error else ""
    try:
        for batch in result.batches():
            rows += _rows(batch.slice(0, max(0, limit - total)))
            total += batch.num_rows
    except LimitExceeded as error:
        if total <= limit:
            raise
        note = _limit_note(limit, error)
    else:
        if total > limit:
            of = "" if is_bounded else f" of {total:,}"
            note = f"Showing the first {limit}{of} rows. Use --limit for more, or --csv for all."
    _print_fitting(result.schema.names, rows)
    if note:
        console.print(note, style="dim")
    if any(len(cell) > _MAX_CHARACTERS for row in rows for cell in row):
        console.print(
            f"Values longer than {_MAX_CHARACTERS} characters are truncated. Use --csv for "
            "full values.",
            style="dim",
        )


def _limit_note(limit: int, error: LimitExceeded) -> str:
    return f"Showing the first {limit} rows. The full result exceeds a limit: {error}"


def print_listing(listing: pa.Table) -> None:
    rows = (row for batch in listing.to_batches() for row in _rows(batch))
    console.print(_table(listing.column_names, rows))


def _print_fitting(names: Sequence[str], rows: Sequence[_Row]) -> None:
    """Print a table, or one value per line if the table is wider than the terminal."""
    table = _table(names, rows)
    needed = console.measure(table, options=console.options.update(width=sys.maxsize)).maximum
    if needed <= console.width:
        console.print(table)
        return
    if not rows:
        console.print(f"No rows. Columns: {', '.join(names)}")
    width = max(map(cell_len, names)) + 2
    for number, row in enumerate(rows, 1):
        if len(rows) > 1:
            console.print(f"row {number}", style="bold")
        for name, cell in zip(names, row, strict=True):
            value = Text("\n" + " " * width).join(Text.assemble(_truncate(cell)).split("\n"))
            console.print(Text.assemble((set_cell_size(name, width), "dim"), value))


def _table(names: Iterable[str], rows: Iterable[_Row]) -> Table:
    table = Table(*names)
    for row in rows:
        table.add_row(*map(_truncate, row))
    return table


def write_csv(schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> None:
    """Write all rows to standard output as CSV. Lists, structs and maps are encoded as JSON."""
    import pyarrow as pa
    from pyarrow import csv

    csv.write_csv(pa.table([[]] * len(schema), names=schema.names), sys.stdout.buffer)
    options = csv.WriteOptions(include_header=False)
    for batch in batches:
        plain = pa.record_batch(list(map(_printable, batch.columns)), names=schema.names)
        csv.write_csv(plain, sys.stdout.buffer, options)


def _printable(column: pa.Array) -> pa.Array:
    """Convert `column` to strings if it has values that Arrow cannot format."""
    import pyarrow as pa

    kind = column.type
    if pa.types.is_nested(kind):
        return _as_json(column)
    if pa.types.is_interval(kind) or pa.types.is_binary(kind) or pa.types.is_large_binary(kind):
        return pa.array([_for_json(value, kind) for value in column.to_pylist()], pa.string())
    if pa.types.is_timestamp(kind) or pa.types.is_date(kind) or pa.types.is_time(kind):
        return _with_extremes(column)
    return column


def _with_extremes(column: pa.Array) -> pa.Array:
    """Convert dates or times to strings if one of them is infinite, or is the time 24:00."""
    import pyarrow as pa
    import pyarrow.compute as pc

    largest = 2 ** (column.type.bit_width - 1) - 1  # DuckDB stores infinity as this number.
    names = {largest: "infinity", -largest: "-infinity"}
    if column.type == pa.time64("us"):
        names = {24 * _HOUR_MICROSECONDS: "24:00:00"}
    ticks = column.view(pa.int32() if pa.types.is_date32(column.type) else pa.int64())
    places = pc.index_in(ticks, pa.array(list(names), pa.int64()))
    if places.null_count == len(places):
        return column
    others = pc.if_else(places.is_null(), column, None).cast(pa.string())
    return pc.coalesce(pa.array(list(names.values())).take(places), others)


def _interval(months: int, days: int, nanoseconds: int) -> str:
    """Format an interval so that DuckDB and PostgreSQL can read it."""
    hours, rest = divmod(abs(nanoseconds) // 1000, _HOUR_MICROSECONDS)
    minutes, rest = divmod(rest, 60 * 10**6)
    seconds = f"{rest / 10**6:09f}".rstrip("0").rstrip(".")
    parts = [
        f"{count} {unit}{'s' * (abs(count) != 1)}"
        for count, unit in ((months, "month"), (days, "day"))
        if count
    ]
    if nanoseconds or not parts:
        parts.append(f"{'-' * (nanoseconds < 0)}{hours:02}:{minutes:02}:{seconds}")
    return " ".join(parts)


def _as_json(column: pa.Array) -> pa.Array:
    import pyarrow as pa

    try:
        values = column.to_pylist()
    except OverflowError as error:
        raise UnsupportedOperation(
            "A list, struct or map cannot be printed, because it contains a date outside of the "
            "years 1 to 9999. Cast the column to VARCHAR."
        ) from error
    strings = [
        None
        if value is None
        else json.dumps(_for_json(value, column.type), default=str, ensure_ascii=False)
        for value in values
    ]
    return pa.array(strings, pa.string())


def _for_json(value: object, kind: pa.DataType) -> object:
    """Convert a value of the Arrow type `kind` so that it can be written as JSON.

    Map keys become strings. A decimal becomes a float if no digits are lost.
    """
    match value:
        case dict():
            return {name: _for_json(one, kind.field(name).type) for name, one in value.items()}
        case list() if hasattr(kind, "key_type"):
            pairs = ((_for_json(key, kind.key_type), one) for key, one in value)
            return {str(key): _for_json(one, kind.item_type) for key, one in pairs}
        case list():
            return [_for_json(one, kind.value_type) for one in value]
        case tuple() if hasattr(value, "months"):
            return _interval(*value)
        case bytes():
            return value.decode(errors="backslashreplace")
        case Decimal() if len(value.as_tuple().digits) <= sys.float_info.dig:
            return float(value)
        case _:
            return value


def _rows(batch: pa.RecordBatch) -> Iterable[_Row]:
    return zip(*map(_cells, batch.columns), strict=True)


def _cells(column: pa.Array) -> list[str | Text]:
    """Format a column's values for display. NULL is dimmed to distinguish it from a string."""
    import pyarrow as pa

    column = _printable(column)
    if pa.types.is_temporal(column.type):
        column = column.cast(pa.string())  # Python's datetime would drop nanoseconds.
    elif pa.types.is_float32(column.type):  # Python would print 0.1 as 0.10000000149011612.
        column = column.cast(pa.string()).cast(pa.float64())
    null = Text("NULL", "dim")
    return [null if value is None else str(value) for value in column.to_pylist()]


def _truncate(cell: str | Text) -> str | Text:
    if isinstance(cell, Text) or len(cell) <= _MAX_CHARACTERS:
        return cell
    return f"{cell[:_MAX_CHARACTERS]}... ({len(cell):,} characters)"
