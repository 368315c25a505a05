"""Plot the latency of the measured tenant's queries, and the 99th percentile for each attack."""

from __future__ import annotations

from collections.abc import Sequence
from importlib import import_module
from pathlib import Path
from typing import Any

from accel_dask.demo.drill.verdicts import Limits, Measurement, verdicts
from accel_dask.errors import ConfigError, MissingPart

_GAP_SECONDS = 1.0
_CALM, _BUSY, _OVER, _LINE = "#4878a8", "#8c8c8c", "#c44e52", "#333333"


def check_can_plot(file: Path) -> None:
    """Check that a chart can be written to `file`.

    Raises:
        ConfigError: If the file extension is not supported.
        MissingPart: If matplotlib is not installed.
    """
    if file.suffix.lower() not in {".png", ".svg", ".pdf"}:
        raise ConfigError(f"The plot file {file} must end in .png, .svg or .pdf.")
    try:
        import_module("matplotlib")
    except ImportError as error:
        raise MissingPart(
            "--plot requires matplotlib. Install it with: pip install matplotlib"
        ) from error


def plot(measured: Sequence[Measurement], limits: Limits, file: Path, caption: str = "") -> None:
    """Save a chart of the measurements to `file`. The file extension determines the format."""
    check_can_plot(file)
    from matplotlib.backends.backend_agg import FigureCanvasAgg
    from matplotlib.figure import Figure

    figure = Figure(figsize=(10, 6.2), layout="constrained")
    FigureCanvasAgg(figure)
    upper, lower = figure.subplots(2, 1, height_ratios=(3, 2))
    _queries(upper, measured)
    _percentiles(lower, measured, limits)
    figure.suptitle(
        "Dashboard latency while another tenant overloads the cluster", x=0.01, ha="left"
    )
    if caption:
        figure.supxlabel(caption, fontsize=8, color=_BUSY, x=0.99, ha="right")
    file.parent.mkdir(parents=True, exist_ok=True)
    figure.savefig(file, dpi=130)


def _queries(axes: Any, measured: Sequence[Measurement]) -> None:
    """Draw one point per query, with the measurements side by side."""
    start = 0.0
    ticks, names = [], []
    for step in measured:
        length = max(step.victim.sent_at, default=1.0)
        color = _CALM if step.attack is None else _BUSY
        times = [start + at for at in step.victim.sent_at]
        axes.scatter(times, step.victim.latencies_ms, s=7, alpha=0.55, color=color, linewidths=0)
        p99, alone = step.victim.percentile(0.99), step.alone.percentile(0.99)
        axes.plot((start, start + length), (alone, alone), color=_CALM, linewidth=1, linestyle=":")
        axes.plot((start, start + length), (p99, p99), color=_LINE, linewidth=1.4)
        ticks.append(start + length / 2)
        names.append(step.name if step.attack is None else f"during\n{step.name}")
        start += length + _GAP_SECONDS
    axes.set_yscale("log")
    axes.yaxis.set_major_formatter(lambda value, _: f"{value:g}")
    axes.yaxis.set_minor_formatter(lambda value, _: f"{value:g}" if f"{value:e}"[0] in "25" else "")
    axes.set_ylabel("query latency, ms")
    axes.set_xticks(ticks, names)
    axes.tick_params(axis="x", length=0)
    axes.margins(x=0.01)
    axes.set_title(
        "solid: 99th percentile; dotted: the same alone, before and after",
        fontsize=9,
        loc="right",
        color=_BUSY,
    )
    _style_axes(axes)


def _percentiles(axes: Any, measured: Sequence[Measurement], limits: Limits) -> None:
    """Draw the measured tenant's slowdown for each attack, together with the limit.

    The slowdown is the p99 latency during the attack, divided by the p99 latency without overload.
    """
    attacked = [step for step in measured if step.attack is not None]
    for place, step in enumerate(attacked):
        passed = all(v.has_passed for v in verdicts([step], limits))
        axes.bar(place, step.ratio, width=0.7, color=_CALM if passed else _OVER)
        throughput = (
            f"\nkeeps {step.throughput_ratio:.0%}" if step.throughput_ratio is not None else ""
        )
        axes.annotate(
            f"{step.ratio:.2f} x{throughput}",
            (place, step.ratio),
            xytext=(0, -4),
            textcoords="offset points",
            ha="center",
            va="top",
            fontsize=9,
            color="white",
        )
    if limits.ratio is not None:
        axes.axhline(limits.ratio, color=_OVER, linewidth=1, linestyle="--")
        axes.annotate(
            f"limit {limits.ratio:g} x",
            (1, limits.ratio),
            xycoords=("axes fraction", "data"),
            xytext=(-2, 3),
            textcoords="offset points",
            ha="right",
            fontsize=8,
            color=_OVER,
        )
    axes.axhline(1.0, color=_CALM, linewidth=1, linestyle=":")
    highest = max((step.ratio for step in attacked), default=1.0)
    axes.set_ylim(0, max(highest, limits.ratio or 0.0) * 1.3)
    axes.set_xlim(-0.6, max(len(attacked), 1) - 0.2)
    axes.set_xticks(range(len(attacked)), [f"during\n{step.name}" for step in attacked])
    axes.tick_params(axis="x", length=0)
    axes.set_ylabel("p99 / baseline")
    _style_axes(axes)


def _style_axes(axes: Any) -> None:
    axes.spines[["top", "right"]].set_visible(False)
    axes.grid(axis="y", color="#dddddd", linewidth=0.6)
    axes.set_axisbelow(True)
