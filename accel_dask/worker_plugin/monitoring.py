"""Serves a host's health checks and metrics on `host.http_port`. This runs in the nanny."""

from __future__ import annotations

import time
from asyncio import AbstractEventLoop
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, Final

from prometheus_client import CollectorRegistry
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from accel_dask.system.certificate_expiry import CertificateCollector
from accel_dask.system.health import HealthCollector, ProcessHealth, why_stuck
from accel_dask.system.health_server import HealthServer
from accel_dask.worker_plugin.agent.agent import HostAgent
from accel_dask.worker_plugin.desired import ShardFileState

_BEAT_SECONDS: Final = 10.0


def host_server(
    agent: HostAgent, loop: AbstractEventLoop, token: Callable[[], str]
) -> HealthServer:
    """Create the host's HTTP server without starting it. `loop` is the nanny's event loop."""
    of_agent, heartbeat = agent.health(), _Heartbeat(loop)
    health = replace(
        of_agent, why_not_alive=lambda: of_agent.why_not_alive() or heartbeat.why_stuck()
    )
    return HealthServer(health, host_registry(health, agent.inventory), token)


def host_registry(
    health: ProcessHealth, inventory: Callable[[], dict[str, Any]]
) -> CollectorRegistry:
    """Return the metrics of a host. `inventory` is `HostAgent.inventory`."""
    registry = CollectorRegistry()
    registry.register(HealthCollector(health))
    registry.register(CertificateCollector())
    registry.register(_InventoryCollector(inventory))
    return registry


class _Heartbeat:
    """Detects when the nanny's event loop is stuck. All load requests depend on that loop."""

    def __init__(self, loop: AbstractEventLoop) -> None:
        self._loop = loop
        self._beat_at = time.monotonic()
        loop.call_soon_threadsafe(self._beat)

    def why_stuck(self) -> str:
        return why_stuck("The nanny's event loop", self._beat_at)

    def _beat(self) -> None:
        self._beat_at = time.monotonic()
        self._loop.call_later(_BEAT_SECONDS, self._beat)


class _InventoryCollector(Collector):
    """Exposes the host's local state as metrics. This works even if the metastore is down."""

    def __init__(self, inventory: Callable[[], dict[str, Any]]) -> None:
        self._inventory = inventory

    def collect(self) -> Iterator[Metric]:
        inventory = self._inventory()
        yield GaugeMetricFamily(
            "accel_agent_shard_dir_bytes",
            "Size of the files in the host's shard directory",
            value=inventory["used_bytes"],
        )
        yield GaugeMetricFamily(
            "accel_agent_loads", "Number of running shard loads", value=len(inventory["loads"])
        )
        files = GaugeMetricFamily(
            "accel_agent_shard_files",
            "Number of shard files by verification state",
            labels=("state",),
        )
        states = Counter(inventory["shards"].values())
        for state in ShardFileState:
            files.add_metric((state.value,), states[state.value])
        yield files
        downloads = CounterMetricFamily(
            "accel_agent_downloads",
            "Number of files that were copied from the shard store or a peer, or found damaged",
            labels=("outcome",),
        )
        for outcome, count in inventory["downloads"].items():
            downloads.add_metric((outcome,), count)
        yield downloads
        yield GaugeMetricFamily(
            "accel_agent_pending_uploads",
            "Number of files that have not been copied to the shard store yet",
            value=inventory["pending_uploads"],
        )
        executors = GaugeMetricFamily(
            "accel_agent_executors",
            "Number of executors that are starting, running, suspended, draining or failed",
            labels=("tenant", "state"),
        )
        counts = Counter((one["tenant"], _state_of(one)) for one in inventory["executors"])
        for labels, count in counts.items():
            executors.add_metric(labels, count)
        yield executors


def _state_of(executor: dict[str, Any]) -> str:
    if executor["is_draining"]:
        return "draining"
    if executor["failure"]:
        return "failed"
    if executor["is_suspended"]:
        return "suspended"
    return "running" if executor["pid"] else "starting"
