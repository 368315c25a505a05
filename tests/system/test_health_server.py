"""The HTTP server for the health checks and metrics of hosts and gateways."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from free_ports import free_port
from http_requests import fetch
from prometheus_client import CollectorRegistry

from accel_dask.errors import ConfigError
from accel_dask.system.health import STUCK_SECONDS, HealthCollector, ProcessHealth, why_stuck
from accel_dask.system.health_server import Document, HealthServer


@dataclass
class Process:
    port: int
    progressed_at: float
    unready: str = ""
    token: str = "secret"

    def server(self) -> HealthServer:
        health = ProcessHealth(
            role="host",
            why_not_alive=lambda: why_stuck("The loop", self.progressed_at),
            why_not_ready=lambda: self.unready,
            last_contact=lambda: float("-inf"),
        )
        registry = CollectorRegistry()
        registry.register(HealthCollector(health))
        documents = {"/report": Document("own", lambda: b"{}")}
        return HealthServer(health, registry, lambda: self.token, documents)

    def statuses(self) -> tuple[int, int]:
        return fetch(self.port, "/healthz")[0], fetch(self.port, "/readyz")[0]


@pytest.fixture
def process() -> Iterator[Process]:
    process = Process(free_port(), time.monotonic())
    server = process.server()
    server.start("127.0.0.1", process.port, "host.http_port")
    yield process
    server.close()


def test_checks_follow_the_process_and_need_no_token(process: Process) -> None:
    assert process.statuses() == (200, 200)
    process.unready = "It is starting."
    assert process.statuses() == (200, 503)
    assert fetch(process.port, "/readyz")[1] == "It is starting.\n"
    assert 'accel_ready{role="host"} 0.0' in fetch(process.port, "/metrics", "secret")[1]
    process.unready, process.progressed_at = "", time.monotonic() - STUCK_SECONDS - 1
    assert process.statuses() == (503, 503)


def test_other_paths_need_the_current_token(process: Process) -> None:
    process.token = "new"
    tokens = ("", "secret", "new", "own")
    assert [fetch(process.port, "/metrics", token)[0] for token in tokens] == [403, 403, 200, 403]
    assert [fetch(process.port, "/report", token)[0] for token in tokens] == [403, 403, 403, 200]
    assert fetch(process.port, "/health", "new")[0] == 404
    with pytest.raises(ConfigError, match=r"host\.http_port"):
        process.server().start("127.0.0.1", process.port, "host.http_port")
