"""A page of twelve tiles that share a period of whole days and up to two filters."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterable, Iterator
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


def new_pages(schema: Schema, seed: object) -> Iterator[Page]:
    """Yield pages that each have a new period. Every second page has one or two filters."""
    rng = random.Random(str(seed))
    for number, (start, end) in enumerate(new_periods(rng)):
        conditions = [f"sold_on >= DATE '{start}' AND sold_on < DATE '{end}'"]
        conditions += random_filters(rng, number % 2 * rng.randint(1, 2))
        tiles = (Statement(schema.spell(tile(name, conditions)), name) for name in PAGE)
        yield Page(0, "", tuple(tiles))
