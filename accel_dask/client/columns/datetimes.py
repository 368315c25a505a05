"""The `dt` accessor, of times, dates and durations."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from accel_dask.client.frames.arguments import explained
from accel_dask.client.frames.frame import DataFrame
from accel_dask.client.frames.series import Series
from accel_dask.client.lowering import dtypes, operations
from accel_dask.client.lowering.dtypes import DType, Kind
from accel_dask.client.lowering.expressions import Expr, call, literal
from accel_dask.client.lowering.frequencies import fixed_microseconds, floored, zone_of_rounding
from accel_dask.client.lowering.view import Item
from accel_dask.client.unsupported import ReadOnlyAttributes, refuse, rewrite

_PARTS: Final = {
    "year": "year", "month": "month", "day": "day", "hour": "hour", "minute": "minute",
    "quarter": "quarter", "dayofyear": "doy", "day_of_year": "doy",
}  # fmt: skip
_DAY: Final = 86_400_000_000
_FORMATS: Final = frozenset("YmdHMSfyjabABpIF%T")


@explained("dt")
class DateTimes(ReadOnlyAttributes):
    """Fields and roundings of a column of times."""

    def __init__(self, series: Series) -> None:
        dtype = series._expr.dtype
        if not dtype.is_time and dtype.kind is not Kind.DURATION:
            raise refuse(
                f".dt on a {dtype.kind} column", "use accel_dask.client.pandas.to_datetime"
            )
        self._series = series
        self._expr = series._expr

    def __getattr__(self, name: str) -> Any:
        if name in _PARTS and self._expr.dtype.is_time:
            return self._part(_PARTS[name])
        if name.startswith("_"):
            raise AttributeError(name)
        if self._expr.dtype.is_time and (error := rewrite(name, "dt")) is not None:
            raise error
        raise refuse(f".dt.{name} of a {self._expr.dtype.kind} column", ".compute() first")

    def __dir__(self) -> list[str]:
        return [*super().__dir__(), *_PARTS]

    def _with(self, expr: Expr) -> Series:
        return self._series._with(expr)

    def _local(self) -> Expr:
        """The clock of the column's zone."""
        return local(self._expr)

    def _part(self, part: str) -> Series:
        return self._with(_part(self._local(), part))

    @property
    def second(self) -> Series:
        """Second of the minute."""
        self._only_times("second")
        return self._part("second")

    @property
    def microsecond(self) -> Series:
        """Microsecond of the second."""
        self._only_times("microsecond")
        within = _part(self._local(), "microseconds")
        return self._with(call("mod", dtypes.INT32, within, literal(1_000_000)))

    @property
    def nanosecond(self) -> Series:
        """Nanosecond of the microsecond."""
        self._only_times("nanosecond")
        if self._expr.dtype.unit != "ns":
            return self._with(operations.arithmetic("sub", self._part("hour")._expr,
                                                    self._part("hour")._expr))  # fmt: skip
        whole = operations.nanoseconds(self._expr)
        return self._with(operations.arithmetic("mod", whole, literal(1000)))

    @property
    def dayofweek(self) -> Series:
        """Monday is 0."""
        self._only_times("dayofweek")
        day = _part(self._local(), "isodow")
        return self._with(call("sub", dtypes.INT32, day, literal(1)))

    day_of_week = weekday = dayofweek

    @property
    def date(self) -> Series:
        """The day."""
        self._only_times("date")
        return self._with(call("cast", dtypes.DATE, self._local()))

    @property
    def days_in_month(self) -> Series:
        """Days of the month."""
        self._only_times("days_in_month")
        last = call("function", dtypes.DATE, self._local(), options=("last_day",))
        return self._with(_part(last, "day"))

    daysinmonth = days_in_month

    @property
    def is_month_start(self) -> Series:
        """Whether it is the first of a month."""
        return self._with(operations.compare("eq", _part(self._local(), "day"), literal(1)))

    @property
    def is_month_end(self) -> Series:
        """Whether it is the last of a month."""
        last = call("function", dtypes.DATE, self._local(), options=("last_day",))
        day = call("cast", dtypes.DATE, self._local())
        return self._with(operations.compare("eq", day, last))

    def isocalendar(self) -> DataFrame:
        """Year, week and day of ISO weeks, as a frame."""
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
        """In English."""
        return self._with(call("function", dtypes.STRING, self._local(), options=("dayname",)))

    def month_name(self) -> Series:
        """In English."""
        return self._with(call("function", dtypes.STRING, self._local(), options=("monthname",)))

    def strftime(self, date_format: str) -> Series:
        """As text."""
        codes = {date_format[i + 1 : i + 2] for i, c in enumerate(date_format) if c == "%"}
        if not codes <= _FORMATS:
            raise refuse(f"strftime({date_format!r})", "use %Y %m %d %H %M %S and the like")
        self._only_times("strftime")
        written = literal(date_format.replace("%F", "%Y-%m-%d").replace("%T", "%H:%M:%S"))
        return self._with(
            call("function", dtypes.STRING, self._local(), written, options=("strftime",))
        )

    def normalize(self) -> Series:
        """Midnight of the day."""
        return self.floor("D")

    def floor(self, freq: Any) -> Series:
        """Rounded down to `freq`."""
        self._only_times("floor")
        return self._with(self._rounded(freq))

    def ceil(self, freq: Any) -> Series:
        """Rounded up to `freq`."""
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
        """The clock's times as times of the zone `tz`; None: the zone is dropped."""
        self._only_times("tz_localize")
        kind = self._expr.dtype.kind
        if tz is None:
            return self._with(self._clock(self._expr.dtype.zone))
        if kind is Kind.TIMESTAMPTZ:
            raise refuse("tz_localize of times with a time zone", "use dt.tz_convert")
        if str(tz) != "UTC":
            raise refuse(
                f"tz_localize({tz!r}): times that a clock shows twice or never",
                "localize to UTC, then dt.tz_convert",
            )
        dtype = self._zoned(str(tz))
        return self._with(call("timezone", dtype, self._as_timestamp(), options=(str(tz),)))

    def tz_convert(self, tz: Any) -> Series:
        """The same instants, shown in the zone `tz`; None: UTC without a zone."""
        if self._expr.dtype.kind is not Kind.TIMESTAMPTZ:
            raise refuse(
                "tz_convert of times without a time zone", "use dt.tz_localize('UTC') first"
            )
        if tz is None:
            return self._with(self._clock("UTC"))
        return self._with(call("relabelled", self._zoned(str(tz)), self._expr))

    def _clock(self, zone: str) -> Expr:
        """What the clock of `zone` shows, to the last digit."""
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
        """Whole days."""
        self._only_durations("days")
        day = literal(_DAY * self._scale)
        return self._with(call("floordiv", dtypes.INT, self._as_int(), day))

    @property
    def seconds(self) -> Series:
        """Seconds of the day that is not full."""
        self._only_durations("seconds")
        rest = call("mod", dtypes.INT, self._as_int(), literal(_DAY * self._scale))
        second = literal(1_000_000 * self._scale)
        return self._with(call("floordiv", dtypes.INT, rest, second))

    def total_seconds(self) -> Series:
        """In seconds."""
        self._only_durations("total_seconds")
        second = literal(1_000_000 * self._scale)
        return self._with(call("div", dtypes.FLOAT, self._as_int(), second))

    @property
    def _scale(self) -> int:
        """Parts of a microsecond that a duration is counted in."""
        return 1000 if self._expr.dtype.unit == "ns" else 1

    def _as_int(self) -> Expr:
        return call("relabelled", dtypes.INT, self._expr)

    def _only_times(self, what: str) -> None:
        if not self._expr.dtype.is_time:
            raise refuse(f".dt.{what} of durations", "use days, seconds or total_seconds")

    def _only_durations(self, what: str) -> None:
        if self._expr.dtype.kind is not Kind.DURATION:
            raise refuse(f".dt.{what} of times", "subtract two times first")


def local(expr: Expr, zone: str = "") -> Expr:
    """A time as the clock of its zone, or of `zone`, shows it."""
    if expr.dtype.kind is Kind.TIMESTAMPTZ:
        clock = dtypes.TIMESTAMP_NS if expr.dtype.unit == "ns" else dtypes.TIMESTAMP
        expr = call("timezone", clock, expr, options=(zone or expr.dtype.zone,))
    # Functions of the engine round nanoseconds up, into the next second or year.
    return call("to_us", dtypes.TIMESTAMP, expr) if expr.dtype.unit == "ns" else expr


def _part(expr: Expr, part: str) -> Expr:
    return call("date_part", dtypes.INT32, expr, options=(part,))
