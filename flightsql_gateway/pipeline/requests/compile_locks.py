"""Limits the time that each tenant spends compiling statements.

Compilation means parsing, translation and planning. It holds the GIL.

Each tenant has one compile lock, so it compiles one statement at a time and cannot get more CPU
time by opening more connections. Cached statements need no lock. Each user's statements first queue
among themselves, so that a user does not wait for all the statements of another user.

Compiling a large statement takes hundreds of milliseconds. Meanwhile, other tenants' queries wait
for the GIL and for the garbage collector. While other tenants are active, a tenant may therefore
spend only a fixed fraction of the time (its *share*) on large statements. Such a compilation also
pauses for the short queries of other tenants; see `Throttle.pause_bulk_work`.
"""

from __future__ import annotations

import threading
import time
import weakref
from collections.abc import Callable, Hashable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from typing import Final

from accel_dask.errors import QueryCancelled, ResourceExhausted, TextLimit
from accel_dask.model.fair_slots import NO_USER
from accel_dask.model.ids import TenantId
from flightsql_gateway.pipeline.requests.interpreter import LONG_COMPILATIONS
from flightsql_gateway.pipeline.requests.run_lock import unlocked
from flightsql_gateway.pipeline.requests.throttle import ActiveTenants, Throttle
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

MAX_CPU_SECONDS: Final = 5.0
"""The CPU time limit for compiling one statement.

For comparison, a plain list of the maximum statement length compiles in 1 s.
"""
MAX_WAIT_SECONDS: Final = 60.0
LARGE_STATEMENT: Final = 2048
"""A statement counts as large if it has at least this many characters. Each tenant has a limited
share of CPU time for compiling large statements.
"""
FREE_SECONDS: Final = 0.05
"""The CPU time that each statement can use without counting against the tenant's share."""
BURST_SECONDS: Final = 0.5
"""The CPU time by which a tenant can exceed its share before it is throttled."""
ACTIVE_SECONDS: Final = 1.0
"""How long a tenant counts as active after it sends a statement."""
MAX_RESUMING_USERS: Final = 2
"""How many users must have a statement under way before the large statements of other users wait.
With a limit of one, a single user could keep all others waiting.
"""
_POLL_SECONDS: Final = 0.05
"""The interval between checks for cancellation."""
_QUEUE_POLL_SECONDS: Final = 0.25
"""The same interval for statements that wait behind others of their user. After a start, there
can be hundreds of them, and each check takes the GIL from the statement that compiles.
"""
_YIELD_SECONDS: Final = 0.001
"""The time in which a waiting thread can take a lock that was just released."""

_this_thread: Final = threading.local()
"""Its attribute `depth` is the number of compile locks that the current thread holds."""


@dataclass(slots=True)
class _Account:
    """The compilation state of one tenant."""

    lock: threading.RLock = field(default_factory=threading.RLock)
    paid_at: float = 0.0
    """The monotonic time at which the tenant's CPU use will be back within its share."""
    resuming: dict[Compilation, str] = field(default_factory=dict)
    """The large statements that are under way and wait for the lock, each with its user."""

    def has_resumption_before(self, user: str) -> bool:
        """Return whether a new large statement of `user` must wait for one that is under way."""
        users = set(self.resuming.copy().values())
        return user in users or len(users) >= MAX_RESUMING_USERS


@dataclass(slots=True, eq=False)
class Compilation:
    """The progress of one statement, which can take the compile lock in several stages.

    A large statement can be throttled only until it has used its free time. If it also waited
    later, every waiting connection would hold a syntax tree of several megabytes. Until then, it
    also waits for those that are under way. Otherwise, the statements of all connections could get
    under way while no other tenant is active, and none of their remaining work could be throttled.
    """

    free_seconds: float = FREE_SECONDS
    """The CPU time that the remaining stages can use without counting against the share."""

    @property
    def is_under_way(self) -> bool:
        """Whether the statement has used all of its free time."""
        return not self.free_seconds

    def spend(self, cpu_seconds: float) -> float:
        """Record the CPU time of one stage, and return the part of it that is not free."""
        free = min(cpu_seconds, self.free_seconds)
        self.free_seconds -= free
        return cpu_seconds - free


class CompileLocks:
    """The compile locks of all tenants in one gateway. Thread-safe."""

    def __init__(
        self,
        tenants: TenantStates | None = None,
        share: float = 0.02,
        clock: Callable[[], float] = time.monotonic,
        throttle_of: Callable[[TenantId], Throttle] = lambda _: Throttle(ActiveTenants()),
    ) -> None:
        """Create the compile locks of one gateway.

        `share` is a number between 0 and 1. Each tenant can spend this fraction of the time on
        large statements.
        """
        self.throttle_of: Final = throttle_of
        self._accounts = TenantLocal(tenants, lambda _: _Account())
        self._user_locks = weakref.WeakValueDictionary[Hashable, threading.Lock]()
        self._guard = threading.Lock()
        self._share = share
        self._clock = clock
        self._latest = self._previous = (TenantId(""), -ACTIVE_SECONDS)
        """The two most recently active tenants, each with the time of its last activity."""

    def of(
        self,
        tenant: TenantId,
        is_cancelled: Callable[[], bool],
        length: int = 0,
        user: str = NO_USER,
        compilation: Compilation | None = None,
    ) -> CompileLock:
        """Return the lock under which `user` of `tenant` can compile one statement.

        `length` is the statement's length in characters. Its stages pass the same `compilation`.
        """
        self.mark_active(tenant)
        large = (compilation or Compilation()) if length >= LARGE_STATEMENT else None
        return CompileLock(self, tenant, user, is_cancelled, large)

    def user_lock(self, tenant: TenantId, user: str, large: Compilation | None) -> threading.Lock:
        """Return the lock that a user's statement holds while it waits for the tenant's lock.

        Small statements, large ones and large ones that are under way have separate locks.
        """
        key = tenant, user, None if large is None else large.is_under_way
        with self._guard:
            return self._user_locks.setdefault(key, threading.Lock())

    def mark_active(self, tenant: TenantId) -> None:
        """Record that `tenant` has sent a statement, which limits the others to their share."""
        if self._latest[0] != tenant:
            self._previous = self._latest
        self._latest = tenant, self._clock()

    def try_acquire(
        self, tenant: TenantId, user: str, *, may_throttle: bool
    ) -> threading.RLock | None:
        """Acquire and return the tenant's lock, or return None if it is not free very soon."""
        account = self._accounts[tenant]
        if not account.lock.acquire(timeout=_POLL_SECONDS):
            return None
        is_ahead = account.paid_at - self._clock() > BURST_SECONDS / self._share
        is_throttled = is_ahead and self.others_are_active(tenant)
        if may_throttle and (is_throttled or account.has_resumption_before(user)):
            account.lock.release()
            time.sleep(_POLL_SECONDS if is_throttled else _YIELD_SECONDS)
            return None
        return account.lock

    @contextmanager
    def resuming(
        self, tenant: TenantId, user: str, compilation: Compilation | None
    ) -> Iterator[None]:
        """If `compilation` is under way, let it precede other large statements in the block."""
        resuming = self._accounts[tenant].resuming
        if compilation is not None and compilation.is_under_way:
            resuming[compilation] = user
        try:
            yield
        finally:
            if compilation is not None:
                resuming.pop(compilation, None)

    def charge(self, tenant: TenantId, cpu_seconds: float) -> None:
        """Count CPU time against the tenant's share. The caller must hold the lock."""
        if cpu_seconds and self.others_are_active(tenant):
            account = self._accounts[tenant]
            account.paid_at = max(account.paid_at, self._clock()) + cpu_seconds / self._share

    def others_are_active(self, tenant: TenantId) -> bool:
        """Return whether another tenant has sent a statement within the last `ACTIVE_SECONDS`."""
        since = self._clock() - ACTIVE_SECONDS
        return any(other != tenant and at > since for other, at in (self._latest, self._previous))


class CompileLock:
    """A reentrant context manager that grants permission to compile a statement.

    Entering the context waits for the tenant's lock. It raises QueryCancelled if the client
    cancels, or ResourceExhausted after `MAX_WAIT_SECONDS`.
    """

    _held: tuple[ExitStack, ...] = ()
    """What to release at the end of each nested `with` block."""
    _cpu_at_start = 0.0
    _next_check = float("inf")

    def __init__(
        self,
        locks: CompileLocks,
        tenant: TenantId,
        user: str,
        is_cancelled: Callable[[], bool],
        large: Compilation | None,
    ) -> None:
        self._locks = locks
        self._tenant = tenant
        self._user = user
        self._is_cancelled = is_cancelled
        self._large = large
        """The compilation of a large statement, or None if the statement is small."""

    def __call__(self) -> CompileLock:
        """Return `self`, so that the lock can be used in place of a function that returns one."""
        return self

    def __enter__(self) -> None:
        with ExitStack() as stack:
            stack.enter_context(unlocked())  # Cached statements must not wait for a compilation.
            with self._locks.resuming(self._tenant, self._user, self._large):
                stack.callback(self._acquire().release)
            if not self._held:
                self._cpu_at_start = time.thread_time()
                self._next_check = time.monotonic() + _POLL_SECONDS
                stack.callback(self._charge)
                if self._large is not None:
                    pause = self._locks.throttle_of(self._tenant).pause_bulk_work
                    stack.enter_context(LONG_COMPILATIONS.at_low_priority(pause))
            self._held += (stack.pop_all(),)
        _this_thread.depth = getattr(_this_thread, "depth", 0) + 1

    def __exit__(self, *_: object) -> None:
        stack, self._held = self._held[-1], self._held[:-1]
        _this_thread.depth -= 1
        stack.close()

    def _acquire(self) -> threading.RLock:
        deadline = time.monotonic() + MAX_WAIT_SECONDS
        # A nested acquisition must not wait for a statement that waits for the outer one.
        is_nested = getattr(_this_thread, "depth", 0) > 0
        may_throttle = self._large is not None and not (is_nested or self._large.is_under_way)
        user_lock = (
            threading.Lock()
            if is_nested
            else self._locks.user_lock(self._tenant, self._user, self._large)
        )
        while not user_lock.acquire(timeout=_QUEUE_POLL_SECONDS):
            self._check_wait(deadline)
        try:
            while (
                lock := self._locks.try_acquire(self._tenant, self._user, may_throttle=may_throttle)
            ) is None:
                self._check_wait(deadline)
        finally:
            user_lock.release()
        return lock

    def _check_wait(self, deadline: float) -> None:
        self._check_client()
        if time.monotonic() > deadline:
            raise ResourceExhausted(
                f"New statements of tenant {self._tenant} are parsed one at a time, and this "
                f"one has waited {MAX_WAIT_SECONDS:g} s for the others. Send fewer large "
                "statements or raise gateway.compile_cpu_percent, and retry after 1000 ms."
            )

    def _charge(self) -> None:
        used = time.thread_time() - self._cpu_at_start
        self._locks.charge(self._tenant, (self._large or Compilation()).spend(used))
        self._next_check = float("inf")

    def check(self) -> None:
        """Check for cancellation and for the CPU time limit. Call this at each translation step.

        Raises:
            QueryCancelled: If the client has canceled the statement or disconnected.
            TextLimit: If the compilation has used `MAX_CPU_SECONDS`.
        """
        if time.monotonic() < self._next_check:
            return
        self._check_client()
        if time.thread_time() - self._cpu_at_start > MAX_CPU_SECONDS:
            raise TextLimit(
                f"A statement of tenant {self._tenant} is too large to translate within the limit "
                f"of {MAX_CPU_SECONDS:g} s of CPU time. Use fewer columns and expressions."
            )
        self._next_check = time.monotonic() + _POLL_SECONDS

    def _check_client(self) -> None:
        if self._is_cancelled():
            raise QueryCancelled("The statement was canceled before it ran.")
