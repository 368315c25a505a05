"""A page of twelve tiles that share a period of whole days and up to two filters."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, date, datetime, timedelta
from typing import Final

from dashboard_load.data import DAYS
from dashboard_load.schemas import Schema
from dashboard_load.workload import FILTERS, TILES, Page, Statement

TODAY: Final = datetime.now(UTC).date()
PAGE: Final = (
    "revenue", "orders", "average quantity", "returned items",
    "revenue by day", "orders by interval, channel", "revenue by month and region",
    "top countries", "top stores", "top regions", "top channels", "distinct customers",
)  # fmt: skip
PAGE_TILES: Final = {**TILES, "top channels": TILES["top countries"].replace("country", "channel")}
_BOTH_PERIODS: Final = (
    "FROM sales WHERE sold_on >= DATE '{before}' AND sold_on < DATE '{end}'{filters}"
)
_IS_CURRENT: Final = "sold_on >= DATE '{start}'"
COMPARISONS: Final = {
    **{
        name: f"SELECT {total} FILTER (WHERE {_IS_CURRENT}) AS total, "
        f"{total} FILTER (WHERE NOT {_IS_CURRENT}) AS previous {_BOTH_PERIODS}"
        for name, total in (
            ("revenue", "sum(price * (1 - discount))"), ("orders", "count(*)"),
            ("returned items", "sum(quantity)"),
        )
    },
    "top channels": f"SELECT channel, CASE WHEN {_IS_CURRENT} THEN 'now' ELSE 'before' END AS p, "
    f"count(*) AS total {_BOTH_PERIODS} GROUP BY 1, 2 ORDER BY 1, 2",
    "revenue by day": "SELECT d::date AS d, sum(price * (1 - discount)) AS total "
    "FROM generate_series(DATE '{start}', DATE '{end}' - 1, INTERVAL '1 day') AS days(d) "
    "LEFT OUTER JOIN sales ON sold_on = d::date "
    "AND sold_on >= DATE '{start}' AND sold_on < DATE '{end}'{filters} GROUP BY 1 ORDER BY 1",
}  # fmt: skip
"""Tiles that compare a period with the previous one or fill gaps, by the tile that they replace."""
_PERIOD: Final = "FROM sales WHERE sold_on >= DATE '{start}' AND sold_on < DATE '{end}'{filters}"
VARIATIONS: Final = {
    "revenue": f"SELECT sum(price * (1 - discount)) AS total {_PERIOD} AND status <> 'returned'",
    "returned items": f"SELECT sum(quantity) AS total {_PERIOD} AND status = 'returned'",
    "revenue by day": "WITH d AS (SELECT sold_on, sum(price * (1 - discount)) AS total "
    f"{_PERIOD} GROUP BY 1) SELECT sold_on, sum(total) OVER (ORDER BY sold_on) FROM d ORDER BY 1",
    "top countries": "SELECT country, count(*) AS total, sum(count(*)) OVER () AS overall "
    f"{_PERIOD} GROUP BY 1 ORDER BY 2 DESC, 1",
    "top channels": "SELECT g.channel, g.total FROM (SELECT channel, sum(quantity) AS total "
    f"{_PERIOD} GROUP BY 1) AS g WHERE NOT g.total IS NULL ORDER BY 2 DESC, 1 LIMIT 1001",
}  # fmt: skip
"""Tiles with their own conditions, windows or outer queries, by the tile that they replace."""


def new_periods(rng: random.Random) -> Iterator[tuple[date, date]]:
    """Yield the first day and the exclusive end of each period of 1 to 90 days, in random order."""
    periods = list(itertools.product(range(90, DAYS), range(1, 91)))
    for ago, days in itertools.cycle(rng.sample(periods, len(periods))):
        yield TODAY - timedelta(ago), TODAY - timedelta(ago - days)


def random_filters(rng: random.Random, count: int) -> list[str]:
    return [
        f"{column} IN ({', '.join(map(repr, rng.sample(FILTERS[column], rng.randint(1, 2))))})"
        for column in rng.sample(list(FILTERS), count)
    ]


def tile(name: str, conditions: Iterable[str]) -> str:
    return PAGE_TILES[name].format(
        where=" AND ".join(conditions),
        alias="total",
        day="sold_on",
        interval="sold_on",
        month="CAST(date_trunc('month', sold_on) AS DATE)",
    )


def new_pages(
    schema: Schema, seed: object, *, others: Mapping[str, str], fixed: Sequence[str] = ()
) -> Iterator[Page]:
    """Yield pages that each have a new period. Every second page has one or two filters.

    All pages also have the conditions `fixed`. The `others` replace some of the tiles.
    """
    rng = random.Random(str(seed))
    for number, (start, end) in enumerate(new_periods(rng)):
        conditions = [f"sold_on >= DATE '{start}' AND sold_on < DATE '{end}'", *fixed]
        conditions += random_filters(rng, number % 2 * rng.randint(1, 2))
        tiles = {name: tile(name, conditions) for name in PAGE}
        before, filters = start - (end - start), " AND ".join(["", *conditions[1:]])
        for name, sql in others.items():
            tiles[name] = sql.format(before=before, start=start, end=end, filters=filters)
        yield Page(0, "", tuple(Statement(schema.spell(sql), name) for name, sql in tiles.items()))
