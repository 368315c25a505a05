"""Syntax that makes DuckDB read a column without naming it reveals no hidden or masked value."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, suppress

import duckdb
import pytest
from planner_spread_world import ACME
from planning_gateway import PlanningGateway, planning_gateway

from accel_dask.errors import InvalidQuery, UnsupportedQuery
from accel_dask.model.access.roles import Grant, Mask, Role, SqlView, TenantAccess
from accel_dask.model.principal import Principal

USER = Principal(user="meg", tenant=ACME, roles=("clerk",))
GRANTS = {
    "hidden": Grant(table="staff", columns=("id",)),
    "masked": Grant(table="staff", masks=(Mask(column="salary", expression="id"),)),
}


@pytest.fixture(scope="module", params=GRANTS)
def twins(request: pytest.FixtureRequest) -> Iterator[list[PlanningGateway]]:
    """Yield two gateways whose tables have opposite orders of salaries."""
    access = TenantAccess.of([Role(tenant=ACME, name="clerk", grants=(GRANTS[request.param],))], ())
    rows = "SELECT {} AS salary, i AS id FROM range(4) t(i)"
    with ExitStack() as stack:
        yield [
            stack.enter_context(planning_gateway(1, {}, access, tables={"staff": (sql, "0")}))
            for sql in map(rows.format, ("i", "-i"))
        ]


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT list(id ORDER BY ALL) FROM staff",
        "SELECT list((SELECT id) ORDER BY ALL DESC) FROM staff",
        "SELECT mode() WITHIN GROUP (ORDER BY ALL) FROM staff",
        "SELECT row_number(ORDER BY ALL) OVER () FROM staff",
        "SELECT ARRAY(SELECT id FROM staff ORDER BY ALL)",
        "SELECT ARRAY((SELECT id FROM staff ORDER BY ALL) LIMIT 3)",
        "SELECT count(*) FROM staff JOIN (SELECT 1 AS salary) USING ('salary')",
    ],
)
def test_implicit_read_is_rejected(twins: list[PlanningGateway], sql: str) -> None:
    with pytest.raises(UnsupportedQuery):
        twins[0].plan(sql, user=USER)


@pytest.mark.parametrize(
    "value",
    [
        "ARRAY(SELECT id AS salary FROM staff ORDER BY salary)",
        "ARRAY(SELECT id AS staff FROM staff ORDER BY staff)",
        "ARRAY((SELECT id AS salary FROM staff ORDER BY salary) LIMIT 4)",
        "ARRAY(SELECT id AS salary FROM (SELECT id FROM staff) AS s GROUP BY id ORDER BY salary)",
        "ARRAY(SELECT id FROM staff ORDER BY 1)",
        "ARRAY(FROM (VALUES (1), (0), (3), (2) ORDER BY ALL))",
        "ARRAY(SELECT id FROM staff UNION SELECT 0 ORDER BY ALL)",
        "[(SELECT id FROM staff ORDER BY ALL LIMIT 1), 1, 2, 3]",
    ],
)
def test_sort_key_of_an_array_reads_only_visible_values(
    twins: list[PlanningGateway], value: str
) -> None:
    for gateway in twins:
        plan = gateway.plan(f"SELECT {value} AS ids", user=USER)
        assert gateway.world.relation(plan).fetchall() == [([0, 1, 2, 3],)]


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT unnest({'a': id}) FROM staff ORDER BY id // 4 LIMIT 4",
        "SELECT unnest({'a': id}) FROM staff ORDER BY id // 4 OFFSET 1",
        "SELECT DISTINCT unnest({'a': id}) FROM (SELECT id FROM staff) ORDER BY id // 4 LIMIT 1",
        "SELECT DISTINCT ON (id // 4) unnest({'a': id}) FROM staff ORDER BY id // 4 LIMIT 4",
        "FROM (SELECT unnest({'a': id}) FROM staff ORDER BY id // 4 LIMIT 2)",
    ],
)
def test_ties_are_not_broken_by_hidden_values(twins: list[PlanningGateway], sql: str) -> None:
    one, other = (twin.world.relation(twin.plan(sql, user=USER)).fetchall() for twin in twins)
    assert one == other


@pytest.mark.parametrize("twins", ["masked"], indirect=True)
@pytest.mark.parametrize("value", ["(SELECT salary AS s).max()", "max((SELECT salary AS s).abs())"])
def test_operand_of_a_dot_call_is_masked(twins: list[PlanningGateway], value: str) -> None:
    for gateway in twins:
        plan = gateway.plan(f"SELECT {value} AS x FROM staff GROUP BY id ORDER BY id", user=USER)
        assert gateway.world.relation(plan).fetchall() == [(0,), (1,), (2,), (3,)]


@pytest.mark.parametrize("is_masked", [False, True])
@pytest.mark.parametrize(
    "subquery",
    [
        "FROM (SELECT 0 AS salary) AS staff HAVING staff.salary > 100",
        "FROM (SELECT 0 AS staff) AS s HAVING (SELECT staff::TEXT LIKE '%4711%')",
        "FROM (SELECT 0 AS bonus) AS pay HAVING bonus > 100",
        "FROM (SELECT 0 AS bonus) AS pay HAVING bonus.abs() > 100",
    ],
)
def test_name_that_falls_back_to_the_outer_query_reads_no_hidden_value(
    subquery: str, is_masked: bool
) -> None:
    """DuckDB looks in the enclosing query if it cannot use the subquery's own column."""
    masks = (Mask(column="salary", expression="id"), Mask(column="pay", expression="{'bonus': id}"))
    grant = Grant(table="staff", masks=masks) if is_masked else GRANTS["hidden"]
    access = TenantAccess.of([Role(tenant=ACME, name="clerk", grants=(grant,))], ())
    tables = {"staff": ("SELECT 1 AS id, 4711 AS salary, {'bonus': 4711} AS pay", "0")}
    sql = f"SELECT count((SELECT 1 {subquery})) AS salary FROM staff"
    with (
        planning_gateway(1, {}, access, tables=tables) as gateway,
        suppress(duckdb.BinderException),
    ):
        assert gateway.world.relation(gateway.plan(sql, user=USER)).fetchall() == [(0,)]


@pytest.mark.parametrize("source", ["renamed AS t", "masked AS t", "(FROM own) AS t(pay)"])
@pytest.mark.parametrize("call", ["", "max"])
def test_inlined_name_does_not_fall_back_to_a_hidden_column(source: str, call: str) -> None:
    """In each source, `pay` stands for `t.salary`, which is also a name of the hidden column."""
    masked = Grant(table="masked", masks=(Mask(column="pay", expression="salary"),))
    grants = (GRANTS["hidden"], masked, Grant(table="renamed"), Grant(table="own"))
    view = SqlView(tenant=ACME, name="renamed", sql="SELECT salary AS pay FROM own")
    access = TenantAccess.of([Role(tenant=ACME, name="clerk", grants=grants)], [view])
    tables = {
        "staff": ("SELECT 1 AS id, 4711 AS salary", "0"),
        "own": ("SELECT 0 AS salary", "0"),
        "masked": ("SELECT 0 AS salary, 0 AS pay", "0"),
    }
    sql = f"SELECT {call}((SELECT 1 FROM {source} HAVING pay > 100)) AS salary FROM staff AS t"
    with (
        planning_gateway(1, {}, access, tables=tables) as gateway,
        pytest.raises((InvalidQuery, duckdb.BinderException)),
    ):
        gateway.world.run(gateway.plan(sql, user=USER))


def test_name_that_falls_back_to_the_row_of_a_view_reads_only_its_columns() -> None:
    view = SqlView(tenant=ACME, name="v", sql="SELECT id FROM staff")
    tables = {"staff": ("SELECT 1 AS id, 4711 AS salary", "0")}
    subquery = "SELECT 1 FROM (SELECT 0 AS v) AS s HAVING (SELECT v::TEXT LIKE '%4711%')"
    with planning_gateway(1, {}, TenantAccess.of([], [view]), tables=tables) as gateway:
        plan = gateway.plan(f"SELECT ({subquery}) AS salary FROM v")
        assert gateway.world.relation(plan).fetchall() == [(None,)]


@pytest.mark.parametrize(("alias", "has_barrier"), [("t", True), ("u", False)])
def test_subquery_that_having_may_correlate_needs_a_barrier(alias: str, has_barrier: bool) -> None:
    """If `code` is not grouped, DuckDB compares the outer table's string with the number."""
    grants = (Grant(table="t", where="id = 1"), Grant(table="codes"))
    access = TenantAccess.of([Role(tenant=ACME, name="clerk", grants=grants)], ())
    tables = {"t": ("SELECT 1 AS id, '5' AS code", "0"), "codes": ("SELECT 5 AS code", "0")}
    sql = f"SELECT code FROM t WHERE EXISTS (SELECT 1 FROM codes AS {alias} HAVING code = 5)"
    with planning_gateway(1, {}, access, tables=tables) as gateway:
        assert ("OFFSET 0" in gateway.plan(sql, user=USER).fragments[0].sql) == has_barrier


@pytest.mark.parametrize("source", ["JOIN codes AS b ON note = 'a'", ", unnest(tags) AS b(code)"])
@pytest.mark.parametrize("is_correlated", [True, False])
def test_name_that_only_a_later_table_has_needs_a_barrier(source: str, is_correlated: bool) -> None:
    """Without the barrier, the cast would fail or not, depending on the hidden rows."""
    grants = (Grant(table="t", where="id = 1"), Grant(table="codes"))
    access = TenantAccess.of([Role(tenant=ACME, name="clerk", grants=grants)], ())
    tables = {
        "t": ("SELECT 1 AS id, '5' AS note, ['5'] AS tags", "0"),
        "codes": ("SELECT '5' AS code, ['5'] AS items", "0"),
    }
    other = "(SELECT code AS note, items AS tags FROM codes) AS other"
    joins = f"codes {source} JOIN {other} ON true" if is_correlated else f"{other} {source}"
    sql = f"SELECT id FROM t WHERE EXISTS (SELECT 1 FROM {joins} HAVING sum(b.code::INT) > 0)"
    with planning_gateway(1, {}, access, tables=tables) as gateway:
        assert ("OFFSET 0" in gateway.plan(sql, user=USER).fragments[0].sql) == is_correlated


@pytest.mark.parametrize(
    "subquery",
    [
        (
            "SELECT 'a' AS note FROM codes WINDOW w AS (ORDER BY note.upper()::INT) "
            "QUALIFY rank() OVER w = 1"
        ),
        "SELECT 1 FROM (SELECT acme.t.* FROM codes) AS z HAVING sum(z.note::INT) > 0",
        "SELECT 'a' AS note, sum(note.upper()::INT + len(code)) AS n FROM codes HAVING n > 0",
    ],
)
def test_subquery_that_reads_the_outer_row_indirectly_needs_a_barrier(subquery: str) -> None:
    grants = (Grant(table="t", where="id = 1"), Grant(table="codes"))
    access = TenantAccess.of([Role(tenant=ACME, name="clerk", grants=grants)], ())
    tables = {"t": ("SELECT 1 AS id, '5' AS note", "0"), "codes": ("SELECT '5' AS code", "0")}
    sql = f"SELECT count(note) FROM t LEFT JOIN codes ON EXISTS ({subquery})"
    with planning_gateway(1, {}, access, tables=tables) as gateway:
        assert "OFFSET 0" in gateway.plan(sql, user=USER).fragments[0].sql


def test_column_that_nothing_names_is_not_in_scope(twins: list[PlanningGateway]) -> None:
    """This limits the effect of any implicit read that the other tests have missed."""
    (fragment,) = twins[0].plan("SELECT 4711 FROM staff WHERE id = 1", user=USER).fragments
    assert twins[0].world.sharded.sql(fragment.sql.replace("4711", "*", 1)).columns == ["id"]


@pytest.mark.parametrize("sample", ["TABLESAMPLE 1%", "USING SAMPLE 1% (system)"])
def test_sample_beside_a_view_still_skips_rows_in_the_scan(sample: str) -> None:
    access = TenantAccess.of([], [SqlView(tenant=ACME, name="one", sql="SELECT 1 AS n FROM t")])
    with planning_gateway(1, {}, access, tables={"t": ("FROM range(9) t(id)", "0")}) as gateway:
        plan = gateway.plan(f"SELECT id, (SELECT max(n) FROM one) FROM t {sample}")
        assert "streaming sample" not in gateway.world.relation(plan).explain().lower()


@pytest.mark.parametrize("name", ["salary", "other"])
def test_sort_key_of_a_union_in_an_array_finds_no_hidden_column(name: str) -> None:
    access = TenantAccess.of([Role(tenant=ACME, name="clerk", grants=(GRANTS["hidden"],))], ())
    tables = {"staff": ("SELECT 1 AS salary, 2 AS id", "0")}
    sql = (
        f"SELECT ARRAY(SELECT 1 AS a UNION ALL SELECT 2 AS {name} ORDER BY {name}) AS x FROM staff"
    )
    with (
        planning_gateway(1, {}, access, tables=tables) as gateway,
        pytest.raises((InvalidQuery, duckdb.BinderException)),
    ):
        gateway.world.run(gateway.plan(sql, user=USER))


RECENT = "ts > ago(INTERVAL 30 DAY)"
EARLY = """TIMESTAMPTZ '1900-01-01' AS "current_timestamp\""""
EVENTS = "FROM (VALUES (1, TIMESTAMPTZ '2001-01-01'), (2, TIMESTAMPTZ '2999-01-01')) t(id, ts)"


@pytest.mark.parametrize(
    "sql",
    [
        f"SELECT max(id) * count(id) FROM events, (SELECT {EARLY}) AS s",
        f"SELECT max(id) * count(id) FROM (SELECT id, {EARLY} FROM events)",
        f"SELECT (SELECT max(id) * count(id) FROM events) FROM (SELECT {EARLY}) AS s",
    ],
)
@pytest.mark.parametrize(
    "grant",
    [
        Grant(table="events", where=RECENT),
        Grant(table="events", masks=(Mask(column="id", expression=f"if({RECENT}, id, NULL)"),)),
        Grant(table="recent"),
    ],
    ids=["policy", "mask", "view"],
)
def test_column_does_not_replace_the_clock_of_a_macro(grant: Grant, sql: str) -> None:
    view = SqlView(tenant=ACME, name="recent", sql=f"SELECT id FROM events WHERE {RECENT}")
    access = TenantAccess.of([Role(tenant=ACME, name="clerk", grants=(grant,))], [view])
    with planning_gateway(1, {}, access, tables={"events": (EVENTS, "0")}) as gateway:
        plan = gateway.plan(sql.replace("events", grant.table), user=USER)
        assert gateway.world.relation(plan).fetchall() == [(2,)]


@pytest.mark.parametrize("source", ["t", "(SELECT * FROM t)"])
def test_macro_does_not_read_a_hidden_column(source: str) -> None:
    grant = Grant(table="t", columns=("id",))
    access = TenantAccess.of([Role(tenant=ACME, name="clerk", grants=(grant,))], ())
    with planning_gateway(
        1, {}, access, tables={"t": (f"SELECT 1 AS id, {EARLY}", "0")}
    ) as gateway:
        plan = gateway.plan(
            f"SELECT max(year(ago(INTERVAL 0 DAY))) > 2000 FROM {source}", user=USER
        )
        assert gateway.world.relation(plan).fetchall() == [(True,)]
