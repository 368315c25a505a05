"""The demo step that speeds up a dashboard with the result cache and an automatic rollup."""

from __future__ import annotations

import random
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from datetime import date, timedelta
from itertools import islice
from typing import Any, Final, NamedTuple

from rich.console import Console
from rich.progress import Progress, SpinnerColumn, TextColumn, TimeElapsedColumn
from rich.table import Table
from rich.text import Text

TILES: Final = (
    (
        "SELECT count(*) AS flights, sum(distance) AS miles, sum(dep_delay - arr_delay) AS made_up "
        "FROM flights WHERE {period}"
    ),
    (
        "SELECT date_trunc('month', day) AS month, count(*) AS flights, max(dep_delay) AS worst "
        "FROM flights WHERE {period} GROUP BY month ORDER BY month"
    ),
    (
        "SELECT a.name, count(*) AS flights, sum(f.distance) AS miles, max(f.dep_delay) AS worst "
        "FROM flights f JOIN airlines a ON f.carrier = a.carrier WHERE {period} "
        "GROUP BY a.name ORDER BY flights DESC, a.name"
    ),
)
WAIT_SECONDS: Final = 45.0
"""How long the demo waits for an automatic rollup."""
_VIEWS: Final = 5


class TileResult(NamedTuple):
    """The gateway's record of a query (its receipt), and the latency that the client measured."""

    client_ms: float
    receipt: dict[str, Any]


RunQuery = Callable[[str], TileResult]
"""A function that runs a query and checks its result."""
_View = Sequence[TileResult]


def show_reuse(run_query: RunQuery, console: Console, wait_seconds: float) -> None:
    """Run a dashboard's queries in three rounds, and print how the results were produced.

    The first round queries new date ranges, and the second repeats those ranges. The function then
    keeps querying new ranges until all of the queries use a rollup, or until `wait_seconds` have
    passed. The third round queries new ranges again.
    """

    def load(period: str) -> _View:
        return [run_query(sql.format(period=period)) for sql in TILES]

    periods = _new_periods()
    first = list(islice(periods, _VIEWS))
    rounds = {"new periods": list(map(load, first)), "the same periods": list(map(load, first))}
    started = time.monotonic()
    columns = (SpinnerColumn(), TextColumn("{task.description}"), TimeElapsedColumn())
    waiting = f"Querying new periods for up to {wait_seconds:.0f} s, until a rollup is built"
    console.print(Text(f"   {waiting}", "dim"))
    with Progress(*columns, console=console, transient=True) as progress:
        task = progress.add_task("")
        for number, period in enumerate(periods, 1):
            if time.monotonic() - started >= wait_seconds or _reads_rollups(load(period)):
                break
            progress.update(task, description=f"{number} periods queried")
    seconds = time.monotonic() - started
    last = list(map(load, islice(periods, _VIEWS)))
    console.print(_table({**rounds, f"new periods, {seconds:.0f} s later": last}))
    console.print(_conclusion(last[-1], seconds))


def _new_periods() -> Iterator[str]:
    """Yield conditions on `day`. Each selects a different period of at least six months."""
    margins = [(before, after) for before in range(90) for after in range(90)]
    random.Random(0).shuffle(margins)  # noqa: S311
    for before, after in margins:
        first, last = date(2013, 1, 1) + timedelta(before), date(2013, 12, 31) - timedelta(after)
        yield f"day BETWEEN DATE '{first}' AND DATE '{last}'"


def _reads_rollups(view: _View) -> bool:
    return all(tile.receipt["reuse"] == "rollup" for tile in view)


def _table(rounds: dict[str, list[_View]]) -> Table:
    table = Table(
        "dashboard",
        "receipts",
        "client ms",
        "server ms",
        "executor CPU ms",
        caption=f"Times are for all {len(TILES)} tiles, as the median of {_VIEWS} periods.",
    )
    for title, views in rounds.items():
        kinds = sorted({tile.receipt["reuse"] for view in views for tile in view})
        times = (
            [sum(tile.client_ms for tile in view) for view in views],
            [sum(tile.receipt["total_ms"] for tile in view) for view in views],
            [sum(tile.receipt["cpu_ms"] for tile in view) for view in views],
        )
        table.add_row(title, ", ".join(kinds), *(f"{statistics.median(ms):.1f}" for ms in times))
    return table


def _conclusion(view: _View, seconds: float) -> Text:
    if _reads_rollups(view):
        names = {one["rollup"] for tile in view for one in tile.receipt["datasets"]} - {""}
        return Text(
            f"   The master built {' and '.join(sorted(names))} from these queries. No rollup was "
            "declared.",
            "green",
        )
    scans = [tile.receipt for tile in view if tile.receipt["reuse"] != "rollup"]
    return Text(
        f"   After {seconds:.0f} s, {len(scans)} of {len(view)} tiles still have no automatic "
        f"rollup. Receipt: {scans[0]['not_reused']}",
        "yellow",
    )
