"""A busy tenant pauses for the short queries of other tenants, and each pause is bounded."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import closing
from types import SimpleNamespace

import pytest
from gateway_world import World, flights
from waiting import LONG_SECONDS

from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from flightsql_gateway.pipeline.requests import run_lock, throttle
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.requests.run_lock import SLICE_SECONDS, RunLock, Turn, unlocked
from flightsql_gateway.pipeline.requests.throttle import (
    AVERAGE_SECONDS,
    BUSY_LOAD,
    BUSY_STATEMENTS,
    MAX_PAUSED_SHARE,
    SHORT_QUERY_SECONDS,
    ActiveTenants,
    Throttle,
)

POLL, BULK_POLL = 0.0011, 0.0041


class Gateway:
    """Two tenants and a clock that advances only during work and pauses."""

    def __init__(self) -> None:
        self.now = 0.0
        self.on_sleep: Callable[[], object] = lambda: None
        self.active = ActiveTenants(lambda: self.now, self._sleep)
        self.one, self.other = Throttle(self.active), Throttle(self.active)

    def _sleep(self, seconds: float) -> None:
        self.now += seconds
        self.on_sleep()

    def use(self, tenant: Throttle, share: float) -> None:
        """Let `tenant` use `share` of a core for two seconds."""
        for _ in range(200):
            tenant.charge(share * 0.01)
            self.now += 0.01

    def pause_of(self, tenant: Throttle) -> float:
        before = self.now
        tenant.pause()
        return self.now - before


def fill(tenant: Throttle) -> None:
    """Start the number of statements that a busy tenant has."""
    for number in range(BUSY_STATEMENTS):
        tenant.begin(number)


@pytest.fixture
def gateway() -> Gateway:
    made = Gateway()
    fill(made.one)
    made.use(made.one, 0.9)
    return made


def test_busy_tenant_waits_for_the_end_of_a_short_query(gateway: Gateway) -> None:
    assert gateway.pause_of(gateway.one) == 0
    gateway.other.begin("query")
    ends_at = gateway.now + 0.008
    gateway.on_sleep = lambda: gateway.now >= ends_at and gateway.other.end("query")
    assert 0.008 <= gateway.pause_of(gateway.one) <= 0.008 + 3 * POLL
    assert gateway.active.throttles == {gateway.one}


def test_long_query_loses_its_priority(gateway: Gateway) -> None:
    gateway.other.begin("query")
    assert gateway.pause_of(gateway.one) == pytest.approx(SHORT_QUERY_SECONDS, abs=POLL)
    assert gateway.pause_of(gateway.one) == 0
    gateway.other.end("query")
    assert gateway.pause_of(gateway.one) == 0


@pytest.mark.parametrize(("share", "pauses"), [(0.8 * BUSY_LOAD, False), (1.2 * BUSY_LOAD, True)])
def test_only_a_busy_tenant_pauses(gateway: Gateway, share: float, pauses: bool) -> None:
    gateway.use(gateway.one, share)
    gateway.other.begin("query")
    assert bool(gateway.pause_of(gateway.one)) == pauses


def test_tenant_is_no_longer_busy_after_a_rest(gateway: Gateway) -> None:
    gateway.now += 3 * AVERAGE_SECONDS
    gateway.other.begin("query")
    assert gateway.pause_of(gateway.one) == 0


def test_few_statements_are_not_delayed(gateway: Gateway) -> None:
    gateway.one.end(0)
    gateway.other.begin("query")
    assert gateway.pause_of(gateway.one) == 0


def test_similar_tenants_do_not_wait_for_each_other(gateway: Gateway) -> None:
    gateway.other.charge(0.7 * AVERAGE_SECONDS)
    fill(gateway.one)
    fill(gateway.other)
    assert gateway.pause_of(gateway.one) == gateway.pause_of(gateway.other) == 0


@pytest.mark.parametrize(
    ("pause", "poll"), [(Throttle.pause, POLL), (Throttle.pause_bulk_work, BULK_POLL)]
)
def test_constant_queries_of_others_leave_half_of_the_time(
    gateway: Gateway, pause: Callable[[Throttle], object], poll: float
) -> None:
    gateway.on_sleep = lambda: gateway.other.begin("query")
    pauses, started = list[float](), gateway.now
    while (before := gateway.now) < started + 20:
        gateway.on_sleep()
        pause(gateway.one)
        pauses.append(gateway.now - before)
        gateway.now += 0.002
        gateway.one.charge(0.002)
    assert max(pauses) <= SHORT_QUERY_SECONDS + poll
    assert sum(pauses) / 20 == pytest.approx(MAX_PAUSED_SHARE, abs=0.02)


def test_bulk_work_of_an_idle_tenant_waits_for_a_busy_one(gateway: Gateway) -> None:
    gateway.other.begin("own query")
    assert gateway.other.pause_bulk_work() == 0, "the queries of the busy tenant are long ones"
    gateway.one.begin("query")
    assert gateway.other.pause_bulk_work() == pytest.approx(SHORT_QUERY_SECONDS, abs=BULK_POLL)
    gateway.other.begin("own query")
    assert gateway.other.pause_bulk_work() == 0


def test_long_compilation_is_charged_when_it_ends_and_only_briefly(
    gateway: Gateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    lock = RunLock(LONG_SECONDS, gateway.active)
    monkeypatch.setattr(time, "thread_time", lambda: gateway.now)
    fill(lock.throttle)
    with Turn(lock, "ann"):
        with unlocked():
            gateway.now += 3
            gateway.other.begin("query")
        assert lock.throttle.paused_seconds > 0
    gateway.now += 2 * AVERAGE_SECONDS
    gateway.other.begin("query")
    assert gateway.pause_of(lock.throttle) == 0


def test_lock_is_not_taken_over_while_its_holder_pauses(
    gateway: Gateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    lock, timeouts = RunLock(active=gateway.active), list[float]()

    class Wakeup:
        """Times out at once. The holder pauses during the first two waits."""

        def acquire(self, timeout: float = 0) -> bool:
            if timeout:
                timeouts.append(timeout)
            if timeout and len(timeouts) <= 2:
                gateway.other.begin("query")
                lock.throttle.pause()
            return False

        def locked(self) -> bool:
            return True

        def release(self) -> None:
            pass

    with Turn(lock, "ann"):
        fill(lock.throttle)
        lock.throttle.charge(AVERAGE_SECONDS)
        monkeypatch.setattr(run_lock, "threading", SimpleNamespace(Lock=Wakeup))
        lock.acquire(Turn(lock, "bob"))
    assert sum(timeouts) == pytest.approx(SLICE_SECONDS + 2 * SHORT_QUERY_SECONDS, abs=2 * POLL)


def test_statement_pauses_when_it_starts_and_when_it_resumes(gateway: Gateway) -> None:
    lock = RunLock(LONG_SECONDS, gateway.active)
    fill(lock.throttle)
    lock.throttle.charge(AVERAGE_SECONDS)
    times = [gateway.now]
    gateway.other.begin("first")
    with Turn(lock, "ann"):
        times.append(gateway.now)
        with unlocked():
            gateway.other.begin("second")
        times.append(gateway.now)
    assert times[0] < times[1] < times[2]


@pytest.mark.parametrize("only_plans", [False, True])
def test_tenants_of_a_pipeline_see_the_queries_of_each_other(
    only_plans: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with closing(World()) as world:
        for name in ("acme", "other"):
            world.tenant(name)
            world.serve(name, {"flights": (1, [flights(rows=7)])})
        world.start()
        pipeline, pauses = world.app.pipeline, list[float]()
        busy, quiet = (pipeline.throttle_of(TenantId(name)) for name in ("acme", "other"))
        monkeypatch.setattr(busy._active, "clock", lambda: sum(pauses))
        monkeypatch.setattr(busy._active, "sleep", pauses.append)
        monkeypatch.setattr(throttle, "BUSY_LOAD", 1e-9)  # Any use of the CPU is too much.
        fill(busy)
        quiet.begin("query")
        busy.pause()
        assert not pauses, "the tenant has used no CPU time yet"
        ann = Principal("ann", TenantId("acme"), ("admin",))
        query = Query(sql="FROM flights", principal=ann)
        if only_plans:
            with pipeline.prepared(query, lambda: False):
                pipeline.planner.plan(query, None)
        else:
            with pipeline.run(query, lambda: False) as result:
                assert sum(map(len, result.batches())) == 7
        assert pauses
        assert len(busy._running) == BUSY_STATEMENTS
        pipeline.tenants.discard(TenantId("acme"))
        assert busy not in busy._active.throttles
