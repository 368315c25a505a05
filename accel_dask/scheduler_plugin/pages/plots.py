"""Line plots of each tenant's query rate and latency over the last few minutes."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from html import escape
from typing import Any, Final

from bokeh.models import (
    ColumnDataSource,
    DatetimeTicker,
    DatetimeTickFormatter,
    NumeralTickFormatter,
    Range1d,
)
from bokeh.palettes import Category10
from bokeh.plotting import figure

Sample = tuple[float, Mapping[str, Mapping[str, float]]]
"""A wall-clock time in seconds, and the result of `tenant_statistics` at that time."""

RATE: Final = "queries_per_second"
TITLES: Final = {
    RATE: "Queries per second",
    "p50_ms": "Median latency, ms",
    "p99_ms": "99th percentile, ms",
}


def tenant_colors(samples: Sequence[Sample], among: Collection[str] | None) -> dict[str, str]:
    """Return a color for each of the ten busiest tenants.

    If `among` is not None, only those tenants are considered.
    """
    totals: Counter[str] = Counter()
    for _, statistics in samples:
        totals.update(statistics[RATE])
    busiest = [tenant for tenant, _ in totals.most_common() if among is None or tenant in among]
    colors = Category10[10]
    return dict(zip(sorted(busiest[: len(colors)]), colors, strict=False))


def render_legend(colors: Mapping[str, str]) -> str:
    """Render the legend that all plots share."""
    entries = "".join(
        f'<span><i style="background:{color}"></i>{escape(tenant)}</span>'
        for tenant, color in colors.items()
    )
    return f'<div class="accel legend">{entries or "No recent queries."}</div>'


class TenantPlot:
    """A plot of one statistic in `TITLES`, with times in UTC.

    Latencies use a logarithmic axis, so that a slow tenant does not flatten the other lines. A
    latency line has gaps where the tenant ran no queries.
    """

    def __init__(self, name: str, *, has_legend: bool = False, **options: Any) -> None:
        self._name = name
        self.source: Any = ColumnDataSource({"x": [], "y": [], "tenant": [], "color": []})
        self.root: Any = figure(
            title=TITLES[name],
            x_axis_type="datetime",
            y_axis_type="linear" if name == RATE else "log",
            x_range=Range1d(),
            y_range=Range1d(start=1, end=10),
            tools="",
            toolbar_location=None,
            **options,
        )
        legend: dict[str, Any] = {"legend_field": "tenant"} if has_legend else {}
        self.root.multi_line("x", "y", color="color", line_width=2, source=self.source, **legend)
        self.root.yaxis.formatter = NumeralTickFormatter(format="0,0.[0]")
        self.root.xaxis.formatter = DatetimeTickFormatter(
            seconds="%T", minsec="%T", minutes="%R", context=None
        )
        self.root.xaxis.ticker = DatetimeTicker(desired_num_ticks=3)
        self.root.axis.minor_tick_line_color = None
        if has_legend:
            self.root.legend.location = "top_left"

    def show(self, samples: Sequence[Sample], colors: Mapping[str, str]) -> None:
        if len(samples) < 2:
            return
        self.root.x_range.update(start=samples[0][0] * 1000, end=samples[-1][0] * 1000)
        idle = 0.0 if self._name == RATE else math.nan
        lines = [
            [sample[self._name].get(tenant, idle) for _, sample in samples] for tenant in colors
        ]
        self.source.data = {
            "x": [[at * 1000 for at, _ in samples]] * len(colors),
            "y": lines,
            "tenant": list(colors),
            "color": list(colors.values()),
        }
        values = [1.0, *(value for line in lines for value in line if value > 0)]
        if self._name == RATE:
            self.root.y_range.update(start=0, end=1.15 * max(values))
        else:
            self.root.y_range.update(start=min(values), end=max(100.0, 2 * max(values)))
