"""Random top-N queries return DuckDB's rows for any mix of stars, aliases and shard placement.

`ACCEL_RANDOM_ORDERS` sets the number of queries, and `ACCEL_RANDOM_SEED` selects them.
"""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from typing import Final

import duckdb
import pytest
from planner_spread_world import SpreadWorld, plain_database, spread_world

pytestmark = pytest.mark.property

QUERIES: Final = int(os.environ.get("ACCEL_RANDOM_ORDERS", "300"))
SEED: Final = int(os.environ.get("ACCEL_RANDOM_SEED", "1"))
WORLDS: Final = 6

COLUMNS = ["x", "carrier", "day", "delay", "name", "gap", "flag", "note", "small", "odd", "fee"]
STARS = (
    """
*; *; flights.*; s.*; * exclude (x); * exclude (gap, odd); * replace (-x as x)
* replace (gap % 2 as gap, carrier as odd); * rename (x as y1); flights.* exclude (l)
* rename (carrier as gap, gap as carrier)
""".strip()
    .replace("\n", "; ")
    .split("; ")
)
VALUES = (
    """
-x; x % 3; carrier + 1; upper(name); coalesce(gap, 3); x::varchar; l[1]; s.y; note is null; -gap
+small; (select max(leg) from hops)
""".strip()
    .replace("\n", "; ")
    .split("; ")
)
ALIASES = ["z", "x", "gap", "carrier", "odd", "Small", "name"]
SOURCES = [
    *["flights"] * 6,
    "(select * replace (carrier as x) from flights) flights",
    "flights join airlines using (carrier)",
]
CONDITIONS = (
    """
x > 10; carrier = 2; gap is not null; x % 2 = 0; odd > 1; name = 'n1' or gap < 9; small in (1, 2)
flag; note like 'it%'; x > +3 and not flag; s.y > 7; odd is null; x in (select x from hops)
""".strip()
    .replace("\n", "; ")
    .split("; ")
)
WAYS = ["", "", "", " desc", " nulls first", " desc nulls last", " asc nulls last"]
LIMITS = [
    "limit 3", "limit 7", "limit 5 offset 4", "fetch first 6 rows only", "limit 50", "offset 11",
]  # fmt: skip


@pytest.fixture(scope="module")
def worlds() -> Iterator[list[SpreadWorld]]:
    plain = plain_database()
    worlds = [spread_world(seed, plain, hosts=1 + seed % 2) for seed in range(WORLDS)]
    yield worlds
    for world in worlds:
        world.sharded.close()
    plain.close()


class Writer:
    def __init__(self, seed: int) -> None:
        self._draw = random.Random(f"orders {seed}")

    def query(self) -> tuple[str, str]:
        """Return a query without its LIMIT clause, and that clause."""
        pick = self._draw.choice
        items = ", ".join(self._item() for _ in range(pick([1, 1, 2, 3])))
        where = f" where {pick(CONDITIONS)}" if self._draw.random() < 0.4 else ""
        by = pick([pick(COLUMNS), pick(ALIASES), self._value(), "1", "2", "+1", "- -1"])
        more = f", {pick([*COLUMNS, '1'])}{pick(WAYS)}" if self._draw.random() < 0.3 else ""
        source = pick(SOURCES)
        if source.startswith("("):  # the fields of a subquery's column are unknown
            items = items.replace("s.*", "s")
        sql = f"select {items} from {source}{where} order by {by}{pick(WAYS)}{more}"
        return sql, pick(LIMITS)

    def _item(self) -> str:
        if self._draw.random() < 0.25:
            return self._draw.choice(STARS)
        alias = f" as {self._draw.choice(ALIASES)}" if self._draw.random() < 0.5 else ""
        return self._value() + alias

    def _value(self) -> str:
        name = self._draw.choice(COLUMNS)
        return self._draw.choice([name, name, f"flights.{name}", f"({name})", *VALUES])


def test_the_first_rows_are_those_of_duckdb(worlds: list[SpreadWorld]) -> None:
    plain, writer, asked = worlds[0].plain, Writer(SEED), 0
    while asked < QUERIES:
        sql, limit = writer.query()
        try:
            columns = len(plain.sql(sql).columns)
            places = "".join(f", {place}" for place in range(1, columns + 1))
            expected = plain.sql(f"{sql}{places} {limit}").fetchall()
        except duckdb.Error:
            continue  # the generator does not know which names are ambiguous
        plan = worlds[asked % WORLDS].plan(f"{sql} {limit}")
        found = worlds[asked % WORLDS].relation(plan).fetchall()
        # Either of the equal values -0.0 and 0.0 may appear.
        same = repr(found).replace("-0.0", "0.0") == repr(expected).replace("-0.0", "0.0")
        assert same, f"{sql} {limit}\n{found[:5]}\n{expected[:5]}\n{plan.fragments[0].sql}"
        asked += 1
