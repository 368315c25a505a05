"""The status in situations where the metastore's records and the outcome of queries disagree."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from prometheus_client import CollectorRegistry
from simulated_world import World, make_dataset

from accel_dask.metastore.base import MemberHealth
from accel_dask.model.gateway_reports import GatewayReport, KnownGateway
from accel_dask.model.ids import GatewayId, WorkerId
from accel_dask.model.member import LEADER_PATH, Gateway
from accel_dask.model.routing import Router
from accel_dask.model.servable import MAX_UNSERVABLE, unservable
from accel_dask.model.serving.activity import Activity, DatasetFailure
from accel_dask.model.serving.executor import Executor
from accel_dask.scheduler_plugin.status.evidence import NO_PROBES, Probes, gateways_to_probe
from accel_dask.scheduler_plugin.status.metrics import AccelCollector
from accel_dask.scheduler_plugin.status.summary import summarize

FLIGHTS = make_dataset(replicas=2)
HOSTS = (WorkerId("host-1"), WorkerId("host-2"))
KNOWN = KnownGateway(gateway=GatewayId("g"), address="grpc://g", http_port=9464, report_token="t")
UP, DOWN = MemberHealth("a:2379", 7), MemberHealth("b:2379", 0, "refused")
ALONE = MemberHealth("c:2379", 7, "timed out")


@pytest.fixture
def world() -> World:
    world = World().begin(hosts=2)
    world.gateway_applies("g")
    world.write(KNOWN)
    world.declare(FLIGHTS)
    world.publish(FLIGHTS, ["a", "b"])
    world.settle()
    assert verdict(world) == (0, set())
    return world


def verdict(world: World, probes: Probes = NO_PROBES) -> tuple[int, set[str]]:
    """Return the exit code and the conditions, and check that the metrics show the same."""
    state = summarize(world.view, world.now_ns, probes=probes)
    registry = CollectorRegistry()
    registry.register(AccelCollector(lambda: state))
    for one in state.problems:
        labels = {"code": one.code, "severity": one.severity.value, "subject": one.subject}
        assert registry.get_sample_value("accel_condition", labels)
    code = max(({"warning": 1, "error": 2}[one.severity] for one in state.problems), default=0)
    return code, {one.code for one in state.problems}


def report(
    world: World, *unreachable: WorkerId, lost: tuple[Executor, ...] = (), **fields: Any
) -> Gateway:
    """Return the record that the gateway writes if its probes cannot reach the given hosts."""
    (gateway,) = world.view.records(Gateway)
    executors = (*world.view.records(Executor), *lost)
    blocked = frozenset(one.executor_id for one in executors if one.worker in unreachable)
    datasets = unservable(Router().table(world.view, lost, unreachable=blocked))
    return replace(gateway, unreachable=unreachable, unservable=datasets, **fields)


def test_firewall_is_an_error_only_if_it_blocks_all_replicas(world: World) -> None:
    world.write(report(world, HOSTS[0]))
    assert verdict(world) == (1, {"HOST_UNREACHABLE"})
    world.write(report(world, *HOSTS))
    assert verdict(world) == (2, {"HOST_UNREACHABLE", "DATASET_UNREACHABLE"})


def test_status_without_quorum_counts_down_and_reports_the_end(world: World) -> None:
    def found(response: GatewayReport) -> list[tuple[str, str, str]]:
        probes = Probes(members=(ALONE, DOWN), gateways={KNOWN.gateway: response})
        state = summarize(world.view, world.now_ns, probes=probes)
        return [(one.code, one.cause, one.problem) for one in state.problems]

    ((code, _, message),) = found(GatewayReport(seconds_left=125))
    assert code == "ETCD_NO_QUORUM"
    assert "2 min 5 s" in message
    cause, *others = found(GatewayReport(why_not_ready="No metastore.", seconds_left=0))
    assert "have stopped" in cause[2]
    assert [one[:2] for one in others] == [("NO_GATEWAY", code), ("GATEWAY_UNREGISTERED", code)]


def test_skewed_clock_is_a_warning(world: World) -> None:
    world.write(report(world, skewed_clocks=((HOSTS[0], -15),)))
    assert verdict(world) == (1, {"CLOCK_SKEW"})


def test_root_cause_precedes_the_errors_that_it_explains(world: World) -> None:
    world.declare(make_dataset(name="unrelated"))
    world.write(report(world, *HOSTS))
    found = summarize(world.view, world.now_ns).problems
    assert [(one.code, one.cause) for one in found] == [
        ("HOST_UNREACHABLE", ""),
        ("DATASET_UNREACHABLE", "HOST_UNREACHABLE"),
        ("HOST_UNREACHABLE", ""),
        ("NEVER_PUBLISHED", ""),
    ]


@pytest.mark.parametrize(
    ("code", "in_a_row", "expected"),
    [
        ("EXECUTOR_UNAVAILABLE", 3, (2, {"QUERIES_FAILING"})),
        ("EXECUTOR_UNAVAILABLE", 2, (1, {"SOME_QUERIES_FAILED"})),
        ("ENGINE_FAILED", 9, (1, {"SOME_QUERIES_FAILED"})),
    ],
)
def test_failures_are_an_error_if_no_query_succeeds(
    world: World, code: str, in_a_row: int, expected: object
) -> None:
    failure = DatasetFailure(
        tenant="acme", dataset="flights", epoch=1, code=code, count=9, query_id="q",
        in_a_row=in_a_row,
    )  # fmt: skip
    world.write(report(world, activity=Activity(dataset_failures=(failure,))))
    assert verdict(world) == expected


def test_too_few_hosts_for_the_replicas_stay_a_warning(world: World) -> None:
    world.host_down(HOSTS[1], with_files=True)
    world.publish(FLIGHTS, ["c"], sequence=2)
    world.settle()
    assert world.serving_number(FLIGHTS) == 2
    assert verdict(world) == (1, {"REPLICAS_MISSING"})


def test_missing_leader_is_a_warning(world: World) -> None:
    world.write(delete=[LEADER_PATH])
    assert verdict(world) == (1, {"NO_LEADER"})


def test_hosts_without_etcd_are_a_warning_while_gateways_use_them(world: World) -> None:
    executors = tuple(world.view.records(Executor))
    for host in HOSTS:
        world.host_down(host)
    world.settle(gateways=False)
    serving = report(world, lost=executors)
    world.write(serving)
    assert verdict(world) == (1, {"DATASET_IN_GRACE_PERIOD"})
    assert summarize(world.view, world.now_ns).datasets[0].state == "served"
    others = (make_dataset(name="other").dataset_id,) * MAX_UNSERVABLE
    for gateway in (report(world), report(world, *HOSTS, lost=executors)):
        world.write(gateway)
        assert verdict(world) == (2, {"DATASET_LOST", "NO_HOST"})
    world.write(replace(serving, unservable=others))
    assert verdict(world)[0] == 2, "the list may be incomplete"


@pytest.mark.parametrize("failed", [DOWN, ALONE])
def test_one_failed_etcd_member_is_a_warning(world: World, failed: MemberHealth) -> None:
    assert verdict(world, Probes(members=(UP, UP, failed))) == (1, {"ETCD_MEMBER_DOWN"})


def test_without_a_quorum_the_probes_replace_the_records(world: World) -> None:
    def with_response(response: GatewayReport | None) -> tuple[int, set[str]]:
        probes = Probes(members=(DOWN, DOWN, ALONE), gateways={KNOWN.gateway: response})
        code, conditions = verdict(world, probes)
        assert "ETCD_NO_QUORUM" in conditions
        return code, conditions - {"ETCD_NO_QUORUM"}

    assert gateways_to_probe(world.view, has_quorum=False) == (KNOWN,)
    assert with_response(GatewayReport(record=report(world))) == (1, set())
    assert with_response(GatewayReport()) == (1, set())
    assert with_response(GatewayReport(record=report(world, *HOSTS)))[0] == 2
    assert with_response(GatewayReport(why_not_ready="It is frozen."))[0] == 2
    assert with_response(None) == (2, {"GATEWAY_LOST", "NO_GATEWAY"})
    assert verdict(world, Probes(members=(DOWN,))) == (1, {"ETCD_UNREACHABLE"})


def test_gateway_without_registration_is_missed_until_it_is_replaced(world: World) -> None:
    record, silent = report(world), Probes(gateways={KNOWN.gateway: None})
    assert gateways_to_probe(world.view, has_quorum=True) == ()
    assert verdict(world, silent) == (0, set()), "the probe is older than the registration"
    world.write(delete=[record.path])
    serving = Probes(gateways={KNOWN.gateway: GatewayReport(record=record)})
    assert verdict(world, serving) == (1, {"GATEWAY_UNREGISTERED"})
    assert verdict(world, silent) == (2, {"GATEWAY_LOST", "NO_GATEWAY"})
    world.gateway_applies("h")
    assert verdict(world, silent) == (1, {"GATEWAY_LOST"})
    world.write(replace(KNOWN, gateway=GatewayId("h"), process=1))
    assert verdict(world, silent) == (1, {"GATEWAY_LOST"}), "a sibling is no replacement"
    world.write(replace(KNOWN, gateway=GatewayId("h")))
    assert verdict(world, silent) == (0, set())
