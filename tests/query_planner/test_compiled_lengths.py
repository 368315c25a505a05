"""One compilation serves long statements, and IN lists of any length."""

from __future__ import annotations

from collections.abc import Iterator

import pyarrow as pa
import pytest
from planner_spread_world import ACME
from planning_gateway import ADMIN, PlanningGateway, planning_gateway

from accel_dask.errors import TextLimit, UnsupportedQuery
from accel_dask.model.access.roles import Grant, Role, TenantAccess
from accel_dask.model.principal import Principal
from accel_dask.query_planner import pipeline
from accel_dask.sql.frontends.duckdb.checks import MAX_IN_LIST
from accel_dask.sql.tree import MAX_TEXT_BYTES

ROWS = """SELECT i AS id, DATE '2024-04-01' + (i // 100)::INTEGER AS sold, sold::TIMESTAMP AS paid,
    (i // 400 - 2)::INTEGER AS store, chr(97 + (i // 400)::INTEGER) || 'x' AS region,
    ('00000000-0000-0000-0000-00000000000' || i % 5)::UUID AS seller, i % 11 AS quantity
FROM range(2000) t(i)"""
TABLES = {"sales": (ROWS, "store")}
ROLLUPS = {"sales": ["daily: sold, paid, store, region, seller; count(*), sum(quantity)"]}
ROLE = Role(tenant=ACME, name="viewer", grants=(Grant(table="sales", where="store < 2"),))
VIEWER = Principal(user="ann", tenant=ACME, roles=(ROLE.name,))
TOTAL = "SELECT count(*) AS n, sum(quantity) AS q FROM sales WHERE "


@pytest.fixture(scope="module")
def gateway() -> Iterator[PlanningGateway]:
    access = TenantAccess.of([ROLE], [])
    with planning_gateway(1, ROLLUPS, access, tables=TABLES, replicated=set()) as found:
        yield found


@pytest.fixture
def compilations(monkeypatch: pytest.MonkeyPatch) -> list[None]:
    calls, compile_query = list[None](), pipeline.compile_query
    monkeypatch.setattr(
        pipeline, "compile_query", lambda *given: calls.append(None) or compile_query(*given)
    )
    return calls


@pytest.mark.parametrize("dialect", ["duckdb", "postgres", "mysql"])
@pytest.mark.parametrize("is_wide", [True, False], ids=["measures", "list"])
def test_long_statement_is_compiled_once(
    gateway: PlanningGateway, compilations: list[None], dialect: str, is_wide: bool
) -> None:
    measures = (f"sum(CASE WHEN store = {n} THEN quantity END) AS m{n}" for n in range(200))
    start = (
        f"SELECT {', '.join(measures)} FROM sales WHERE"
        if is_wide
        else f"{TOTAL} id IN ({', '.join(map(str, range(3000)))}) AND"
    )
    for day in range(10, 14):
        compilations.clear()
        plan = gateway.plan(sql := f"{start} sold >= '2024-04-{day}'", dialect)
        assert gateway.world.relation(plan).fetchall() == gateway.world.plain.sql(sql).fetchall()
    assert not compilations


DAYS = [f"2024-04-{day:02}" for day in (2, 18, 3, 10, 19)]
SELLERS = [f"00000000-0000-0000-0000-00000000000{n}" for n in (1, 3, 7, 0, 8)]
REGIONS = ["bx", "ex", "it''s, (x)", "cx", "zx"]
LISTS = [
    ("mysql", "region IN", "'{}'", REGIONS),
    ("postgres", "seller IN", "'{}'", SELLERS),
    ("postgres", "paid IN", "'{}'", DAYS),
    *[(name, "sold IN", "DATE '{}'", DAYS) for name in ("duckdb", "postgres", "mysql")],
    *[(name, "store IN", "{}", [-2, 1, -7, 0, 9]) for name in ("duckdb", "postgres", "mysql")],
    ("duckdb", "store IN\n    ", "{}", [1, 2, 7, 0, 9]),
    ("duckdb", "seller IN", "'{}'::uuid", SELLERS),
    ("duckdb", "region IN", "cast('{}'  AS varchar)", REGIONS),
    ("duckdb", "paid NOT IN", "timestamp\n'{}'", DAYS),
]


@pytest.mark.parametrize(("dialect", "test", "item", "values"), LISTS)
@pytest.mark.parametrize("user", [ADMIN, VIEWER], ids=["admin", "viewer"])
def test_list_of_any_length_is_compiled_once(
    gateway: PlanningGateway,
    compilations: list[None],
    *,
    user: Principal,
    dialect: str,
    test: str,
    item: str,
    values: list[object],
) -> None:
    for length in range(2, 6):
        compilations.clear()
        condition = f"{test} ({', '.join(map(item.format, values[:length]))})"
        plan = gateway.plan(TOTAL + condition, dialect, user)
        visible = f"{condition} AND {'store < 2' if user is VIEWER else 'true'}"
        expected = gateway.world.plain.sql(TOTAL + visible).fetchall()
        assert gateway.world.relation(plan).fetchall() == expected
        if "seller" not in test:  # A UUID has no bounds, and its cast needs a guard.
            stores = gateway.world.plain.sql(f"SELECT DISTINCT store FROM sales WHERE {visible}")
            assert plan.datasets[0].shards == len(stores)
        assert plan.datasets[0].rollup or ("seller" in test and user is VIEWER)
    assert not compilations


@pytest.mark.parametrize(
    "template",
    [
        "SELECT sum(quantity) FILTER (WHERE sold IN ({0})) AS q FROM sales",
        "SELECT sum(CASE WHEN sold NOT IN ({0}) THEN quantity END) AS q FROM sales",
        "SELECT sold IN ({0}) AS k, count(*) AS n FROM sales GROUP BY sold IN ({1}) ORDER BY 1",
    ],
)
def test_list_of_dates_outside_where_is_compiled_once(
    gateway: PlanningGateway, compilations: list[None], template: str
) -> None:
    for length in range(1, 6):
        compilations.clear()
        spellings = (", ".join(map(x.format, DAYS[:length])) for x in ("DATE '{}'", "'{}'::DATE"))
        plan = gateway.plan(sql := template.format(*spellings))
        assert gateway.world.relation(plan).fetchall() == gateway.world.plain.sql(sql).fetchall()
        assert plan.datasets[0].rollup
    assert not compilations


@pytest.mark.parametrize(
    ("safe", "fallible"),
    [
        ("sold IN (DATE '2024-04-01')", "sold IN (DATE '2024-04-01', DATE '2024-02-31')"),
        ("store IN (-1)", f"store IN (-1, -{10**40})"),
    ],
)
def test_later_item_that_can_fail_needs_a_guard(
    gateway: PlanningGateway, safe: str, fallible: str
) -> None:
    assert "CASE" not in gateway.plan(TOTAL + safe, user=VIEWER).sql
    assert "CASE" in gateway.plan(TOTAL + fallible, user=VIEWER).sql


def test_list_keeps_the_type_of_its_items(gateway: PlanningGateway) -> None:
    """A list of dates converts a column of strings, which is not cheap."""
    assert gateway.plan(TOTAL + "region IN ('2024-04-01')").verdict.is_small
    assert not gateway.plan(TOTAL + "region IN (DATE '2024-04-01')").verdict.is_small


def test_cached_list_does_not_bypass_the_gate(gateway: PlanningGateway) -> None:
    gateway.plan(f"{TOTAL} seller IN ('{SELLERS[0]}'::UUID)")
    with pytest.raises(UnsupportedQuery):
        gateway.plan(f"{TOTAL} seller IN (UUID '{SELLERS[0]}')")


def test_long_statement_is_pruned_by_the_clock_and_by_parameters(gateway: PlanningGateway) -> None:
    start = f"{TOTAL} id NOT IN ({', '.join(map(str, range(3000)))}) AND"
    assert gateway.plan(f"{start} paid > now() - INTERVAL 1 DAY").datasets[0].shards == 1
    row, sink = pa.record_batch([pa.array([1])], ["0"]), pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, row.schema) as writer:
        writer.write_batch(row)
    bound = sink.getvalue().to_pybytes()
    plan = gateway.plan(f"{start} store = ?", parameters=bound, parameter_count=1)
    assert plan.datasets[0].shards == 1


def test_clock_does_not_make_a_statement_too_long(gateway: PlanningGateway) -> None:
    start = f"{TOTAL} paid < now() AND region <> "
    for length in (1, MAX_TEXT_BYTES - len(start) - 2):
        gateway.plan(f"{start}'{'x' * length}'")


@pytest.mark.parametrize(
    ("valid", "excessive"),
    [
        ("id IN (1)", f"id IN ({','.join('1' * (MAX_IN_LIST + 1))})"),
        ("region = 'a'", f"region = '{'é' * (MAX_TEXT_BYTES // 2)}'"),
    ],
    ids=["values", "bytes"],
)
def test_cached_statement_does_not_bypass_the_limits(
    gateway: PlanningGateway, valid: str, excessive: str
) -> None:
    gateway.plan(TOTAL + valid)
    with pytest.raises(TextLimit):
        gateway.plan(TOTAL + excessive)
