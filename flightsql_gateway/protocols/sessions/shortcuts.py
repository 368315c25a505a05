"""Lets a session reuse stored responses for repeated requests."""

from __future__ import annotations

import hashlib
import re
import time
from typing import Final

from accel_dask.model.routing import RoutingTable
from flightsql_gateway.pipeline.record import QueryRecord
from flightsql_gateway.protocols.sessions.session import Session

_STREAK: Final = 3
_COMMENT: Final = re.compile(rb"(?:/\* [ -)+-~]{0,1000}(?<!/)\*/|-- [ -~]{0,1000}\n)[ \n]{0,8}")
"""Matches a plain SQL comment, which contains no hint and no nested comment.

Such a comment has no effect in any dialect.

BI tools put such a comment in front of each statement, to identify the viewer.
"""


class Shortcuts:
    """Finds and stores the encoded responses to repeated requests.

    All sessions with the same principal and settings share these responses. Requests that differ
    only in a leading comment also share a response. Use this class only outside a transaction.
    `find` and `add` identify the session's state by `repr(state)`. That text must include
    everything that affects a response. Do not mutate `state` after passing it.
    """

    def __init__(self, session: Session, protocol: str, text_offset: int = 0) -> None:
        """Create the lookup for one session. A request's SQL text starts at byte `text_offset`."""
        self._text_offset = text_offset
        self._results = session.pipeline.results
        self._compile_locks = session.pipeline.compile_locks
        self._rates = session.pipeline.user_rates
        self._session = session
        self._principal = session.principal
        """The principal that `_digest` covers."""
        self._protocol = protocol
        self._state = object()  # It equals no state, so the first request computes the digest.
        self._digest = b""
        self._streak = 0

    @property
    def is_repeating(self) -> bool:
        """Whether the client is repeating itself: all recent requests had a stored response."""
        return self._streak >= _STREAK

    def skip(self) -> None:
        """Record that the client sent a request that cannot have a stored response."""
        self._streak = 0

    def find(self, request: bytes, state: object, table: RoutingTable) -> bytes | None:
        """Return the stored response to `request`, or None. A hit is counted as a query."""
        if not self._results.is_enabled:
            return None
        started = time.monotonic()
        request, comment = self._split_comment(request)
        key = self._digest_of(state), request
        shortcut = self._results.shortcut(self._principal.tenant, key, table)
        # A statement above the rate limit goes to the pipeline, which reports the error.
        if shortcut is None or not self._rates.try_admit(self._principal, table):
            self._streak = 0
            return None
        self._streak += 1
        self._compile_locks.mark_active(self._principal.tenant)
        shortcut.record_hit(time.monotonic() - started, comment)
        return shortcut.response

    def add(
        self,
        request: bytes,
        state: object,
        table: RoutingTable,
        record: QueryRecord,
        response: bytes | bytearray,
    ) -> None:
        """Store the response to `request` if the result came from the result cache.

        See `ResultCache.add_shortcut`.
        """
        if self._results.is_enabled and record.query.principal == self._session.principal:
            request, comment = self._split_comment(request)
            key = self._digest_of(state), request
            self._results.add_shortcut(key, comment, table, record, response)

    def _split_comment(self, request: bytes) -> tuple[bytes, str]:
        """Split off the leading comment of `request`, and return `(rest, comment)`."""
        found = _COMMENT.match(request, self._text_offset)
        if found is None or b"traceparent" in found[0]:  # Only the pipeline records traces.
            return request, ""
        return request[: found.start()] + request[found.end() :], found[0].decode()

    def _digest_of(self, state: object) -> bytes:
        principal = self._session.principal
        if principal is not self._principal or (state is not self._state and state != self._state):
            self._principal = principal
            described = repr((self._protocol, self._principal, state))
            self._state, self._digest = state, hashlib.sha256(described.encode()).digest()
        return self._digest
