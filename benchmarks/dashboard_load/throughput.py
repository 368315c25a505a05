"""Compare the throughput of several servers under the same load.

The load is a numbered sequence of batches that cost about the same, and every server receives the
same sequence. A fixed number of pages is in progress at all times, so the servers are never idle.
In each of several rounds, the servers take turns of a few seconds, so changes in the machine's
speed affect them alike.
"""

from __future__ import annotations

import argparse
import json
import math
import statistics
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from operator import attrgetter
from pathlib import Path
from typing import Final

from dashboard_load import servers
from dashboard_load.client import Pools, Request
from dashboard_load.database import Database
from dashboard_load.plot import plot_throughput
from dashboard_load.report import Measurement, check_sample, note, p99
from dashboard_load.servers import Accel, Server
from dashboard_load.workload import Page

MAX_SPREAD: Final = 0.15
_ROUND_SECONDS: Final = 30
"""On a shared machine, the rates of shorter rounds differ by more than `MAX_SPREAD`."""
_WARM_UP_STEP_SECONDS: Final = 2
_TURN_SECONDS: Final = 1
"""A turn ends with the first slice of a batch that ends after this time."""
_SLICES: Final = 6
_MIN_SLICE: Final = 8
"""A slice has at least this many times `Load.concurrency` pages, because its end is less busy."""


@dataclass(frozen=True)
class Load:
    name: str
    """The name of the file in which the rates are kept for the chart."""
    title: str
    unit: str
    """What the rates count, such as `viewers`."""
    units_per_batch: int
    concurrency: int
    """The number of pages that are in progress at all times."""
    batch: Callable[[int], list[Page]]
    warm_up_batch: Callable[[int], list[Page]]
    target: float | None
    """The lowest acceptable ratio of accel-dask's rate to ClickHouse's."""


@dataclass
class Client:
    """The connections to one server, and what has been measured through them."""

    server: Server
    pools: Pools
    batches: int = 0
    rates: list[float] = field(default_factory=list)
    """The units per second in each round."""
    latencies: list[float] = field(default_factory=list)
    requests: list[Request] = field(default_factory=list)

    @property
    def rate(self) -> float:
        return statistics.median(self.rates)

    def warm_up(self, load: Load, limit_seconds: float) -> None:
        def step(number: int) -> None:
            requests = self.pools.prepare(load.warm_up_batch(number))
            deadline = time.monotonic() + _WARM_UP_STEP_SECONDS
            self.pools.run(
                requests, until=lambda: time.monotonic() > deadline, concurrency=load.concurrency
            )

        self.server.warm_up(step, limit_seconds)

    def turns(self, load: Load, min_seconds: float) -> Iterator[bool]:
        """Run one round of whole batches for at least `min_seconds`, and yield after each turn."""
        units, seconds, turn_started, cpu = 0, 0.0, 0.0, Counter[str]()
        cpu.subtract(self.server.cpu_by_role())
        while seconds < min_seconds:
            pages = sorted(load.batch(self.batches), key=attrgetter("due"))
            step = max(math.ceil(len(pages) / _SLICES), _MIN_SLICE * load.concurrency)
            for start in range(0, len(pages), step):
                requests = self.pools.prepare(pages[start : start + step])
                run = self.pools.run(requests, concurrency=load.concurrency)
                seconds += time.time() - run.started_at
                self.latencies += run.latencies()
                self.requests += requests
                if seconds - turn_started >= _TURN_SECONDS:
                    cpu.update(self.server.cpu_by_role())
                    self.server.settle()
                    yield True
                    turn_started = seconds
                    cpu.subtract(self.server.cpu_by_role())
            units += load.units_per_batch
            self.batches += 1
        cpu.update(self.server.cpu_by_role())
        self.rates.append(units / seconds)
        roles = ", ".join(f"{role} {1000 * used / units:.1f}" for role, used in cpu.items())
        note(
            f"round {len(self.rates)}, {self.server.name:11}{units / seconds:8.2f} {load.unit}/s "
            f"({units} in {seconds:.1f} s, {cpu.total() / seconds:.2f} cores busy; "
            f"CPU ms for each: {roles})"
        )
        self.server.settle()


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that `open_clients` and `compare` read, except `--seconds`."""
    add = parser.add_argument
    add("--data", type=Path, metavar="DIRECTORY", help="keep data and results here for reuse")
    add("--learn-seconds", type=float, default=240, help="time limit of accel-dask's warm-up")
    add("--servers", nargs="+", choices=servers.KEYS, default=servers.KEYS)
    add("--rounds", type=int, default=3, help="number of times that each server is measured")
    add("--seed", default="0", help="selects another random load")
    add("--plot", type=Path, metavar="FILE", help="draw all throughput results in --data")


@contextmanager
def open_clients(
    database: Database, load: Load, options: argparse.Namespace, *, caches_results: bool
) -> Iterator[list[Client]]:
    """Start and warm up the servers."""
    with ExitStack() as stack:
        clients = []
        for key in options.servers:
            server = stack.enter_context(
                servers.start(key, database, caches_results=caches_results)
            )
            pools = stack.enter_context(closing(Pools(server.uri, server.dialect, 64)))
            clients.append(Client(server, pools))
            clients[-1].warm_up(load, options.learn_seconds)
        yield clients


def _spread(name: str, rounds: Sequence[float]) -> Measurement:
    spread = (max(rounds) - min(rounds)) / statistics.median(rounds)
    return Measurement(f"{name}: range of the rounds / their median", spread, at_most=MAX_SPREAD)


def compare(
    clients: Sequence[Client], database: Database, load: Load, options: argparse.Namespace
) -> Iterator[Measurement]:
    """Measure each server's rate, check a sample of its results, and update the chart."""
    for _ in range(options.rounds):
        turns = [client.turns(load, options.seconds or _ROUND_SECONDS) for client in clients]
        while turns := [one for one in turns if next(one, False)]:
            pass
    for client in clients:
        name, rates, latencies = client.server.name, client.rates, client.latencies
        note(
            f"{name}: median latency {1000 * statistics.median(latencies):.0f} ms, "
            f"p99 {1000 * p99(latencies):.0f} ms, of {len(latencies)}"
        )
        if is_accel := isinstance(client.server, Accel):
            note(client.server.reuse_summary(client.requests[0].sent_at))
        with database.open() as plain:
            wrong = check_sample(client.requests, plain)
        yield Measurement(f"{name}: {load.unit}/s", client.rate)
        yield _spread(name, rates)
        yield Measurement(
            f"{name}: wrong or failed results", wrong, at_most=0 if is_accel else None
        )
    first, *others = clients
    for other in others:
        names = first.server.name, other.server.name
        ratios = [ours / theirs for ours, theirs in zip(first.rates, other.rates, strict=True)]
        yield Measurement(
            f"{' / '.join(names)} (rounds: {', '.join(f'{one:.2f}' for one in ratios)})",
            statistics.median(ratios),
            at_least=load.target if names == ("accel-dask", "ClickHouse") else None,
        )
        yield _spread(" / ".join(names), ratios)
    rates = {client.server.name: client.rates for client in clients}
    (results := options.data / "results").mkdir(parents=True, exist_ok=True)
    panel = {"title": load.title, "unit": load.unit, "rates": rates}
    (results / f"{load.name}.json").write_text(json.dumps(panel))
    if options.plot:
        panels = [json.loads(file.read_text()) for file in sorted(results.glob("*.json"))]
        plot_throughput(panels, options.plot)
