"""Tests that a statement is parsed at most once on its way from the client's text to a plan."""

from __future__ import annotations

import datetime as dt
import gc
import io
import itertools
import weakref
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any, Final

import pyarrow as pa
import pytest
from access_site import PROTOCOLS, access_site
from planner_spread_world import ACME
from planning_gateway import ADMIN, PlanningGateway, planning_gateway, request_of
from sqlglot import exp
from waiting import wait_until

from accel_dask.errors import AccelError, QueryError
from accel_dask.model.access.roles import Grant, Mask, Role, SqlView, TenantAccess
from accel_dask.model.principal import Principal
from accel_dask.model.tenant import Quota
from accel_dask.sql.frontends.duckdb.grammar import Parser
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.frontends.mysql import translator as mysql
from accel_dask.sql.frontends.postgres import translator as postgres
from accel_dask.sql.tree import ParsedQuery
from flightsql_gateway.observability.observations import Observations

ROLLUPS: Final = {"sales": ["daily: sold, region, store, product; count(*), sum(price)"]}
GRANTS: Final = {
    "policy": Grant(table="sales", where="region = claim('region')"),
    "mask": Grant(table="sales", masks=(Mask(column="store", expression="store % 2"),)),
    "view": Grant(table="eastern", where="store > 0"),
}
ACCESS: Final = TenantAccess.of(
    [Role(tenant=ACME, name=name, grants=(grant,)) for name, grant in GRANTS.items()],
    [SqlView(tenant=ACME, name="eastern", sql="SELECT * FROM sales WHERE region = 'east'")],
)
USERS: Final = {
    "none": ADMIN,
    **{
        role: Principal(user="ann", tenant=ACME, roles=(role,), claims=(("region", ("east",)),))
        for role in GRANTS
    },
}
TILE: Final = "SELECT store, sum(price) AS {alias} FROM {table} WHERE {conditions} GROUP BY store"
CONDITIONS: Final = {
    "period": "sold >= DATE '2024-01-{day}'",
    "filters": "sold >= DATE '2024-01-{day}' AND store IN (1, {day}) AND product <> {day}",
    "clock": "sold >= current_date - INTERVAL '30' DAY AND store IN (1, {day})",
    "barrier": "sold >= DATE '2024-01-{day}' AND product * product > {day}",
}
IN_ZONE: Final = {
    "zone": "(sold::TIMESTAMP AT TIME ZONE 'Asia/Tokyo') >= now() - INTERVAL '{day} days'"
}


@pytest.fixture(scope="module", params=[1, 2], ids=["one host", "two hosts"])
def gateway(request: pytest.FixtureRequest) -> Iterator[PlanningGateway]:
    with planning_gateway(request.param, ROLLUPS, ACCESS) as found:
        yield found


@pytest.fixture
def parsed(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Record the input of the three parsers."""
    inputs: list[str] = []

    def record(owner: object, name: str, position: int) -> None:
        original = getattr(owner, name)

        def recording(*arguments: Any) -> object:
            inputs.append(arguments[position])
            return original(*arguments)

        monkeypatch.setattr(owner, name, recording)

    record(Parser, "parse", -1)
    record(mysql, "parse", 0)
    record(postgres, "parse", 0)
    record(postgres, "Tokens", 0)  # for a predicate
    return inputs


@pytest.mark.parametrize("dialect", ["duckdb", "postgres", "mysql"])
@pytest.mark.parametrize("role", USERS)
def test_statement_is_parsed_at_most_once(
    gateway: PlanningGateway, parsed: list[str], dialect: str, role: str
) -> None:
    table = "eastern" if role == "view" else "sales"
    for name, conditions in (CONDITIONS | ({} if dialect == "mysql" else IN_ZONE)).items():

        def plan(number: int, day: int, conditions: str = conditions, name: str = name) -> str:
            alias = f"{role}_{dialect}_{name}_{number}"
            sql = TILE.format(alias=alias, table=table, conditions=conditions.format(day=day))
            parsed.clear()
            gateway.plan(sql, dialect, USERS[role])
            return alias

        # The first statement of its kind also compiles the syntax that the rewrites add.
        alias = plan(1, 11)
        assert sum(alias in text for text in parsed) == 1, parsed
        alias = plan(2, 12)
        assert [alias in text for text in parsed] == [True], parsed
        plan(2, 13)
        assert not parsed


@pytest.mark.parametrize("dialect", ["duckdb", "postgres", "mysql"])
@pytest.mark.parametrize(
    "tile",
    [
        TILE.replace("{table}", "(SELECT * FROM sales) AS v"),
        "WITH v AS (SELECT * FROM sales) " + TILE.replace("{table}", "v"),
        f"SELECT * FROM (WITH v AS (SELECT * FROM sales) {TILE.replace('{table}', 'v')}) AS g",
        f"WITH g AS ({TILE.replace('{table}', 'sales')}) SELECT * FROM g",
    ],
)
def test_parts_of_a_nested_statement_are_not_parsed(
    parsed: list[str], dialect: str, tile: str
) -> None:
    with planning_gateway(1, ROLLUPS) as gateway:
        for alias, condition in (("first_tile", "store = 1"), ("second_tile", "product = 1")):
            parsed.clear()
            conditions = f"sold >= current_date - INTERVAL '30' DAY AND {condition}"
            assert gateway.plan(tile.format(alias=alias, conditions=conditions), dialect).filtered
    assert [text for text in parsed if "sales" in text and "second_tile" not in text] == []
    assert sum("second_tile" in text for text in parsed) == 1


@pytest.mark.parametrize(
    "period",
    [
        "sold >= DATE '2024-03-21'",
        "sold >= current_date - 30",
        "sold + 30 >= DATE '2024-04-20'",
        "('2024-03-21' IS NULL OR sold >= '2024-03-21')",
    ],
)
@pytest.mark.parametrize("role", ["none", "policy"])
def test_new_combination_of_known_filters_is_not_parsed(
    parsed: list[str], period: str, role: str
) -> None:
    filters = ["store IN (1, 3)", "(product < 2 OR product > 4)", "region <> 'it''s'"]
    visible = "sold >= '2024-03-21'" + " AND region = 'east'" * (role == "policy")
    with planning_gateway(1, ROLLUPS, ACCESS) as gateway:
        for number, chosen in enumerate([filters, *itertools.permutations(filters, 2)]):
            sql = TILE.format(
                alias="a", table="sales", conditions="\n  AND ".join([*chosen, period])
            )
            parsed.clear()
            plan = gateway.plan(sql, user=USERS[role])
            assert not (number and parsed)
            assert [(used.shards, used.rollup) for used in plan.datasets] == [(2, "daily")]
            expected = gateway.world.plain.sql(sql.replace(period, visible))
            assert sorted(gateway.world.relation(plan).fetchall()) == sorted(expected.fetchall())


@pytest.mark.parametrize("role", USERS)
def test_unbound_parameters_add_no_parse(
    gateway: PlanningGateway, parsed: list[str], role: str
) -> None:
    table = "eastern" if role == "view" else "sales"
    for number in range(2):
        conditions = f"sold >= ? AND store IN (1, 2) AND product <> ? + {number}"
        sql = TILE.format(alias=f"unbound_{role}_{number}", table=table, conditions=conditions)
        parsed.clear()
        assert gateway.plan(sql, user=USERS[role]).parameters == ("DATE", "BIGINT")
    assert len(parsed) == 1, parsed


@pytest.mark.parametrize("role", USERS)
def test_bound_values_and_a_time_zone_add_no_parse(
    gateway: PlanningGateway, parsed: list[str], role: str
) -> None:
    def plan(alias: str, day: int) -> None:
        conditions = f"sold >= ? AND store IN (?, {day}) AND sold < current_date - {day}"
        table = "eastern" if role == "view" else "sales"
        row, sink = pa.record_batch({"a": [dt.date(2024, 2, day)], "b": [day]}), io.BytesIO()
        with pa.ipc.new_stream(sink, row.schema) as writer:
            writer.write(row)
        parsed.clear()
        gateway.plan(
            TILE.format(alias=alias, table=table, conditions=conditions),
            user=USERS[role],
            parameters=sink.getvalue(),
            parameter_count=2,
            time_zone="Asia/Tokyo",
        )

    plan(f"first_bound_{role}", 11)
    plan(f"bound_{role}", 12)
    assert len(parsed) == 1, parsed
    plan(f"bound_{role}", 13)
    assert not parsed


@pytest.mark.parametrize("role", USERS)
@pytest.mark.parametrize(
    "statement",
    [
        "SELECT sum(price) AS {alias} FROM {table}",
        "SELECT\n  store AS {alias} -- a comment\nFROM {table}\nWHERE id = 1  AND store<-1;",
        "SELECT current_user, max(price) AS {alias} FROM {table} s WHERE s.id < 5",
        "WITH t AS (FROM {table}) SELECT count(DISTINCT note) AS {alias} FROM t WHERE id < $1",
        "SELECT id AS {alias} FROM {table} UNION ALL SELECT 1 FROM {table} ORDER BY 1 LIMIT 5",
    ],
    ids=range(5),
)
def test_rewrites_parse_no_name_again(
    gateway: PlanningGateway, parsed: list[str], statement: str, role: str
) -> None:
    alias, table = f"once_{role}", "eastern" if role == "view" else "sales"
    gateway.plan(statement.format(alias=alias, table=table), user=USERS[role])
    assert sum(alias in text for text in parsed) == 1, parsed


@pytest.mark.parametrize("dialect", ["duckdb", "postgres", "mysql"])
@pytest.mark.parametrize("role", ["none", "policy"])
def test_evicted_statement_leaves_no_garbage_for_full_collection(
    gateway: PlanningGateway, dialect: str, role: str
) -> None:
    def plan(alias: str) -> None:
        conditions = CONDITIONS["filters"].format(day=11)
        sql = TILE.format(alias=alias, table="sales", conditions=conditions)
        gateway.plan(sql, dialect, USERS[role])

    def evict() -> None:
        gateway.app.pipeline.planner.caches[ACME].entries._entries.clear()

    plan(f"first_{role}_{dialect}")
    evict()
    plan(f"evicted_{role}_{dialect}")
    gc.collect()
    gc.disable()
    try:
        before = sum(type(one) is exp.Select for one in gc.get_objects())
        evict()
        after = sum(type(one) is exp.Select for one in gc.get_objects())
        gc.collect()
        assert before > after == sum(type(one) is exp.Select for one in gc.get_objects())
    finally:
        gc.enable()


@pytest.mark.parametrize("sql", ["SELECT FROM FROM", "SELECT 1 FROM nowhere"])
@pytest.mark.parametrize("dialect", ["duckdb", "postgres", "mysql"])
@pytest.mark.parametrize("role", ["none", "policy"])
def test_pending_receipt_does_not_keep_an_error_and_its_frames(
    gateway: PlanningGateway, sql: str, dialect: str, role: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They form cycles, so only a full collection would free them after the delivery."""
    pending: list[object] = []
    monkeypatch.setattr(Observations, "add", lambda *arguments: pending.append(arguments))
    with pytest.raises(AccelError) as caught:
        gateway.app.pipeline.run(request_of(sql, dialect, USERS[role]), lambda: False)
    error = weakref.ref(caught.value)
    del caught
    gc.collect()
    assert pending
    assert error() is None


@pytest.mark.parametrize(
    ("dialect", "name"), [("postgres", "pg_backend_pid"), ("mysql", "connection_id")]
)
def test_only_a_call_ties_a_statement_to_its_session(
    gateway: PlanningGateway, dialect: str, name: str
) -> None:
    """Such a statement gets no stored response. The repetitions use the cached translation."""
    for sql in [
        f"SELECT {name}() FROM sales",
        f"SELECT id FROM sales WHERE id = {name}() + 1",
        f"SELECT id AS {name} FROM sales WHERE note = '{name}'",
    ] * 4:
        query, _ = gateway.app.pipeline.translate(request_of(sql, dialect), lambda: False)
        assert query.reads_clock == ("()" in sql), sql


def test_statements_share_no_node() -> None:
    """Freeing one statement would otherwise remove a parent link from the tree of another."""
    accepted = 0
    for name, count in itertools.product(Parser.FUNCTIONS, range(4)):
        sql = f"SELECT {name}({', '.join('abc'[:count])}) FROM t"
        with suppress(QueryError):
            first, second = (Statement(sql).parsed(ACME, Quota()) for _ in range(2))
            assert set(map(id, first.nodes)).isdisjoint(map(id, second.nodes)), sql
            accepted += 1
    assert accepted > 300


@pytest.mark.without("verification", because="it parses a sample of statements in the background")
def test_protocols_parse_once_and_keep_only_compilations(tmp_path: Path, parsed: list[str]) -> None:
    """A tree with its literals must not outlive its query, because no cache limits its size."""
    with access_site(tmp_path) as site:
        site.serve("notes", [pa.table({"id": range(10)})])
        site.switch()
        for user in ("root", site.grantee(Grant(table="notes", where="id > 1"))):
            for protocol in PROTOCOLS:
                alias = f"kept_{protocol}_{user == 'root'}"
                sql = f"SELECT count(*) AS {alias} FROM notes WHERE id < 987654"
                assert site.rows(user, sql, protocol) == [(10 if user == "root" else 8,)]
                assert sum(alias in text for text in parsed) == 1, parsed

        def trees() -> list[str]:
            gc.collect()
            found = (one.text for one in gc.get_objects() if type(one) is ParsedQuery)
            return [text for text in found if "kept_" in text]

        assert trees()
        wait_until(lambda: not any("987654" in text for text in trees()))


@pytest.mark.without("verification", because="it parses a sample of statements in the background")
def test_commands_volatile_conditions_and_errors_add_no_parse(
    tmp_path: Path, parsed: list[str]
) -> None:
    aliases = map("alias_{}_".format, itertools.count())
    with access_site(tmp_path) as site:
        site.serve("notes", [pa.table({"id": range(10)})])
        site.switch()
        users = "root", site.grantee(Grant(table="notes", where="id > 1"))
        for user, protocol in itertools.product(users, PROTOCOLS):
            random = "rand()" if protocol == "mysql" else "random()"
            forms = [
                "EXPLAIN {}",
                "EXPLAIN ANALYZE {}",
                f"{{}} AND {random} < 2",
                "{} AND nope = 1",
            ]
            if protocol == "postgres":
                forms.append("SELECT 1; DECLARE c CURSOR WITH HOLD FOR {}; FETCH c; CLOSE c")
            for form, alias in zip(forms, aliases, strict=False):
                sql = form.format(f"SELECT count(*) AS {alias} FROM notes WHERE id < 7")
                with pytest.raises(Exception, match="nope") if "nope" in sql else nullcontext():
                    assert site.rows(user, sql, protocol)
                assert len([text for text in parsed if alias in text]) == 1, (user, protocol, sql)
