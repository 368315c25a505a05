"""A running gateway's health checks and reports, as the status and the masters' probes see them."""

from __future__ import annotations

import socket
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace

import pytest
from gateway_world import World, flights
from http_requests import fetch
from memory_store import MemoryStore
from waiting import wait_until

from accel_dask.config import GatewaySettings
from accel_dask.metastore.records import put_record, read_view
from accel_dask.model.gateway_reports import KnownGateway
from accel_dask.model.ids import GatewayId
from accel_dask.model.member import Gateway, Leader
from accel_dask.scheduler_plugin.status import probes
from accel_dask.scheduler_plugin.status.evidence import (
    FORGET_MINUTES,
    check_gateways,
    serving_gateways,
)
from accel_dask.scheduler_plugin.status.probes import Prober, observe
from accel_dask.system.reserved_port import ReservedPort
from flightsql_gateway.membership import registration
from flightsql_gateway.observability.dataset_failures import DatasetFailures
from flightsql_gateway.observability.load_statistics import LoadStatistics
from flightsql_gateway.observability.receipts import DatasetReceipt, Receipt


@pytest.fixture
def running() -> Iterator[World]:
    with (
        closing(ReservedPort()) as reserved,
        closing(World(settings=GatewaySettings(port=0, metrics_port=reserved.port))) as world,
    ):
        world.tenant("acme")
        world.serve("acme", {"flights": (1, [flights()])})
        world.start()
        wait_until(lambda: known_gateways(world))
        yield world


def known_gateways(world: World) -> set[str]:
    return {known.gateway for known in read_view(world.store).records(KnownGateway)}


def test_gateway_serves_its_checks_and_is_forgotten_after_a_shutdown(running: World) -> None:
    port = running.settings.metrics_port
    assert (fetch(port, "/healthz")[0], fetch(port, "/readyz")[0]) == (200, 200)
    assert 'accel_metastore_silence_seconds{role="gateway"}' in fetch(port, "/metrics")[1]
    assert fetch(port, "/report")[0] == 403
    running.app.leave_balancer()
    assert (fetch(port, "/healthz")[0], fetch(port, "/readyz")[0]) == (200, 503)
    running.app.close()
    assert known_gateways(running) == set()


def test_unregistered_gateways_are_probed_and_forgotten_if_they_stay_silent(running: World) -> None:
    store = running.store
    (real,) = read_view(store).records(KnownGateway)
    other_name = real.address.replace("127.0.0.1", "localhost")
    unregistered = {
        "cut": replace(real, address=other_name),
        "no-port": replace(real, http_port=0),
        "blocked-port": replace(real, http_port=1),
        "port-reused": replace(real, address="grpc://127.0.0.1:1", report_token="old"),
        "dead": replace(real, address="grpc://127.0.0.1:1", http_port=1),
    }
    for name, known in unregistered.items():
        put_record(store, replace(known, gateway=GatewayId(name)))
    reports = {str(name): report for name, report in observe(store)[1].gateways.items()}
    assert reports.keys() == unregistered.keys()
    assert {name for name, report in reports.items() if report is None} == {"port-reused", "dead"}
    assert reports["cut"] is not None
    assert isinstance(reports["cut"].record, Gateway)
    assert (reports["cut"].record.gateway, reports["cut"].record.unservable) == (real.gateway, ())

    put_record(store, Leader(master="m", address="tcp://m", elected_at_ns=0))
    start, limit = time.monotonic(), 60 * FORGET_MINUTES
    for is_leader, seconds in ((False, limit + 1), (True, limit - 1)):
        prober = Prober(store, lambda: read_view(store), lambda leads=is_leader: leads)
        prober.probe(start)
        prober.probe(start + seconds)
        assert known_gateways(running) == {real.gateway, *unregistered}
    prober.probe(start + limit + 1)
    assert known_gateways(running) == {real.gateway, "cut", "no-port", "blocked-port"}


@pytest.mark.parametrize("has_metrics_port", [True, False])
def test_gateway_that_only_accepts_connections_is_frozen(
    monkeypatch: pytest.MonkeyPatch, has_metrics_port: bool
) -> None:
    monkeypatch.setattr(probes, "_RESPONSE_SECONDS", 0.05)
    with MemoryStore() as store, socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        known = KnownGateway(
            gateway=GatewayId("g"),
            address=f"grpc://127.0.0.1:{port}",
            http_port=port if has_metrics_port else 0,
            report_token="t",
        )
        put_record(store, known)
        view, found = observe(store)
    assert [problem.code for problem in check_gateways(view, found)] == ["GATEWAY_FROZEN"]
    assert serving_gateways(view, found) == ()


def test_idle_gateway_skips_reports_until_a_record_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    checks: list[object] = []
    monkeypatch.setattr(registration, "_REFRESH_SECONDS", 0.01)
    monkeypatch.setattr(registration, "_IDLE_SECONDS", 0.5)
    monkeypatch.setattr(registration, "_IDLE_REFRESHES", 10**6)
    monkeypatch.setattr(LoadStatistics, "is_active", lambda _, seconds: checks.append(seconds))
    with closing(World()) as world:
        world.start()
        wait_until(lambda: len(checks) > 5)  # Only a gateway without recent changes checks.
        idle_at, count = read_view(world.store).revision, len(checks)
        wait_until(lambda: len(checks) > count + 10)
        assert read_view(world.store).revision == idle_at
        revision = put_record(world.store, Leader(master="m", address="tcp://m", elected_at_ns=0))
        wait_until(lambda: read_view(world.store).of(Gateway)[0].record.latest_revision >= revision)


def test_only_a_success_on_an_executor_ends_a_series_of_failures() -> None:
    failures = DatasetFailures()
    used = DatasetReceipt(dataset="flights", epoch=1, snapshot="", shards=1, total_shards=2)

    def in_a_row_after(sql: str, outcome: str, executor: str = "") -> int:
        receipt = Receipt(
            query_id="q", tenant="acme", user="ann", sql=sql, outcome=outcome, reason="",
            executor=executor, datasets=(used,),
        )  # fmt: skip
        failures.add(receipt)
        return failures.current()[0].in_a_row

    assert in_a_row_after("a", "EXECUTOR_UNAVAILABLE") == 1
    assert in_a_row_after("cached", "OK") == 1
    assert in_a_row_after("b", "STALE_EPOCH") == 2
    assert in_a_row_after("c", "OK", "w1/1") == 0
