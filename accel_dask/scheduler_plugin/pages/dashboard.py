"""The /accel page of the Dask dashboard, and its plot for notebooks.

All use of undocumented parts of Dask's dashboard is confined to this module.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, Final

from bokeh.layouts import column, row
from bokeh.models import GlobalInlineStyleSheet, InlineStyleSheet
from bokeh.models.widgets import Div, TextInput, Toggle
from bokeh.server.tornado import BokehTornado
from distributed.dashboard.components import add_periodic_callback
from distributed.dashboard.components.scheduler import env, individual_doc
from distributed.dashboard.scheduler import applications, connect, template_variables

from accel_dask.errors import ConfigError
from accel_dask.scheduler_plugin.pages.plots import (
    RATE,
    TITLES,
    TenantPlot,
    render_legend,
    tenant_colors,
)
from accel_dask.scheduler_plugin.pages.selection import matching_tenants
from accel_dask.scheduler_plugin.pages.tables import STYLE, render_overview, render_sections
from accel_dask.scheduler_plugin.plugin import plugin_of
from accel_dask.scheduler_plugin.status.tables import TABLES

PAGE: Final = "accel"
_PLOT: Final = {"url": "individual-accel-queries", "name": "Accel Queries"}
_UPDATE_MS: Final = 1000
_MENU_STYLE: Final = """
body { padding-top: 0 !important; }
body .navbar { position: relative; margin: 0 -10px 6px; }
@media (max-width: 1250px) { body .navbar li a { padding: 11px 7px; font-size: 14px; } }
"""
"""CSS that keeps Dask's floating menu from covering the page when the menu needs two lines."""


def build_dashboard(scheduler: Any) -> None:
    """Serve Dask's dashboard with the page and its plot. Call this on the scheduler's event loop.

    If Dask has built a dashboard itself, that one lacks them and is replaced.
    """
    applications[f"/{PAGE}"] = accel_doc
    applications[f"/{_PLOT['url']}"] = individual_doc(QueryRates, _UPDATE_MS)
    menu, prefix, web = template_variables(scheduler), "", scheduler.http_application
    menu["pages"].insert(0, PAGE)
    if _PLOT not in menu["plots"]:
        menu["plots"].insert(0, _PLOT)
    for earlier in [one for one in web.applications if isinstance(one, BokehTornado)]:
        prefix = earlier.prefix
        web.applications.remove(earlier)
        earlier.stop(wait=False)  # Bokeh cannot wait on the loop that calls it.
    connect(web, scheduler.http_server, scheduler, prefix)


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
