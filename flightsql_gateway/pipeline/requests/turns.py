"""Limits the parsing, translating and planning of new statements, which holds Python's GIL.

A tenant compiles one statement at a time, so opening more connections gives it no larger share of
the gateway. Statements that are found in a cache need no turn.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final

from accel_dask.errors import QueryCancelled, ResourceExhausted, TextLimit
from accel_dask.model.ids import TenantId
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

MAX_CPU_SECONDS: Final = 5.0
"""The CPU time limit of one turn. The longest plain list that fits into a statement takes 1 s."""
MAX_WAIT_SECONDS: Final = 60.0
_POLL_SECONDS: Final = 0.05
"""The interval between checks for cancellation."""


class Turn:
    """A context manager that is held while a statement is compiled. It can be entered again.

    Entering it raises QueryCancelled if the client cancels during the wait, and ResourceExhausted
    if the wait exceeds `MAX_WAIT_SECONDS`.
    """

    __slots__ = ("_cpu_at_start", "_is_cancelled", "_lock", "_next_check", "_tenant")

    def __init__(
        self, tenant: TenantId, lock: threading.RLock, is_cancelled: Callable[[], bool]
    ) -> None:
        self._tenant = tenant
        self._lock = lock
        self._is_cancelled = is_cancelled
        self._cpu_at_start = 0.0
        self._next_check = float("inf")

    def __call__(self) -> Turn:
        """Return the turn itself, so that it can be passed to a cache as its `turn`."""
        return self

    def __enter__(self) -> None:
        deadline = time.monotonic() + MAX_WAIT_SECONDS
        while not self._lock.acquire(timeout=_POLL_SECONDS):
            self._check_client()
            if time.monotonic() > deadline:
                raise ResourceExhausted(
                    f"New statements of tenant {self._tenant} are parsed one at a time, and this "
                    f"one has waited {MAX_WAIT_SECONDS:g} s. Send fewer large statements at once, "
                    "and retry after 1000 ms."
                )
        self._cpu_at_start = time.thread_time()
        self._next_check = time.monotonic() + _POLL_SECONDS

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def check(self) -> None:
        """Check the limits. A translation calls this at every step.

        Raises:
            QueryCancelled: If the client has cancelled the statement or disconnected.
            TextLimit: If the turn has used `MAX_CPU_SECONDS`.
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
            raise QueryCancelled("The statement was cancelled before it ran.")


class Turns:
    """The turns of all tenants in one gateway. Thread-safe."""

    def __init__(self, tenants: TenantStates | None = None) -> None:
        self._locks = TenantLocal(tenants, lambda _: threading.RLock())

    def of(self, tenant: TenantId, is_cancelled: Callable[[], bool]) -> Turn:
        """Return a turn for one statement of `tenant`."""
        return Turn(tenant, self._locks[tenant], is_cancelled)
