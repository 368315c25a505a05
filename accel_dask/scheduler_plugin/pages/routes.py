"""The HTTP routes that the master adds to its scheduler. None of them needs the dashboard."""

from __future__ import annotations

from typing import Any

import dask
from distributed.http.utils import RequestHandler

from accel_dask.errors import ConfigError
from accel_dask.scheduler_plugin.pages.checks import CHECKS_PATTERN, CheckHandler
from accel_dask.scheduler_plugin.pages.web_guard import write_json
from accel_dask.scheduler_plugin.pages.webhook import PublishHandler
from accel_dask.scheduler_plugin.plugin import plugin_of
from accel_dask.scheduler_plugin.status_records import to_json


def register_routes() -> None:
    """Add `routes` to the scheduler. Call this before the scheduler builds its web application."""
    modules = list(dask.config.get("distributed.scheduler.http.routes"))
    if __name__ not in modules:
        dask.config.set({"distributed.scheduler.http.routes": [*modules, __name__]})


class StateHandler(RequestHandler):
    """Handles `GET /accel/state.json`, which returns the status summary."""

    def get(self) -> None:
        try:
            write_json(self, 200, to_json(plugin_of(self.server).state()))
        except ConfigError as error:
            write_json(self, 503, {"code": error.code, "message": str(error)})


routes: list[tuple[str, type, dict[str, Any]]] = [
    (r"accel/state.json", StateHandler, {}),
    (r"accel/publish", PublishHandler, {}),
    (CHECKS_PATTERN, CheckHandler, {}),
]
