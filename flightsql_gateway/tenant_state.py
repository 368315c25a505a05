"""Per-tenant state of a gateway: caches, receipts, counters and sessions.

`TenantStates` holds one object per tenant, and discards that object when the tenant is deleted. A
component stores its per-tenant state in a `TenantLocal`, and then needs no cleanup code.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from accel_dask.model.ids import TenantId


class TenantStates:
    """The state of all tenants in one gateway. Thread-safe."""

    def __init__(self) -> None:
        self.by_tenant: Final[dict[TenantId, dict[TenantLocal[Any], Any]]] = {}

    def discard(self, tenant: TenantId) -> None:
        """Discard all state of `tenant`. A new tenant with the same name then starts afresh."""
        for local, value in self.by_tenant.pop(tenant, {}).items():
            local.close(value)


class TenantLocal[T]:
    """Holds one value per tenant, just as `threading.local` holds one per thread. Thread-safe."""

    def __init__(
        self,
        states: TenantStates | None,
        create: Callable[[TenantId], T],
        close: Callable[[T], None] = lambda _: None,
    ) -> None:
        """Create a per-tenant variable.

        Args:
            states: The owner of the values. If it is None, they are never discarded.
            create: Returns the value for a tenant that has none yet.
            close: Releases the resources of a value when its tenant is deleted.
        """
        self.close: Final = close
        self._states = (states or TenantStates()).by_tenant
        self._create = create

    def __getitem__(self, tenant: TenantId) -> T:
        """Return the value of `tenant`, creating it on first use."""
        try:
            value: T = self._states[tenant][self]
        except KeyError:
            value = self._states.setdefault(tenant, {}).setdefault(self, self._create(tenant))
        return value

    def get(self, tenant: TenantId) -> T | None:
        """Return the value of `tenant`, or None if it has not been created."""
        return self._states.get(tenant, {}).get(self)

    def items(self) -> list[tuple[TenantId, T]]:
        """Return a `(tenant, value)` pair for each tenant that has a value."""
        return [(name, state[self]) for name, state in self._states.copy().items() if self in state]
