"""Show a drill in the terminal: live progress, the table of results, and the verdicts."""

from __future__ import annotations

import time
from pathlib import Path

import msgspec
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.progress_bar import ProgressBar
from rich.table import Table
from rich.text import Text

from accel_dask.demo.drill.drill import Plan, drill
from accel_dask.demo.drill.plot import plot as save_plot
from accel_dask.demo.drill.report import as_data, caption, table
from accel_dask.demo.drill.site import DrillSite
from accel_dask.demo.drill.verdicts import Limits, Measurement, noise_warning, verdicts
from accel_dask.model.member import Worker

_STDOUT = Path("-")


class _LiveDisplay:
    """A live display that shows the completed measurements and the current step's progress."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self.measured: list[Measurement] = []
        self._step: tuple[str, float, float] | None = None

    def step(self, text: str, seconds: float) -> None:
        self._step = text, time.monotonic(), seconds

    def end(self) -> None:
        self._step = None

    def __rich__(self) -> RenderableType:
        display = table(self.measured, self._limits)
        if self._step is None:
            return display
        text, since, seconds = self._step
        line = Table.grid(padding=(0, 1))
        passed = min(time.monotonic() - since, seconds)
        line.add_row(ProgressBar(total=seconds, completed=passed, width=20), text)
        return Group(display, line)


def show_drill(
    site: DrillSite,
    plan: Plan,
    console: Console,
    *,
    plot: Path | None = None,
    json_file: Path | None = None,
) -> bool:
    """Run and display the drill, save the requested files, and return whether all checks passed.

    Raises:
        AccelError: If the drill cannot be run.
    """
    limits = Limits()
    for host in site.target.mirror.view.records(Worker):
        console.print(Text(f"{host.worker}: {host.enforcement}", "dim"))
    display = _LiveDisplay(limits)
    with Live(display, console=console, refresh_per_second=4):
        for measured in drill(site, plan, display.step):
            display.measured.append(measured)
        display.end()
    for measured in display.measured:
        if measured.waits is not None:
            console.print(Text(f"{measured.name}: {measured.waits.text()}", "dim"))
    results = tuple(verdicts(display.measured, limits))
    for verdict in results:
        console.print(Text(str(verdict), "green" if verdict.has_passed else "red"))
    warning = noise_warning(display.measured)
    if warning:
        console.print(Text(warning, "bold yellow"))
    data = as_data(display.measured, limits, rows=site.rows)
    if plot is not None:
        save_plot(display.measured, limits, plot, caption(data))
        console.print(Text(f"Saved the chart to {plot}"))
    _write_json(json_file, data)
    return all(verdict.has_passed for verdict in results)


def _write_json(file: Path | None, data: object) -> None:
    if file is None:
        return
    text = msgspec.json.format(msgspec.json.encode(data)).decode()
    if file == _STDOUT:
        print(text)  # noqa: T201 - requested with --json -
    else:
        file.write_text(text + "\n", encoding="utf-8")
