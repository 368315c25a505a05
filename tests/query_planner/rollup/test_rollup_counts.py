"""Distinct counts and percentiles from a rollup equal those from the rows, to the last bit."""

# ruff: noqa: E501 - One query per line.
from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import duckdb
import pytest
from planner_spread_world import ACME, SpreadWorld, plain_database, world_of
from planning_gateway import planning_gateway

from accel_dask.errors import AccelError, ConfigError, SchemaUnsupported, ValidationFailed
from accel_dask.model.datasets.measures.bitmaps import bitmaps_in
from accel_dask.model.datasets.rollup import RollupTable, parse_rollup, rollup_table
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, ShardId
from accel_dask.model.rollup_workload import dimensions_for
from accel_dask.query_planner.rollup.suggestions import bound_requirements, requirements_of
from accel_dask.scheduler_plugin.advisor.sizes import Sizes
from accel_dask.worker_plugin.loader.build_rollups import build_rollup, check_rollup

VISITS = """
SELECT TIMESTAMP '2025-03-01' + to_seconds(i * 15) AS ts, i % 2 AS site, i % 5 AS clicks,
    CASE WHEN i % 11 > 0 THEN (hash(i) % 9000)::INTEGER - 3000 - i // 10000 * 500 END AS visitor,
    CASE WHEN i % 7 > 0 THEN (hash(i % 13) % 1000003)::INTEGER - 400000 END AS ms,
    (ms / 7)::DECIMAL(9, 2) AS price, ms::BIGINT * 9999999999937 AS big, ms / 7 AS ratio,
    (ms * 1234567891.234)::DECIMAL(18, 3) AS wide, DATE '2020-01-01' + ms // 999 AS due,
    'page ' || ms AS url, ['a', 'A', 'a '][1 + visitor % 3] || visitor // 3 AS login,
    md5(login)::UUID AS device, hash(visitor) AS cookie, NULL::VARCHAR AS coupon
FROM range(40000) t(i)
"""
VALUES = "ms, price, big, ratio, wide, due, url"
WEIGHT = "CASE WHEN ts < TIMESTAMP '2025-03-02 10:00:00' OR site = 1 THEN 1 ELSE 2 END"
ROLLUPS = (
    "bits: date_trunc('hour', ts); bitstring_agg(CASE WHEN clicks > 2 THEN site END, 0, 1)",
    "visitors: date_trunc('day', ts), site; bitstring_agg(visitor, -5000, 6000), avg(clicks)",
    f"counts: date_trunc('hour', ts), {VALUES}; count(*)",
    f"sites: site, {VALUES}; sum(clicks)",
    f"weights: date_trunc('day', ts), {WEIGHT}; sum(visitor)",
    "logins: date_trunc('day', ts), site; "
    + ", ".join(f"bitstring_agg({x})" for x in ("login", "device", "cookie", "lower(login)")),
    "rare: site; bitstring_agg(coupon), bitstring_agg(CASE WHEN clicks = 1 THEN login END)",
)


@pytest.fixture(scope="module")
def worlds() -> Iterator[list[SpreadWorld]]:
    """Yield the table on one executor and on three."""
    with plain_database() as plain:
        plain.execute(f"CREATE TABLE visits AS {VISITS}")
        rows = plain.sql("FROM visits").to_arrow_table()
        cuts = {"visits": [rows[:15_000], rows[15_000:31_000], rows[31_000:]]}
        known, rollups = {"ts", "visitor"}, {"visits": ROLLUPS}
        found = [
            world_of(random.Random(2), plain, cuts, set(), hosts, known, rollups, is_regular=True)
            for hosts in (1, 3)
        ]
        yield found
        for world in found:
            world.sharded.close()


QUERIES = f"""
visitors | select count(distinct visitor) from visits
visitors | select count(DISTINCT V.Visitor::bigint), count(*), avg(clicks), count(distinct site) from visits v
visitors | select ts::date d, site, count(distinct visitor) from visits group by cube (1, 2) order by all
visitors | select site, count(distinct visitor) n from visits where ts between '2025-03-01 17:03' and '2025-03-06 02:11' group by all order by 1
visitors | select count(distinct visitor) filter (where site = 1) a, count(distinct case when site = 0 then visitor end) b from visits where ts > '2025-03-02 23:00'
visitors | select count(distinct visitor) from visits where site > 9
visitors | select count(distinct visitor) from visits where ts > '2025-03-07 21:00' or site > 9
visitors | select site from visits group by 1 having count(distinct visitor) > 9 order by -count(distinct visitor), 1 limit 1
bits | select count(distinct site) filter (where clicks > 2) from visits where ts < '2025-03-05 01:30'
sites | select site, count(distinct url), count(distinct ratio) from visits group by 1 order by 1
visitors | select count(distinct case when ts > '2025-03-03 10:00' then visitor end) a from visits
visitors | select s, count(distinct visitor) from (values (0), (7)) t(s) left join visits on site = s group by 1 order by 1
sites | select median(s::int), quantile_disc(s::int, 0.00001) a, median(ms) from (values (0), (-7)) t(s) left join visits on site = s
weights | select sum(case when ts > '2025-03-04 10:00' then visitor * {WEIGHT} end) a from visits
logins | select count(distinct login), count(distinct lower(login)), count(distinct device), count(distinct cookie), count(*) from visits
logins | select ts::date d, site, count(distinct V.Login) from visits v group by cube (1, 2) order by all
logins | select count(distinct login) from visits where ts >= '2025-03-03' and ts < '2025-03-07'
logins | select count(distinct device) from visits where ts >= '2025-03-07'
logins | select count(distinct login) filter (where site = 1) a, count(distinct case when site = 0 then cookie end) b from visits
logins | select count(distinct login) from visits where site > 9
logins | select s, count(distinct login) from (values (0), (0), (7)) t(s) left join visits on site = s group by 1 order by 1
rare | select site, count(distinct coupon) a, count(distinct login) filter (where clicks = 1) b from visits group by 1 order by 1
 | select count(distinct login) from visits where ts > '2025-03-02 10:17'
 | select count(distinct login collate nocase) a from visits
 | select count(distinct login) from visits where clicks = 2
 | select count(distinct visitor % 5000) from visits
 | select count(distinct case when site = 0 then visitor else 7777 end) from visits
 | select count(distinct visitor) filter (where clicks = 1) from visits
 | select sum(distinct visitor) from visits
sites | select median(ms), median(price), median(ratio), sum(clicks) from visits
sites | select site, quantile_cont(ms, [0, 0.31, 1]) a, quantile(due, [0.5, 0.07]) b from visits group by all order by all
sites | select site from visits group by 1 having median(ms) > -1e9 order by median(ms * site), 1
sites | select percentile_cont(0.3) within group (order by price desc) filter (where site = 1) a, percentile_disc(0.5) within group (order by ms desc) b from visits
sites | select median(ms), quantile_disc(ms, 0.5), quantile_cont(price, [0.5]) a from visits where site > 9
sites | select median(ratio * 0) from visits where ms < 0 and site < 2
sites | select ms, median(price), quantile_disc(big, [0.9]) a from visits group by 1 order by 1
sites | select k, quantile_disc((ms * i * k)::bigint, 0.4) a from visits, (values (1, 1), (2, -1)) t(k, i) group by 1 order by 1
sites | select sum(median(ms)) over (order by site) s from visits group by site order by site
sites | select list_extract(array_agg(ms order by ms desc nulls last), cast(ceil(0.77 * count(ms)) as bigint)) a from visits
sites | select n, list_extract(array_agg(ms order by ms), cast(n as bigint)) a from visits, (values (0), (1), (-1), (-9000), (39999), (50000)) t(n) group by 1 order by 1
sites | select list(ms order by ms)[9000] a, (array_agg(ms order by ms desc))[count(*) // 2 + 1] b from visits
sites | select site, list_element(list(ms order by ms), -2 - 900) a, array_extract(list(ms order by ms), 3) b from visits group by site
sites | select site, median(ms) * 2 - median(ms) + quantile_disc(ms, 0.9) + sum(clicks) a from visits group by 1 having a > -1e9 order by a
sites | select case when median(ms) > all([1, 2]) then median(ms) end a, median(ms) = any([median(ms)]) b from visits
sites | select site + median(ms) * median(ms) a, median(price) * median(price) from visits group by site order by 1
sites | select case when count(*) < 0 then list(ms order by ms)[count(*) * 999999999999999999] + list(ms order by ms)[count(*) * 999999999999999999] end a from visits
 | select list(ms order by ms)[2:3] a from visits
sites | select site as p, median(ms) from visits group by p order by 1
sites | select 'd' as grain, 'lo' as side, median(ms), quantile_cont(price, 0.3) a from visits group by 1, 2
 | select 1 as k, median(ms) from visits group by rollup (k) order by 1
 | select 0.9 as k, site, quantile_disc(ms, 0.9) a from visits group by cube (1, 2) order by all
 | select 0 as k, count(*) from visits where site > 9 group by rollup (k)
sites | select list_extract(array_agg(ms order by ms nulls first), cast(1 as bigint)) a from visits
 | select list_extract(array_agg(ms order by site, ms), cast(25000 as bigint)) a from visits
 | select median(distinct clicks), median(visitor) from visits
 | select median(url), median(due) from visits
 | select median(1.5) from visits
 | select quantile_cont(ms, -0.3) a from visits
 | select quantile_disc(ms, 0.3::double) a from visits
 | select quantile_cont(ms, 0.3 order by ms desc) a from visits
 | select mode() within group (order by site + ms * 0 is null) a from visits
counts | select median(ms) from visits where ts > '2025-03-02 10:17'
 | select median(ms) from visits where ts between '2025-03-02 10:17' and '2025-03-02 12:10'
"""


@pytest.mark.parametrize("case", QUERIES.strip().splitlines())
def test_result_equals_that_of_a_scan(worlds: list[SpreadWorld], case: str) -> None:
    rollup, sql = map(str.strip, case.split("|"))
    plan = worlds[0].plan(sql)
    assert plan.datasets[0].rollup == rollup, plan.rollups
    expected = worlds[0].expected(sql)
    assert [world.answer(sql) for world in worlds] == [expected, expected]


def test_repeated_percentile_is_searched_once(worlds: list[SpreadWorld]) -> None:
    element = "list(ms order by ms)[cast(0.9 * count(ms) as bigint)]"
    sql = f"select case when count(*) > 9 then {element} else {element} + 1 end a from visits"
    assert worlds[0].plan(sql).fragments[0].sql.count("list_reduce") == 1
    assert worlds[0].answer(sql) == worlds[0].expected(sql)


def test_repeated_percentile_in_try_is_still_an_error(worlds: list[SpreadWorld]) -> None:
    with pytest.raises(duckdb.BinderException):
        worlds[0].run(worlds[0].plan("select try(median(ms) * median(ms)) a from visits"))


def test_bitmaps_count_as_cheaper_if_the_query_has_groups(worlds: list[SpreadWorld]) -> None:
    def bits_per_row(aggregate: str, group: str) -> int:
        (found,) = requirements_of(f"select {aggregate} from visits {group}", worlds[0].context)
        return found.requirement.bits_per_row

    distinct, by_site = "count(distinct visitor)", "group by site"
    assert bits_per_row(distinct, by_site) > bits_per_row(distinct, "")
    assert bits_per_row("count(*)", by_site) == bits_per_row("count(*)", "")


@pytest.mark.parametrize("value", ["ms", "price", "big", "ratio", "wide", "ms::double / 0"])
def test_interpolation_agrees_to_the_last_bit(value: str) -> None:
    """Interpolate between two different values in each of many groups."""
    rng = random.Random(value)
    with plain_database() as plain:
        plain.execute(
            f"CREATE TABLE visits AS SELECT * FROM ({VISITS.replace('i % 13', 'i')} LIMIT 400) v, "
            "range(50) copies"
        )
        cuts = {"visits": [plain.sql("FROM visits").to_arrow_table()]}
        rollups = {"visits": (f"counts: ts, {VALUES}; count(*)",)}
        world = world_of(rng, plain, cuts, set(), 1, set(), rollups, is_regular=True)
        # Each value occurs 50 times, so these fractions fall between two of 2, 3 or 4 values.
        fractions = [round(at + rng.uniform(-0.001, 0.001), 7) for at in (0.5, 0.25, 1 / 3, 0.75)]
        sql = (
            f"SELECT time_bucket(INTERVAL 1 MINUTE, ts) m, quantile_cont({value}, {fractions}) a, "
            f"percentile_cont({fractions[2]}) WITHIN GROUP (ORDER BY {value} DESC) c, "
            f"quantile_disc({value}, [0.25, 0.5, 0.7501]) d, median({value}) b "
            "FROM visits GROUP BY 1 ORDER BY 1"
        )
        plan = world.plan(sql)
        assert plan.datasets[0].rollup, plan.rollups
        assert world.run(plan) == world.expected(sql)
        world.sharded.close()


@pytest.mark.parametrize(
    ("aggregate", "dimensions", "measures"),
    [
        ("count(distinct visitor)", set(), {"bitstring_agg(visitor, -6144, 8191)", "min(visitor)"}),
        ("count(distinct url)", set(), {"bitstring_agg(url)"}),
        ("count(distinct big)", set(), {"bitstring_agg(big)"}),
        ("count(distinct ratio)", {"ratio"}, set()),
        ("quantile_cont(ratio, 0.9)", {"ratio"}, set()),
    ],
)
def test_requirements(
    worlds: list[SpreadWorld], aggregate: str, dimensions: set[str], measures: set[str]
) -> None:
    (found,) = requirements_of(f"select {aggregate} from visits", worlds[0].context)
    assert set(map(str, found.requirement.dimensions)) == dimensions
    assert found.requirement.measures == {"count(*)", *measures}


def test_distributed_queries_require_only_what_they_can_read(worlds: list[SpreadWorld]) -> None:
    (found,) = requirements_of("select count(distinct visitor) from visits", worlds[1].context)
    columns = worlds[1].context.routing.datasets[found.dataset].columns
    chosen = Sizes(columns, 40_000, 3, []).with_best_counts(found.requirement)
    assert (set(map(str, chosen.dimensions)), chosen.measures) == ({"visitor"}, {"count(*)"})
    assert not requirements_of("select median(ms) from visits", worlds[1].context)


def table_of(measure: str, kind: str) -> RollupTable:
    columns = [Column(name="x", type=kind)]
    return rollup_table(DatasetId(ACME, "t"), parse_rollup(f"r: ; {measure}"), columns)


def test_loader_rejects_a_value_outside_the_bounds_and_a_wrong_bitmap() -> None:
    with duckdb.connect(config={"threads": 1}) as connection:
        connection.execute("CREATE TABLE data AS SELECT i::TINYINT AS x FROM range(100) t(i)")
        with pytest.raises(ValidationFailed):
            build_rollup(connection, table_of("bitstring_agg(x, 0, 98)", "TINYINT"))
        table = table_of("bitstring_agg(x, -1000, 1000)", "TINYINT")
        build_rollup(connection, table)
        assert check_rollup(connection, ShardId("s"), table) == 1
        connection.execute(f"UPDATE {table.table} SET \"{table.columns[1].name}\" = '01'")
        with pytest.raises(ValidationFailed):
            check_rollup(connection, ShardId("s"), table)


def test_bitmaps_are_stored_uncompressed(tmp_path: Path) -> None:
    rollup = parse_rollup("r: g; bitstring_agg(x, 0, 499999)")
    columns = [Column(name=name, type="BIGINT") for name in "gx"]
    table = rollup_table(DatasetId(ACME, "t"), rollup, columns)
    with duckdb.connect(tmp_path / "rollup.duckdb") as connection:
        connection.execute("CREATE TABLE data AS SELECT i % 50 AS g, i AS x FROM range(9999) t(i)")
        build_rollup(connection, table)
        connection.execute("CHECKPOINT")
        segments = connection.sql(f"FROM pragma_storage_info('{table.table}')")
        found = segments.filter("segment_type = 'BIT'").project("compression").distinct()
        assert found.fetchall() == [("Uncompressed",)]


def test_floating_point_dimension_keeps_the_sign_of_zero() -> None:
    columns = [Column(name="x", type="DOUBLE")]
    table = rollup_table(DatasetId(ACME, "t"), parse_rollup("r: x; count(*)"), columns)
    source = "(SELECT (1 - i % 2 * 2) * 0::DOUBLE AS x FROM range(9) t(i))"
    with duckdb.connect() as plain:
        found = plain.sql(f"SELECT x::TEXT FROM ({table.select(source)}) ORDER BY 1").fetchall()
        assert found == plain.sql(f"SELECT DISTINCT x::TEXT FROM {source} ORDER BY 1").fetchall()


@pytest.mark.parametrize(
    ("measure", "kind", "error"),
    [
        ("bitstring_agg(x)", "DOUBLE", SchemaUnsupported),
        ("bitstring_agg(x)", "INTERVAL", SchemaUnsupported),
        ("bitstring_agg(x, 9)", "INTEGER", ConfigError),
        ("bitstring_agg(x, 9, 1)", "INTEGER", ConfigError),
        ("bitstring_agg(x, 0, 9999999999)", "BIGINT", ConfigError),
        ("bitstring_agg(x, 0, 9)", "DECIMAL(4,1)", SchemaUnsupported),
    ],
)
def test_unsupported_declaration(measure: str, kind: str, error: type[AccelError]) -> None:
    with pytest.raises(error):
        table_of(measure, kind)


KEYS = """
SELECT DATE '2025-03-01' + (i // 4000)::INTEGER AS sold, (i % 5)::INTEGER AS clicks,
    'u' || nullif(hash(i) % 1500, 3) AS login, hash(login) AS cookie, (i % 3)::INTEGER AS session,
    json_object('user', login) AS properties
FROM range(12000) t(i)
"""


@pytest.mark.parametrize("dialect", ["duckdb", "postgres"])
@pytest.mark.parametrize(
    "count",
    [
        "count(DISTINCT login)",
        "count(DISTINCT cookie)",
        "count(DISTINCT coalesce(nullif(login, 'u1'), properties->>'user'))",
        "count(DISTINCT login || '-' || session)",
        "count(DISTINCT CASE WHEN clicks > 1 AND session <> 2 THEN lower(login) END)",
        "count(DISTINCT login) FILTER (WHERE clicks > 1)",
    ],
)
def test_a_key_is_counted_from_a_dictionary_or_from_the_dimensions_that_replace_it(
    count: str, dialect: str
) -> None:
    sql = f"SELECT {count} AS n FROM sales WHERE sold > '2025-03-01'"
    tables = {"sales": (KEYS, "day(sold)")}
    with planning_gateway(1, {}, tables=tables, counts_values=True) as gateway:
        plan = gateway.plan(sql, dialect)
        assert plan.statement is not None
        (found,) = bound_requirements(plan.statement, plan.routes)
    ((measure, bitmap),) = bitmaps_in(found.requirement.measures).items()
    assert not bitmap.values
    dimensions = ", ".join(map(str, dimensions_for(bitmap.argument)))
    for rollup in (f"r: sold; {measure}", f"r: sold, {dimensions}; count(*)"):
        with planning_gateway(1, {"sales": [rollup]}, tables=tables, counts_values=True) as gateway:
            plan = gateway.plan(sql, dialect)
            assert plan.datasets[0].rollup, plan.rollups
            assert (
                gateway.world.relation(plan).fetchall() == gateway.world.plain.sql(sql).fetchall()
            )


@pytest.mark.parametrize("join", ["JOIN", "LEFT JOIN", "FULL JOIN"])
def test_count_of_a_required_column_is_the_stored_row_count(
    join: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def column(name: str, type: str) -> Column:  # noqa: A002 - the name of the field
        return Column(name=name, type=type, nullable=name != "id")

    monkeypatch.setattr("planner_spread_world.Column", column)
    source = f"products p {join} sales s ON p.product = s.product + 3"
    sql = f"SELECT p.product, count(id), count(*) FROM {source} GROUP BY 1 ORDER BY 1"
    with planning_gateway(1, {"sales": ["rows: product; count(*)"]}) as gateway:
        plan = gateway.plan(sql)
        assert "rows" in [used.rollup for used in plan.datasets]
        assert gateway.world.relation(plan).fetchall() == gateway.world.plain.sql(sql).fetchall()
        nullable = gateway.plan(sql.replace("count(id)", "count(discount)"))
        assert not any(used.rollup for used in nullable.datasets)
        assert "count(discount) is not a measure" in str(nullable.misses)
