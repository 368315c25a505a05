"""Submitting loads to a real in-process Dask scheduler and worker."""

from __future__ import annotations

import asyncio
import threading
import zlib
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import pytest
from distributed import Client, Scheduler, Status, Worker
from simulated_world import wanted_load

from accel_dask.errors import SourceUnavailable
from accel_dask.model.codec import decode
from accel_dask.model.datasets.load_plan import LoadOrder
from accel_dask.scheduler_plugin import loads as module
from accel_dask.scheduler_plugin.loads import LoadDispatcher
from accel_dask.scheduler_plugin.plugin import AccelSchedulerPlugin
from accel_dask.system.retry import Backoff

STARTED: list[str] = []
RUNNING: Counter[str] = Counter()
AT_ONCE: Counter[str] = Counter()
FAILURES: Counter[str] = Counter()
GATES: dict[str, asyncio.Event] = {}
MAY_END = threading.Event()


def compute(number: int) -> int:
    """Simulate a slow user task."""
    MAY_END.wait(30)
    return number


async def fake_load(packed_order: bytes) -> bytes:
    """Simulate a loader. The test controls when and how it finishes."""
    order = decode(zlib.decompress(packed_order), LoadOrder)
    shard = order.task.shard_id
    STARTED.append(shard)
    RUNNING[shard] += 1
    AT_ONCE[shard] = max(AT_ONCE[shard], RUNNING[shard])
    try:
        if shard in GATES:
            await GATES[shard].wait()
        if FAILURES[shard] > 0:
            FAILURES[shard] -= 1
            raise SourceUnavailable("the source is away")
        return b"manifest"
    finally:
        RUNNING[shard] -= 1


async def until(predicate: Callable[[], bool], seconds: float = 10) -> None:
    async with asyncio.timeout(seconds):
        while not predicate():  # noqa: ASYNC110 - Dask offers no event for these
            await asyncio.sleep(0.01)


def host(scheduler: Any, name: str = "host-1", nthreads: int = 2) -> Worker:
    return Worker(scheduler.address, name=name, nthreads=nthreads, host="127.0.0.1", memory_limit=0)


@asynccontextmanager
async def dispatching() -> AsyncIterator[tuple[Any, LoadDispatcher]]:
    for known in (STARTED, RUNNING, AT_ONCE, FAILURES, GATES):
        known.clear()
    async with Scheduler(host="127.0.0.1", port=0, dashboard_address=":0") as scheduler:
        dispatcher = LoadDispatcher(scheduler, fake_load)
        dispatcher.start()
        try:
            yield scheduler, dispatcher
        finally:
            await dispatcher.close()


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_TICK_SECONDS", 0.02)
    monkeypatch.setattr(module, "_BACKOFF", Backoff(0.1, 30))
    monkeypatch.setattr(module, "_SETTLE_SECONDS", 0.2)


def test_load_runs_on_its_host_and_is_released() -> None:
    async def run() -> None:
        async with (
            dispatching() as (scheduler, dispatcher),
            host(scheduler) as one,
            host(scheduler, "host-2") as two,
        ):
            GATES["a"] = asyncio.Event()
            dispatcher.want((wanted_load("a", "host-2"),))
            await until(lambda: STARTED == ["a"])
            key = ("accel-load", "acme.flights@1#0/host-2")
            assert key in two.state.tasks
            assert key not in one.state.tasks
            assert [load.shard_id for load in dispatcher.running()] == ["a"]
            GATES["a"].set()
            dispatcher.want(())
            await until(lambda: not dispatcher.running())
            await until(lambda: key not in scheduler.tasks)

    asyncio.run(run())


def test_span_metadata_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_MAX_SPAN_ENTRIES", 2)

    async def run() -> None:
        async with dispatching() as (scheduler, dispatcher), host(scheduler):
            for shard in "abcdefgh":
                dispatcher.want((wanted_load(shard),))
                await until(lambda shard=shard: shard in STARTED)
                dispatcher.want(())
                await until(lambda: len(scheduler.tasks) == 1)
            [span] = scheduler.extensions["spans"].spans.values()
            assert len(span.metadata["collections"]) == 3

    asyncio.run(run())


def test_a_load_waits_for_its_host() -> None:
    async def run() -> None:
        async with dispatching() as (scheduler, dispatcher):
            dispatcher.want((wanted_load("a"),))
            await asyncio.sleep(0.1)
            assert STARTED == []
            async with host(scheduler):
                await until(lambda: STARTED == ["a"])

    asyncio.run(run())


def test_load_starts_as_soon_as_its_host_joins(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_TICK_SECONDS", 3600)

    async def run() -> None:
        async with dispatching() as (scheduler, dispatcher):
            plugin = AccelSchedulerPlugin()
            plugin._loads = dispatcher
            scheduler.add_plugin(plugin)
            dispatcher.want((wanted_load("a"),))
            await until(lambda: bool(scheduler.tasks))  # The dispatcher has found no host.
            async with host(scheduler):
                await until(lambda: STARTED == ["a"])

    asyncio.run(run())


def test_failed_load_is_retried_after_delay() -> None:
    async def run() -> None:
        async with (
            dispatching() as (scheduler, dispatcher),
            host(scheduler),
        ):
            FAILURES["a"] = 2
            dispatcher.want((wanted_load("a"),))
            begun = asyncio.get_running_loop().time()
            await until(lambda: STARTED == ["a"] * 3)
            assert asyncio.get_running_loop().time() - begun >= 0.1 + 0.2
            assert AT_ONCE["a"] == 1

    asyncio.run(run())


def test_a_load_follows_its_host_to_another_address() -> None:
    async def run() -> None:
        async with dispatching() as (scheduler, dispatcher):
            async with host(scheduler):
                GATES["a"] = asyncio.Event()
                dispatcher.want((wanted_load("a"),))
                await until(lambda: STARTED == ["a"])
            RUNNING.clear()  # The process and all of its tasks are gone.
            GATES.clear()
            async with host(scheduler):
                await until(lambda: STARTED == ["a", "a"])
                dispatcher.want(())
                await until(lambda: not dispatcher.running())

    asyncio.run(run())


def test_the_same_load_never_runs_twice_at_once() -> None:
    """This holds even if another epoch starts to need the same shard."""

    async def run() -> None:
        async with (
            dispatching() as (scheduler, dispatcher),
            host(scheduler),
        ):
            GATES["a"] = asyncio.Event()
            dispatcher.want((wanted_load("a", epoch=1),))
            await until(lambda: STARTED == ["a"])
            dispatcher.want((wanted_load("a", epoch=2),))
            await asyncio.sleep(0.3)
            assert STARTED == ["a"]
            GATES["a"].set()
            await until(lambda: STARTED == ["a", "a"])
            assert AT_ONCE["a"] == 1

    asyncio.run(run())


def test_lost_load_is_resubmitted(monkeypatch: pytest.MonkeyPatch) -> None:
    """A load counts as lost if it is first in its host's queue but the host never starts it."""
    monkeypatch.setattr(module, "_START_TIMEOUT_SECONDS", 0.3)

    async def run() -> None:
        async with dispatching() as (scheduler, dispatcher), host(scheduler, nthreads=4):
            for shard in ("s0", "s1"):
                GATES[shard] = asyncio.Event()
            begun = wanted_load("s1")
            dispatcher.want((wanted_load("s0"), begun))
            await until(lambda: len(dispatcher.running()) == 2)
            begun = replace(begun, wanted=replace(begun.wanted, is_loading=True))
            dispatcher.want((wanted_load("s0"), begun))
            await until(lambda: STARTED.count("s0") > 1)
            assert STARTED.count("s1") == 1
            assert any("#0/host-1 (" in str(key) for key in scheduler.tasks)
            # Its host reports that it failed.
            dispatcher.want((wanted_load("s0"), wanted_load("s1")))
            await until(lambda: STARTED.count("s1") == 2)

    asyncio.run(run())


def test_load_blocked_by_other_tasks_marks_host_busy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "_BUSY_SECONDS", 0.1)
    MAY_END.clear()

    async def run() -> None:
        async with (
            dispatching() as (scheduler, dispatcher),
            host(scheduler) as worker,
            Client(scheduler.address, asynchronous=True) as client,
        ):
            others = [client.submit(compute, number) for number in range(2)]
            await until(lambda: worker.state.executing_count == 2)
            dispatcher.want((wanted_load("a"),))
            await until(lambda: dispatcher.busy_hosts() == {"host-1"})
            with monkeypatch.context() as patch:
                patch.setattr(module, "_START_TIMEOUT_SECONDS", 0.0)
                state = scheduler.workers[worker.address]
                seen = state.last_seen
                await until(lambda: state.last_seen > seen)
            assert not any("host-1 (" in str(key) for key in scheduler.tasks), "it is not lost"
            assert STARTED == []
            MAY_END.set()
            await until(lambda: STARTED == ["a"])
            await until(lambda: not dispatcher.busy_hosts())
            await client.gather(others)

    asyncio.run(run())


def test_load_waits_for_paused_worker(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "_BUSY_SECONDS", 0.1)

    async def run() -> None:
        async with dispatching() as (scheduler, dispatcher), host(scheduler) as worker:
            worker.status = Status.paused  # Dask does this at 80% of the worker's memory.
            dispatcher.want((wanted_load("a"),))
            await until(lambda: dispatcher.busy_hosts() == {"host-1"})
            worker.status = Status.running
            await until(lambda: STARTED == ["a"])
            await until(lambda: not dispatcher.busy_hosts())

    asyncio.run(run())


def test_worker_running_loads_is_not_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_BUSY_SECONDS", 0.0)

    async def run() -> None:
        async with dispatching() as (scheduler, dispatcher), host(scheduler, nthreads=1) as worker:
            GATES["s0"] = asyncio.Event()
            dispatcher.want((wanted_load("s0"), wanted_load("s1")))
            state = scheduler.workers[worker.address]
            await until(lambda: len(state.executing) == 1)
            seen = state.last_seen
            await until(lambda: state.last_seen > seen)
            assert not dispatcher.busy_hosts()
            GATES["s0"].set()
            await until(lambda: "s1" in STARTED)

    asyncio.run(run())


def test_unneeded_load_is_canceled() -> None:
    async def run() -> None:
        async with (
            dispatching() as (scheduler, dispatcher),
            host(scheduler, nthreads=1),
        ):
            GATES["a"] = asyncio.Event()
            dispatcher.want((wanted_load("a"), wanted_load("b", epoch=2)))
            await until(lambda: len(dispatcher.running()) == 2)
            dispatcher.want(())
            await until(lambda: not dispatcher.running())
            GATES["a"].set()
            await until(lambda: not any("host-1" in str(key) for key in scheduler.tasks))

    asyncio.run(run())


def test_loads_are_throttled_per_host_and_released() -> None:
    async def run() -> None:
        async with (
            dispatching() as (scheduler, dispatcher),
            host(scheduler, nthreads=2),
        ):
            left = {f"s{i}" for i in range(40)}
            most = 0
            while left:
                dispatcher.want(tuple(wanted_load(shard) for shard in sorted(left)))
                most = max(most, len(dispatcher.running()))
                await asyncio.sleep(0.01)
                left -= set(STARTED)
            dispatcher.want(())
            await until(lambda: not dispatcher.running())
            assert most <= 4
            await until(lambda: len(scheduler.tasks) <= 1)
            assert set(scheduler.task_prefixes) == {"accel-load"}

    asyncio.run(run())
