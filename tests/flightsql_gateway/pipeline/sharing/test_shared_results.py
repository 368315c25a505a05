"""A tile that shares a scan has the result that it has alone, and that plain DuckDB returns."""

from __future__ import annotations

import itertools
import os
import random
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import duckdb
import pytest
from access_site import ADMIN, PROTOCOLS, AccessSite, access_site
from executor_builders import TENANT
from query_results import difference, plain_result, to_result
from random_queries import QueryWriter, SeededChoices, World, as_loaded, make_world

from accel_dask.errors import QueryError
from accel_dask.model.access.roles import Grant, Mask
from accel_dask.model.datasets.rollup import parse_rollup
from flightsql_gateway.pipeline.requests.options import RESULT_CACHE
from flightsql_gateway.pipeline.sharing.pages import GAP_SECONDS, Pages

pytestmark = pytest.mark.property

PAGES = int(os.environ.get("ACCEL_SHARED_PAGES", "5"))
ALONE = {RESULT_CACHE: "off"}
SALES = """
SELECT TIMESTAMPTZ '2025-03-01 00:00:00+00' + to_minutes(i * 2) AS ts, (i % 7)::INT AS store,
    ['web', 'app', 'shop', NULL][1 + (hash(i) % 4)::INT] AS channel,
    ((hash(i, 1) % 9973)::INT * 0.01)::DECIMAL(9, 2) AS price, nullif(i % 5, 0)::INT AS quantity
FROM range(24000) t(i)
"""
STORES = "SELECT i::INT AS store, 'region ' || i % 3 AS region FROM range(6) t(i)"
JOINED = "sales JOIN stores ON sales.store = stores.store"
PORTABLE = (
    "SELECT count(*) AS n FROM sales WHERE {where}",
    "SELECT sum(price) AS total, max(quantity) AS most FROM sales WHERE {where}",
    "SELECT avg(quantity) AS mean FROM sales WHERE {where}",
    "SELECT store, sum(price) AS total FROM sales WHERE {where} GROUP BY 1 ORDER BY 2 DESC LIMIT 3",
    "SELECT store, count(*) AS n FROM sales WHERE {where} GROUP BY store ORDER BY store",
)
TILES = (
    *PORTABLE,
    "SELECT sum(price), count(*) AS n, 1 AS n, NULL FROM sales WHERE {where}",
    "SELECT DISTINCT channel FROM sales WHERE {where} ORDER BY channel DESC NULLS FIRST",
    "SELECT count(DISTINCT store) AS stores FROM sales WHERE {where}",
    "SELECT channel FROM sales WHERE {where} GROUP BY ALL ORDER BY sum(price) LIMIT 2 OFFSET 1",
    "SELECT channel, count(*) FROM sales WHERE {where} GROUP BY 1 HAVING count(*) % 2 ORDER BY ALL",
    (
        "SELECT CAST(ts AT TIME ZONE 'America/New_York' AS DATE) AS day, sum(price) AS total "
        "FROM sales WHERE {where} GROUP BY 1 ORDER BY 1"
    ),
    f"SELECT region, sum(price) AS total FROM {JOINED} WHERE {{where}} GROUP BY 1 ORDER BY 1",
    f"SELECT max(region) AS region, min(price) AS low FROM {JOINED} WHERE {{where}}",
)
OWN_CONDITIONS = (
    "SELECT count(*) AS n FROM sales WHERE {where} AND channel = 'web'",
    "SELECT count(*) AS n, sum(price) AS total FROM sales WHERE channel = 'post' AND {where}",
    "SELECT store, min(price) AS low FROM sales WHERE {where} AND store > 4 GROUP BY 1 ORDER BY 1",
)
GROUPS = "SELECT store, channel, sum(price) AS total FROM sales WHERE {where} GROUP BY 1, 2"
_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def engine() -> Iterator[duckdb.DuckDBPyConnection]:
    with duckdb.connect(config={"threads": 1}) as made:
        made.execute("SET GLOBAL TimeZone = 'UTC'")
        made.execute(f"CREATE TABLE sales AS {SALES}; CREATE TABLE stores AS {STORES}")
        yield made


@pytest.fixture(scope="module")
def world(engine: duckdb.DuckDBPyConnection) -> World:
    made = make_world(engine, "w", 7)
    as_loaded(engine, made)
    return made


@pytest.fixture(scope="module")
def site(
    tmp_path_factory: pytest.TempPathFactory, engine: duckdb.DuckDBPyConnection, world: World
) -> Iterator[AccessSite]:
    hourly = parse_rollup(
        "hourly: date_trunc('hour', ts), store, channel; sum(price), min(price), avg(quantity), "
        "max(quantity)"
    )
    with access_site(tmp_path_factory.mktemp("sharing")) as made:
        for name in ("sales", "stores", *map(world.table, ("fact", "more", "dim", "none"))):
            rows = engine.table(name).to_arrow_table()
            shards = [rows[:100], rows[100:]] if len(rows) > 100 else [rows]
            made.serve(name, shards, replicas=2, rollups=(hourly,) if name == "sales" else ())
        made.switch()
        yield made


@pytest.fixture(autouse=True)
def end_pages(site: AccessSite) -> Callable[[], None]:
    """Keep all pages open until the returned function is called."""
    times = [0.0]
    Pages.__init__(site.app.pipeline.sharing.pages[TENANT], clock=lambda: times[-1])
    return lambda: times.append(times[-1] + 2 * GAP_SECONDS)


def new_period(more: str = "") -> str:
    minute = next(_numbers)
    start = f"2025-03-03 {minute // 60:02}:{minute % 60:02}:00"
    return f"ts >= '{start}' AND ts < '2025-03-29 07:30:00'{more}"


def shared_by(site: AccessSite, count: int) -> list[int]:
    return [receipt["shared_by"] for receipt in site.connection(ADMIN).receipts(count)][::-1]


def show(
    site: AccessSite, tiles: Sequence[str], where: str, user: str = ADMIN, protocol: str = "flight"
) -> list[Any]:
    return [site.result(user, tile.format(where=where), protocol) for tile in tiles]


@pytest.mark.parametrize(
    ("more", "reuse"), [("", "rollup"), (" AND price > 3", "scan"), (" AND price < 0", "scan")]
)
def test_known_page_shares_scans(
    site: AccessSite, engine: duckdb.DuckDBPyConnection, more: str, reuse: str
) -> None:
    show(site, TILES, new_period(more))
    assert not any(shared_by(site, len(TILES)))
    where = new_period(more)
    results = show(site, TILES, where)
    receipts = site.connection(ADMIN).receipts(len(TILES))[::-1]
    assert [one["shared_by"] for one in receipts] == [0, *[10] * 10, 2, 2]
    assert {one["reuse"] for one in receipts} == {reuse}
    assert [one["rows"] for one in receipts] == [len(rows) for _, rows in results]
    for tile, result in zip(TILES, results, strict=True):
        sql = tile.format(where=where)
        assert result == site.result(ADMIN, sql, headers=ALONE), sql
        assert result[1] == list(plain_result(engine, sql).rows), sql


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_restricted_users_share_only_their_own_rows(site: AccessSite, protocol: str) -> None:
    mask = Mask(column="price", expression="price + CAST(claim('least') AS INTEGER)")
    columns = ("ts", "store", "price", "quantity")
    policy = "store >= CAST(claim('least') AS INTEGER)"
    site.role("clerk", Grant(table="sales", columns=columns, where=policy, masks=(mask,)))
    users = [ADMIN, *(site.user(f"clerk{n}", "clerk", least=str(n)) for n in (2, 4))]
    for where in (new_period(), new_period()):
        results = [show(site, PORTABLE, where, user, protocol) for user in users]
    assert [*map(bool, shared_by(site, 15))] == [False, True, True, True, True] * 3
    for user, own in zip(users, results, strict=True):
        alone = [show(site, [tile], new, user, protocol)[0] for tile, new in _respelled(where)]
        assert not any(shared_by(site, len(PORTABLE)))
        assert own == alone
    assert [len(own[4][1]) for own in results] == [7, 5, 3]


def test_tiles_are_predicted_only_from_users_who_see_the_same_rows(site: AccessSite) -> None:
    site.role("agent", Grant(table="sales", where="channel = claim('channel')"))
    channels = {"ann": "web", "ben": "app", "cy": "web"}
    shared = []
    for name, channel in channels.items():
        show(site, PORTABLE, new_period(), site.user(name, "agent", channel=channel, nick=name))
        shared.append(any(shared_by(site, len(PORTABLE))))
    assert shared == [False, False, True]


def test_tile_of_one_view_never_runs_on_the_rows_of_another(
    site: AccessSite, end_pages: Callable[[], None]
) -> None:
    site.define_view("every_price", "SELECT ts, price FROM sales")
    site.define_view("some_stores", "SELECT ts, store FROM sales WHERE channel = 'web'")
    user = site.grantee(Grant(table="every_price"), Grant(table="some_stores"))
    tiles = [f"SELECT {name}(price) FROM every_price WHERE {{where}}" for name in ("min", "sum")]
    tiles.append("SELECT max(store) FROM some_stores WHERE {where}")
    for _ in range(3):
        end_pages()
        show(site, [PORTABLE[0].replace("sales", "every_price"), *tiles], new_period(), user)
    assert shared_by(site, 4) == [0, 2, 2, 0]


def test_limit_that_is_out_of_range_fails(site: AccessSite) -> None:
    tile = PORTABLE[3].replace("LIMIT 3", f"LIMIT {2**63}")
    for where in (new_period(), new_period()):
        show(site, PORTABLE, where)
        with pytest.raises(QueryError):
            show(site, [tile], where)


@pytest.mark.parametrize(
    "tile",
    [
        f"SELECT * FROM ({GROUPS}) WHERE max(store) < total",
        f"SELECT * FROM ({GROUPS}) WHERE rank() OVER (ORDER BY total) = 1",
        f"SELECT * FROM ({GROUPS} ORDER BY upper(store)) ORDER BY 1, 2",
        "SELECT store, store + count(*) FROM sales WHERE {where} GROUP BY ALL",
        "SELECT store, sum(store) OVER () + count(*) FROM sales WHERE {where} GROUP BY ALL",
    ],
)
def test_invalid_tile_fails_on_a_known_page(site: AccessSite, tile: str) -> None:
    show(site, PORTABLE, new_period(" AND price > 3"))
    show(site, PORTABLE[:1], where := new_period(" AND price > 3"))
    with pytest.raises(QueryError):
        show(site, [tile], where)


def _respelled(where: str) -> Iterator[tuple[str, str]]:
    """Yield each tile with an equivalent condition that no other statement has."""
    return ((tile, f"{where} AND store > -{next(_numbers)}") for tile in PORTABLE)


def test_parameters_distinguish_pages(site: AccessSite, engine: duckdb.DuckDBPyConnection) -> None:
    with site.connection(ADMIN, "postgres").cursor() as cursor:

        def rows(tile: str, store: int) -> list[Any]:
            cursor.execute(tile.format(where="store <> %s AND quantity > %s"), (store, 1))
            return list(cursor.fetchall())

        for tile in PORTABLE:
            rows(tile, 0)
        for tile, store in itertools.product((PORTABLE[0], *PORTABLE[3:], PORTABLE[1]), (1, 2)):
            sql = tile.format(where=f"store <> {store} AND quantity > 1")
            assert rows(tile, store) == engine.execute(sql).fetchall()
    assert shared_by(site, 8) == [0, 0, *[4] * 6]


@pytest.mark.parametrize(
    "tile",
    [
        "SELECT store, to_days(store * 9) + to_months(6 - store) AS i {} GROUP BY 1 ORDER BY 2",
        "SELECT if(store < 3, 'a', 'B') COLLATE NOCASE AS c, count(*) {} GROUP BY 1 ORDER BY 1",
        "SELECT store, sum(sum(price)) OVER () {} GROUP BY 1 HAVING store > 2 ORDER BY 1",
        "SELECT store, sum(count(*)) OVER w {} GROUP BY 1 WINDOW w AS (ORDER BY store) ORDER BY 1",
        "SELECT store, sum(count(*)) OVER (ORDER BY store) {} GROUP BY 1",
        "SELECT store, row_number() OVER () FROM (SELECT DISTINCT store {} ORDER BY 1)",
        "SELECT store, sum(n) OVER () FROM (SELECT store, count(*) n {} GROUP BY 1) WHERE n > 2674",
        "SELECT * FROM (SELECT store, count(*) {} GROUP BY 1 ORDER BY 1 LIMIT 3) ORDER BY 1 DESC",
        "SELECT * FROM (SELECT store, count(*) AS n {} GROUP BY 1) WHERE store = 1",
        "SELECT store::TINYINT + one FROM (SELECT DISTINCT store, 1 AS one {}) ORDER BY 1",
        "SELECT struct_pack(store) FROM (SELECT DISTINCT store {}) ORDER BY store",
        "SELECT store, count(*) AS n {} GROUP BY 1 HAVING n > 9 ORDER BY -n, 1",
        "SELECT -store AS n, count(*) {} GROUP BY store ORDER BY max(n)",
        "SELECT store, unnest([1, 2]) AS n {} GROUP BY 1 ORDER BY ALL",
        "SELECT store, count(*) {} GROUP BY ROLLUP (store) ORDER BY ALL",
        "SELECT DISTINCT count(*) > 0 {} GROUP BY store",
        "SELECT store, count(*) {} GROUP BY 1 ORDER BY 1 LIMIT 50 PERCENT",
    ],
)
def test_other_statements_run_alone(
    site: AccessSite, engine: duckdb.DuckDBPyConnection, tile: str
) -> None:
    tiles = [*PORTABLE[:3], tile.format("FROM sales WHERE {where}")]
    show(site, tiles, new_period())
    where = new_period()
    show(site, tiles[:3], where)
    sql = tiles[3].format(where=where)
    order = [0] if "ORDER BY" in sql.rpartition(")")[2] else None
    assert not difference(plain_result(engine, sql), to_result(site.table(ADMIN, sql)), order)
    assert [count > 0 for count in shared_by(site, 4)] == [False, True, True, False]


@pytest.mark.parametrize("more", ["", " AND price > 3", " AND price < 0"])
@pytest.mark.parametrize(
    "tile",
    [
        "SELECT s.store, min(S.price) FROM acme.sales s WHERE {where} GROUP BY 1 ORDER BY s.store",
        "SELECT -store AS store, count(*) FROM sales WHERE {where} GROUP BY 1 ORDER BY store",
        (
            "SELECT store, sum(price) / sum(sum(price)) OVER (), rank() OVER (ORDER BY min(price)) "
            "FROM sales WHERE {where} GROUP BY 1 ORDER BY 1"
        ),
        "SELECT count(*) AS ts, sum(price) AS price FROM sales WHERE {where}",
        (
            "SELECT struct_pack(Store), struct_pack(s.STORE) FROM sales s WHERE {where} "
            "GROUP BY store ORDER BY store"
        ),
        f"SELECT * FROM ({GROUPS} ORDER BY 3 DESC) LIMIT 4",
        f"SELECT total, g.store FROM ({GROUPS}) AS g WHERE NOT total IS NULL ORDER BY 1, 2 LIMIT 9",
        f"SELECT store, -total FROM ({GROUPS} HAVING store > 1) WHERE total > 33000 ORDER BY 2",
        (
            f"WITH g(a, b, c) AS ({GROUPS}) SELECT a, b, c - lag(c) OVER (PARTITION BY b ORDER BY "
            "a), sum(c) OVER (ORDER BY a, b ROWS 2 PRECEDING) FROM g ORDER BY ALL"
        ),
        (
            "SELECT * FROM (SELECT store, channel, rank() OVER (PARTITION BY store ORDER BY "
            "sum(price)) AS r FROM sales WHERE {where} GROUP BY 1, 2) WHERE r = 1 ORDER BY 1, 2"
        ),
        # The divisor is zero for the groups of the other tiles.
        (
            "SELECT count(*) // count(*) FILTER (WHERE store = 1) FROM sales WHERE {where} "
            "HAVING count(*) > 0"
        ),
    ],
)
def test_aliases_windows_and_outer_queries_share_a_scan(
    site: AccessSite, engine: duckdb.DuckDBPyConnection, tile: str, more: str
) -> None:
    if "//" in tile and "<" in more:
        more = ""  # Without rows, the tile itself divides by zero.
    tiles = [*PORTABLE, tile]
    show(site, tiles, new_period(more))
    show(site, PORTABLE, where := new_period(more))
    sql = tile.format(where=where)
    expected, found = plain_result(engine, sql.replace("acme.", "")), site.table(ADMIN, sql)
    assert shared_by(site, len(tiles)) == [0, *[5] * 5]
    assert not difference(expected, to_result(found), range(found.num_columns))
    assert found.equals(site.table(ADMIN, sql, headers=ALONE))


@pytest.mark.parametrize("protocol", ["flight", "postgres"])
@pytest.mark.parametrize("fixed", ["", " AND quantity > 1"])
def test_tiles_with_own_conditions_join_their_page(
    site: AccessSite, end_pages: Callable[[], None], protocol: str, fixed: str
) -> None:
    tiles, shared = [*PORTABLE[:2], *OWN_CONDITIONS, *PORTABLE[2:]], []
    site.role("scout", Grant(table="sales", where="store <> 5"))
    for user in (ADMIN, site.user(f"scout{next(_numbers)}", "scout")):
        # The first page reveals the own conditions, and the second one has the tiles to predict.
        for more in ("", " AND store < 9", " AND channel IN ('web', 'app')"):
            end_pages()
            where = new_period(fixed + more)
            results = show(site, tiles, where, user, protocol)
        shared.append(shared_by(site, len(tiles)))
        for tile, result in zip(tiles, results, strict=True):
            end_pages()
            assert [result] == show(site, [tile], f"{where} AND store > -1", user, protocol)
    assert shared == [[0, *[7] * 7]] * 2


def test_random_pages(
    site: AccessSite, engine: duckdb.DuckDBPyConnection, world: World, end_pages: Callable[[], None]
) -> None:
    shared = 0
    for seed in range(PAGES):
        page = QueryWriter(SeededChoices(seed), world).page(7)
        rng = random.Random(seed)
        extra = ["", "", "", *(f" AND ({one})" for one in page.conditions)]
        own = [rng.choice(extra) for _ in page.queries]
        for number, (at, query) in itertools.product(range(3), enumerate(page.queries)):
            marker = f"{seed} < {9997 + number}{own[at]}"
            sql, oracle = (one.replace("{marker}", marker) for one in (query.sql, query.oracle))
            if at % 3 == 2 and query.order is None:
                sql, oracle = f"SELECT * FROM ({sql})", f"SELECT * FROM ({oracle})"
            if not at:
                end_pages()
            try:
                expected = plain_result(engine, oracle)
            except duckdb.Error:
                with pytest.raises(QueryError):
                    site.table(ADMIN, sql)
                continue
            found = to_result(site.table(ADMIN, sql))
            assert not difference(expected, found, query.order), sql
        shared += sum(map(bool, shared_by(site, len(own))))
    print(f"{shared} of {7 * PAGES} tiles shared a scan")
    assert shared >= 2 * PAGES
