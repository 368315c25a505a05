"""The /accel page's tables, the metrics and webhook parsing, tested without a scheduler."""

from __future__ import annotations

import json
import math
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from prometheus_client import CollectorRegistry, generate_latest
from simulated_world import World, make_dataset, shard_task

from accel_dask.errors import ConfigError, LoadError
from accel_dask.model.ids import GatewayId, Revision, TenantId
from accel_dask.model.member import Gateway, TenantLoad
from accel_dask.model.serving.activity import Activity, Failures, QuerySample, TenantLatency
from accel_dask.model.serving.executor import ExecutorState
from accel_dask.model.tenant import MIB
from accel_dask.scheduler_plugin.epochs.opening import refuse
from accel_dask.scheduler_plugin.pages.plots import TenantPlot, tenant_colors
from accel_dask.scheduler_plugin.pages.selection import matching_tenants
from accel_dask.scheduler_plugin.pages.tables import render_overview, render_sections
from accel_dask.scheduler_plugin.pages.webhook import _parse_publish
from accel_dask.scheduler_plugin.plugin import AccelSchedulerPlugin
from accel_dask.scheduler_plugin.status.metrics import AccelCollector
from accel_dask.scheduler_plugin.status.summary import summarize
from accel_dask.scheduler_plugin.status.tables import age, mib
from accel_dask.scheduler_plugin.status_records import (
    MasterEvent,
    MasterStatus,
    Summary,
    to_json,
)

FLIGHTS = make_dataset()


def state_of(world: World, **master: Any) -> Summary:
    return summarize(world.view, world.now_ns, master=MasterStatus(**{"is_leader": True} | master))


def render_tables(state: Summary, wanted: str = "") -> str:
    return "".join(render_sections(state, wanted))


def busy_world() -> World:
    """Return a world with epoch 1 serving, epoch 2 loading, a gateway and a waiting request."""
    world = World().begin(hosts=1)
    world.declare(FLIGHTS)
    world.publish(FLIGHTS, ["a"])
    world.settle()
    world.publish(FLIGHTS, ["a", "b"], sequence=2)
    world.request(FLIGHTS, "next")
    world.write(
        Gateway(
            gateway=GatewayId("gw-1"),
            address="grpc://127.0.0.1:1",
            applied_revision=Revision(1),
            started_ns=world.now_ns - 90 * 10**9,
            queries=1_234,
            queries_per_second=12.5,
            per_tenant=(("acme", 12.5),),
            admission=(
                TenantLoad(tenant=TenantId("acme"), share=3, in_use=2, queued=7, shed=4_321),
            ),
        )
    )
    return world


def test_page_of_empty_cluster() -> None:
    html = render_tables(state_of(World()))
    assert "No datasets" in html
    assert "No live hosts" in html
    assert "Publish requests" not in html
    overview = render_overview(state_of(World(), is_leader=False))
    assert "no leader" in overview
    assert "has no gateway" in overview


def test_page_shows_cluster_state() -> None:
    world = busy_world()
    html = render_tables(state_of(world))
    for text in (
        '<span class="chip READY">READY</span>',
        '<span class="chip LOADING">LOADING</span>',
        "1 of 2 replicas are READY (1.0 MiB of 2.0 MiB); to load: 1 on host-1",
        "epoch 2 is still being published",
        "flights@1",
        "4,321",
        "1 min 30 s",
        "1,234",
        "acme 12.5",
        "1.0 MiB of 1.00 GiB",
        "epoch 2 LOADING: 1 of 2 replicas",
    ):
        assert text in html
    assert "<b>12.5</b><span>queries per second</span>" in render_overview(state_of(world))


def test_a_failed_executor_is_shown_with_its_reason() -> None:
    world = busy_world()
    world.put_executor(world.plans("host-1")[-1], ExecutorState.FAILED, "out of memory")
    html = render_tables(state_of(world))
    assert '<span class="chip FAILED">FAILED</span>' in html
    assert "out of memory" in html
    assert 'class="tile bad"><b>0 / 1</b>' in render_overview(state_of(world))


def test_old_failures_are_hidden() -> None:
    world = World().begin(hosts=1)
    world.gateway_applies("g")
    world.declare(FLIGHTS)
    world.publish(FLIGHTS, ["a"])
    world.settle()
    assert 'class="well"' in render_overview(state_of(world))
    for reason in ("it was away", "it is away"):
        request = world.request(FLIGHTS, reason)
        world.apply(refuse(world.round(), request, LoadError(reason)))
    html = render_tables(state_of(world))
    assert "it is away" in html
    assert "it was away" not in html
    assert "FAILED epochs: 1." in html
    assert 'class="warned"' in render_overview(state_of(world)), "all is answered"
    world.host_down("host-1")
    assert 'class="ill"' in render_overview(state_of(world))


def test_page_escapes_record_values() -> None:
    world = World().begin(hosts=1)
    evil = make_dataset(name="<script>alert(1)</script>")
    world.declare(evil)
    world.publish(evil, ["a"])
    worker = next(iter(world.view.workers.values())).record
    world.write(replace(worker, enforcement="<img src=x onerror=alert(1)>"))
    world.fail_load("host-1", "a", retryable=False, code="<b>")
    world.reconcile()
    story = (MasterEvent(seconds_ago=1.0, sentence="</ul><script>"),)
    html = render_tables(state_of(world, story=story))
    assert "<script" not in html
    assert "<img" not in html
    assert "<b>" not in html


def test_a_tenant_over_its_budget_has_a_red_bar() -> None:
    world = World().begin(hosts=1, memory_bytes_per_host=600 * MIB)
    world.declare(FLIGHTS)
    world.publish(FLIGHTS, [shard_task("a")])
    world.settle()
    assert 'class="bar full"' not in render_tables(state_of(world))
    tenant = next(t for t in world.view.records(type(world.view.tenant("acme"))))  # type: ignore[arg-type]
    world.write(replace(tenant, quota=replace(tenant.quota, memory_bytes_per_host=MIB // 2)))
    assert 'class="bar full"' in render_tables(state_of(world))


def test_the_summary_is_plain_json_without_secrets() -> None:
    world = busy_world()
    text = json.dumps(to_json(state_of(world)))
    meta = world.view.meta
    assert meta is not None
    assert "ticket_key" not in text
    assert "token_sha256" not in text


def test_json_has_master_fields_at_the_top_level_only_in_a_master() -> None:
    world = busy_world()
    in_master, in_cli = to_json(state_of(world)), to_json(summarize(world.view, world.now_ns))
    assert in_master.keys() - in_cli.keys() == {"is_leader", "desired_hosts", "loads", "story"}
    assert "master" not in in_cli


def test_rates_add_up_over_gateways() -> None:
    world = busy_world()
    gateway = next(world.view.records(Gateway))
    world.write(replace(gateway, gateway=GatewayId("gw-2"), per_tenant=(("acme", 1.0), ("b", 2.0))))
    assert state_of(world).queries_per_second == {"acme": 13.5, "b": 2.0}


def test_queries_of_all_gateways_are_shown_together() -> None:
    world = busy_world()
    gateway = next(world.view.records(Gateway))
    for number in (1, 2):
        sample = QuerySample(
            tenant="acme", user=f"user-{number}", query_id="q", statement="SELECT a <b",
            started_at_ms=-number, total_ms=number, rows=0, outcome="UNKNOWN_TABLE",
        )  # fmt: skip
        failures = (Failures(count=number, last=sample),)
        activity = Activity(running_count=9, running=(sample,), failures=failures)
        latency = TenantLatency(tenant="acme", p50_ms=number, p99_ms=10 / number)
        name = GatewayId(f"gw-{number}")
        world.write(replace(gateway, gateway=name, activity=activity, latencies=(latency,)))
    state = state_of(world)
    assert [row.user for row in state.running] == ["user-2", "user-1"]
    assert [(row.count, row.user) for row in state.failures] == [(3, "user-1")]
    assert (state.p50_ms, state.p99_ms) == ({"acme": 2}, {"acme": 10})
    assert "<b>18</b><span>running" in render_overview(state)
    assert "The tenant has no dataset with the requested name<" in render_tables(state)
    assert "SELECT a &lt;b" in render_tables(state)


def test_large_table_shows_unhealthy_rows_first_and_filter_finds_all() -> None:
    state = state_of(busy_world())
    served = replace(state.datasets[0], coming="")
    datasets = [replace(served, dataset=f"d{n:03}", data_seconds=n) for n in range(200)]
    datasets[100] = replace(datasets[100], state="lost")
    state = replace(state, datasets=tuple(datasets))
    html = render_tables(state)
    assert html.index("acme.d100") < html.index("acme.d199") < html.index("175 more")
    assert "acme.d007" not in html
    assert "<b>3 min 19 s</b><span>oldest data" in render_overview(state)
    html = render_tables(state, " ACME d007")
    assert html.count("acme.d") == html.count("acme.d007") == 1
    assert "host-1" in html
    assert (matching_tenants(state, "d007"), matching_tenants(state, "x1")) == ({"acme"}, set())


def test_plots_show_busiest_tenants_with_gaps_when_idle() -> None:
    rates = {f"t{number:02}": float(number) for number in range(12)}
    samples = [
        (1.0, {"queries_per_second": rates, "p99_ms": {"t01": 5.0}}),
        (2.0, {"queries_per_second": {}, "p99_ms": {}}),
    ]
    assert list(tenant_colors(samples, None)) == list(rates)[2:]
    plot = TenantPlot("p99_ms")
    plot.show(samples, tenant_colors(samples, {"t01"}))
    assert plot.source.data["y"] == [[5.0, math.nan]]


def test_metrics_match_summary() -> None:
    world = busy_world()
    registry = CollectorRegistry()
    collector = AccelCollector(lambda: state_of(world))
    registry.register(collector)
    text = generate_latest(registry).decode()
    assert "accel_master_is_leader 1.0" in text
    assert 'accel_dataset_epoch{dataset="flights",tenant="acme"} 1.0' in text
    assert 'accel_epochs{dataset="flights",state="LOADING",tenant="acme"} 1.0' in text
    assert 'accel_tenant_queries_per_second{tenant="acme"} 12.5' in text
    assert 'accel_host_shard_bytes{host="host-1"} 1.048576e+06' in text


def test_registering_collector_does_not_read_summary() -> None:
    def not_there_yet() -> Summary:
        raise AssertionError("half built")

    CollectorRegistry().register(AccelCollector(not_there_yet))


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"nonsense",
        b"[]",
        b"{}",
        b'{"tenant": 1, "dataset": "d"}',
        b'{"tenant": "t", "dataset": "d", "snapshot": "7"}',
        b"\xff\xfe",
        b'{"tenant": "' + b"x" * 20_000 + b'", "dataset": "d"}',
    ],
)
def test_a_bad_webhook_body_is_refused(body: bytes) -> None:
    with pytest.raises(ConfigError):
        _parse_publish(body)


def test_a_good_webhook_body_is_understood() -> None:
    assert _parse_publish(b'{"tenant": "t", "dataset": "d"}') == ("t", "d")


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, "0 s"),
        (59, "59 s"),
        (61, "1 min 1 s"),
        (299.8, "5 min 0 s"),
        (7300, "2 h 1 min"),
        (266_400, "3 d 2 h"),
    ],
)
def test_age_formatting(seconds: float, text: str) -> None:
    assert age(seconds) == text


def test_size_formatting() -> None:
    assert mib(0) == "0.0 MiB"
    assert mib(3 * 512 * MIB) == "1.50 GiB"


def test_downscaling_spares_hosts_with_shards() -> None:
    world = busy_world()
    world.host_up("host-2")
    plugin = AccelSchedulerPlugin()
    workers = [SimpleNamespace(name="host-1"), SimpleNamespace(name="host-2")]
    assert plugin.valid_workers_downscaling(None, workers) == [], "before it knows anything"
    plugin.controller = SimpleNamespace(view=world.view)  # type: ignore[assignment]
    assert [w.name for w in plugin.valid_workers_downscaling(None, workers)] == ["host-2"]
