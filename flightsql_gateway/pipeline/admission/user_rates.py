"""The rate limit on the statements of each user of an identity provider.

An application signs tokens for its customers, who share one tenant. The tenant's quota alone would
let one customer use up the capacity of all others.
"""

from __future__ import annotations

import math
import threading
import time
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from accel_dask.errors import ResourceExhausted
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.principal import Principal
from accel_dask.model.routing import RoutingTable
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

BURST_SECONDS: Final = 5.0
"""A user who has been idle may run this many seconds' worth of statements at once."""
MAX_USERS: Final = 20_000
"""The number of users to track for each tenant. The least recently active one is forgotten."""
STEPS_PER_STATEMENT: Final = 8
"""How many times a user may have a statement parsed or translated for each one that may run.

This bounds the statements that never run, because they are only prepared or are invalid. Drivers
need up to this many steps for one query, including its BEGIN and COMMIT.
"""


class UserRates:
    """Counts statements against `IdentityProvider.statements_per_second`. Thread-safe."""

    def __init__(
        self,
        tenants: TenantStates | None = None,
        clock: Callable[[], float] = time.monotonic,
        *,
        counts_steps: bool = False,
    ) -> None:
        """Create a limit on the statements that run, or on the steps that prepare statements."""
        self._factor = STEPS_PER_STATEMENT if counts_steps else 1
        self._unit = "requests to parse or prepare statements" if counts_steps else "statements"
        self._clock = clock
        self._lock = threading.Lock()
        self._used_until = TenantLocal[OrderedDict[str, float]](tenants, lambda _: OrderedDict())
        """For each user, the time at which earlier statements stop counting against the limit."""

    def try_admit(self, principal: Principal, table: RoutingTable) -> bool:
        """Count one statement and return True, or return False if it would exceed the limit."""
        user = principal.impersonator or principal.user
        provider = table.providers.of_user(principal.tenant, user)
        return provider is None or self._count(provider, user) <= 0

    def admit(self, principal: Principal, table: RoutingTable) -> None:
        """Count one statement, or raise `ResourceExhausted` if it would exceed the limit."""
        user = principal.impersonator or principal.user
        provider = table.providers.of_user(principal.tenant, user)
        if provider is not None and (wait := self._count(provider, user)) > 0:
            raise ResourceExhausted(
                f"User {user} exceeds the limit of {provider.statements_per_second * self._factor} "
                f"{self._unit} per second (statements_per_second). Send fewer statements, and "
                f"retry after {math.ceil(wait * 1000)} ms."
            )

    def _count(self, provider: IdentityProvider, user: str) -> float:
        """Return the seconds that the user must wait. Count a statement unless that is positive."""
        if not provider.statements_per_second:
            return 0
        users, now = self._used_until[provider.tenant], self._clock()
        with self._lock:
            before = max(users.pop(user, now), now)
            after = before + 1 / (provider.statements_per_second * self._factor)
            wait = after - now - BURST_SECONDS
            users[user] = before if wait > 0 else after
            if len(users) > MAX_USERS:
                users.popitem(last=False)
        return wait
