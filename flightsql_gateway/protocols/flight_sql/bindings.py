"""Values bound to prepared statements, for clients that go on with the handle they had before.

Binding gives a new handle with the values in it, which newer drivers use. Older ones do not look at
it: what they bound is remembered for a while by the gateway that they are connected to.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from typing import Final

from flightsql_gateway.protocols.flight_sql.handles import StatementHandle
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

MAX_BYTES: Final = 4 * 1024 * 1024
"""The most bytes of one tenant's statements; the oldest go first."""


class Bindings:
    """By the name of the statement. Safe to use from several threads."""

    def __init__(self, tenants: TenantStates | None = None) -> None:
        self._lock = threading.Lock()
        self._bound = TenantLocal[OrderedDict[str, StatementHandle]](
            tenants, lambda _: OrderedDict()
        )

    def keep(self, bound: StatementHandle) -> None:
        with self._lock:
            known = self._bound[bound.tenant]
            known[bound.name] = bound
            known.move_to_end(bound.name)
            size = sum(map(_size, known.values()))
            while size > MAX_BYTES:
                _, oldest = known.popitem(last=False)
                size -= _size(oldest)

    def latest(self, handle: StatementHandle) -> StatementHandle:
        """`handle` with the values that were bound to its statement last, if it has none."""
        if handle.parameters or not handle.name:
            return handle
        with self._lock:
            known = self._bound.get(handle.tenant)
            return handle if known is None else known.get(handle.name, handle)

    def forget(self, handle: StatementHandle) -> None:
        with self._lock:
            known = self._bound.get(handle.tenant)
            if known is not None:
                known.pop(handle.name, None)


def _size(bound: StatementHandle) -> int:
    return len(bound.parameters) + len(bound.sql) + 1024
