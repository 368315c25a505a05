"""A tenant that reconnects constantly is throttled without affecting other tenants."""

from __future__ import annotations

import threading

import pytest

from accel_dask.errors import ResourceExhausted
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota
from flightsql_gateway.authentication.login_limits import (
    BURST_SECONDS,
    FAILED_PER_SECOND,
    MAX_WAIT_SECONDS,
    MAX_WAITING,
    LoginRateLimiter,
)

ACME, OTHER = TenantId("acme"), TenantId("other")
QUOTA = Quota(logins_per_second=10)
BURST = int(BURST_SECONDS * 10) + 1


class Clock:
    """A clock that advances only manually. Sleeping takes no time."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.waits: list[float] = []

    def logins(self) -> LoginRateLimiter:
        return LoginRateLimiter(lambda: self.now, self.waits.append)


def test_burst_passes_and_later_logins_wait() -> None:
    clock = Clock()
    logins = clock.logins()
    for _ in range(BURST):
        logins.admit(ACME, QUOTA)
    assert clock.waits == []
    for _ in range(3):
        logins.admit(ACME, QUOTA)
    assert clock.waits == pytest.approx([0.1, 0.2, 0.3])


def test_login_limits_are_separate_for_each_tenant() -> None:
    clock = Clock()
    logins = clock.logins()
    for _ in range(BURST + 5):
        logins.admit(ACME, QUOTA)
    waited = len(clock.waits)
    logins.admit(OTHER, QUOTA)
    assert len(clock.waits) == waited


def test_logins_below_the_rate_never_wait() -> None:
    clock = Clock()
    logins = clock.logins()
    for _ in range(200):
        logins.admit(ACME, QUOTA)
        clock.now += 0.101
    assert clock.waits == []


def test_login_with_excessive_wait_is_rejected_and_not_counted() -> None:
    clock = Clock()
    logins = clock.logins()
    for _ in range(BURST + int(MAX_WAIT_SECONDS * 10)):
        logins.admit(ACME, QUOTA)
    with pytest.raises(ResourceExhausted, match=r"acme.*\b10\b.*logins_per_second") as refused:
        logins.admit(ACME, QUOTA)
    assert refused.value.retry_after_ms >= MAX_WAIT_SECONDS * 1000
    for _ in range(50):
        with pytest.raises(ResourceExhausted):
            logins.admit(ACME, QUOTA)
    clock.now += 0.2  # enough for two logins
    logins.admit(ACME, QUOTA)


def test_connection_counts_once_for_any_login_method() -> None:
    clock = Clock()
    logins = clock.logins()
    for number in range(BURST):  # Half of them start with a handshake.
        if number % 2:
            logins.admit_handshake(ACME, QUOTA)
        logins.admit_connection(ACME, QUOTA, f"peer {number}")
    assert clock.waits == []
    assert logins.is_known(ACME, "peer 1")
    assert not logins.is_known(OTHER, "peer 1")
    logins.admit_connection(ACME, QUOTA, "with a session of another connection")
    logins.admit(ACME, QUOTA)
    assert clock.waits == pytest.approx([0.1, 0.2])


def test_failed_logins_are_delayed_without_affecting_tenants() -> None:
    clock = Clock()
    logins = clock.logins()
    for _ in range(int(BURST_SECONDS * FAILED_PER_SECOND) + 3):
        logins.throttle_failure()
    assert clock.waits == pytest.approx([0.05, 0.1])
    logins.admit(ACME, QUOTA)
    assert len(clock.waits) == 2
    for _ in range(int(MAX_WAIT_SECONDS * FAILED_PER_SECOND) - 2):
        logins.throttle_failure()
    with pytest.raises(ResourceExhausted):
        logins.throttle_failure()


def test_number_of_waiting_logins_is_bounded() -> None:
    release, all_wait = threading.Event(), threading.Semaphore(0)

    def sleep(_: float) -> None:
        all_wait.release()
        release.wait(10)

    logins, quota = LoginRateLimiter(lambda: 0.0, sleep), Quota(logins_per_second=1000)
    for _ in range(int(BURST_SECONDS * 1000) + 1):
        logins.admit(ACME, quota)
    threads = [
        threading.Thread(target=logins.admit, args=(ACME, quota)) for _ in range(MAX_WAITING)
    ]
    for thread in threads:
        thread.start()
    for _ in threads:
        assert all_wait.acquire(timeout=10)
    with pytest.raises(ResourceExhausted):
        logins.admit(ACME, quota)
    release.set()
    for thread in threads:
        thread.join()


def test_only_delayed_logins_are_deferred_for_other_tenants() -> None:
    clock, deferrals = Clock(), []

    def pause(tenant: TenantId) -> float:
        assert tenant == ACME
        clock.now += 0.001
        return 0.001

    logins, start = LoginRateLimiter(lambda: clock.now, clock.waits.append, pause=pause), clock.now
    for _ in range(BURST + 7):
        logins.admit(ACME, QUOTA)
        deferrals.append(clock.now - start)
        clock.now = start
    assert deferrals == pytest.approx([0] * BURST + [0.1, 0.2, 0.3, 0.4, 0.5, 0.5, 0.5], abs=0.002)
