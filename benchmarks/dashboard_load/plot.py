"""Draw the throughput of each server under each load."""

from __future__ import annotations

import os
import statistics
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any


def plot_throughput(panels: Sequence[Mapping[str, Any]], file: Path) -> None:
    """Save one bar chart for each panel, which has a `title`, a `unit` and `rates` by server.

    A bar shows the median of a server's rates, and a line shows their range.
    """
    from matplotlib.figure import Figure

    figure = Figure(figsize=(8, 0.3 + 1.45 * len(panels)), layout="constrained")
    figure.get_layout_engine().set(hspace=0.12, w_pad=0.1)
    for [axes], panel in zip(figure.subplots(len(panels), squeeze=False), panels, strict=True):
        longest = max(map(max, panel["rates"].values()))
        for name, rates in panel["rates"].items():
            median, color = statistics.median(rates), "#4878a8" if "accel" in name else "#b0b0b0"
            axes.barh(name, median, color=color, height=0.65)
            axes.plot([min(rates), max(rates)], [name, name], color="#303030", linewidth=1)
            label = f"{median:,.0f}" if median >= 100 else f"{median:.3g}"
            axes.text(max(rates) + longest / 100, name, label, va="center")
        axes.set(xlim=(0, 1.1 * longest), xticks=[])
        axes.set_title(f"{panel['title']}: {panel['unit']} per second", loc="left", fontsize=11)
        axes.invert_yaxis()
        axes.tick_params(left=False)
        axes.spines[["top", "right", "bottom"]].set_visible(False)
    caption = (
        f"Higher is better. Lines show the range of the rounds. {os.cpu_count()} cores shared with "
        "the client. No rollups or projections are declared."
    )
    figure.supxlabel(caption, fontsize=8, color="#707070", x=0.99, ha="right")
    file.parent.mkdir(parents=True, exist_ok=True)
    figure.savefig(file, dpi=150)
