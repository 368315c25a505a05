"""Draw how many viewers each server serves within the latency limit."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path


def plot_viewers(rates: Mapping[str, float], caption: str, file: Path) -> None:
    """Save a bar chart of the viewers per second of each server. The first bar is highlighted."""
    from matplotlib.figure import Figure

    figure = Figure(figsize=(8, 1.3 + 0.4 * len(rates)), layout="constrained")
    axes = figure.subplots()
    colors = ["#4878a8", *["#8c8c8c"] * (len(rates) - 1)]
    bars = axes.barh(list(rates), list(rates.values()), color=colors, height=0.6)
    axes.bar_label(bars, fmt="%.2g", padding=4)
    axes.invert_yaxis()
    axes.set_xlabel("New viewers per second")
    axes.spines[["top", "right"]].set_visible(False)
    figure.suptitle("Viewers served while 99% of dashboards load within 1 s", x=0.01, ha="left")
    figure.supxlabel(caption, fontsize=8, color="#8c8c8c", x=0.99, ha="right")
    file.parent.mkdir(parents=True, exist_ok=True)
    figure.savefig(file, dpi=150)
