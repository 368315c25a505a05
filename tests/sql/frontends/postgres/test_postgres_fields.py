"""A field of a struct or a map equals that of its JSON document, and can be read from a rollup."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from planning_gateway import PlanningGateway, planning_gateway

EVENTS = """
SELECT i AS id,
    CASE WHEN i % 7 > 0 THEN {
        'City': ['a"b', 'null', '', NULL][i % 4 + 1], 'n': nullif(i % 3 - 1, 0), 'ok': i % 2 = 0,
        'share': i % 2 / 3, 'day': TIMESTAMP '2024-01-01' + to_days(i % 2), 'key': 'k', 'value': 1,
        'geo': CASE WHEN i % 5 > 0 THEN {'zone': i % 2} END, '0': 'zero'
    } END AS place,
    [MAP {'os': 'a', 'OS': 'b'}, MAP {'os': NULL}, MAP {}, NULL][i % 4 + 1] AS labels,
    MAP {1: 'one'} AS numbers, [['a', 'b'], ['c'], [], NULL][i % 4 + 1] AS tags
FROM range(4200) t(i)
"""
ROLLUP = (
    "fields: place.city, place.n, place.ok, place.geo.zone, labels['os'], tags[1], "
    "to_json(place)->>'share'; count(*)"
)


@pytest.fixture(scope="module")
def gateway() -> Iterator[PlanningGateway]:
    tables = {"events": (EVENTS, "id % 2")}
    with planning_gateway(1, {"events": [ROLLUP]}, tables=tables, replicated=set()) as found:
        yield found


@pytest.mark.parametrize(
    ("column", "path", "is_stored"),
    [
        ("place", "->>'City'", True),
        ("place", "->>'n'", True),
        ("place", "->>'ok'", True),
        ("place", "->'geo'->>'zone'", True),
        ("place", "->>'share'", True),
        ("labels", "->>'os'", True),
        ("place", "->>'city'", False),
        ("place", "->>'day'", False),
        ("place", "->>'geo'", False),
        ("place", "->>'missing'", False),
        ("place", "->>0", False),
        ("place", "->'City'->>'City'", False),
        ("labels", "->>'OS'", False),
        ("numbers", "->>'1'", False),
        ("numbers", "->>'one'", False),
    ],
)
@pytest.mark.parametrize("source", ["events", "(SELECT * FROM events) AS e"])
def test_field_equals_the_member_of_the_document(
    gateway: PlanningGateway, source: str, column: str, path: str, *, is_stored: bool
) -> None:
    sql = f"SELECT {{}}{path} AS k, count(*) FROM {source} GROUP BY 1 ORDER BY 1"
    plan = gateway.plan(sql.format(column), "postgres")
    assert bool(plan.datasets[0].rollup) is is_stored
    expected = gateway.world.plain.sql(sql.format(f"to_json({column})"))
    found = gateway.world.relation(plan)
    assert (found.types, found.fetchall()) == (expected.types, expected.fetchall())


@pytest.mark.parametrize(
    "field",
    [
        "place #>> '{geo,zone}'",
        "(place #>> array['geo', 'zone']::text[])::text",
        "place #> '{geo}' ->> 'zone'",
        "json_extract_path_text(place, 'geo', 'zone')",
    ],
)
def test_path_reads_the_rollup_of_its_chain(gateway: PlanningGateway, field: str) -> None:
    sql = "SELECT {} AS k, count(*) FROM events GROUP BY 1 ORDER BY 1"
    plan, chain = (
        gateway.plan(sql.format(x), "postgres") for x in (field, "place->'geo'->>'zone'")
    )
    assert plan.datasets[0].rollup
    assert gateway.world.run(plan) == gateway.world.run(chain)
    other = gateway.plan(sql.format(field.replace("zone", "area")), "postgres")
    assert gateway.world.relation(other).fetchall() == [(None, 4200)]


@pytest.mark.parametrize(
    ("key", "path"), [("place->'geo'", "->>'zone'"), ("place::json", "->>'n'")]
)
def test_member_of_a_grouping_key(gateway: PlanningGateway, key: str, path: str) -> None:
    sql = f"SELECT {key}{path} AS k, count(*) FROM events GROUP BY {key} ORDER BY 1, 2"
    expected = gateway.world.plain.sql(sql.replace("place", "to_json(place)"))
    assert gateway.world.relation(gateway.plan(sql, "postgres")).fetchall() == expected.fetchall()


@pytest.mark.parametrize(("index", "counts"), [(1, [1050, 1050, 2100]), (0, [4200]), (-1, [4200])])
def test_constant_subscript(gateway: PlanningGateway, index: int, counts: list[int]) -> None:
    sql = f"SELECT count(*) FROM events GROUP BY tags[{index}] ORDER BY 1"
    plan = gateway.plan(sql, "postgres")
    assert bool(plan.datasets[0].rollup) is (index == 1)
    assert gateway.world.relation(plan).fetchall() == [(count,) for count in counts]
