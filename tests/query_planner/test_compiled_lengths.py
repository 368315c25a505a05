"""One compilation serves long statements, and IN lists of any length."""

from __future__ import annotations

from collections.abc import Iterator

import pyarrow as pa
import pytest
from planner_spread_world import ACME
from planning_gateway import PlanningGateway, planning_gateway

from accel_dask.errors import TextLimit
from accel_dask.model.access.roles import Grant, Role, TenantAccess
from accel_dask.model.principal import Principal
from accel_dask.query_planner import pipeline
from accel_dask.sql.frontends.duckdb.checks import MAX_IN_LIST
from accel_dask.sql.frontends.duckdb.lexemes import MAX_TEXT_BYTES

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
