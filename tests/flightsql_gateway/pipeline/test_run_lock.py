"""One thread of a tenant runs at a time, users take turns, and no thread waits without a limit."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from gateway_world import World, flights
from waiting import LONG_SECONDS, PROMPT_SECONDS, wait_until

from accel_dask.errors import ExecutorUnavailable
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from flightsql_gateway.pipeline.execution.clients import ExecutorClients
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.requests.run_lock import RunLock, Turn, unlocked


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(8) as made:
        yield made


def test_users_take_turns(pool: ThreadPoolExecutor) -> None:
    lock, order = RunLock(LONG_SECONDS), list[str]()

    def run(name: str) -> None:
        with Turn(lock, name[0]):
            order.append(name)

    with Turn(lock, "a"):
        for count, name in enumerate(["a1", "a2", "a3", "b1", "b2", "c1"], 1):
            pool.submit(run, name)
            wait_until(lambda count=count: lock.waiting == count)
        assert not order
    pool.shutdown()
    assert order == ["a1", "b1", "c1", "a2", "b2", "a3"]


def test_resumed_statement_precedes_new_ones(pool: ThreadPoolExecutor) -> None:
    lock, order = RunLock(LONG_SECONDS), list[str]()
    is_blocked, has_result = threading.Event(), threading.Event()

    def run(name: str) -> None:
        with Turn(lock, "a"):
            if name == "resumed":
                with unlocked():
                    is_blocked.set()
                    has_result.wait(LONG_SECONDS)
            order.append(name)

    pool.submit(run, "resumed")
    assert is_blocked.wait(PROMPT_SECONDS)
    with Turn(lock, "a"):
        pool.submit(run, "new")
        wait_until(lambda: lock.waiting == 1)
        has_result.set()
        wait_until(lambda: lock.waiting == 2)
    pool.shutdown()
    assert order == ["resumed", "new"]


def test_waiting_thread_takes_over_from_a_blocked_one(pool: ThreadPoolExecutor) -> None:
    lock = RunLock()
    second = Turn(lock, "a")
    with Turn(lock, "a"):
        pool.submit(lock.acquire, second).result(PROMPT_SECONDS)
    assert lock._holder is second  # The first thread has not released it on the other's behalf.
    lock.release(second)
    assert (lock._holder, lock.waiting) == (None, 0)


def test_nested_blocks_and_errors_leave_the_lock_free() -> None:
    lock = RunLock(LONG_SECONDS)
    with Turn(lock, "a"):
        with pytest.raises(KeyError), Turn(lock, "a"), unlocked(), unlocked(), Turn(lock, "a"):
            raise KeyError
        assert lock._holder is not None
    assert lock._holder is None


def test_no_thread_is_lost_if_timeouts_race_with_releases(pool: ThreadPoolExecutor) -> None:
    lock = RunLock(1e-6)

    def run(user: str) -> None:
        for _ in range(2000):
            with Turn(lock, user), unlocked():
                pass

    list(pool.map(run, "aaaabbcd"))
    assert (lock._holder, lock.waiting, lock._queues) == (None, 0, {})


def test_lock_is_free_while_connecting_to_an_executor(monkeypatch: pytest.MonkeyPatch) -> None:
    lock, holders = RunLock(LONG_SECONDS), list[Turn | None]()

    def time_out(*_: object, **__: object) -> socket.socket:
        holders.append(lock._holder)
        raise TimeoutError

    monkeypatch.setattr(socket, "create_connection", time_out)
    with Turn(lock, "a"), pytest.raises(ExecutorUnavailable):
        ExecutorClients().send("executor:1", b"")
    assert holders == [None]


def test_statement_waits_only_for_its_own_tenant(pool: ThreadPoolExecutor) -> None:
    with closing(World()) as world:
        for name in ("acme", "other"):
            world.tenant(name)
            world.serve(name, {"flights": (1, [flights(rows=7)])})
        world.start()
        pipeline = world.app.pipeline
        RunLock.__init__(lock := pipeline._run_locks[TenantId("acme")], LONG_SECONDS)

        def count(tenant: str) -> int:
            principal = Principal(tenant, TenantId(tenant), ("admin",))
            query = Query(sql="FROM flights", principal=principal)
            with pipeline.run(query, lambda: False) as result:
                return sum(map(len, result.batches()))

        with Turn(lock, "acme"):
            own = pool.submit(count, "acme")
            wait_until(lambda: lock.waiting == 1)
            assert pool.submit(count, "other").result(PROMPT_SECONDS) == 7
        assert own.result(PROMPT_SECONDS) == 7
