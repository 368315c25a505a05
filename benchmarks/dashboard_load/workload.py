"""Dashboards, their viewers, and the SQL that each server receives."""

from __future__ import annotations

import itertools
import math
import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import cache
from typing import Final
from zoneinfo import ZoneInfo

from dashboard_load.data import CHANNELS, COUNTRIES, DAY, END, START, STATUSES

TENANTS: Final = ("acme", "globex", "initech")
ZONES: Final = ("UTC", "America/New_York", "Europe/Berlin")
_DASHBOARDS_PER_TENANT: Final = 4
_SPANS_IN_DAYS: Final = (1, 7, 7, 30, 30, 90)
"""Without reuse, a single dashboard over a year exceeds the latency limit, at any rate."""
FILTERS: Final = {"channel": CHANNELS, "status": STATUSES, "country": COUNTRIES}
_LONGEST_VISIT_SECONDS: Final = 40

_REVENUE: Final = "sum(price * (1 - discount))"
_STORES: Final = "sales JOIN stores ON sales.store_id = stores.store_id"
_PRODUCTS: Final = "sales JOIN products ON sales.product_id = products.product_id"


def _number(measure: str, tables: str = "sales", condition: str = "") -> str:
    return f"SELECT {measure} AS {{alias}} FROM {tables} WHERE {condition}{{where}}"


def _series(keys: str, measure: str, tables: str = "sales") -> str:
    ordinals = "1, 2" if "," in keys else "1"
    return (
        f"SELECT {keys}, {measure} AS {{alias}} FROM {tables} WHERE {{where}} "
        f"GROUP BY {ordinals} ORDER BY {ordinals}"
    )


def _top_ten(key: str, measure: str, tables: str = "sales") -> str:
    return (
        f"SELECT {key}, {measure} AS {{alias}} FROM {tables} WHERE {{where}} "
        f"GROUP BY {key} ORDER BY {{alias}} DESC, {key} LIMIT 10"
    )


TILES: Final = {
    # Six single numbers, six time series, five top tens, two lists and distinct counts, and one
    # page of rows. Seven of the twenty tiles join a dimension table. An interval is an hour or a
    # day in UTC, as Grafana writes it. Days and months are in the viewer's time zone.
    "revenue": _number(_REVENUE),
    "orders": _number("count(*)"),
    "average quantity": _number("avg(quantity)"),
    "returned items": _number("sum(CASE WHEN status = 'returned' THEN quantity ELSE 0 END)"),
    "revenue of a region": _number(_REVENUE, _STORES, "region = 'region 1' AND "),
    "orders of a category": _number("count(*)", _PRODUCTS, "category = 'category 3' AND "),
    "revenue by day": _series("{day} AS bucket", _REVENUE),
    "orders by interval, channel": _series("{interval} AS bucket, channel", "count(*)"),
    "items by interval": _series("{interval} AS bucket", "sum(quantity)"),
    "orders by interval": _series("{interval} AS bucket", "count(*)"),
    "highest price by interval": _series("{interval} AS bucket", "max(price)"),
    "revenue by month and region": _series("{month} AS bucket, region", _REVENUE, _STORES),
    "top countries": _top_ten("country", _REVENUE),
    "top stores": _top_ten("store", _REVENUE, _STORES),
    "top regions": _top_ten("region", "count(*)", _STORES),
    "top categories": _top_ten("category", "sum(quantity)", _PRODUCTS),
    "top products": _top_ten("product", _REVENUE, _PRODUCTS),
    "list of countries": "SELECT DISTINCT country FROM sales WHERE {where} ORDER BY country",
    "distinct customers": _number("count(DISTINCT customer_id)"),
    "latest orders": (
        "SELECT order_id, channel, country, quantity, price FROM sales WHERE {where} "
        "ORDER BY ts DESC, order_id DESC LIMIT 50"
    ),
}


@dataclass(frozen=True, slots=True)
class Dialect:
    """The differences between the servers. Expressions are format strings."""

    day: str = "CAST(date_trunc('day', ts AT TIME ZONE '{zone}') AS DATE)"
    month: str = "CAST(date_trunc('month', ts AT TIME ZONE '{zone}') AS DATE)"
    interval: str = "floor(extract(epoch FROM ts) / {seconds}) * {seconds}"
    instant: str = "'{utc}Z'"
    ago: str = "now() - INTERVAL '{days} days'"


POSTGRES: Final = Dialect()
"""The dialect of the gateway's PostgreSQL protocol. DuckDB accepts the same statements."""
CLICKHOUSE: Final = Dialect(
    day="toDate(ts, '{zone}')",
    month="toStartOfMonth(ts, '{zone}')",
    interval="intDiv(toUnixTimestamp(ts), {seconds}) * {seconds}",
    instant="'{utc}'",
    ago="now() - INTERVAL {days} DAY",
)


@dataclass(frozen=True, slots=True)
class Period:
    """A range of Unix times that excludes its end."""

    start: int
    end: int
    uses_now: bool = False
    """Whether the statement contains only the length of the period, and ends it at `now()`."""

    def condition(self, dialect: Dialect) -> str:
        if self.uses_now:
            start = dialect.ago.format(days=(self.end - self.start) // DAY)
            return f"ts >= {start} AND ts < now()"
        start, end = (
            dialect.instant.format(utc=f"{datetime.fromtimestamp(at, UTC):%Y-%m-%dT%H:%M:%S}")
            for at in (self.start, self.end)
        )
        return f"ts >= {start} AND ts < {end}"


@dataclass(frozen=True, slots=True)
class Query:
    """The meaning of one tile's statement, apart from its spelling."""

    tile: str
    period: Period
    zone: str = "UTC"
    filters: tuple[tuple[str, tuple[str, ...]], ...] = ()
    """Pairs of a column and the values that it can have."""
    min_cents: int = 0
    """A lower limit on the price, which only agents use."""

    def sql(self, dialect: Dialect = POSTGRES, spelling: int = 0) -> str:
        """Return the statement. `spelling` selects an alias, a comment and an order of IN lists."""
        conditions = [self.period.condition(dialect)]
        for column, values in self.filters:
            ordered = reversed(values) if spelling % 2 else values
            conditions.append(f"{column} IN ({', '.join(map(repr, ordered))})")
        if self.min_cents:
            conditions.append(f"price >= {self.min_cents / 100:.2f}")
        is_short = self.period.end - self.period.start <= 8 * DAY
        sql = TILES[self.tile].format(
            where=" AND ".join(conditions),
            alias=("total", "total", "metric")[spelling % 3],
            day=dialect.day.format(zone=self.zone),
            month=dialect.month.format(zone=self.zone),
            interval=dialect.interval.format(seconds=3600 if is_short else DAY),
        )
        return f"/* viewer {spelling} */ {sql}" if spelling % 5 == 1 else sql


@dataclass(frozen=True, slots=True)
class Statement:
    """A query that has the same SQL for every server."""

    text: str
    name: str = ""

    def sql(self, *_: object) -> str:
        return self.text


@dataclass(frozen=True, slots=True)
class Page:
    """Queries that a viewer sends together."""

    due: float
    """Seconds from the start of the run."""
    tenant: str
    queries: tuple[Query | Statement, ...]
    spelling: int = 0
    is_dashboard: bool = True
    """False for a step of a brush and for a query of an agent."""


@dataclass(frozen=True, slots=True)
class Dashboard:
    tenant: str
    tiles: tuple[str, ...]
    days: int
    """The length of the default period."""


@cache
def _dashboards(tenant: str) -> list[Dashboard]:
    rng = random.Random(tenant)
    return [
        Dashboard(
            tenant,
            tuple(rng.sample(list(TILES), rng.randint(8, len(TILES)))),
            rng.choice(_SPANS_IN_DAYS),
        )
        for _ in range(_DASHBOARDS_PER_TENANT)
    ]


def _zipf(rng: random.Random, count: int) -> int:
    return rng.choices(range(count), [1 / rank for rank in range(1, count + 1)])[0]


def arbitrary_period(rng: random.Random, min_days: float, max_days: float) -> Period:
    """Return a period that starts and ends at random seconds, with a log-uniform length."""
    seconds = int(DAY * math.exp(rng.uniform(math.log(min_days), math.log(max_days))))
    start = rng.randint(START, END - seconds)
    return Period(start, start + seconds)


def _random_filters(rng: random.Random, count: int) -> tuple[tuple[str, tuple[str, ...]], ...]:
    return tuple(
        (column, tuple(sorted(rng.sample(FILTERS[column], rng.randint(1, 2)))))
        for column in sorted(rng.sample(list(FILTERS), count))
    )


def unique_query(rng: random.Random, max_days: float = 365) -> Query:
    """Return a query that repeats no other. Its condition on the price also defeats rollups."""
    return Query(
        rng.choice(list(TILES)),
        arbitrary_period(rng, 1, max_days),
        rng.choice(ZONES),
        _random_filters(rng, rng.randint(0, 2)),
        rng.randint(100, 20_000),
    )


class _Viewer:
    """One visit to a dashboard. Each public method yields the pages of one kind of visit."""

    def __init__(self, rng: random.Random, tenants: Sequence[str], clock: float) -> None:
        self._rng = rng
        self._clock = clock
        dashboards = _dashboards(tenants[_zipf(rng, len(tenants))])
        self._dashboard = dashboards[_zipf(rng, len(dashboards))]
        self._zone = rng.choice(ZONES)
        self._spelling = rng.randrange(1_000_000)
        [self._periods] = rng.choices(("days", "literals", "now", "arbitrary"), (60, 15, 15, 10))

    def open(self, at: float) -> Iterator[Page]:
        yield self._page(at, self._period(at, self._dashboard.days))

    def explore(self, at: float) -> Iterator[Page]:
        """Change the period or the filters three to eight times."""
        period, filters = self._period(at, self._dashboard.days), ()
        for _ in range(1 + self._rng.randint(3, 8)):
            yield self._page(at, period, filters)
            at += self._rng.uniform(2, 5)
            if self._rng.random() < 0.5:
                period = self._period(at, self._rng.choice(_SPANS_IN_DAYS))
            else:
                filters = _random_filters(self._rng, self._rng.randint(1, 2))

    def watch(self, at: float) -> Iterator[Page]:
        """Reload the dashboard every ten seconds, as a wall screen does."""
        for seconds in range(0, _LONGEST_VISIT_SECONDS, 10):
            yield from self.open(at + seconds)

    def brush(self, at: float) -> Iterator[Page]:
        """Drag a period for one second, which updates two tiles at each of 10 to 30 steps."""
        yield from self.open(at)
        period, steps = arbitrary_period(self._rng, 7, 90), self._rng.randint(10, 30)
        for step in range(steps):
            shift = step * (period.end - period.start) // 100
            page = self._page(at + 3 + step / steps, replace(period, end=period.end + shift))
            yield replace(page, queries=page.queries[:2], is_dashboard=False)

    def investigate(self, at: float) -> Iterator[Page]:
        """Send a new query every second, as an agent does."""
        for seconds in range(self._rng.randint(5, 15)):
            queries = (unique_query(self._rng),)
            yield Page(at + seconds, self._dashboard.tenant, queries, is_dashboard=False)

    def _page(self, at: float, period: Period, filters: tuple = ()) -> Page:
        queries = tuple(Query(tile, period, self._zone, filters) for tile in self._dashboard.tiles)
        return Page(at, self._dashboard.tenant, queries, self._spelling)

    def _period(self, at: float, days: int) -> Period:
        now = int(self._clock + at)
        if self._periods == "arbitrary":
            return arbitrary_period(self._rng, days / 2, days)
        if self._periods != "days":
            return Period(now - days * DAY, now, uses_now=self._periods == "now")
        today = datetime.fromtimestamp(now, ZoneInfo(self._zone))
        end = today.replace(hour=0, minute=0, second=0) + timedelta(1)
        return Period(int((end - timedelta(days)).timestamp()), int(end.timestamp()))


_VISITS: Final = (
    *[_Viewer.open] * 6, *[_Viewer.explore] * 3, _Viewer.watch, _Viewer.brush, _Viewer.investigate,
)  # fmt: skip


def realistic_load(
    rate: float, seconds: float, seed: object, clock: float, tenants: Sequence[str] = TENANTS
) -> list[Page]:
    """Return the pages that are due in `seconds`, if `rate` viewers arrive per second at random.

    Visits that began before the run continue in it, so that a short run has the full load. The
    kinds of visits are drawn without replacement, so that it also has the right mix. `clock` is
    the Unix time at which the run starts.
    """
    visits = _visits(rate, seconds, seed, clock, tenants)
    begun = itertools.takewhile(lambda pages: pages[0].due > -_LONGEST_VISIT_SECONDS, visits)
    return [page for pages in begun for page in pages if 0 <= page.due < seconds]


def _visits(
    rate: float, at: float, seed: object, clock: float, tenants: Sequence[str]
) -> Iterator[list[Page]]:
    """Yield the pages of each visit that begins before `at`, starting with the latest visit."""
    rng, kinds = random.Random(str(seed)), []
    while True:
        at -= rng.expovariate(rate)
        kinds = kinds or rng.sample(_VISITS, len(_VISITS))
        yield list(kinds.pop()(_Viewer(rng, tenants, clock), at))


def whole_visits(viewers: int, seed: object) -> list[Page]:
    """Return all pages of some viewers, who arrived at a rate of two per second at noon today.

    Each twelve viewers have the exact mix of the kinds of visits.
    """
    visits = itertools.islice(_visits(2, 0, seed, END + DAY / 2, TENANTS), viewers)
    return list(itertools.chain(*visits))


def days_earlier(pages: Sequence[Page], days: int) -> list[Page]:
    """Return pages that cost as much as `pages`, but whose periods are `days` days earlier.

    A period that would begin before the data moves by as many seconds instead.
    """

    def move(query: Query) -> Query:
        period = query.period
        shift = days * DAY if period.start - days * DAY >= START else days
        moved = replace(period, start=period.start - shift, end=period.end - shift)
        return replace(query, period=moved)

    return [replace(page, queries=tuple(map(move, page.queries))) for page in pages]


def burst(at: float, viewers: int, tenant: str, clock: float) -> list[Page]:
    """Return the pages of viewers who open one link within two seconds.

    The link leads to the tenant's most popular dashboard, with a period of whole days.
    """
    rng, pages = random.Random(at), []
    for _ in range(viewers):
        viewer = _Viewer(rng, [tenant], clock)
        viewer._dashboard, viewer._periods = _dashboards(tenant)[0], "days"
        pages += viewer.open(at + rng.uniform(0, 2))
    return pages
