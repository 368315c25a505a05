"""Lets a session reuse stored responses for repeated requests."""

from __future__ import annotations

import hashlib
import re
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Final, NamedTuple

from accel_dask.model.routing import RoutingTable
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.pipeline.record import QueryRecord
from flightsql_gateway.pipeline.result_cache.shortcuts import Shortcut, is_repeatable
from flightsql_gateway.protocols.sessions.session import Session

_STREAK: Final = 3
_COMMENT: Final = re.compile(rb"(?:/\* [ -)+-~]{0,1000}(?<!/)\*/|-- [ -~]{0,1000}\n)[ \n]{0,8}")
"""Matches a plain SQL comment, which contains no hint and no nested comment.

Such a comment has no effect in any dialect.

BI tools put such a comment in front of each statement, to identify the viewer.
"""


class RequestKey(NamedTuple):
    """Everything in a request that affects its response."""

    text: bytes
    """The part of the request that starts with the SQL text."""
    details: bytes = b""
    """The remaining parts, such as the parameters and result formats of a prepared statement."""


class Shortcuts:
    """Finds and stores the encoded responses to repeated requests.

    All sessions with the same principal and settings share these responses. Requests that differ
    only in a leading comment also share a response. Use this class only outside a transaction.
    `find` and `add` identify the session's state by `repr(state)`. That text must include
    everything that affects a response. Do not mutate `state` after passing it.
    """

    def __init__(self, session: Session, protocol: str) -> None:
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

    def find(
        self, request: RequestKey | None, state: object, table: RoutingTable
    ) -> Shortcut | None:
        """Return the stored response to `request`, or None. A hit is counted as a query.

        `request` is None if the client sent a request that cannot have a stored response.
        """
        found = self._find(request, state, table, Shortcut.record_hit)
        return found and found[0]

    def find_with_receipt(
        self, request: RequestKey | None, state: object, table: RoutingTable
    ) -> tuple[Shortcut, Receipt] | None:
        """Return the same as `find`, together with a receipt that covers only this hit."""
        return self._find(request, state, table, Shortcut.record_own_hit)

    def _find[T](
        self,
        request: RequestKey | None,
        state: object,
        table: RoutingTable,
        record: Callable[[Shortcut, float, str], T],
    ) -> tuple[Shortcut, T] | None:
        streak, self._streak = self._streak, 0
        if request is None or not self._results.is_enabled:
            return None
        started = time.monotonic()
        key, comment = self._key_of(request, state)
        shortcut = self._results.shortcut(self._principal.tenant, key, table)
        # A statement above the rate limit goes to the pipeline, which reports the error.
        if shortcut is None or not self._rates.try_admit(self._principal, table):
            return None
        self._streak = streak + 1
        self._compile_locks.mark_active(self._principal.tenant)
        return shortcut, record(shortcut, time.monotonic() - started, comment)

    def add(
        self,
        request: RequestKey,
        state: object,
        table: RoutingTable,
        record: QueryRecord,
        response: bytes | bytearray,
        prepared: object = None,
    ) -> None:
        """Store the response to `request`, if the query's result can be repeated.

        See `ResultCache.add_shortcut`.
        """
        principal = record.query.principal
        if is_repeatable(record) and replace(principal, endpoint="") == self._session.principal:
            key, comment = self._key_of(request, state)
            self._results.add_shortcut(key, comment, table, record, bytes(response), prepared)

    def _key_of(self, request: RequestKey, state: object) -> tuple[tuple[bytes, ...], str]:
        """Return the key of the stored response, and the comment that the key omits."""
        (text, details), comment = request, ""
        found = _COMMENT.match(text)
        if found and b"traceparent" not in found[0]:  # Only the pipeline records traces.
            text, comment = text[found.end() :], found[0].decode()
        return (self._digest_of(state), text, details), comment

    def _digest_of(self, state: object) -> bytes:
        principal = self._session.principal
        if principal is not self._principal or (state is not self._state and state != self._state):
            self._principal = principal
            described = repr((self._protocol, self._principal, state))
            self._state, self._digest = state, hashlib.sha256(described.encode()).digest()
        return self._digest
