"""Bounds the translation of SQL, which comes before admission and holds the interpreter.

A tenant translates one statement at a time, so more connections give it no more of the gateway.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final
from weakref import WeakValueDictionary

from accel_dask.errors import QueryCancelled, TextLimit
from accel_dask.model.ids import TenantId

MAX_CPU_SECONDS: Final = 5.0
"""Of one turn. The longest plain list that fits into a statement takes about one."""
_LOOK_SECONDS: Final = 0.05
"""Between two looks at whether to go on."""


class Turn:
    """Held with `with` while a connection translates. Used by one thread at a time.

    Entering raises `QueryCancelled` if the client gives up while it waits.
    """

    def __init__(
        self, tenant: TenantId, lock: threading.Lock, is_cancelled: Callable[[], bool]
    ) -> None:
        self._tenant = tenant
        self._lock = lock
        self._is_cancelled = is_cancelled
        self._cpu_at_start = self._next_look = 0.0

    def __enter__(self) -> None:
        while not self._lock.acquire(timeout=_LOOK_SECONDS):
            self._check_client()
        self._cpu_at_start = time.thread_time()
        self._next_look = time.monotonic() + _LOOK_SECONDS

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def check(self) -> None:
        """To be called at each step of a translation. Once it has raised, it goes on raising.

        Raises:
            QueryCancelled: the client has cancelled, or is gone.
            TextLimit: the turn has taken `MAX_CPU_SECONDS`.
        """
        if time.monotonic() < self._next_look:
            return
        self._check_client()
        if time.thread_time() - self._cpu_at_start > MAX_CPU_SECONDS:
            raise TextLimit(
                f"a statement of tenant {self._tenant} is too large to translate in "
                f"{MAX_CPU_SECONDS:g} s of CPU time, the limit; ask for fewer columns and "
                "expressions at once"
            )
        self._next_look = time.monotonic() + _LOOK_SECONDS

    def _check_client(self) -> None:
        if self._is_cancelled():
            raise QueryCancelled("the statement was cancelled before it ran")


class Turns:
    """Those of one gateway. Used on its event loop."""

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[TenantId, threading.Lock] = WeakValueDictionary()

    def of(self, tenant: TenantId, is_cancelled: Callable[[], bool]) -> Turn:
        """For a new connection of `tenant`."""
        return Turn(tenant, self._locks.setdefault(tenant, threading.Lock()), is_cancelled)
