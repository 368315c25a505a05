"""The users of one tenant share an executor's threads, queue and CPU time."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from executor_builders import make_spec, make_ticket
from waiting import wait_until

from accel_dask.errors import QueryCancelled, ResourceExhausted
from accel_dask.executor.engine.engine import Engine
from accel_dask.executor.engine.running import RunningQuery

LARGE = "FROM range(900000) a, range(1) b(c)"
ENDLESS = "SELECT count(*) FROM range(10000000) a, range(1000000) b WHERE a.range + b.range % 9 = 7"


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    """Return an engine that runs two queries at a time, and has a queue of two."""
    with closing(Engine(make_spec(tmp_path), lambda _: None)) as made:
        yield made


def start(
    engine: Engine, user: str, sql: str, cancel: threading.Event | None = None, **fields: object
) -> RunningQuery:
    ticket = make_ticket(sql, user=user, timeout_ms=60_000, max_result_rows=10**6, **fields)
    return engine.run(ticket, (cancel or threading.Event()).is_set)


def priorities() -> list[int]:
    """Return the nice values of the query threads, relative to the current thread."""
    usual, found = os.getpriority(os.PRIO_PROCESS, 0), []
    for thread in threading.enumerate():
        if thread.name.startswith("queries-") and thread.native_id:
            try:
                found.append(os.getpriority(os.PRIO_PROCESS, thread.native_id) - usual)
            except ProcessLookupError:
                continue
    return found


@pytest.mark.parametrize("is_part", [False, True])
def test_unread_results_and_a_full_queue_block_only_their_user(
    engine: Engine, is_part: bool
) -> None:
    threads = engine.part_threads if is_part else engine.threads
    with ThreadPoolExecutor(3) as pool, ExitStack() as unread:
        for _ in range(2):
            unread.callback(start(engine, "flood", LARGE, is_part=is_part).close)
        queued = []
        for count in (1, 2):
            queued.append(pool.submit(start, engine, "flood", "SELECT 1", is_part=is_part))
            wait_until(lambda: len(threads.slots.waiting) == count)  # noqa: B023
        unread.callback(start(engine, "ann", LARGE, is_part=is_part).close)
        assert len(threads.slots.waiting) == 2
        second = pool.submit(start, engine, "ann", "SELECT 1", is_part=is_part)
        if not is_part:  # The queue for parts has no limit.
            assert isinstance(queued.pop().exception(30), ResourceExhausted)
        unread.close()
        for future in (second, *queued):
            assert next(future.result(30)).num_rows == 1


def test_heavy_user_has_a_low_priority_only_beside_another_user(engine: Engine) -> None:
    cancel, threads, before = threading.Event(), engine.threads, sorted(priorities())
    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        stack.callback(cancel.set)
        heavy = pool.submit(start, engine, "flood", ENDLESS, cancel)
        wait_until(lambda: any(query.cpu_ms > 200 for query in threads.queries()))
        assert sorted(priorities()) == before
        stack.callback(start(engine, "ann", LARGE).close)
        wait_until(lambda: sorted(priorities()) != before)
        assert sum(nice > 0 for nice in priorities()) == 1
    assert isinstance(heavy.exception(), QueryCancelled)
    wait_until(lambda: not threads.slots.running)
    assert len(threads.free) == 2 + engine.spec.quota.reserve_concurrency
    assert not any(priorities())
    assert next(start(engine, "flood", "SELECT 1")).num_rows == 1
