"""The `dt` accessor for timestamps, dates and durations."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from accel_dask.client.frames.arguments import pandas_compatible
from accel_dask.client.frames.frame import DataFrame
from accel_dask.client.frames.series import Series
from accel_dask.client.lowering import dtypes, operations
from accel_dask.client.lowering.dtypes import DType, Kind
from accel_dask.client.lowering.expressions import Expr, call, literal
from accel_dask.client.lowering.frequencies import fixed_microseconds, floored, zone_of_rounding
from accel_dask.client.lowering.view import Item
from accel_dask.client.unsupported import ReadOnlyAttributes, refuse, unsupported_attribute

_PARTS: Final = {
    "year": "year", "month": "month", "day": "day", "hour": "hour", "minute": "minute",
    "quarter": "quarter", "dayofyear": "doy", "day_of_year": "doy",
}  # fmt: skip
_DAY: Final = 86_400_000_000
_FORMATS: Final = frozenset("YmdHMSfyjabABpIF%T")


@pandas_compatible("dt")
class DateTimes(ReadOnlyAttributes):
    """The `dt` accessor of a timestamp, date or duration column.

    Besides the members below, it has the fields `year`, `quarter`, `month`, `day`, `dayofyear`,
    `hour` and `minute`. Fields are evaluated in the column's time zone.

    Examples:
        >>> orders.placed.dt.month.compute()
        0    1
        1    1
        2    2
        3    2
        4    2
        Name: placed, dtype: int32
    """

    def __init__(self, series: Series) -> None:
        dtype = series._expr.dtype
        if not dtype.is_time and dtype.kind is not Kind.DURATION:
            raise refuse(
                f"Using .dt on a column of type {dtype.kind}",
                "Convert the column with accel_dask.client.pandas.to_datetime.",
            )
        self._series = series
        self._expr = series._expr

    def __getattr__(self, name: str) -> Any:
        if name in _PARTS and self._expr.dtype.is_time:
            return self._part(_PARTS[name])
        if name.startswith("_"):
            raise AttributeError(name)
        if self._expr.dtype.is_time and (error := unsupported_attribute(name, "dt")) is not None:
            raise error
        raise refuse(
            f"Using .dt.{name} on a column of type {self._expr.dtype.kind}",
            "Call .compute() first.",
        )

    def __dir__(self) -> list[str]:
        return [*super().__dir__(), *_PARTS]

    def _with(self, expr: Expr) -> Series:
        return self._series._with(expr)

    def _local(self) -> Expr:
        """Return the column as wall-clock time in its own time zone."""
        return local(self._expr)

    def _part(self, part: str) -> Series:
        return self._with(_part(self._local(), part))

    @property
    def second(self) -> Series:
        """The seconds component of each timestamp, from 0 to 59.

        Examples:
            >>> orders.placed.head(2).dt.second.compute()
            0     0
            1    30
            Name: placed, dtype: int32
        """
        self._only_times("second")
        return self._part("second")

    @property
    def microsecond(self) -> Series:
        """The microseconds component of each timestamp, from 0 to 999,999.

        Examples:
            >>> (orders.placed.head(1) + pd.Timedelta("250ms")).dt.microsecond.compute()
            0    250000 Name: placed, dtype: int32
        """
        self._only_times("microsecond")
        within = _part(self._local(), "microseconds")
        return self._with(call("mod", dtypes.INT32, within, literal(1_000_000)))

    @property
    def nanosecond(self) -> Series:
        """The nanoseconds component of each timestamp, or 0 if the column has a coarser unit.

        Examples:
            >>> orders.placed.head(1).dt.nanosecond.compute()
            0    0
            Name: placed, dtype: int64
        """
        self._only_times("nanosecond")
        if self._expr.dtype.unit != "ns":
            return self._with(operations.arithmetic("sub", self._part("hour")._expr,
                                                    self._part("hour")._expr))  # fmt: skip
        whole = operations.nanoseconds(self._expr)
        return self._with(operations.arithmetic("mod", whole, literal(1000)))

    @property
    def dayofweek(self) -> Series:
        """The day of the week, from 0 (Monday) to 6 (Sunday).

        Examples:
            >>> orders.placed.dt.dayofweek.compute()
            0    3
            1    4
            2    5
            3    5
            4    0
            Name: placed, dtype: int32
        """
        self._only_times("dayofweek")
        day = _part(self._local(), "isodow")
        return self._with(call("sub", dtypes.INT32, day, literal(1)))

    day_of_week = weekday = dayofweek

    @property
    def date(self) -> Series:
        """The date without the time of day.

        The result contains timestamps at midnight, whereas pandas returns `datetime.date` objects.

        Examples:
            >>> orders.placed.head(2).dt.date.compute()
            0   2025-01-30
            1   2025-01-31
            Name: placed, dtype: datetime64[us]
        """
        self._only_times("date")
        return self._with(call("cast", dtypes.DATE, self._local()))

    @property
    def days_in_month(self) -> Series:
        """The number of days in the month.

        Examples:
            >>> orders.placed.dt.days_in_month.compute()
            0    31
            1    31
            2    28
            3    28
            4    28
            Name: placed, dtype: int32
        """
        self._only_times("days_in_month")
        last = call("function", dtypes.DATE, self._local(), options=("last_day",))
        return self._with(_part(last, "day"))

    daysinmonth = days_in_month

    @property
    def is_month_start(self) -> Series:
        """Whether the date is the first day of a month.

        Examples:
            >>> orders.placed.dt.is_month_start.compute()
            0    False
            1    False
            2     True
            3     True
            4    False
            Name: placed, dtype: bool
        """
        return self._with(operations.compare("eq", _part(self._local(), "day"), literal(1)))

    @property
    def is_month_end(self) -> Series:
        """Whether the date is the last day of a month.

        Examples:
            >>> orders.placed.dt.is_month_end.compute()
            0    False
            1     True
            2    False
            3    False
            4    False
            Name: placed, dtype: bool
        """
        last = call("function", dtypes.DATE, self._local(), options=("last_day",))
        day = call("cast", dtypes.DATE, self._local())
        return self._with(operations.compare("eq", day, last))

    def isocalendar(self) -> DataFrame:
        """Return a frame with the ISO 8601 year, week and day of the week.

        Examples:
            >>> orders.placed.tail(2).dt.isocalendar().compute()
               year  week  day
            0  2025     5    6
            1  2025     6    1
        """
        self._only_times("isocalendar")
        fields = {
            "year": ("isoyear", dtypes.nullable(dtypes.INT32)),
            "week": ("week", dtypes.UINT32),
            "day": ("isodow", dtypes.UINT32),
        }
        items = [
            Item(name, call("date_part", dtype, self._local(), options=(part,)))
            for name, (part, dtype) in fields.items()
        ]
        series = self._series
        return DataFrame(series._session, series._view.with_columns(items))

    def day_name(self) -> Series:
        """Return the English name of the day of the week.

        Examples:
            >>> orders.placed.head(2).dt.day_name().compute()
            0    Thursday
            1      Friday
            Name: placed, dtype: str
        """
        return self._with(call("function", dtypes.STRING, self._local(), options=("dayname",)))

    def month_name(self) -> Series:
        """Return the English name of the month.

        Examples:
            >>> orders.placed.tail(2).dt.month_name().compute()
            0    February
            1    February
            Name: placed, dtype: str
        """
        return self._with(call("function", dtypes.STRING, self._local(), options=("monthname",)))

    def strftime(self, date_format: str) -> Series:
        """Format each timestamp as a string.

        Args:
            date_format: A format that uses only `%Y %y %m %d %j %H %I %M %S %f %p %a %A %b %B %F
                %T` and `%%`.

        Examples:
            >>> orders.placed.head(2).dt.strftime("%d %b %Y").compute()
            0    30 Jan 2025
            1    31 Jan 2025
            Name: placed, dtype: str
        """
        codes = {date_format[i + 1 : i + 2] for i, c in enumerate(date_format) if c == "%"}
        if not codes <= _FORMATS:
            raise refuse(
                f"strftime({date_format!r})",
                "Use only the codes %Y %y %m %d %j %H %I %M %S %f %p %a %A %b %B %F %T.",
            )
        self._only_times("strftime")
        written = literal(date_format.replace("%F", "%Y-%m-%d").replace("%T", "%H:%M:%S"))
        return self._with(
            call("function", dtypes.STRING, self._local(), written, options=("strftime",))
        )

    def normalize(self) -> Series:
        """Set the time of day to midnight.

        Examples:
            >>> orders.placed.head(2).dt.normalize().compute()
            0   2025-01-30
            1   2025-01-31
            Name: placed, dtype: datetime64[us]
        """
        return self.floor("D")

    def floor(self, freq: Any) -> Series:
        """Round each timestamp down to a fixed frequency such as `"h"`, `"15min"` or `"D"`.

        Examples:
            >>> orders.placed.head(2).dt.floor("h").compute()
            0   2025-01-30 09:00:00
            1   2025-01-31 18:00:00
            Name: placed, dtype: datetime64[us]
        """
        self._only_times("floor")
        return self._with(self._rounded(freq))

    def ceil(self, freq: Any) -> Series:
        """Round each timestamp up to a fixed frequency such as `"h"`, `"15min"` or `"D"`.

        Examples:
            >>> orders.placed.head(2).dt.ceil("h").compute()
            0   2025-01-30 10:00:00
            1   2025-01-31 19:00:00
            Name: placed, dtype: datetime64[us]
        """
        self._only_times("ceil")
        step = fixed_microseconds(freq)
        down = self._rounded(freq)
        here = self._as_timestamp()
        up = call("add_us", down.dtype, down, call("literal_us", dtypes.DURATION, literal(step)))
        same = operations.compare("eq", down, here)
        return self._with(call("case", down.dtype, same, down, up))

    def _rounded(self, freq: str) -> Expr:
        if self._expr.dtype.kind is not Kind.TIMESTAMPTZ:
            return floored(local(self._as_timestamp()), freq)
        zone = zone_of_rounding(freq, self._expr.dtype.zone)
        clock = floored(local(self._expr, zone), freq)
        return call("timezone", self._expr.dtype, clock, options=(zone,))

    def _as_timestamp(self) -> Expr:
        if self._expr.dtype.kind is Kind.DATE:
            return call("cast", dtypes.TIMESTAMP, self._expr)
        return self._expr

    def tz_localize(self, tz: Any) -> Series:
        """Attach the time zone `tz` to naive timestamps, or remove the zone if `tz` is None.

        Unlike in pandas, `tz` must be UTC or None, because a local time can be ambiguous or
        nonexistent in other zones.

        Examples:
            >>> orders.placed.head(2).dt.tz_localize("UTC").compute()
            0   2025-01-30 09:15:00+00:00
            1   2025-01-31 18:40:30+00:00
            Name: placed, dtype: datetime64[us, UTC]
        """
        self._only_times("tz_localize")
        kind = self._expr.dtype.kind
        if tz is None:
            return self._with(self._clock(self._expr.dtype.zone))
        if kind is Kind.TIMESTAMPTZ:
            raise refuse(
                "Calling tz_localize() on timestamps that already have a time zone",
                "Use dt.tz_convert.",
            )
        if str(tz) != "UTC":
            raise refuse(
                f"tz_localize({tz!r})",
                "In zones other than UTC, a clock change can make a local time ambiguous or "
                "nonexistent. If the timestamps are in UTC, call dt.tz_localize('UTC') and then "
                "dt.tz_convert. Otherwise, call .compute() and localize them in pandas.",
            )
        dtype = self._zoned(str(tz))
        return self._with(call("timezone", dtype, self._as_timestamp(), options=(str(tz),)))

    def tz_convert(self, tz: Any) -> Series:
        """Convert timestamps to the time zone `tz`, or to naive UTC timestamps if `tz` is None.

        Examples:
            >>> orders.placed.head(2).dt.tz_localize("UTC").dt.tz_convert("Asia/Tokyo").compute()
            0   2025-01-30 18:15:00+09:00
            1   2025-02-01 03:40:30+09:00
            Name: placed, dtype: datetime64[us, Asia/Tokyo]
        """
        if self._expr.dtype.kind is not Kind.TIMESTAMPTZ:
            raise refuse(
                "Calling tz_convert() on timestamps without a time zone",
                "Use dt.tz_localize('UTC') first.",
            )
        if tz is None:
            return self._with(self._clock("UTC"))
        return self._with(call("relabelled", self._zoned(str(tz)), self._expr))

    def _clock(self, zone: str) -> Expr:
        """Return the column as wall-clock time in `zone`, keeping nanoseconds if it has them."""
        if self._expr.dtype.kind is not Kind.TIMESTAMPTZ:
            return self._expr
        is_ns = self._expr.dtype.unit == "ns"
        dtype = dtypes.TIMESTAMP_NS if is_ns else dtypes.TIMESTAMP
        return call("timezone", dtype, self._expr, options=(zone,))

    def _zoned(self, zone: str) -> DType:
        is_ns = self._expr.dtype.unit == "ns"
        return replace(dtypes.TIMESTAMPTZ_NS if is_ns else dtypes.TIMESTAMPTZ, zone=zone)

    # Durations

    @property
    def days(self) -> Series:
        """The number of whole days in each duration.

        Examples:
            >>> (orders.placed.tail(2) - pd.Timestamp("2025-02-01")).dt.days.compute()
            0    0 1    2 Name: placed, dtype: int64
        """
        self._only_durations("days")
        day = literal(_DAY * self._scale)
        return self._with(call("floordiv", dtypes.INT, self._as_int(), day))

    @property
    def seconds(self) -> Series:
        """The number of seconds in each duration, excluding whole days (0 to 86,399).

        Examples:
            >>> (orders.placed.tail(2) - pd.Timestamp("2025-02-01")).dt.seconds.compute()
            0    43200 1    84600 Name: placed, dtype: int64
        """
        self._only_durations("seconds")
        rest = call("mod", dtypes.INT, self._as_int(), literal(_DAY * self._scale))
        second = literal(1_000_000 * self._scale)
        return self._with(call("floordiv", dtypes.INT, rest, second))

    def total_seconds(self) -> Series:
        """Return each duration in seconds, as a float.

        Examples:
            >>> (orders.placed.tail(2) - pd.Timestamp("2025-02-01")).dt.total_seconds().compute()
            0     43200.0 1    257400.0 Name: placed, dtype: float64
        """
        self._only_durations("total_seconds")
        second = literal(1_000_000 * self._scale)
        return self._with(call("div", dtypes.FLOAT, self._as_int(), second))

    @property
    def _scale(self) -> int:
        """The number of time units per microsecond: 1000 for a nanosecond column, otherwise 1."""
        return 1000 if self._expr.dtype.unit == "ns" else 1

    def _as_int(self) -> Expr:
        return call("relabelled", dtypes.INT, self._expr)

    def _only_times(self, what: str) -> None:
        if not self._expr.dtype.is_time:
            raise refuse(
                f"Using .dt.{what} on a duration column",
                "Use .dt.days, .dt.seconds or .dt.total_seconds().",
            )

    def _only_durations(self, what: str) -> None:
        if self._expr.dtype.kind is not Kind.DURATION:
            raise refuse(
                f"Using .dt.{what} on a date or timestamp column",
                "It requires a duration. Subtract two timestamps to get one.",
            )


def local(expr: Expr, zone: str = "") -> Expr:
    """Return `expr` as wall-clock time in `zone`. The default is the column's own time zone."""
    if expr.dtype.kind is Kind.TIMESTAMPTZ:
        clock = dtypes.TIMESTAMP_NS if expr.dtype.unit == "ns" else dtypes.TIMESTAMP
        expr = call("timezone", clock, expr, options=(zone or expr.dtype.zone,))
    # Truncate to microseconds first. DuckDB's functions would round the nanoseconds, which could
    # move a timestamp into the next second or even the next year.
    return call("to_us", dtypes.TIMESTAMP, expr) if expr.dtype.unit == "ns" else expr


def _part(expr: Expr, part: str) -> Expr:
    return call("date_part", dtypes.INT32, expr, options=(part,))
