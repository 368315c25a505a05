"""Policies, masks, views and the statements that use them compare an ENUM in its own order."""

from __future__ import annotations

from collections.abc import Iterator

import pyarrow as pa
import pytest
from access_site import ADMIN, PROTOCOLS, AccessSite, access_site, token_of
from adbc_driver_flightsql import dbapi

from accel_dask.errors import InvalidQuery, PermissionDenied
from accel_dask.model.access.roles import Grant, Mask
from accel_dask.model.datasets.dataset import Spread

LABELS = ["low", "medium", "high"]
"""The priorities of the tickets 0, 1 and 2. Their alphabetical order is different."""


def tickets(labels: list[str]) -> pa.Table:
    indexes = pa.array(map(labels.index, LABELS), pa.int8())
    priorities = pa.DictionaryArray.from_arrays(indexes, labels, ordered=True)
    return pa.table({"id": [0, 1, 2], "priority": priorities, "note": list("abc")})


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AccessSite]:
    with access_site(tmp_path_factory.mktemp("site")) as site:
        site.serve("tickets", [tickets(LABELS)], spread=Spread.EVERYWHERE)
        site.switch()
        site.define_view("everything", "FROM tickets")
        site.define_view("urgent", "SELECT id FROM everything WHERE priority > 'low'")
        yield site


def ids(site: AccessSite, user: str, source: str, protocol: str = "flight") -> list[int]:
    return [row[0] for row in site.rows(user, f"SELECT id FROM {source} ORDER BY id", protocol)]


@pytest.mark.parametrize(
    ("where", "claim", "expected"),
    [
        ("priority >= 'medium'", "", [1, 2]),
        ("'medium' > coalesce(priority, 'high')", "", [0]),
        (
            "id IN (SELECT id FROM tickets t WHERE t.priority BETWEEN 'low' AND 'medium')",
            "",
            [0, 1],
        ),
        ("priority >= claim('level')", "medium", [1, 2]),
        ("priority >= claim('level')", "a", []),
        ("NOT priority < claim('level')", "a", []),
        ("priority <= least(priority, claim('level'))", "medium", [0, 1]),
        ("priority <= least(priority, claim('level'))", "a", []),
        ("priority = coalesce(claim('level'), priority)", "a", []),
    ],
)
def test_policy_compares_a_hidden_column(
    site: AccessSite, where: str, claim: str, expected: list[int]
) -> None:
    user = site.grantee(Grant(table="tickets", columns=("id",), where=where), level=claim)
    assert ids(site, user, "tickets") == expected


def test_mask_and_view_compare_a_hidden_column(site: AccessSite) -> None:
    mask = Mask(column="note", expression="CASE WHEN priority < 'high' THEN note END")
    user = site.grantee(
        Grant(table="tickets", columns=("id", "note"), masks=(mask,)), Grant(table="urgent")
    )
    assert ids(site, user, "tickets WHERE note IS NOT NULL") == [0, 1]
    assert ids(site, user, "urgent") == ids(site, ADMIN, "urgent") == [1, 2]


def test_policy_with_an_unknown_label_does_not_list_the_labels(site: AccessSite) -> None:
    user = site.grantee(Grant(table="tickets", columns=("id",), where="priority > 'lowest'"))
    with pytest.raises(PermissionDenied) as raised:
        ids(site, user, "tickets")
    assert "medium" not in str(raised.value)


@pytest.mark.parametrize("protocol", PROTOCOLS[:2])
def test_visible_column_keeps_its_order_for_each_label(site: AccessSite, protocol: str) -> None:
    restricted = site.grantee(Grant(table="tickets", columns=("id", "priority")))
    for user, table in ((restricted, "tickets"), (ADMIN, "everything")):
        for at, label in enumerate(LABELS * 2):
            found = ids(site, user, f"{table} WHERE priority > '{label}'", protocol)
            assert found == ids(site, ADMIN, f"tickets WHERE priority > '{label}'", protocol)
            assert found == [0, 1, 2][at % 3 + 1 :]
        with pytest.raises(InvalidQuery, match="lowest"):
            ids(site, user, f"{table} WHERE priority > 'lowest'")


def test_explicit_cast_restores_the_order_under_a_row_policy(site: AccessSite) -> None:
    user = site.grantee(Grant(table="tickets", where="id >= 0"))
    assert ids(site, user, "tickets WHERE priority >= 'medium'") == [1]
    assert ids(site, user, f"tickets WHERE priority::ENUM{tuple(LABELS)} >= 'medium'") == [1, 2]


def test_parameter_is_cast_and_column_name_is_kept(site: AccessSite) -> None:
    user = site.grantee(Grant(table="tickets", columns=("id", "priority")))
    sql = "SELECT priority > 'low' FROM tickets WHERE priority >= ? AND id < ? ORDER BY id"
    results = []
    for name in (user, ADMIN):
        login = {"username": name, "password": token_of(name)}
        with dbapi.connect(site.url, db_kwargs=login, autocommit=True) as own, own.cursor() as run:
            run.execute(sql, ("medium", 9))
            results.append(run.fetch_arrow_table().to_pydict())
    assert results[0] == results[1]
    assert list(results[0].values()) == [[True, True]]


def test_policy_follows_the_order_of_the_served_epoch(site: AccessSite) -> None:
    user = site.grantee(Grant(table="changing", columns=("id",), where="priority > 'medium'"))
    for labels, expected in ((LABELS, [2]), (["high", "new", "medium", "low"], [0])):
        site.serve("changing", [tickets(labels)])
        site.switch()
        assert ids(site, user, "changing") == expected
