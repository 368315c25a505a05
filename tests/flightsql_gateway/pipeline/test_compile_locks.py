"""A tenant's statements are translated one at a time, for a bounded time, and can be cancelled."""

from __future__ import annotations

import copy
import gc
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, nullcontext
from pathlib import Path
from typing import Any

import mysql_cases
import postgres_world
import psycopg
import pymysql
import pytest
from gateway_world import World
from test_shared_gateway import gateway as shared_gateway
from waiting import LONG_SECONDS, wait_until

from accel_dask.config import GatewaySettings
from accel_dask.errors import AccelError, ConfigError, DeadlineExceeded, QueryCancelled
from accel_dask.model.ids import TenantId
from accel_dask.model.member import WireProtocol
from accel_dask.model.principal import Principal
from flightsql_gateway.pipeline.requests import compile_locks, interpreter
from flightsql_gateway.pipeline.requests.compile_locks import Compilation, CompileLocks
from flightsql_gateway.pipeline.requests.options import Options
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.requests.request import Request
from flightsql_gateway.pipeline.requests.throttle import Throttle
from flightsql_gateway.pipeline.translation import clock
from flightsql_gateway.pipeline.translation.duckdb import DUCKDB

ACME, OTHER = TenantId("acme"), TenantId("other")
CONNECT: dict[WireProtocol, Callable[[World], Any]] = {
    WireProtocol.POSTGRES: postgres_world.connect,
    WireProtocol.MYSQL: lambda world: mysql_cases.connect(world.port),
}


@pytest.fixture(autouse=True)
def _check_at_every_step(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compile_locks, "_POLL_SECONDS", 0)


@pytest.fixture(params=CONNECT)
def cursor(request: pytest.FixtureRequest) -> Iterator[Any]:
    with closing(World(protocol=request.param)) as world:
        world.tenant(ACME)
        world.start()
        with CONNECT[request.param](world) as connection:
            yield connection.cursor()


def test_only_same_tenant_waits_and_can_cancel() -> None:
    gateway = CompileLocks()

    def take_lock(tenant: TenantId) -> None:
        with gateway.of(tenant, lambda: True):
            pass

    with gateway.of(ACME, lambda: False), ThreadPoolExecutor(1) as other_connection:
        other_connection.submit(take_lock, OTHER).result()
        with pytest.raises(QueryCancelled):
            other_connection.submit(take_lock, ACME).result()


def test_only_one_statement_of_each_user_competes_for_the_lock(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(compile_locks, "_POLL_SECONDS", 0.005)
    gateway, waiting, competing = CompileLocks(), set[int](), set[int]()
    try_acquire = gateway.try_acquire

    def compete(tenant: TenantId, user: str, *, may_throttle: bool) -> object:
        competing.add(threading.get_ident())
        return try_acquire(tenant, user, may_throttle=may_throttle)

    def take_lock(user: str) -> None:
        with gateway.of(ACME, lambda: bool(waiting.add(threading.get_ident())), user=user):
            pass

    with ThreadPoolExecutor(6) as pool, gateway.of(ACME, lambda: False, user="flood"):
        monkeypatch.setattr(gateway, "try_acquire", compete)
        statements = [pool.submit(take_lock, user) for user in ["flood"] * 5 + ["ann"]]
        wait_until(lambda: len(waiting) == len(statements))
        assert len(competing) == 2
        take_lock("flood")  # A nested acquisition does not wait.
    assert not any(one.exception() for one in statements)


def test_cancel_stops_translation_and_releases_lock() -> None:
    compile_lock = CompileLocks().of(ACME, lambda: True)
    with compile_lock, pytest.raises(QueryCancelled):
        compile_lock.check()
    with compile_lock:
        pass


def test_translation_over_time_limit_fails_without_closing_connection(
    cursor: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(compile_locks, "MAX_CPU_SECONDS", -1)
        with pytest.raises((psycopg.Error, pymysql.Error), match="-1 s"):
            cursor.execute("SELECT 1")
    cursor.execute("SELECT 1")
    assert cursor.fetchone() == (1,)


def test_large_statements_wait_for_their_share_only_while_other_tenants_are_active() -> None:
    now = 100.0
    gateway = CompileLocks(share=0.05, clock=lambda: now)

    def must_wait(length: int) -> bool:
        try:
            with gateway.of(ACME, lambda: True, length):
                return False
        except QueryCancelled:
            return True

    gateway.charge(ACME, 60)
    gateway.of(OTHER, lambda: False)
    assert not must_wait(compile_locks.LARGE_STATEMENT), "time used while alone is free"
    gateway.charge(ACME, compile_locks.BURST_SECONDS + 1)
    assert must_wait(compile_locks.LARGE_STATEMENT)
    assert not must_wait(compile_locks.LARGE_STATEMENT - 1)
    now += 2 * compile_locks.ACTIVE_SECONDS
    assert not must_wait(compile_locks.LARGE_STATEMENT)
    gateway.of(OTHER, lambda: False)
    assert must_wait(compile_locks.LARGE_STATEMENT)
    now += 1 / 0.05
    gateway.of(OTHER, lambda: False)
    assert not must_wait(compile_locks.LARGE_STATEMENT)


@pytest.mark.parametrize(
    ("resuming", "must_wait"), [(["ann"], True), (["bob", "cat"], True), (["bob"], False)]
)
def test_large_statement_waits_for_resumptions_of_its_user_or_of_several_others(
    resuming: list[str], must_wait: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    gateway, large = CompileLocks(), compile_locks.LARGE_STATEMENT
    waiting, may_continue, try_acquire = set[str](), threading.Event(), gateway.try_acquire

    def delay_resumption(tenant: TenantId, user: str, *, may_throttle: bool) -> object:
        if threading.current_thread() is not threading.main_thread():
            waiting.add(user)
            may_continue.wait(LONG_SECONDS)
        return try_acquire(tenant, user, may_throttle=may_throttle)

    def resume(user: str) -> None:
        with gateway.of(ACME, lambda: False, large, user, Compilation(free_seconds=0)):
            pass

    def compile_or_cancel() -> None:
        with gateway.of(ACME, lambda: True, large, "ann"):
            pass

    monkeypatch.setattr(gateway, "try_acquire", delay_resumption)
    with ThreadPoolExecutor(2) as pool, ExitStack() as stack:
        stack.callback(may_continue.set)
        resumed = [pool.submit(resume, user) for user in resuming]
        wait_until(lambda: len(waiting) == len(resuming))
        with pytest.raises(QueryCancelled) if must_wait else nullcontext():
            compile_or_cancel()
        with gateway.of(ACME, lambda: True, large - 1, "ann"):
            compile_or_cancel()  # It has the lock that the other statements wait for.
    assert not any(one.exception() for one in resumed)
    compile_or_cancel()


def test_resumption_does_not_wait_behind_the_small_statements_of_its_user() -> None:
    gateway, large = CompileLocks(), compile_locks.LARGE_STATEMENT
    with (
        gateway.user_lock(ACME, "ann", None),
        gateway.of(ACME, lambda: True, large, "ann", Compilation(free_seconds=0)),
    ):
        pass


@pytest.mark.parametrize("is_costly", [False, True])
def test_large_statement_is_throttled_only_until_it_has_used_its_free_time(
    is_costly: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    spend = Compilation.spend
    monkeypatch.setattr(Compilation, "spend", lambda self, _: spend(self, float(is_costly)))
    with shared_gateway() as world:
        pipeline, attempts = world.app.pipeline, list[bool]()
        try_acquire = pipeline.compile_locks.try_acquire

        def record(tenant: TenantId, user: str, *, may_throttle: bool) -> object:
            if not getattr(compile_locks._this_thread, "depth", 0):
                attempts.append(may_throttle)
            return try_acquire(tenant, user, may_throttle=may_throttle)

        monkeypatch.setattr(pipeline.compile_locks, "try_acquire", record)
        items = ", ".join(f"id * {number}" for number in range(300))
        for name in "ab":
            attempts.clear()
            cached = pipeline.planner.cached_bytes()
            text = f"SELECT count(*) AS {name} FROM flights WHERE id IN ({items})"
            principal = Principal("acme", ACME, roles=("admin",))
            request = Request(principal=principal, dialect=DUCKDB, text=text)
            pipeline.run(request, lambda: False).close()
            assert attempts[0]
            assert set(attempts[1:]) == {not is_costly}
            assert pipeline.planner.cached_bytes() > cached


def test_interpreter_settings_are_restored_after_the_last_large_statement() -> None:
    gateway, before = CompileLocks(), sys.getswitchinterval()
    with gateway.of(ACME, lambda: False, compile_locks.LARGE_STATEMENT):
        with pytest.raises(ValueError, match="failed"), gateway.of(OTHER, lambda: False, 10**5):
            raise ValueError("failed")
        assert sys.getswitchinterval() < before
        assert gc.isenabled()
    assert sys.getswitchinterval() == pytest.approx(before, abs=2e-6)
    assert gc.isenabled()


_COLLECTIONS = """
import collections, gc
from flightsql_gateway.pipeline.requests.interpreter import FullCollections

cache = collections.deque(([] for _ in range(100_000)), maxlen=300_000)
FullCollections(lambda: 64 * len(cache)).install()
gc.collect()
full = lambda: gc.get_stats()[2]["collections"]
before = full()
for _ in range(200):  # Fill the cache, and replace its entries several times.
    cache.extend([[] for _ in range(30_000)])
print(full() - before)
for _ in range(2_000_000):  # Now each evicted entry is garbage with a cycle.
    cache.append(entry := [])
    entry.append(entry)
print(full() - before, len(gc.get_objects()))
"""


@pytest.mark.skipif(sys.version_info < (3, 14, 5), reason="The collector is incremental.")
def test_full_collection_runs_only_if_heap_grows_more_than_caches() -> None:
    output = subprocess.check_output([sys.executable, "-c", _COLLECTIONS], text=True)
    without_garbage, with_garbage, objects = map(int, output.split())
    assert without_garbage == 0
    assert with_garbage > 0
    assert objects < 1_000_000


@pytest.mark.parametrize("name", ["compile_cpu_percent", "cache_entries_per_tenant"])
def test_limits_of_zero_are_rejected(name: str) -> None:
    with pytest.raises(ConfigError, match=name):
        GatewaySettings(**{name: 0})


@pytest.mark.parametrize("stage", ["plan", "explain", "replan", "fallback"])
@pytest.mark.parametrize("error", [DeadlineExceeded, QueryCancelled])
def test_every_wait_for_the_lock_ends_with_the_query(
    stage: str, error: type[AccelError], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compile_locks, "MAX_WAIT_SECONDS", 10)
    monkeypatch.setattr(compile_locks, "_POLL_SECONDS", 0.005)
    with shared_gateway() as world, ThreadPoolExecutor(1) as other_connection:
        pipeline = world.app.pipeline
        if stage == "replan":  # As if no executor had been available before admission.
            monkeypatch.setattr(pipeline.planner, "plan_before_admission", lambda _: None)
        if stage == "fallback":
            table = copy.copy(pipeline.routing.current())
            object.__setattr__(table, "always_fallback_tenants", frozenset([ACME]))
            monkeypatch.setattr(pipeline.routing, "current", lambda: table)
        request = Request(
            principal=Principal("acme", ACME, roles=("admin",)),
            dialect=DUCKDB,
            text="EXPLAIN " * (stage == "explain") + "SELECT id FROM flights",
            options=Options(limits=(("deadline_ms", 50),) * (error is DeadlineExceeded)),
        )
        is_waiting = threading.Event()
        try_acquire = pipeline.compile_locks.try_acquire

        def report_waiting(tenant: TenantId, user: str, *, may_throttle: bool) -> object:
            is_waiting.set()
            return try_acquire(tenant, user, may_throttle=may_throttle)

        with pipeline.compile_locks.of(ACME, lambda: False):
            monkeypatch.setattr(pipeline.compile_locks, "try_acquire", report_waiting)
            is_cancelled = is_waiting.is_set if error is QueryCancelled else lambda: False
            with pytest.raises(error):
                other_connection.submit(pipeline.run, request, is_cancelled).result()
        assert not any(load.in_use for load in pipeline.admission.loads())


def test_clock_is_compiled_under_the_lock(monkeypatch: pytest.MonkeyPatch) -> None:
    depths, compile_clock = list[int](), clock.clock_template

    def record_depth(*arguments: Any, **options: Any) -> object:
        depths.append(getattr(compile_locks._this_thread, "depth", 0))
        return compile_clock(*arguments, **options)

    monkeypatch.setattr(clock, "clock_template", record_depth)
    with shared_gateway() as world:
        query = Query(sql="SELECT now() FROM flights", principal=Principal("ann", ACME, ("admin",)))
        world.app.pipeline.authorize(query, lambda: False)
    assert depths
    assert all(depths)


def timer_slack() -> int:
    return int(Path(f"/proc/{threading.get_native_id()}/timerslack_ns").read_text())


def allocate() -> None:
    assert [[] for _ in range(100_000)]


def test_compilation_is_paused_for_a_limited_total_time(monkeypatch: pytest.MonkeyPatch) -> None:
    gateway, pauses = CompileLocks(), list[float]()
    monkeypatch.setattr(interpreter, "_idle_time", lambda: sum(pauses))
    quarter, usual = interpreter.MAX_PAUSE_SECONDS / 4, timer_slack()
    monkeypatch.setattr(Throttle, "pause_bulk_work", lambda _: pauses.append(quarter))
    # No other tenant is active yet, but one could arrive during the compilation.
    with gateway.of(ACME, lambda: False, compile_locks.LARGE_STATEMENT):
        allocate()
        assert timer_slack() == usual
    assert len(pauses) == 4


def test_only_the_compiling_thread_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(interpreter, "_idle_time", lambda: 0)
    compilations, paused = interpreter.LONG_COMPILATIONS, set[int]()
    callbacks, tracer, usual = [*gc.callbacks], sys.gettrace(), timer_slack()
    with compilations.at_low_priority(lambda: paused.add(threading.get_ident())):
        with compilations.at_low_priority(lambda: None), ThreadPoolExecutor(1) as other:
            other.submit(allocate).result()
        allocate()
        assert timer_slack() > usual
        assert sys.gettrace() is tracer, "tracing triples the CPU time of a compilation"
    assert paused == {threading.get_ident()}
    assert (gc.callbacks, timer_slack()) == (callbacks, usual)


def test_stages_of_a_statement_share_its_free_time() -> None:
    compilation, third = Compilation(), compile_locks.FREE_SECONDS / 3
    charged = [compilation.spend(2 * third) for _ in range(3)]
    assert charged == pytest.approx([0, third, 2 * third])
