"""Caches the parameter values of prepared statements, for older Flight SQL drivers.

When a driver binds values, the gateway returns a new statement handle that contains them. Newer
drivers use the new handle. Older drivers keep using the original handle, so the gateway also caches
the values.
"""

from __future__ import annotations

import threading
from collections import Counter, OrderedDict
from typing import Final

from flightsql_gateway.protocols.flight_sql.handles import StatementHandle
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

MAX_BYTES: Final = 4 * 1024 * 1024
"""Maximum size of one tenant's cached bindings.

At the limit, the cache evicts a binding of the user who has the most bytes cached. One user
therefore cannot push out the bindings of other users.
"""


class Bindings:
    """The latest bound values of each prepared statement, by statement name. Thread-safe."""

    def __init__(self, tenants: TenantStates | None = None) -> None:
        self._lock = threading.Lock()
        self._bound = TenantLocal[OrderedDict[str, tuple[str, StatementHandle]]](
            tenants, lambda _: OrderedDict()
        )

    def store(self, bound: StatementHandle, user: str = "") -> None:
        with self._lock:
            cached = self._bound[bound.tenant]
            cached[bound.name] = user, bound
            cached.move_to_end(bound.name)
            sizes = Counter[str]()
            for owner, handle in cached.values():
                sizes[owner] += _size(handle)
            while sizes.total() > MAX_BYTES:
                ((largest, _),) = sizes.most_common(1)
                oldest = next(name for name, (owner, _) in cached.items() if owner == largest)
                sizes[largest] -= _size(cached.pop(oldest)[1])

    def latest(self, handle: StatementHandle) -> StatementHandle:
        """Return `handle` with its statement's most recently bound parameter values.

        A handle that already contains values is returned unchanged.
        """
        if handle.parameters or not handle.name:
            return handle
        with self._lock:
            cached = self._bound.get(handle.tenant)
            return handle if cached is None else cached.get(handle.name, ("", handle))[1]

    def forget(self, handle: StatementHandle) -> None:
        with self._lock:
            cached = self._bound.get(handle.tenant)
            if cached is not None:
                cached.pop(handle.name, None)


def _size(bound: StatementHandle) -> int:
    return len(bound.parameters) + len(bound.sql) + 1024
