"""How often a tenant's users may log in at one gateway, and anybody may fail to.

A new connection with its login takes as much of a gateway's time as several queries, and comes
before every limit on queries: without a limit of its own, a tenant that connects anew for each
query takes that time from all others. It counts once, whichever way it logs in: by a handshake, by
name and token or a token alone in its first call, or by a session that another connection opened.
Those beyond the rate wait their turn instead of being refused, which would have them back at once.
So do those whom nobody knows: who guesses tokens, or asks with an old one for ever, takes no more
of the gateway's time than that.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from accel_dask.errors import ResourceExhausted
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota

BURST_SECONDS: Final = 2.0
"""So many seconds' logins may come at once, after as long without any."""
MAX_WAIT_SECONDS: Final = 5.0
MAX_WAITING: Final = 128
"""The most logins of one tenant that wait: each keeps a thread."""
FAILED_PER_SECOND: Final = 20
"""Refused logins of all who ask, as `Quota.logins_per_second`."""
_MAX_CONNECTIONS: Final = 20_000
"""Remembered; one that is older than so many counts as new."""


@dataclass(slots=True)
class _Turns:
    """One tenant's."""

    paid_until: float = 0.0
    """Monotonic seconds up to which logins have used the rate."""
    waiting: int = 0
    unused: int = 0
    """Handshakes whose connections have not made a call yet."""


class Logins:
    """Safe to use from several threads."""

    def __init__(
        self,
        clock: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], object] = time.sleep,
    ) -> None:
        self._clock = clock
        self._sleep = sleep
        self._lock = threading.Lock()
        self._turns: dict[TenantId, _Turns] = {}
        self._failed = _Turns()
        self._connections: dict[tuple[str, TenantId], None] = {}

    def admit(self, tenant: TenantId, quota: Quota) -> None:
        """Let a handshake of `tenant` through, when its turn has come.

        Raises:
            ResourceExhausted: too many wait already, or it would wait for too long.
        """
        turns = self._turns_of(tenant)
        self._take_turn(turns, quota.logins_per_second, _too_often(tenant, quota))
        with self._lock:
            turns.unused = min(turns.unused + 1, _MAX_CONNECTIONS)

    def is_known(self, tenant: TenantId, peer: str) -> bool:
        """Whether the connection from `peer` has made a call for `tenant` before."""
        return (peer, tenant) in self._connections

    def admit_connection(self, tenant: TenantId, quota: Quota, peer: str) -> None:
        """Let a connection make its first call, as `admit`; free if it shook hands."""
        turns = self._turns_of(tenant)
        with self._lock:
            is_paid = turns.unused > 0
            turns.unused -= is_paid
        if not is_paid:
            self._take_turn(turns, quota.logins_per_second, _too_often(tenant, quota))
        with self._lock:
            while len(self._connections) >= _MAX_CONNECTIONS:
                del self._connections[next(iter(self._connections))]
            self._connections[peer, tenant] = None

    def refuse(self) -> None:
        """Wait until it is a refused login's turn to be told so. Raises as `admit`."""
        message = "too many logins are refused at this gateway; check the token"
        self._take_turn(self._failed, FAILED_PER_SECOND, message)

    def forget(self, tenant: TenantId) -> None:
        """The tenant was deleted."""
        with self._lock:
            self._turns.pop(tenant, None)
            self._connections = {key: None for key in self._connections if key[1] != tenant}

    def _turns_of(self, tenant: TenantId) -> _Turns:
        with self._lock:
            return self._turns.setdefault(tenant, _Turns())

    def _take_turn(self, turns: _Turns, per_second: int, too_often: str) -> None:
        with self._lock:
            now = self._clock()
            paid_until = max(turns.paid_until, now)
            wait = round(paid_until - now - BURST_SECONDS, 3)
            if wait > MAX_WAIT_SECONDS or (wait > 0 and turns.waiting >= MAX_WAITING):
                retry_ms = round(max(wait, 0.1) * 1000)
                raise ResourceExhausted(f"{too_often}, and retry after {retry_ms} ms")
            turns.paid_until = paid_until + 1 / per_second
            if wait <= 0:
                return
            turns.waiting += 1
        try:
            self._sleep(wait)
        finally:
            with self._lock:
                turns.waiting -= 1


def _too_often(tenant: TenantId, quota: Quota) -> str:
    return (
        f"tenant {tenant} logs in more often than {quota.logins_per_second} times a second in one "
        "gateway, its limit (logins_per_second); keep connections open"
    )
