"""The /accel page of the Dask dashboard, its plot for notebooks, and its HTTP routes.

`register_pages` must run before the scheduler builds its web application. All use of undocumented
parts of Dask's dashboard is confined to this module.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, Final

import dask
from bokeh.layouts import column, row
from bokeh.models import GlobalInlineStyleSheet, InlineStyleSheet
from bokeh.models.widgets import Div, TextInput, Toggle
from distributed.dashboard.components import add_periodic_callback
from distributed.dashboard.components.scheduler import env, individual_doc
from distributed.dashboard.scheduler import applications, template_variables
from distributed.http.utils import RequestHandler

from accel_dask.errors import ConfigError
from accel_dask.scheduler_plugin.pages.checks import CHECKS_PATTERN, CheckHandler
from accel_dask.scheduler_plugin.pages.plots import (
    RATE,
    TITLES,
    TenantPlot,
    render_legend,
    tenant_colors,
)
from accel_dask.scheduler_plugin.pages.selection import matching_tenants
from accel_dask.scheduler_plugin.pages.tables import STYLE, render_overview, render_sections
from accel_dask.scheduler_plugin.pages.web_guard import write_json
from accel_dask.scheduler_plugin.pages.webhook import PublishHandler
from accel_dask.scheduler_plugin.plugin import plugin_of
from accel_dask.scheduler_plugin.status.tables import TABLES
from accel_dask.scheduler_plugin.status_records import (
    to_json,
)

PAGE: Final = "accel"
_UPDATE_MS: Final = 1000
_MENU_STYLE: Final = """
body { padding-top: 0 !important; }
body .navbar { position: relative; margin: 0 -10px 6px; }
@media (max-width: 1250px) { body .navbar li a { padding: 11px 7px; font-size: 14px; } }
"""
"""CSS that keeps Dask's floating menu from covering the page when the menu needs two lines."""


def register_pages() -> None:
    """Register the page, its plot and its routes with the scheduler that is being built."""
    applications[f"/{PAGE}"] = accel_doc
    applications["/individual-accel-queries"] = individual_doc(QueryRates, _UPDATE_MS)
    routes_config = list(dask.config.get("distributed.scheduler.http.routes"))
    if __name__ not in routes_config:
        dask.config.set({"distributed.scheduler.http.routes": [*routes_config, __name__]})


def add_tab(scheduler: Any) -> None:
    """Add the page to the dashboard's navigation bar."""
    pages = template_variables(scheduler)["pages"]
    if PAGE not in pages:
        pages.insert(0, PAGE)


class QueryRates:
    """A plot of each tenant's queries per second over the last few minutes."""

    def __init__(self, scheduler: Any, **options: Any) -> None:
        self._scheduler = scheduler
        self._plot = TenantPlot(RATE, has_legend=True, **options)
        self.root = self._plot.root

    def update(self) -> None:
        """Redraw the plot with the latest samples."""
        with contextlib.suppress(ConfigError):
            samples = list(plugin_of(self._scheduler).samples)
            self._plot.show(samples, tenant_colors(samples, None))


class AccelPage:
    """The Bokeh layout of the /accel page."""

    def __init__(self, scheduler: Any) -> None:
        self._scheduler = scheduler
        style = InlineStyleSheet(css=STYLE)
        # Each table has its own Div, so that only changed tables are sent and redrawn.
        self._overview, self._legend, *self._sections = (
            Div(sizing_mode="stretch_width", stylesheets=[style], margin=0, disable_math=True)
            for _ in ("overview", "legend", *TABLES, "story")
        )
        self._filter = TextInput(
            placeholder="Filter by tenant, dataset, user or state", width=360, max_length=200
        )
        self._pause = Toggle(label="Pause")
        self._plots = [TenantPlot(name, height=180, sizing_mode="stretch_width") for name in TITLES]
        self.root = column(
            self._overview,
            row(self._filter, self._pause),
            row(*(plot.root for plot in self._plots), sizing_mode="stretch_width"),
            self._legend,
            *self._sections,
            sizing_mode="stretch_width",
            stylesheets=[GlobalInlineStyleSheet(css=_MENU_STYLE)],
        )

    def update(self) -> None:
        """Show the current state, unless the user has paused the page."""
        self._filter.disabled = self._pause.active
        if self._pause.active:
            return
        try:
            plugin = plugin_of(self._scheduler)
        except ConfigError as error:
            self._overview.text = str(error)
            return
        state, samples, search = plugin.state(), list(plugin.samples), self._filter.value_input
        self._overview.text = render_overview(state)
        for section, html in zip(self._sections, render_sections(state, search), strict=True):
            section.update(text=html, visible=bool(html))
        colors = tenant_colors(samples, matching_tenants(state, search))
        self._legend.text = render_legend(colors)
        for plot in self._plots:
            plot.show(samples, colors)


def accel_doc(scheduler: Any, extra: Mapping[str, Any], doc: Any) -> None:
    """Build the page for one browser session."""
    page = AccelPage(scheduler)
    page.update()
    add_periodic_callback(doc, page, _UPDATE_MS)
    doc.title = "accel-dask"
    doc.add_root(page.root)
    doc.template = env.get_template("simple.html")
    doc.template_variables.update(extra)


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
