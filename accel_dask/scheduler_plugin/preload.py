"""Makes a scheduler a master: `dask scheduler --preload accel_dask.scheduler_plugin.preload`."""

from __future__ import annotations

import logging
from functools import partial
from typing import Any

from distributed.http.health import HealthHandler

from accel_dask.config import load_settings
from accel_dask.errors import ConfigError
from accel_dask.scheduler_plugin.pages.checks import CheckHandler
from accel_dask.scheduler_plugin.pages.routes import register_routes
from accel_dask.scheduler_plugin.pages.web_guard import check_guarded, guard_pages
from accel_dask.scheduler_plugin.pages.webhook import PublishHandler
from accel_dask.scheduler_plugin.plugin import AccelSchedulerPlugin, end_scheduler
from accel_dask.system import server_extra  # noqa: F401 - the import order matters
from accel_dask.system.access import warn_if_open
from accel_dask.system.dask_certificates import reload_dask_certificates
from accel_dask.system.dask_defaults import (
    set_dask_defaults,
    slow_down_idle_heartbeats,
    slow_down_timers,
)
from accel_dask.system.heap import share_one_arena
from accel_dask.system.logs import configure_logging_in_dask
from accel_dask.system.priority import run_at_low_priority, skip_final_gc
from accel_dask.system.tls_errors import isolate_tls_errors

logger = logging.getLogger(__name__)


def _set_up_pages() -> None:
    try:
        guard_pages(load_settings().web, (HealthHandler, CheckHandler, PublishHandler))
    except ConfigError as error:
        end_scheduler(error)
    register_routes()


def _build_dashboard(scheduler: Any) -> None:
    # Importing Bokeh takes a third of a master's start, and many dashboards are never opened.
    from accel_dask.scheduler_plugin.pages.dashboard import build_dashboard

    build_dashboard(scheduler)


# This must run at import time, because Dask builds its logs and web pages right after importing its
# preloads.
set_dask_defaults()
isolate_tls_errors()
_set_up_pages()


def dask_setup(scheduler: Any) -> None:
    """Install the plugin. Dask calls this once the scheduler is listening."""
    configure_logging_in_dask(load_settings().log, "master")
    share_one_arena()
    try:
        check_guarded(scheduler)
        reload_dask_certificates(scheduler, "scheduler")
    except ConfigError as error:
        end_scheduler(error)
    warn_if_open(scheduler.listen_address, logger)
    scheduler.http_application.before_first_page = partial(_build_dashboard, scheduler)
    slow_down_timers(scheduler)
    slow_down_idle_heartbeats(scheduler)
    skip_final_gc()
    # The master runs at low priority, because no query waits for it.
    scheduler.add_plugin(AccelSchedulerPlugin(on_opened=run_at_low_priority))
