"""A session's access to the stored responses for repeated requests."""

from __future__ import annotations

import hashlib
import time
from typing import Final

from accel_dask.model.routing import RoutingTable
from flightsql_gateway.pipeline.record import QueryRecord
from flightsql_gateway.protocols.sessions.session import Session

_STREAK: Final = 3


class Shortcuts:
    """Finds and stores the encoded responses to repeated requests.

    All sessions with the same user and settings share these responses. Use this class only outside
    a transaction. In `find` and `add`, the `repr` of `state` must show all session state that
    affects a response. The caller must never mutate a state that it has passed.
    """

    def __init__(self, session: Session, protocol: str) -> None:
        self._results = session.pipeline.results
        self._turns = session.pipeline.turns
        self._principal = session.principal
        self._protocol = protocol
        self._state: object = None
        self._digest = b""
        self._streak = 0

    @property
    def is_repeating(self) -> bool:
        """Whether all recent requests had a stored response, so the next one probably has one."""
        return self._streak >= _STREAK

    def skip(self) -> None:
        """Note a request of a kind that never has a stored response."""
        self._streak = 0

    def find(self, request: bytes, state: object, table: RoutingTable) -> bytes | None:
        """Return the response to `request` and count it as a query, or None if none is stored."""
        if not self._results.is_enabled:
            return None
        started = time.monotonic()
        key = self._digest_of(state), request
        shortcut = self._results.shortcut(self._principal.tenant, key, table)
        if shortcut is None:
            self._streak = 0
            return None
        self._streak += 1
        self._turns.mark_active(self._principal.tenant)
        shortcut.record_hit(time.monotonic() - started)
        return shortcut.response

    def add(
        self,
        request: bytes,
        state: object,
        table: RoutingTable,
        record: QueryRecord,
        response: bytes | bytearray,
    ) -> None:
        """Store the response to `request` if it was a cache hit; see `ResultCache.add_shortcut`."""
        if self._results.is_enabled:
            self._results.add_shortcut((self._digest_of(state), request), table, record, response)

    def _digest_of(self, state: object) -> bytes:
        if state is not self._state and state != self._state:
            described = repr((self._protocol, self._principal, state))
            self._state, self._digest = state, hashlib.sha256(described.encode()).digest()
        return self._digest
