"""A rewrite that is combined from a cached tile and cached filters equals that of the whole."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

import pytest
from planner_spread_world import ACME
from planning_gateway import ADMIN, PlanningGateway, planning_gateway, request_of

from accel_dask.errors import AccelError
from accel_dask.model.access.roles import Grant, Mask, Role, SqlView, TenantAccess
from accel_dask.model.principal import Principal
from flightsql_gateway.pipeline import authorization
from flightsql_gateway.pipeline.authorized_tiles import AuthorizedTiles

GRANTS: Final = {
    "policy": Grant(table="sales", where="region = claim('region')"),
    "mask": Grant(table="sales", masks=(Mask(column="store", expression="store % 2"),)),
    "columns": Grant(table="sales", where="id > 5", columns=("sold", "store", "product", "price")),
    "mapping": Grant(table="sales", where="product IN (SELECT p.product FROM products p)"),
    "view": Grant(table="eastern", where="store > 0"),
}
ACCESS: Final = TenantAccess.of(
    [
        Role(tenant=ACME, name=name, grants=(grant, Grant(table="products")))
        for name, grant in GRANTS.items()
    ],
    [SqlView(tenant=ACME, name="eastern", sql="SELECT * FROM sales WHERE region = 'east'")],
)
ANN: Final = Principal(user="ann", tenant=ACME, roles=(), claims=(("region", ("east",)),))
USERS: Final = [
    *[(replace(ANN, roles=(name,)), grant.table) for name, grant in GRANTS.items()],
    (replace(ANN, roles=("policy", "mask")), "sales"),
    (replace(ANN, roles=("policy", "mask"), claims=()), "sales"),
    (ADMIN, "eastern"),
]
TILES: Final = (
    "SELECT store, sum(price) FROM {table} s WHERE {where} GROUP BY 1 LIMIT {n}",
    "SELECT 1 / store AS x, price AS note FROM {table} s WHERE\n  ({where});",
    'SELECT 1 / store AS "is" FROM {table} s WHERE {where}',
    "SELECT 1 FROM {table} s JOIN products p ON s.product = p.product AND store>{n} WHERE {where}",
)
FILTERS: Final = (
    "s.product = {n}",
    "(price < {n} OR price IS NULL)",
    "store IN ({n}, 7)",
    "sold >= '{day}'",
    "NOT  price\nBETWEEN {n} AND 9",
    "coalesce(s.product, {n}) = 1",
)
OTHERS: Final = (
    "note = '{n}'",
    "x > {n}",
    "{n}",
    "price = 1 OR price = {n}",
    "s.product * s.product > {n}",
    "sold < DATE '2024-03-01' + INTERVAL '{n}' YEAR",
)


@pytest.fixture(scope="module")
def gateways() -> Iterator[tuple[PlanningGateway, PlanningGateway]]:
    with planning_gateway(1, {}, ACCESS) as one, planning_gateway(1, {}, ACCESS) as other:
        yield one, other


def authorized(gateway: PlanningGateway, sql: str, user: Principal) -> object:
    pipeline = gateway.app.pipeline
    try:
        query, _ = pipeline.translate(request_of(sql, "duckdb", user), lambda: False)
        return pipeline.access.authorize(query, pipeline.routing.current(), lambda: False).sql
    except AccelError as error:
        return repr(error)


def test_combined_rewrite_equals_the_whole_one(
    gateways: tuple[PlanningGateway, PlanningGateway], monkeypatch: pytest.MonkeyPatch
) -> None:
    rng, cases = random.Random(0), []

    def filled(template: str, **more: str) -> str:
        # The rare values make a condition able to fail, so that it needs a barrier.
        (n,) = rng.choices([1, 2, 9999, 10**30], [15, 4, 1, 1])
        (day,) = rng.choices(["2024-02-01", "2024-02-31"], [5, 1])
        return template.format(n=n, day=day, **more)

    for _ in range(1500):
        user, table = rng.choice(USERS)
        conditions = rng.sample(FILTERS, rng.randint(1, 3))
        if rng.random() < 0.5:
            conditions.insert(rng.choice([0, 3]), rng.choice(OTHERS))
        where = " AND ".join(map(filled, conditions))
        cases.append((filled(rng.choice(TILES), table=table, where=where), user))
    rewrites, rewrite = list[None](), authorization.rewrite
    monkeypatch.setattr(
        authorization, "rewrite", lambda *a, **k: rewrites.append(None) or rewrite(*a, **k)
    )
    found = [authorized(gateways[0], *case) for case in cases]
    count = len(rewrites)
    rewrites.clear()
    monkeypatch.setattr(AuthorizedTiles, "combined", lambda _: None)
    for case, sql in zip(cases, found, strict=True):
        assert sql == authorized(gateways[1], *case), case
    assert len(rewrites) - count > 150


@pytest.mark.parametrize(
    "tile",
    [
        "SELECT sum(price) FROM (SELECT * FROM {table}) s WHERE {where}",
        "WITH s AS (SELECT * FROM {table}) SELECT sum(price) FROM s WHERE {where}",
        "SELECT * FROM (SELECT store, sum(price) FROM {table} s WHERE {where} GROUP BY 1) g",
    ],
)
def test_filters_of_a_nested_statement_give_the_plan_of_the_whole_one(
    gateways: tuple[PlanningGateway, PlanningGateway], monkeypatch: pytest.MonkeyPatch, tile: str
) -> None:
    def planned(gateway: PlanningGateway, sql: str, user: Principal) -> tuple[str, bool]:
        pipeline = gateway.app.pipeline
        try:
            with pipeline.prepared(request_of(sql, "duckdb", user), lambda: False) as query:
                plan = pipeline.planner.plan(query)
        except AccelError as error:
            return repr(error), False
        return plan.fragments[0].sql, bool(plan.filtered)

    rng, cases = random.Random(tile), []
    for user, table in USERS * 12:
        where = " AND ".join([*rng.sample(FILTERS, 2), *rng.sample(OTHERS, rng.randint(0, 1))])
        where = where.format(n=rng.randint(1, 2), day="2024-02-01")
        cases.append((tile.format(table=table, where=where), user))
    found = [planned(gateways[0], *case) for case in cases]
    assert sum(is_divided for _, is_divided in found) > 20
    monkeypatch.setattr("accel_dask.query_planner.pipeline.split", lambda *_: None)
    for case, (sql, _) in zip(cases, found, strict=True):
        assert planned(gateways[1], *case) == (sql, False), case


def test_computed_constant_is_checked_at_its_new_position(
    gateways: tuple[PlanningGateway, PlanningGateway],
) -> None:
    def has_barrier(filters: str, day: int) -> bool:
        sql = f"SELECT max(id) FROM sales WHERE {filters} AND sold < make_date(2024, 2, {day})"
        return "CASE WHEN" in str(authorized(gateways[0], sql, USERS[0][0]))

    assert not has_barrier("store = 1", 1)
    assert has_barrier("store = 1 AND store = 2024 AND store = 2 AND store = 1", 31)


_SAME: Final = "coalesce(quantity, 1) = product"


@pytest.mark.parametrize(
    ("tile", "first", "second"),
    [
        ("SELECT 'product IN (1)' FROM sales WHERE {}", "product IN\n(1, 2)", "'a' IS NULL"),
        ("SELECT 'product = 1' FROM sales WHERE {} AND id > store", "product = 1", "id = 3"),
        ("SELECT max(store IN\n(1, 2)) FROM sales WHERE {}", "product = 2", "quantity = 1"),
        (
            "SELECT 'coalesce(product IN (1,  2), true)' FROM sales WHERE {}",
            "coalesce(product IN (1,  2), true)",
            "'a' IS NULL",
        ),
        ("SELECT max(price) FROM sales WHERE id > store AND {}", "2", "quantity = 1"),
        (f"SELECT 1 FROM sales WHERE id + {_SAME} AND {{}}", f"{_SAME} AND {_SAME}", "id = 3"),
    ],
)
@pytest.mark.parametrize("user", [user for user, _ in USERS[:2]], ids=["policy", "mask"])
def test_filters_replace_only_the_filters_of_a_tile(
    gateways: tuple[PlanningGateway, PlanningGateway],
    monkeypatch: pytest.MonkeyPatch,
    user: Principal,
    tile: str,
    first: str,
    second: str,
) -> None:
    """The text of a filter can also occur elsewhere, and whitespace can change its literals."""
    other = "SELECT min(id) FROM sales WHERE {}"
    pairs = (tile, first), (other, second), (tile, second), (other, first)
    statements = [sql.format(f"{filters} AND store = store") for sql, filters in pairs]
    found = [authorized(gateways[0], sql, user) for sql in statements]
    monkeypatch.setattr(AuthorizedTiles, "combined", lambda _: None)
    assert found == [authorized(gateways[1], sql, user) for sql in statements]


def test_replacement_in_a_constant_is_checked_for_each_value(
    gateways: tuple[PlanningGateway, PlanningGateway],
) -> None:
    """A string that grows could fail, so the arguments of `replace` must not be parameters."""
    sql = "SELECT max(id) FROM sales WHERE note = replace('aa', 'a', '{}')"
    found = [str(authorized(gateways[0], sql.format(new), USERS[0][0])) for new in ("b", "bbb")]
    assert ["CASE WHEN" in one or "OFFSET 0" in one for one in found] == [False, True]
