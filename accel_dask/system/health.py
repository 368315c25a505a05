"""The liveness and readiness checks that masters, hosts and gateways have in common.

The checks are served without credentials, so their failure messages must not name tenants or
datasets.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final, Literal

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from accel_dask.errors import VIOLATIONS

STUCK_SECONDS: Final = 120.0
"""A loop that makes no progress for this long fails the liveness check.

The limit is much longer than any metastore timeout. Otherwise a metastore outage could fail the
check, and a process that is still serving queries would be restarted.
"""

Check = Callable[[], str]
"""A health check. It returns "" on success, and otherwise a one-line reason.

It must not block, and any thread may call it.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessHealth:
    """The health checks of one process."""

    role: Literal["master", "host", "gateway"]
    why_not_alive: Check
    """The check for `/healthz`. It fails only if the process must be restarted."""
    why_not_ready: Check
    """The check for `/readyz`. It fails while the process cannot perform its role."""
    last_contact: Callable[[], float]
    """A function that returns the monotonic time of the metastore's last response."""

    def liveness(self) -> tuple[HTTPStatus, str]:
        """Return the status and body of the response to `/healthz`."""
        return check_response(self.why_not_alive())

    def readiness(self) -> tuple[HTTPStatus, str]:
        """Return the status and body of the response to `/readyz`. A stuck process is not ready."""
        return check_response(self.why_not_alive() or self.why_not_ready())


def check_response(reason: str) -> tuple[HTTPStatus, str]:
    """Return the HTTP status and body for a check that returned `reason`."""
    return (HTTPStatus.SERVICE_UNAVAILABLE, f"{reason}\n") if reason else (HTTPStatus.OK, "ok\n")


def why_stuck(loop: str, progressed_at: float) -> str:
    """Return a failure message if `loop` has stopped making progress, and otherwise "".

    `progressed_at` is the monotonic time at which the loop last made progress.
    """
    seconds = time.monotonic() - progressed_at
    return f"{loop} has made no progress for {seconds:.0f} s." if seconds > STUCK_SECONDS else ""


class HealthCollector(Collector):
    """Exposes the health checks of a process as Prometheus metrics."""

    def __init__(self, health: ProcessHealth) -> None:
        self._health = health

    def collect(self) -> Iterator[Metric]:
        health = self._health
        yield self._gauge(
            "accel_ready",
            "1 if the process passes its readiness check, otherwise 0",
            health.readiness()[0] is HTTPStatus.OK,
        )
        yield self._gauge(
            "accel_metastore_silence_seconds",
            "Time since the process last received a response from the metastore",
            time.monotonic() - health.last_contact(),
        )
        violations = CounterMetricFamily(
            "accel_invariant_violations",
            "Number of internal checks that failed in the process or, for a host, in its "
            "executors. Each one is a bug, and is logged as INVARIANT_VIOLATED",
            labels=("role",),
        )
        violations.add_metric((health.role,), VIOLATIONS.count)
        yield violations

    def _gauge(self, name: str, text: str, value: float) -> Metric:
        family = GaugeMetricFamily(name, text, labels=("role",))
        family.add_metric((self._health.role,), float(value))
        return family
