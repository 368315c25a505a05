"""An aggregate that can raise an error reads a rollup, and fails only for the selected rows.

PostgreSQL's division fails for a zero only if the dividend is a number. With a joined divisor, that
condition combines the dataset's columns with those of the joined table.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

import duckdb
import pytest
from batches import sample_size
from planner_spread_world import ACME
from planning_gateway import ADMIN, PlanningGateway, planning_gateway

from accel_dask.errors import InvalidQuery
from accel_dask.model.access.roles import Grant, Role, TenantAccess
from accel_dask.model.principal import Principal
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.query_planner.rollup.suggestions import bound_requirements
from accel_dask.sql.frontends.raised_errors import raised_message

SALES = """
SELECT i // 1000 AS part, i % 5 AS currency, (i % 4)::INTEGER AS items,
    CASE WHEN currency <> 3 THEN nullif(i % 97, 5) / 4 END AS amount,
    amount::DECIMAL(10, 2) AS price
FROM range(2000) t(i)
"""
RATES = """
SELECT i AS currency, [1.25, 8, NULL, 0, 0][i + 1]::DECIMAL(9, 4) AS rate, rate::DOUBLE AS real_rate
FROM range(5) t(i)
"""
"""The sales in currency 3 have no amounts. Those in currency 4 cause a division by zero."""
SITE = {"tables": {"sales": (SALES, "part"), "rates": (RATES, "0")}, "replicated": {"rates"}}


@pytest.fixture(scope="module")
def scanning() -> Iterator[PlanningGateway]:
    with planning_gateway(1, {}, **SITE) as gateway:
        yield gateway


def outcome(gateway: PlanningGateway, plan: QueryPlan) -> tuple[str, float]:
    """Return the type and the value of the result, or the error and 0."""
    try:
        relation = gateway.world.relation(plan)
        return str(relation.types[0]), float(relation.fetchall()[0][0])
    except duckdb.ConversionException as error:
        return raised_message(InvalidQuery(str(error))) or "", 0
    except duckdb.InvalidInputException as error:
        return str(error).split(": ")[1].partition(" in ")[0].lower(), 0


def required_rollup(scan: QueryPlan) -> str:
    routes = sorted(scan.routes, key=lambda route: route.dataset_id.name != "sales")
    (_, required, _), *_ = bound_requirements(scan.statement, routes, scan.filtered)
    assert {"amount", "price"}.isdisjoint(map(str, required.dimensions))
    return f"r: {', '.join(map(str, required.dimensions))}; {', '.join(required.measures)}"


@pytest.mark.parametrize("join", ["JOIN", "LEFT JOIN"])
@pytest.mark.parametrize(
    "aggregate",
    [
        "sum(amount / real_rate)",
        "sum(price / rate)",
        "avg(price * items / rate)",
        "count(amount / rate)",
        "sum(CASE WHEN rate > items THEN price ELSE 0 END)",
    ],
)
def test_required_rollup_gives_the_result_or_the_error_of_a_scan(
    scanning: PlanningGateway, aggregate: str, join: str
) -> None:
    sql = f"SELECT {aggregate} FROM sales {join} rates USING (currency) WHERE currency < "
    rollup = required_rollup(scanning.plan(sql + "4", "postgres"))
    with planning_gateway(1, {"sales": [rollup]}, **SITE) as gateway:
        for end in "45":
            plan = gateway.plan(sql + end, "postgres")
            assert any(one.rollup for one in plan.datasets), list(plan.rollups)
            kind, value = outcome(scanning, scanning.plan(sql + end, "postgres"))
            assert (kind == "division by zero") == (end == "5" and "/" in aggregate)
            assert outcome(gateway, plan) == (kind, pytest.approx(value, rel=1e-12))


@pytest.mark.parametrize("hosts", [1, 2])
@pytest.mark.parametrize(
    ("aggregate", "error"),
    [
        ("avg(amount / items)", "division by zero"),
        ("sum(price / items)", "division by zero"),
        ("count(currency / items)", "division by zero"),
        ("sum(currency % items)", "division by zero"),
        ("avg(round(price / items, 2))", "division by zero"),
        ("max(currency % 3 + 10 / items)", "division by zero"),
        ("stddev(amount / items / (currency + 1))", "division by zero"),
        ("avg(sqrt(amount / items))", "division by zero"),
        ("sum(coalesce(amount / items, 1))", "division by zero"),
        ("sum(CASE WHEN amount / items IS NULL THEN 1 ELSE 0 END)", "division by zero"),
        ("avg(ln(items))", "cannot take logarithm of zero or less"),
        ("min(sqrt(items - 1))", "cannot take square root of a negative number"),
        ("avg(price / items) FILTER (WHERE currency = 1)", "division by zero"),
        ("sum(CASE WHEN currency = 1 THEN 0 ELSE amount / items END)", "division by zero"),
        ("sum(CASE currency WHEN 1 THEN 7 / items WHEN 2 THEN 7 % items END)", "division by zero"),
        ("avg(ln(items)) FILTER (WHERE amount > 3)", "cannot take logarithm of zero or less"),
        # These results do not depend on the rows in which the division would fail.
        ("avg(CASE WHEN items > 0 THEN amount / items END)", None),
        ("avg(amount::float / items) FILTER (WHERE items > 0)", None),
        ("avg(price / nullif(items, 0))", None),
        ("sum(CASE WHEN currency = 3 THEN amount / items ELSE 1 END)", None),
        ("sum(CASE WHEN currency < 9 THEN 1 WHEN amount > 0 THEN 7 / items END)", None),
        ("sum(coalesce(amount, amount / items))", None),
        ("sum(CASE WHEN items > 0 AND amount / items > 3 THEN 1 ELSE 0 END)", None),
        ("sum(currency / nullif(items, 0))", None),
        ("sum(nullif(items, 0) / items)", None),
    ],
)
def test_only_the_selected_rows_raise_the_error_of_a_measure(
    scanning: PlanningGateway, aggregate: str, error: str | None, hosts: int
) -> None:
    sql = f"SELECT {aggregate} FROM sales WHERE items >= "
    rollup = required_rollup(scanning.plan(sql + "1", "postgres"))
    with planning_gateway(hosts, {"sales": [rollup]}, **SITE) as gateway:
        for least in "10":
            plan = gateway.plan(sql + least, "postgres")
            assert any(one.rollup for one in plan.datasets), list(plan.rollups)
            kind, value = outcome(scanning, scanning.plan(sql + least, "postgres"))
            assert (kind == error) == (least == "0" and error is not None)
            assert outcome(gateway, plan) == (kind, pytest.approx(value, rel=1e-12))


@pytest.mark.parametrize(
    "branches",
    [
        "WHEN items = 0 THEN {} ELSE price",
        "WHEN items > 0 THEN price ELSE {}",
        "WHEN nullif(items, 0) > 0 THEN price ELSE {}",
        "WHEN currency = 1 THEN 0 WHEN items = 0 THEN {} ELSE price",
        "WHEN currency < 9 THEN 1 ELSE {0} END + CASE WHEN items > 0 THEN 1 ELSE {0}",
        "WHEN items < 0 THEN {0} ELSE 1 END + CASE WHEN items = 0 THEN {0} ELSE 1",
    ],
)
@pytest.mark.parametrize("failure", ["CAST('no items' AS INTEGER)", "'no items'::DECIMAL(9, 2)"])
def test_any_branch_can_raise_an_error(
    scanning: PlanningGateway, branches: str, failure: str
) -> None:
    sql = f"SELECT sum(CASE {branches.format(failure)} END) FROM sales WHERE items >= "
    rollup = required_rollup(scanning.plan(sql + "1"))
    with planning_gateway(1, {"sales": [rollup]}, **SITE) as gateway:
        passing, failing = gateway.plan(sql + "1"), gateway.plan(sql + "0")
        assert passing.datasets[0].rollup == failing.datasets[0].rollup == "r"
        assert outcome(gateway, passing) == outcome(scanning, scanning.plan(sql + "1"))
        with pytest.raises(duckdb.ConversionException, match="no items"):
            gateway.world.run(failing)


@pytest.mark.parametrize("function", ["sum", "count", "min", "max"])
@pytest.mark.parametrize("argument", ["currency // (items + 1)", "currency % (items + 1)"])
def test_declared_quotient_needs_no_count_of_errors(
    scanning: PlanningGateway, function: str, argument: str
) -> None:
    sql = f"SELECT {function}({argument}) FROM sales WHERE items > 0"
    with planning_gateway(1, {"sales": [f"r: items; {function}({argument})"]}, **SITE) as gateway:
        plan = gateway.plan(sql)
        assert plan.datasets[0].rollup == "r", list(plan.rollups)
        assert outcome(gateway, plan) == outcome(scanning, scanning.plan(sql))


def test_guarded_quotient_needs_no_count_of_errors(scanning: PlanningGateway) -> None:
    sql = "SELECT sum(CASE WHEN items > 0 THEN price / items END) FROM sales"
    assert "count(CASE" not in required_rollup(scanning.plan(sql, "postgres"))


def test_hidden_rows_raise_no_error() -> None:
    sql = "SELECT avg(price / items) FILTER (WHERE amount > 3) FROM sales"
    grant = Grant(table="sales", where="items > 0")
    access = TenantAccess.of([Role(tenant=ACME, name="some", grants=(grant,))], [])
    user = Principal(user="ann", tenant=ACME, roles=("some",))
    with planning_gateway(1, {}, access, **SITE) as gateway:
        rollup = required_rollup(gateway.plan(sql, "postgres", user))
        kind, value = outcome(gateway, gateway.plan(f"{sql} WHERE items > 0", "postgres"))
    with planning_gateway(1, {"sales": [rollup]}, access, **SITE) as gateway:
        restricted, full = (gateway.plan(sql, "postgres", one) for one in (user, ADMIN))
        assert restricted.datasets[0].rollup == full.datasets[0].rollup == "r"
        assert outcome(gateway, restricted) == (kind, pytest.approx(value, rel=1e-12))
        assert outcome(gateway, full) == ("division by zero", 0)


def random_branches(rng: random.Random, divide: str, depth: int) -> str:
    """Return nested CASE expressions with quotients. Some of the conditions can be NULL."""
    if depth == 0:
        return rng.choice([f"currency {divide} items", "7 % items", f"price {divide} items", "2"])
    tests = ["currency = 3", "amount > 9", "amount IS NULL", "price < 0", "currency < 9"]
    first, second, third = (random_branches(rng, divide, rng.randrange(depth)) for _ in range(3))
    one, other = rng.sample(tests, 2)
    rest = rng.choice(["", f"ELSE {second}", f"WHEN {other} THEN {second} ELSE {third}"])
    return f"CASE WHEN {one} THEN {first} {rest} END"


@pytest.mark.property
@pytest.mark.parametrize("seed", range(sample_size(60)))
def test_random_branches_give_the_result_or_the_error_of_a_scan(
    scanning: PlanningGateway, seed: int
) -> None:
    rng, (dialect, divide) = random.Random(seed), [("postgres", "/"), ("duckdb", "%")][seed % 2]
    total = f"{rng.choice(['sum', 'avg', 'max'])}({random_branches(rng, divide, 2)})"
    sql = f"SELECT coalesce({total}, -1) AS x FROM sales WHERE items >= {{}} AND currency IN ({{}})"
    rollup = required_rollup(scanning.plan(sql.format(1, 1), dialect))
    with planning_gateway(1, {"sales": [rollup]}, **SITE) as gateway:
        for selected in (sql.format(n, keys) for n in "10" for keys in ("1, 2", "3")):
            plan = gateway.plan(selected, dialect)
            assert plan.datasets[0].rollup, list(plan.rollups)
            kind, value = outcome(scanning, scanning.plan(selected, dialect))
            assert outcome(gateway, plan) == (kind, pytest.approx(value, rel=1e-12)), selected
