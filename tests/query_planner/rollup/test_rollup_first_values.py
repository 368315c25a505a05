"""The first or latest row of each group comes from a rollup, and equals that of a scan."""

from __future__ import annotations

import random
from collections.abc import Iterator

import duckdb
import pytest
from batches import divided
from planner_spread_world import ACME
from planning_gateway import PlanningGateway, planning_gateway

from accel_dask.errors import ConfigError, SchemaUnsupported
from accel_dask.model.access.roles import Grant, Mask, Role, TenantAccess
from accel_dask.model.datasets.rollup import parse_rollup, resolve_rollups, rollup_table
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.model.principal import Principal
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.query_planner.rollup.suggestions import bound_requirements

READINGS = """
SELECT i AS id, (hash(i) % 5)::INTEGER AS device, ['east', 'west', NULL][i % 3 + 1] AS site,
    CASE WHEN i <> 700 THEN TIMESTAMP '2024-01-30' + to_minutes(i * 7 % 3001 * 3) END AS ts,
    CASE WHEN i % 4 > 0 THEN (hash(i, 1) % 1000 / 8)::DOUBLE END AS temp,
    (-(i % 2)::FLOAT) AS level, (hash(i, 2) % 3)::INTEGER AS grade, 's' || hash(i, 3) % 9 AS state,
    ('{"n": ' || i || '}')::JSON AS extra
FROM range(3000) t(i)
"""
"""`id` and `ts` are unique, and one row has no time."""
DEVICES = "SELECT i::INTEGER AS device, 'd' || i AS name, i % 2 AS kind FROM range(1, 7) t(i)"
TABLES = {"readings": (READINGS, "id % 3"), "devices": (DEVICES, "0")}
DAYS = "ts >= '2024-01-31' AND ts < '2024-02-03'"
HOURS = "ts >= '2024-01-30 10:00' AND ts < '2024-02-03 04:30'"
NUMBER = "row_number() OVER (PARTITION BY device ORDER BY ts DESC)"
NUMBERED = f"(SELECT *, {NUMBER} AS n FROM readings) AS r"
LATEST = "FROM readings AS r WHERE r.device = d.device ORDER BY ts DESC LIMIT 1"

COMMON = [
    "SELECT DISTINCT ON (device) device, ts, temp FROM readings ORDER BY device, ts DESC",
    f"SELECT DISTINCT ON (device) * FROM readings WHERE {HOURS} ORDER BY device, ts",
    "SELECT DISTINCT ON (1) site, temp * 2 AS t FROM readings ORDER BY 1, grade DESC, id LIMIT 2",
    "SELECT DISTINCT ON (site) site, grade, id FROM readings ORDER BY site, grade LIMIT 9",
    (
        "SELECT DISTINCT ON (date_trunc('day', ts)) ts, level, extra->>'n' AS n FROM readings "
        "ORDER BY date_trunc('day', ts), ts DESC"
    ),
    (
        "SELECT state, count(*) AS n FROM (SELECT DISTINCT ON (device) * FROM readings "
        f"WHERE {DAYS} ORDER BY device, ts DESC) AS r GROUP BY 1 ORDER BY 1"
    ),
    (
        "SELECT DISTINCT ON (kind) kind, name, temp FROM readings JOIN devices USING (device) "
        f"WHERE {HOURS} ORDER BY kind, name, ts DESC"
    ),
    (
        "SELECT DISTINCT ON (name) name, temp FROM devices LEFT JOIN readings USING (device) "
        "ORDER BY name, ts"
    ),
    f"SELECT device, temp FROM {NUMBERED} WHERE n = 1 ORDER BY 1",
    f"SELECT * FROM {NUMBERED} WHERE n < 2 AND temp > 30 ORDER BY id",
    (
        f"SELECT name, ts FROM devices AS d LEFT JOIN {NUMBERED} ON r.device = d.device AND n = 1 "
        "ORDER BY 1"
    ),
    (
        f"WITH r AS (SELECT temp, {NUMBER} AS n FROM readings WHERE {HOURS}) "
        "SELECT max(a.temp - b.temp) AS x FROM r AS a, r AS b WHERE a.n = 1 AND b.n <= 1"
    ),
    (
        f"WITH base AS (SELECT * FROM readings WHERE {HOURS}), r AS (SELECT *, {NUMBER} AS n "
        "FROM base) SELECT device, temp FROM r WHERE n = 1 ORDER BY 1"
    ),
    f"SELECT name, (SELECT temp {LATEST}) AS temp FROM devices AS d ORDER BY 1",
    f"SELECT name, x.* FROM devices AS d, LATERAL (SELECT ts, state {LATEST}) AS x ORDER BY 1",
    (
        "SELECT date_trunc('day', ts) AS d, (array_agg(temp ORDER BY ts))[1] AS opened, "
        f"max(temp), (array_agg(temp ORDER BY ts DESC))[1] AS closed FROM readings WHERE {HOURS} "
        "GROUP BY 1 ORDER BY 1"
    ),
]
DUCKDB = [
    f"SELECT * FROM readings WHERE id % 2 = 1 QUALIFY {NUMBER} = 1 ORDER BY device",
    f"SELECT TS, (temp), {NUMBER} AS n FROM readings QUALIFY n = 1 AND grade > 0 ORDER BY ts",
    (
        "SELECT arg_max(temp, ts), min_by(temp, id), arg_max_null(temp, id), argmin(level, ts) "
        "FROM readings GROUP BY device ORDER BY device"
    ),
    (
        "SELECT first(ts ORDER BY grade, id), last(temp ORDER BY ts), list(id ORDER BY ts)[-1], "
        "any_value(temp ORDER BY id DESC) FROM readings GROUP BY ROLLUP (site) ORDER BY ALL"
    ),
    (
        "SELECT arg_max(state, ts) FILTER (WHERE site = 'east') AS s, arg_min(name, id) AS n "
        f"FROM readings JOIN devices USING (device) WHERE {HOURS} GROUP BY kind ORDER BY kind"
    ),
]


@pytest.fixture(scope="module")
def scanning() -> Iterator[PlanningGateway]:
    with planning_gateway(1, {}, tables=TABLES, replicated={"devices"}) as gateway:
        yield gateway


def _required_rollup(scan: QueryPlan) -> tuple[list[str], list[str]]:
    """Return the dimensions and measures that a plan needs in a rollup of `readings`."""
    known = {route.dataset_id: route for route in scan.routes}
    routes = [known[one.route.dataset_id] for one in scan.statement.scans.values()]
    for dataset, required, _ in bound_requirements(scan.statement, routes, scan.filtered):
        if dataset.name == "readings":
            return sorted(map(str, required.dimensions)), sorted(required.measures)
    return [], []


def _with_rollup(
    scanning: PlanningGateway, rollup: str, sql: str, dialect: str, hosts: int
) -> bool:
    """Compare the result with that of a scan, and return whether it came from the rollup."""
    expected = scanning.world.run(scanning.plan(sql, dialect))
    tables = {"devices": TABLES["devices"], **TABLES}
    with planning_gateway(
        hosts, {"readings": [rollup]}, tables=tables, replicated={"devices"}
    ) as gateway:
        plan = gateway.plan(sql, dialect)
        assert gateway.world.run(plan) == expected, sql
        return any(one.rollup for one in plan.datasets)


@pytest.mark.parametrize("hosts", [1, 2])
@pytest.mark.parametrize(
    ("dialect", "sql"),
    [*(("duckdb", one) for one in COMMON + DUCKDB), *(("postgres", one) for one in COMMON)],
)
def test_required_rollup_gives_the_result_of_a_scan(
    scanning: PlanningGateway, dialect: str, sql: str, hosts: int
) -> None:
    scan = scanning.plan(sql, dialect)
    if dialect == "duckdb" and "LIMIT 9" not in sql:  # That statement needs the tie-breakers.
        assert scanning.world.run(scan) == scanning.world.expected(sql)
    dimensions, measures = _required_rollup(scan)
    assert not {"id", "ts", "temp", "state"}.intersection(dimensions)
    rollup = f"r: {', '.join(dimensions)}; {', '.join(measures)}"
    assert _with_rollup(scanning, rollup, sql, dialect, hosts)


@pytest.mark.parametrize("dialect", ["duckdb", "postgres"])
def test_unread_columns_of_a_subquery_are_not_stored(
    scanning: PlanningGateway, dialect: str
) -> None:
    scan = scanning.plan(f"SELECT sum(temp) FROM {NUMBERED} WHERE n = 1", dialect)
    dimensions, measures = _required_rollup(scan)
    assert dimensions == ["device"]
    assert [one.split()[0] for one in measures] == ["count(*)", "first(temp", "first(ts"]


STORED = "r: device, site; first(id + temp + grade + device ORDER BY ts DESC), arg_max(temp, id)"
ORDERED = "FROM readings ORDER BY device, ts DESC"
FILTERED = ORDERED.replace("ORDER", "WHERE localtime < 9 ORDER")
ROW = "unnamed_subquery"


@pytest.mark.parametrize(
    ("sql", "is_read"),
    [
        (f"SELECT DISTINCT ON (device) id, site {ORDERED}", True),
        (f"SELECT DISTINCT ON (device) id {ORDERED} NULLS FIRST", False),
        (f"SELECT DISTINCT ON (device) id {ORDERED}, grade", False),
        (f"SELECT DISTINCT ON (device) state {ORDERED}", False),
        (f"SELECT DISTINCT ON (grade) id {ORDERED}", False),
        (f"SELECT DISTINCT ON (device) -id AS ts {ORDERED}", False),
        (f"SELECT DISTINCT ON (device) grade AS device {ORDERED}", False),
        (f"SELECT DISTINCT ON (device) id, count(*) OVER () AS n {ORDERED}", False),
        (
            "SELECT DISTINCT ON (device) id FROM readings WHERE grade = 1 ORDER BY device, ts DESC",
            False,
        ),
        ("SELECT DISTINCT ON (g + 1) grade AS g, id FROM readings ORDER BY ts DESC", False),
        (
            "SELECT DISTINCT ON (site) id AS k FROM readings WHERE k < 9 ORDER BY site, ts DESC",
            False,
        ),
        (f"SELECT DISTINCT ON (device) id AS localtime {FILTERED}", False),
        (f"SELECT {ROW} AS {ROW} FROM (SELECT DISTINCT ON (device) * {ORDERED})", False),
        (f"SELECT DISTINCT ON (device) struct_pack(temp) AS s {ORDERED}", False),
        ("SELECT first(struct_pack(temp) ORDER BY ts DESC) AS s FROM readings", False),
        (
            (
                "SELECT DISTINCT ON (device) d.device, r.device, id FROM devices AS d "
                "LEFT JOIN readings AS r USING (device) ORDER BY device, ts DESC"
            ),
            False,
        ),
        (f"SELECT id FROM {NUMBERED} WHERE n = 1 ORDER BY 1", True),
        (f"SELECT id FROM {NUMBERED} WHERE n = 2 ORDER BY 1", False),
        (f"SELECT id FROM {NUMBERED} WHERE n <= 2 ORDER BY 1", False),
        (f"SELECT id FROM {NUMBERED} WHERE n = 1 OR id = 5 ORDER BY 1", False),
        (f"SELECT id FROM {NUMBERED} WHERE grade = 1 ORDER BY 1", False),
        (f"SELECT r FROM {NUMBERED} WHERE n = 1 ORDER BY id", False),
        (f"FROM {NUMBERED} WHERE n = 1 ORDER BY id", False),
        (f"SELECT (SELECT row(*COLUMNS(r.*))) AS x FROM {NUMBERED} WHERE n = 1 ORDER BY id", False),
        (f"SELECT x.* FROM {NUMBERED}, (SELECT r.*) AS x WHERE r.n = 1 ORDER BY r.id", False),
        (f"SELECT id FROM {NUMBERED} LEFT JOIN devices ON n = 1 ORDER BY 1", False),
        (f"SELECT id FROM devices RIGHT JOIN {NUMBERED} ON n = 1 ORDER BY 1", False),
        (f"SELECT id FROM {NUMBERED.replace('row_number', 'rank')} WHERE n = 1 ORDER BY 1", False),
        (f"SELECT n FROM (SELECT grade AS n, {NUMBER} AS n FROM readings) WHERE n = 1", False),
        (
            f"FROM (SELECT id, {NUMBER} AS n FROM readings ORDER BY id LIMIT 2999) WHERE n = 1",
            False,
        ),
        (
            f"SELECT n FROM (SELECT grade, {NUMBER} AS n FROM readings) AS r(n, m) WHERE n = 1",
            False,
        ),
        (f"SELECT id, {NUMBER} AS grade FROM readings QUALIFY grade = 1 ORDER BY 1", False),
        (
            f"WITH r AS (SELECT {NUMBER} AS n FROM readings) SELECT 1 FROM r a, r WHERE a.n = 1",
            False,
        ),
        ("SELECT max_by(temp, id), first(grade ORDER BY ts DESC) FROM readings", True),
        ("SELECT last(grade ORDER BY ts NULLS FIRST) FROM readings", True),
        ("SELECT last(grade ORDER BY ts) FROM readings", False),
        ("SELECT arg_max(temp, ts) FROM readings", False),
        ("SELECT arg_max(temp, id, 2) FROM readings", False),
        ("SELECT arg_max(temp, id) FILTER (WHERE grade = 1) FROM readings", False),
        ("SELECT list(grade ORDER BY ts DESC)[2] FROM readings", False),
    ],
)
def test_rollup_serves_only_its_own_first_rows(
    scanning: PlanningGateway, sql: str, is_read: bool
) -> None:
    assert _with_rollup(scanning, STORED, sql, "duckdb", 1) == is_read


def test_compiled_statement_checks_the_row_number_of_each_run() -> None:
    with planning_gateway(1, {"readings": [STORED]}, tables=TABLES) as gateway:
        for number in (1, 2, 1, 3):
            sql = f"SELECT id FROM {NUMBERED} WHERE n = {number} ORDER BY 1"
            plan = gateway.plan(sql)
            assert bool(plan.datasets[0].rollup) == (number == 1)
            assert gateway.world.run(plan) == gateway.world.expected(sql)


@pytest.mark.parametrize("dialect", ["duckdb", "postgres"])
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT DISTINCT ON (device) * FROM readings ORDER BY device, ts DESC NULLS LAST",
        f"SELECT device, ts, temp FROM {NUMBERED.replace('DESC', 'DESC NULLS LAST')} WHERE n = 1",
    ],
)
def test_restricted_user_gets_the_first_visible_row(sql: str, dialect: str) -> None:
    mask = Mask(column="temp", expression="round(temp)")
    columns = ("device", "ts", "temp")
    grant = Grant(table="readings", columns=columns, where="site = 'west'", masks=(mask,))
    access = TenantAccess(roles={"clerk": Role(tenant=ACME, name="clerk", grants=(grant,))})
    user = Principal(user="meg", tenant=ACME, roles=("clerk",))
    expected = """SELECT DISTINCT ON (1) device, ts, round(temp) FROM readings
        WHERE site = 'west' ORDER BY 1, 2 DESC"""
    with planning_gateway(1, {"readings": [STORED]}, access, tables=TABLES) as gateway:
        plan = gateway.plan(sql, dialect, user)
        assert plan.datasets[0].rollup, list(plan.rollups)
        assert sorted(gateway.world.run(plan).rows) == gateway.world.expected(expected).rows


def test_column_with_the_name_of_a_function_is_not_taken_for_the_call() -> None:
    tables = {"t": ("SELECT i % 2 AS k, i % 3 AS current_date FROM range(99) r(i)", "0")}
    with planning_gateway(1, {"t": ["r: k; count(*)"]}, tables=tables) as gateway:
        sql = "SELECT DISTINCT k, current_date FROM t ORDER BY ALL"
        assert gateway.world.run(gateway.plan(sql)) == gateway.world.expected(sql)


@pytest.mark.parametrize("name", ["user", '"user"', '"current_date"'])
def test_column_with_the_name_of_a_function_can_be_a_dimension(name: str) -> None:
    tables = {"t": (f"SELECT i % 2 AS {name} FROM range(99) r(i)", "0")}
    with planning_gateway(1, {"t": [f"r: {name}; count(*)"]}, tables=tables) as gateway:
        sql = f"SELECT {name}, count(*) AS n FROM t GROUP BY 1 ORDER BY 1"
        plan = gateway.plan(sql)
        assert plan.datasets[0].rollup
        assert gateway.world.run(plan) == gateway.world.expected(sql)


def test_tied_columns_come_from_one_row() -> None:
    rollup = parse_rollup("r: k; first(id + whole + length(label) + fraction ORDER BY tied)")
    rows = """SELECT i AS id, i % 5000 AS k, i % 2 AS tied, i::HUGEINT AS whole,
        i::VARCHAR AS label, i::FLOAT AS fraction FROM range(500_000) t(i)"""
    with duckdb.connect(config={"threads": "4"}) as connection:
        source = connection.execute(f"CREATE TABLE t AS {rows}").sql("FROM t")
        columns = [
            Column(name=n, type=str(kind))
            for n, kind in zip(source.columns, source.types, strict=True)
        ]
        select = rollup_table(DATASET, rollup, columns).select("t")
        for _, _, *values, _ in connection.sql(select).fetchall():
            assert len({*map(int, values)}) == 1


DATASET = DatasetId(ACME, "readings")
COLUMNS = [
    Column(name=name, type=kind)
    for name, kind in {"x": "DOUBLE", "ts": "DATE", "tags": "VARCHAR[]", "ok": "BOOLEAN"}.items()
]


@pytest.mark.parametrize(
    ("declared", "order"),
    [
        ("first(x ORDER BY ts ASC NULLS LAST)", "ts"),
        ("last(x * 2 ORDER BY ts)", "ts DESC NULLS FIRST"),
        ("max_by(x, ts)", "x IS NULL, ts DESC"),
        ("arg_min_null(x, ts)", "ts"),
    ],
)
def test_declaration_has_a_canonical_spelling(declared: str, order: str) -> None:
    resolved = resolve_rollups(DATASET, [parse_rollup(f"r: ; {declared}")], COLUMNS)
    stored = (f"first({name} ORDER BY {order})" for name in ("x", "ts"))
    assert resolved[0].measures == ("count(*)", *stored)
    assert resolve_rollups(DATASET, resolved, COLUMNS) == resolved


@pytest.mark.parametrize(
    ("declared", "error"),
    [
        ("first(x)", ConfigError),
        ("arg_max(x ORDER BY ts)", ConfigError),
        ("arg_max(x, ts, 2)", ConfigError),
        ("arg_max(x, ts) FILTER (WHERE ok)", ConfigError),
        ("first(x ORDER BY random())", ConfigError),
        ("first(x ORDER BY ts NULLS)", ConfigError),
        ("sum(x ORDER BY ts)", ConfigError),
        ("sum(x, x)", ConfigError),
        ("first(x ORDER BY 1)", SchemaUnsupported),
        ("first(tags ORDER BY ts)", SchemaUnsupported),
        ("first(x ORDER BY tags)", SchemaUnsupported),
        ("arg_max(x, ok)", SchemaUnsupported),
    ],
)
def test_invalid_declaration_is_rejected(declared: str, error: type[Exception]) -> None:
    with pytest.raises(error):
        resolve_rollups(DATASET, [parse_rollup(f"r: ; {declared}")], COLUMNS)


def _random_statement(rng: random.Random) -> str:
    """Return a statement whose order ends with a unique key, so that it has one right result."""
    keys = rng.sample(["device", "site", "ts::DATE", "grade % 2", "kind"], rng.randint(1, 2))
    by = [*rng.sample(["grade", "temp", "state", "name", "-level"], rng.randint(0, 2))]
    by.append(rng.choice(["ts", "id"]))
    order = ", ".join(
        key + rng.choice(["", " DESC"]) + rng.choice(["", " NULLS FIRST", " NULLS LAST"])
        for key in by
    )
    # Depending on its plan, DuckDB returns a FLOAT -0.0 as 0.0, even without a rollup.
    values = rng.sample(["ts", "temp", "temp + id", "state", "site", "name", "level + 0", "id"], 3)
    join = rng.choice(["readings JOIN devices", "readings LEFT JOIN devices"])
    source = f"FROM {join} USING (device) WHERE {rng.choice([DAYS, HOURS, 'grade > 0', 'true'])}"
    items, partition = ", ".join(values), ", ".join(keys)
    number = f"row_number() OVER (PARTITION BY {partition} ORDER BY {order})"
    calls = [
        rng.choice(
            [f"first({x} ORDER BY {order})", f"last({x} ORDER BY {order})", f"arg_max({x}, id)"]
        )
        for x in values
    ]
    query = rng.choice(
        [
            f"SELECT DISTINCT ON ({partition}) {items} {source} ORDER BY {partition}, {order}",
            f"SELECT {items} {source} QUALIFY {number} = 1",
            f"FROM (SELECT {items}, {number} AS n {source}) WHERE n = 1",
            f"SELECT {', '.join(calls)}, count(*) {source} GROUP BY {partition}",
        ]
    )
    return f"FROM ({query}) ORDER BY ALL"


@pytest.mark.property
@pytest.mark.parametrize("seed", divided(range(400), quick=20, slow=20))
def test_random_statement_equals_duckdb(scanning: PlanningGateway, seed: int) -> None:
    rng = random.Random(seed)
    sql = _random_statement(rng)
    scan = scanning.plan(sql)
    assert scanning.world.run(scan) == scanning.world.expected(sql)
    dimensions, measures = _required_rollup(scan)
    rollup = f"r: {', '.join(dimensions)}; {', '.join(measures)}"
    assert _with_rollup(scanning, rollup, sql, "duckdb", rng.randint(1, 3)), sql
