"""Limits how many statements each single sign-on user can run per second.

For example, an application can sign tokens for many customers who share one tenant. Without this
limit, one customer could use up the tenant's whole quota.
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
"""The size of a burst, in seconds. For example, at a limit of 10 statements per second, a value of
5 lets an idle user run 50 statements at once.
"""
MAX_USERS: Final = 20_000
"""The maximum number of users tracked per tenant. At the limit, the user who has been idle longest
is forgotten.
"""
STEPS_PER_STATEMENT: Final = 8
"""How many parsing or translation steps a user gets for each allowed statement.

Counting steps also limits statements that never run, such as invalid ones. A driver can need this
many steps for one query, including BEGIN and COMMIT.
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
        """Create a rate limit on running statements.

        If `counts_steps` is set, limit the requests to parse or prepare statements instead.
        """
        self._factor = STEPS_PER_STATEMENT if counts_steps else 1
        self._unit = "requests to parse or prepare statements" if counts_steps else "statements"
        self._clock = clock
        self._lock = threading.Lock()
        self._used_until = TenantLocal[OrderedDict[str, float]](tenants, lambda _: OrderedDict())
        """For each user, the time at which earlier statements stop counting against the limit."""

    def try_admit(self, principal: Principal, table: RoutingTable) -> bool:
        """Count one statement if it is within the rate limit, and return whether it is."""
        user = principal.impersonator or principal.user
        provider = table.providers.of_user(principal.tenant, user)
        return provider is None or self._count(provider, user) <= 0

    def admit(self, principal: Principal, table: RoutingTable, count: int = 1) -> None:
        """Count `count` statements, or raise `ResourceExhausted` if they would exceed the limit."""
        user = principal.impersonator or principal.user
        provider = table.providers.of_user(principal.tenant, user)
        if provider is not None and (wait := self._count(provider, user, count)) > 0:
            rate = provider.statements_per_second * self._factor
            burst = f", and at most {rate * BURST_SECONDS:.0f} at once" if count > 1 else ""
            raise ResourceExhausted(
                f"User {user} exceeds the limit of {rate} {self._unit} per second"
                f"{burst} (statements_per_second). Send fewer statements, and "
                f"retry after {math.ceil(wait * 1000)} ms."
            )

    def _count(self, provider: IdentityProvider, user: str, count: int = 1) -> float:
        """Count statements if the limit allows it. Otherwise, return how many seconds to wait."""
        if not provider.statements_per_second:
            return 0
        users, now = self._used_until[provider.tenant], self._clock()
        with self._lock:
            before = max(users.pop(user, now), now)
            after = before + count / (provider.statements_per_second * self._factor)
            wait = round(after - now - BURST_SECONDS, 6)
            users[user] = before if wait > 0 else after
            if len(users) > MAX_USERS:
                users.popitem(last=False)
        return wait
