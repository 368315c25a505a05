"""Tests of the decision which executors run on a host and which make room."""

from __future__ import annotations

import random
from dataclasses import replace
from typing import Any

from accel_dask.model.ids import TenantId
from accel_dask.model.serving.executor import ExecutorKind
from accel_dask.worker_plugin.executors.capacity import (
    PATIENCE_SECONDS,
    Activity,
    Claim,
    Resources,
    decide,
    reserved,
)

NOW = 1000.0
TWO = Resources(memory_bytes=200, cpu_percent=100)


def claim(tenant: str, activity: Activity = Activity.STARTING, **fields: Any) -> Claim:
    defaults = {"needs": Resources(100, 5), "since": NOW if activity is Activity.STARTING else 0.0}
    return Claim(tenant=TenantId(tenant), activity=activity, **(defaults | fields))


def test_least_recently_used_idle_tenant_makes_room() -> None:
    running = [claim("a", Activity.IDLE, used_at=9), claim("b", Activity.IDLE, used_at=8)]
    assert decide(TWO, running, [claim("c")], NOW) == ((), {"b"}, set())
    leaving = [replace(running[0], activity=Activity.LEAVING), running[1]]
    assert decide(TWO, leaving, [claim("c")], NOW).suspend == {"a"}


def test_cpu_guarantees_limit_the_running_tenants() -> None:
    running = [claim(name, Activity.IDLE, needs=Resources(1, 50)) for name in "ab"]
    assert not decide(TWO, running, [claim("c", needs=Resources(1, 1))], NOW).admit
    assert decide(TWO, running, [claim("c", needs=Resources(1, 0))], NOW).admit


def test_busy_tenant_makes_room_only_for_an_overdue_one() -> None:
    running = [claim("a", Activity.BUSY, since=5), claim("b", Activity.BUSY, since=4)]
    waiting = [claim("c")]
    assert decide(TWO, running, waiting, NOW) == ((), set(), set())
    assert decide(TWO, running, waiting, NOW + PATIENCE_SECONDS) == ((), set(), {"b"})


def test_tenant_with_a_busy_cold_executor_is_not_idle() -> None:
    running = [claim("a", Activity.IDLE), claim("a", Activity.BUSY, kind=ExecutorKind.COLD)]
    assert decide(TWO, running, [claim("b")], NOW).suspend == set()


def test_small_executor_does_not_overtake_but_a_replacement_does() -> None:
    running = [claim("a", Activity.BUSY)]
    large = claim("b", needs=Resources(200, 5), since=NOW - 0.5)
    small, replacement = claim("c"), claim("a")
    assert decide(TWO, running, [small, large, replacement], NOW).admit == (replacement,)


def test_growing_files_suspend_all_but_one_tenant() -> None:
    running = [claim(name, Activity.IDLE, used_at=at) for at, name in enumerate("abc")]
    assert decide(Resources(0, 100), running, [], NOW).suspend == {"a", "b"}


def test_random_hosts_stay_within_capacity_and_spare_pinned_tenants() -> None:
    chance = random.Random(0)
    for _ in range(500):
        claims = [
            claim(
                str(number),
                chance.choice(list(Activity)),
                needs=Resources(chance.randrange(150), chance.randrange(60)),
                is_pinned=chance.random() < 0.2,
                since=NOW - 3 * chance.random(),
            )
            for number in range(6)
        ]
        running, waiting = claims[:2], claims[2:]
        admit, suspend, finish = decide(TWO, running, waiting, NOW)
        after = [*running, *admit]
        if admit and sum(not one.is_pinned for one in after) > 1:
            assert all(used <= limit for used, limit in zip(reserved(after), TWO, strict=True))
        assert not {one.tenant for one in claims if one.is_pinned} & (suspend | finish)
        assert not {one.tenant for one in running if one.activity is Activity.BUSY} & suspend
