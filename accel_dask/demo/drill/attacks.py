"""Run the drill's two workloads: the dashboard queries and the attacks."""

from __future__ import annotations

import threading
import time
from asyncio import CancelledError
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from accel_dask.demo.drill.clients import Load, LoadResult, RunningLoad, Shape
from accel_dask.demo.drill.site import VICTIM, DrillSite
from accel_dask.demo.drill.workload import (
    DASHBOARD,
    HEAVY,
    HOGS,
    HUGE_RESULTS,
    HUGE_STATEMENTS,
    LOOKUPS,
    Attack,
)
from accel_dask.errors import AccelError

_SPARE_SECONDS = 3.0
"""Extra running time for the CPU-bound Python tasks, in case the measurement starts late."""


@dataclass(slots=True)
class AttackResult:
    """The work that the noisy tenant completed in one attack.

    The values are complete only after the attack has ended.
    """

    load: LoadResult | None = None
    refreshes: int = 0


def dashboards(site: DrillSite, seconds: float, rate: float) -> RunningLoad:
    """Start sending the dashboard queries whose latency the drill measures.

    Queries are sent at random times, without waiting for earlier queries to finish.
    """
    return RunningLoad(
        Load(
            url=site.target.gateway,
            user=VICTIM,
            token=site.tokens[VICTIM],
            statements=DASHBOARD,
            seconds=seconds,
            shape=Shape.OPEN,
            rate=rate,
            clients=24,
            has_high_priority=True,
        )
    )


@contextmanager
def running_attack(site: DrillSite, attack: Attack, seconds: float) -> Iterator[AttackResult]:
    """Overload the cluster for `seconds` while the `with` block runs.

    On exit, wait for the overload to end. `Attack.REFRESH` ignores `seconds` and stops when the
    block exits.
    """
    outcome = AttackResult()
    if attack is Attack.PYTHON:
        with _computing(site, seconds):
            yield outcome
    elif attack is Attack.REFRESH:
        with _refreshing(site, outcome):
            yield outcome
    else:
        clients, shape, statements = {
            Attack.HEAVY: (8, Shape.CLOSED, HEAVY),
            Attack.MEMORY: (8, Shape.CLOSED, HOGS),
            Attack.DASHBOARDS: (32, Shape.CLOSED, DASHBOARD),
            Attack.FLOOD: (64, Shape.FLOOD, LOOKUPS),
            Attack.STATEMENTS: (8, Shape.CLOSED, HUGE_STATEMENTS),
            Attack.RESULTS: (8, Shape.CLOSED, HUGE_RESULTS),
        }[attack]
        running = RunningLoad(
            Load(
                url=site.target.gateway,
                user=site.noisy,
                token=site.tokens[site.noisy],
                statements=statements,
                seconds=seconds,
                shape=shape,
                clients=clients,
            )
        )
        try:
            yield outcome
            outcome.load = running.wait()
        finally:
            running.end()


@contextmanager
def _computing(site: DrillSite, seconds: float) -> Iterator[None]:
    """Occupy every thread of the Dask workers with a CPU-bound Python task.

    Each task stops by itself at a fixed time. The only other way to stop a running task would be to
    restart its worker.
    """
    until = time.time() + seconds + _SPARE_SECONDS
    try:
        with site.target.dask_client() as client:
            threads = sum(client.nthreads().values())
            tasks = [client.submit(compute, until, i, pure=False) for i in range(threads)]
            try:
                yield
                for task in tasks:
                    task.result(timeout=10 * _SPARE_SECONDS)
            finally:
                client.cancel(tasks, force=True)
    except (OSError, TimeoutError, CancelledError) as error:
        raise AccelError(
            f"Cannot run Python tasks on the Dask workers of {site.target.scheduler}: {error}"
        ) from error


def compute(until: float, _: int) -> int:
    """Run a CPU-bound Python loop until the Unix time `until`."""
    count = 0
    while time.time() < until:
        count += sum(i * i % 7 for i in range(10_000))
    return count


@contextmanager
def _refreshing(site: DrillSite, outcome: AttackResult) -> Iterator[None]:
    """Refresh the noisy tenant's dataset continuously while the block executes.

    Raises:
        AccelError: If a refresh fails.
    """
    stop = threading.Event()
    failures: list[AccelError] = []

    def refresh() -> None:
        while not stop.is_set():
            try:
                site.refresh()
            except AccelError as error:
                failures.append(error)
                return
            outcome.refreshes += 1

    thread = threading.Thread(target=refresh, name="drill-refresh", daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    if failures:
        raise failures[0]
