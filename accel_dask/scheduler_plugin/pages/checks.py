"""A master's unauthenticated health checks: `/healthz`, `/readyz` and `/leader`.

They run on the scheduler's event loop, so a request times out if that loop is stuck.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Any, Final

from tornado.web import RequestHandler

from accel_dask.errors import ConfigError
from accel_dask.scheduler_plugin.plugin import plugin_of
from accel_dask.system.health import check_response

CHECKS_PATTERN: Final = r"(healthz|readyz|leader)"


class CheckHandler(RequestHandler):
    """Handles the paths that match `CHECKS_PATTERN`."""

    def initialize(self, dask_server: Any) -> None:
        self._scheduler = dask_server

    def get(self, check: str) -> None:
        status, body = self._run(check)
        self.set_status(status)
        self.set_header("Content-Type", "text/plain; charset=utf-8")
        self.write(body)

    def head(self, check: str) -> None:
        self.get(check)

    def options(self, check: str) -> None:
        """Handle an OPTIONS request, which is HAProxy's default health check."""
        self.get(check)

    def compute_etag(self) -> None:
        """Disable conditional requests, so that a passing check always has the status 200."""

    def _run(self, check: str) -> tuple[HTTPStatus, str]:
        try:
            controller = plugin_of(self._scheduler).controller
        except ConfigError:
            return check_response("" if check == "healthz" else "The master is starting.")
        assert controller is not None
        if check == "leader":
            return check_response("" if controller.is_leader else "This master is not the leader.")
        health = controller.health()
        return health.liveness() if check == "healthz" else health.readiness()
