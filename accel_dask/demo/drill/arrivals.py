"""Generate the schedule and the SQL for the queries of a load test."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence

from accel_dask.demo.drill.workload import DAYS, STORES
from flightsql_gateway.observability.load_statistics import quantile

_LAST_DAY = DAYS - 35
"""The last possible start day for a one-month date range that lies within the data."""


def arrivals(rate: float, seconds: float, rng: random.Random) -> Iterator[float]:
    """Yield Poisson arrival times in seconds from the start. `rate` is the average per second."""
    at = 0.0
    while at < seconds:
        yield at
        at += rng.expovariate(rate)


def fill_template(statements: Sequence[str], number: int, rng: random.Random) -> str:
    """Return the SQL for the request with the given number.

    The templates in `statements` are used in rotation, and their placeholders get random values.
    """
    return statements[number % len(statements)].format(
        day=rng.randrange(_LAST_DAY), store=rng.randrange(STORES), n=rng.randrange(1000, 1_000_000)
    )


def percentile(values: Sequence[float], share: float) -> float:
    """Return a quantile of `values`, or 0 if there are no values. `share` is between 0 and 1."""
    return quantile(sorted(values), share)
