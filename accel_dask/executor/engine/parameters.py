"""Convert a query's parameters from Arrow to values that DuckDB can bind."""

from __future__ import annotations

import datetime as dt
from typing import Any, Final, cast

import duckdb
import pyarrow as pa
from duckdb import sqltypes

from accel_dask.errors import InvalidQuery


def bind_values(ipc: bytes) -> list[Any] | None:
    """Return the parameter values in `ipc`, or None if it is empty.

    `ipc` is an Arrow IPC stream with one row and one column per placeholder.

    Raises:
        InvalidQuery: If the stream is malformed or a value cannot be bound.
    """
    if not ipc:
        return None
    try:
        table = pa.ipc.open_stream(ipc).read_all()
    except (pa.ArrowException, OSError, ValueError) as error:
        raise InvalidQuery("The parameters are not a valid Arrow IPC stream.") from error
    if table.num_rows != 1:
        raise InvalidQuery(f"Expected one row of parameters, but received {table.num_rows}.")
    return [
        _value(column.chunk(0)[0] if column.num_chunks == 1 else column[0], position)
        for position, column in enumerate(table.columns, start=1)
    ]


_INTERVAL: Final = pa.month_day_nano_interval()


def _interval(value: pa.MonthDayNano) -> duckdb.Value:
    """Convert an Arrow interval to a DuckDB value.

    Python's `timedelta` is not used, because it cannot represent months.

    Raises:
        ValueError: If the interval has nanosecond precision, which DuckDB does not support.
    """
    micros, rest = divmod(value.nanoseconds, 1000)
    if rest:
        raise ValueError("An interval must be a whole number of microseconds.")
    text = f"{value.months} months {value.days} days {micros} microseconds"
    return duckdb.Value(text, sqltypes.INTERVAL)


def _value(scalar: pa.Scalar, position: int) -> Any:
    """Convert one Arrow parameter to a Python value that DuckDB can bind.

    If a plain Python value would lose precision, return a typed `duckdb.Value` instead.
    """
    kind = scalar.type
    if not scalar.is_valid:
        return None
    if pa.types.is_dictionary(kind):
        return _value(scalar.value, position)
    try:
        if pa.types.is_timestamp(kind) and kind.unit == "ns" and kind.tz is None:
            text = str(scalar.cast(pa.string()).as_py())
            return duckdb.Value(text, sqltypes.TIMESTAMP_NS)
        if pa.types.is_timestamp(kind) and kind.tz is not None:
            micros = cast("pa.Scalar", scalar.cast(pa.timestamp("us", kind.tz))).value
            return dt.datetime.fromtimestamp(0, dt.UTC) + dt.timedelta(microseconds=micros)
        if kind == _INTERVAL:
            return _interval(scalar.as_py())
        if pa.types.is_time(kind) and kind.unit == "ns":
            return scalar.cast(pa.time64("us")).as_py()
        return scalar.as_py()
    except (pa.ArrowException, ValueError, ArithmeticError, KeyError) as error:
        raise InvalidQuery(
            f"Could not bind parameter {position} of type {kind}, because its value is invalid, "
            "is out of range, or is more precise than a microsecond."
        ) from error
