"""The system tables that describe a tenant's datasets, epochs, rollups and quota."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict, replace
from typing import Any

import pytest
from gateway_world import World
from http_world import add_user, client_of, http_world
from incidents import HOLD_REASON, REJECTION, ROLLUP_PROBLEM, add_incidents

from accel_dask.metastore.records import read_view
from accel_dask.model.access.roles import Grant
from accel_dask.model.cluster import Versioned
from accel_dask.model.ids import TenantId
from accel_dask.model.member import Mismatch
from accel_dask.model.system_tables import ROLLUPS, STATE_TABLES
from accel_dask.model.tenant import MIB, Quota
from flightsql_gateway.pipeline.catalog.state_tables import state_rows


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    """Start a gateway without a query log, which these tables do not need."""
    with http_world() as made:
        add_incidents(made)
        yield made


def rows(world: World, sql: str, user: str = "acme") -> list[list[Any]]:
    with client_of(world.url, f"secret-of-{user}") as client:
        response = client.post("/v1/query", json={"sql": sql})
    assert response.status_code == 200, response.text
    return response.json()["rows"]


def test_holds_and_failures(world: World) -> None:
    sql = "SELECT dataset, epoch, failed_epoch, held_snapshot, hold_reason FROM system.datasets"
    assert rows(world, sql) == [
        ["carriers", 1, None, "1001", HOLD_REASON],
        ["flights", 1, 2, None, None],
    ]


def test_epochs(world: World) -> None:
    sql = "SELECT dataset, epoch, state, row_count, load_ms, error_message FROM system.epochs"
    assert rows(world, sql) == [
        ["carriers", 1, "READY", 3, None, None],
        ["flights", 1, "READY", 100, None, None],
        ["flights", 2, "REJECTED", None, 2500, REJECTION],
        ["carriers", 0, "STORED", 2, None, None],
    ]


def test_rollups(world: World) -> None:
    sql = "SELECT name, origin, state, row_count, file_bytes, missing_reason FROM system.rollups"
    assert rows(world, sql) == [
        ["by_carrier", "declared", "READY", 6, 2 * MIB, None],
        ["by_id", "automatic", "MISSING", 0, 0, ROLLUP_PROBLEM],
    ]


@pytest.mark.parametrize(("tenant", "state"), [("acme", "DISABLED"), ("rival", "READY")])
def test_rollup_with_a_wrong_result(world: World, tenant: str, state: str) -> None:
    view, gateway = read_view(world.store), world.gateway_record()
    wrong = Mismatch(tenant=TenantId(tenant), dataset="flights", rollup="by_carrier", difference="")
    reported = Versioned(replace(gateway, mismatches=(wrong,)), view.revision, view.revision)
    view = view.changed(view.revision + 1, {gateway.path: reported})
    assert state_rows(ROLLUPS, view, TenantId("acme"), 0)["state"][0].as_py() == state


def test_quota_counts_shards_and_rollups(world: World) -> None:
    found = rows(world, "FROM system.quota")
    assert {name: value for name, value, _ in found} == asdict(Quota())
    used = {name: used for name, _, used in found}
    assert used["memory_bytes_on_all_hosts"] == (3 * 100 + 2) * MIB
    assert used["memory_bytes_per_host"] == (3 * 100 + 2) * MIB + Quota().executor_memory_bytes
    assert used["deadline_ms"] is None


def test_other_tenant_sees_only_its_own_state(world: World) -> None:
    sql = " UNION ".join(
        f"SELECT dataset FROM system.{name}" for name in STATE_TABLES.keys() - {"quota"}
    )
    assert rows(world, sql, "rival") == [["secrets"]]
    sql = "SELECT used FROM system.quota WHERE name = 'memory_bytes_on_all_hosts'"
    assert rows(world, sql, "rival") == [[0]]


@pytest.mark.parametrize("table", STATE_TABLES)
def test_only_administrators_can_read(world: World, table: str) -> None:
    callers = [
        (add_user(world, "rita", "reader"), {}),
        (add_user(world, "gus", Grant(table="flights")), {}),
        ("secret-of-acme", {"x-accel-as": "rita"}),
    ]
    for token, headers in callers:
        with client_of(world.url, token) as client:
            for sql in (
                f"FROM system.{table}",
                f'SELECT (SELECT count(*) FROM information_schema.tables, "SYSTEM" . "{table}")',
            ):
                response = client.post("/v1/query", json={"sql": sql}, headers=headers)
                assert response.json()["code"] == "PERMISSION_DENIED"
