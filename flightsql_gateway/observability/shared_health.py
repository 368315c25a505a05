"""The health checks and metrics of all gateway processes that share one HTTP port.

Any of the processes can receive a request, so each process reports on all of them.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from prometheus_client import CollectorRegistry
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from accel_dask.system.health import Check, ProcessHealth
from accel_dask.system.health_server import HealthServer
from flightsql_gateway.siblings import Siblings


def combined_health(own: ProcessHealth, siblings: Siblings) -> ProcessHealth:
    """Combine the health checks of all running processes. A check passes only if all pass it.

    Any of these processes could receive the next connection from a load balancer.
    """

    def combine(name: str, check: Check) -> Check:
        siblings.handle(name, check)

        def why_not() -> str:
            if reason := check():
                return reason
            for index, response in siblings.ask(name):
                if response != "":
                    return f"Process {index}: {response or 'The process does not respond.'}"
            return ""

        return why_not

    return replace(
        own,
        why_not_alive=combine("alive", own.why_not_alive),
        why_not_ready=combine("ready", own.why_not_ready),
    )


def combined_metrics(own: CollectorRegistry, siblings: Siblings) -> CollectorRegistry:
    """Return a registry with the metrics of every process, distinguished by the label `process`."""
    if not siblings.share_ports:
        return own
    registry = CollectorRegistry()
    registry.register(_CombinedCollector(own, siblings))
    return registry


def share_documents(server: HealthServer, siblings: Siblings) -> None:
    """Make `server` also serve the documents of the other gateway processes.

    A document is a page that is served at a fixed path. A request must still have the token that
    protects the document.
    """

    def find_elsewhere(path: str, authorization: str) -> bytes | None:
        has_timed_out = False
        for _, found in siblings.ask("document", path, authorization):
            if found:
                return bytes(found)
            has_timed_out |= found is None
        if has_timed_out:
            raise TimeoutError
        return None

    siblings.handle("document", lambda *request: server.find_document(*request) or b"")
    server.find_elsewhere = find_elsewhere


class _CombinedCollector(Collector):
    def __init__(self, own: CollectorRegistry, siblings: Siblings) -> None:
        self._own = own
        self._siblings = siblings
        siblings.handle("metrics", self._export)

    def _export(self) -> list[Any]:
        return [
            (family.name, family.documentation, family.type, [s[:3] for s in family.samples])
            for family in self._own.collect()
        ]

    def collect(self) -> Iterator[Metric]:
        exports = {self._siblings.index: self._export(), **dict(self._siblings.ask("metrics"))}
        families: dict[str, Metric] = {}
        for index, export in sorted(exports.items()):
            for name, documentation, kind, samples in export or ():
                family = families.setdefault(name, Metric(name, documentation, kind))
                for sample, labels, value in samples:
                    family.add_sample(sample, {**labels, "process": str(index)}, value)
        yield from families.values()
