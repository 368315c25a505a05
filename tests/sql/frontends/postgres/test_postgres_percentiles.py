"""Percentiles have exactly the values that a real PostgreSQL server computes.

`ACCEL_PERCENTILE_QUERIES` sets the number of random queries, and `ACCEL_RANDOM_SEED` their seed.
"""

from __future__ import annotations

import datetime as dt
import math
import os
import random
from collections.abc import Iterator
from contextlib import closing
from decimal import Decimal

import pyarrow as pa
import pytest
from gateway_world import World
from postgres_oracle import Pair, Parameter, outcome, real_postgres
from postgres_world import QUOTA, connect

from accel_dask.model.member import WireProtocol

pytestmark = pytest.mark.conformance

QUERIES = int(os.environ.get("ACCEL_PERCENTILE_QUERIES", "40"))
SEED = int(os.environ.get("ACCEL_RANDOM_SEED", "0"))
GROUP_SIZES = (*range(1, 13), 20, 21, 25, 50, 51, 100, 101, 200, 300)
COLUMNS = """
g int8, k int8, i int8, n numeric(9, 3), f float8, odd float8, t text, a timestamp, z timestamp
"""
KEYS = (
    "k", "i", "i::int2", "n", "f", "f::real", "odd", "z - a", "z::time", "t", "a", "29",
    "make_interval(months => k::int, days => 7 * k::int, secs => k * 1001)", "NULL::int",
)  # fmt: skip


def _rows(rng: random.Random) -> Iterator[tuple[object, ...]]:
    for size in GROUP_SIZES:
        for number in rng.sample(range(1, size + 1), size):
            start = dt.datetime(2025, 1, 1) + dt.timedelta(hours=number)  # noqa: DTZ001
            values = (
                rng.choice((-7, 29, 29, 29, 58)),
                Decimal(rng.randrange(-(10**6), 10**6)) / 1000,
                rng.uniform(-1, 1) * 10 ** rng.randrange(-3, 5),
                rng.choice((-math.inf, math.inf, math.nan, 0.1, 0.1, 7.0)),
                str(rng.randrange(50)),
                start,
                start + dt.timedelta(microseconds=rng.randrange(-(10**11), 10**13)),
            )
            yield size, number, *(None if rng.random() < 0.1 else one for one in values)


@pytest.fixture(scope="module")
def pair() -> Iterator[Pair]:
    rows = list(_rows(random.Random(SEED)))
    names = "g", "k", "i", "n", "f", "odd", "t", "a", "z"
    table = pa.table(dict(zip(names, zip(*rows, strict=True), strict=True)))
    with real_postgres() as real, closing(World(protocol=WireProtocol.POSTGRES)) as world:
        real.execute(f"CREATE TABLE samples ({COLUMNS})")
        with real.cursor().copy("COPY samples FROM STDIN") as copy:
            for row in rows:
                copy.write_row(row)
        world.tenant("acme", QUOTA)
        world.serve("acme", {"samples": (1, [table[:500], table[500:]])})
        world.start()
        with connect(world) as ours:
            yield ours, real


def assert_exact(pair: Pair, sql: str, *parameters: str) -> None:
    given = [Parameter(one.encode()) for one in parameters]
    ours, real = (outcome(connection, sql, given) for connection in pair)
    assert ours.sqlstate == real.sqlstate, (sql, ours.message, real.message)
    assert (ours.types, ours.rows) == (real.types, real.rows), sql


@pytest.mark.parametrize("name", ["percentile_cont", "percentile_disc"])
@pytest.mark.parametrize("key", ["k", "k DESC"])
def test_every_percentage_selects_the_rows_that_postgresql_selects(
    pair: Pair, name: str, key: str
) -> None:
    for start in range(0, 101, 26):
        fractions = ",".join(str(percent / 100) for percent in range(start, min(start + 26, 101)))
        call = f"{name}($1::float8[]) WITHIN GROUP (ORDER BY {key})"
        assert_exact(pair, f"SELECT g, {call} FROM samples GROUP BY g", f"{{{fractions}}}")


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT percentile_cont(0.3) WITHIN GROUP (ORDER BY c) FROM (VALUES (29), (29)) v(c)",
        """SELECT count(*) FROM samples WHERE i <=
        (SELECT percentile_cont(0.3) WITHIN GROUP (ORDER BY i) FROM samples WHERE i > 0)""",
        "SELECT g, percentile_cont(0.5) WITHIN GROUP (ORDER BY z - a) FROM samples GROUP BY g",
        """SELECT g FROM samples GROUP BY g
        HAVING percentile_cont(0.3) WITHIN GROUP (ORDER BY i) = 29""",
        """SELECT g, round(percentile_cont(0.9) WITHIN GROUP (ORDER BY n)::numeric, 2)
        FROM samples GROUP BY ROLLUP (g)""",
        """SELECT g, percentile_disc(g / 300::float8) WITHIN GROUP (ORDER BY k)
        FROM samples GROUP BY g""",
        """SELECT percentile_cont(0.3) WITHIN GROUP (ORDER BY f),
        percentile_disc(ARRAY[0.07]) WITHIN GROUP (ORDER BY f) FROM samples WHERE k < 0""",
        *(
            f"SELECT percentile_{kind}({fraction}) WITHIN GROUP (ORDER BY k) FROM samples"
            for kind in ("cont", "disc")
            for fraction in (
                "NULL", "1.5", "-0.1", "'NaN'", "'0.25'", "95 / 100.0", "ARRAY[0.5, NULL, 1]",
                "ARRAY[0.5, 2]", "'{}'::float8[]", "NULL::float8[]",
            )
        ),
    ],
)  # fmt: skip
def test_percentile_matches_postgresql(pair: Pair, sql: str) -> None:
    assert_exact(pair, sql)


def test_random_percentiles_match_postgresql(pair: Pair) -> None:
    rng = random.Random(SEED)

    def fraction() -> str:
        return str(rng.choice((0, 0.5, 0.5, 1, *(round(rng.random(), n) for n in (1, 2, 3, 17)))))

    for _ in range(QUERIES):
        key = rng.choice(KEYS)
        name = "percentile_disc" if key in ("t", "a") or rng.random() < 0.3 else "percentile_cont"
        argument = rng.choice((fraction(), "$1::float8", f"ARRAY[{fraction()}, {fraction()}]"))
        order = key + rng.choice(("", " DESC", " NULLS FIRST", " DESC NULLS LAST"))
        condition = rng.choice(("", "", " FILTER (WHERE k % 3 = 0)"))
        call = f"{name}({argument}) WITHIN GROUP (ORDER BY {order}){condition}"
        parameters = [fraction()] if "$1" in argument else []
        assert_exact(pair, f"SELECT g, {call} FROM samples GROUP BY g", *parameters)
