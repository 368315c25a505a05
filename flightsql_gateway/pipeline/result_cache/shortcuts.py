"""Shortcuts: stored protocol responses that let a repeated request skip the whole pipeline.

After a cache hit, a protocol can store the bytes that it sent. The key identifies the request and
the session's state. A response also depends on the tenant's epochs, columns and quota. The stored
bytes become invalid when any of these change. After a change, the next request takes the ordinary
path and renews the shortcut.
"""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from msgspec import structs

from accel_dask.model.ids import TenantId
from accel_dask.model.routing import RoutingTable
from flightsql_gateway.observability.observations import Observations
from flightsql_gateway.observability.receipts import Receipt, shortened
from flightsql_gateway.pipeline.record import QueryRecord
from flightsql_gateway.pipeline.result_cache.streams import HitStream

SHORTCUT_BYTES: Final = 4096
"""The approximate memory overhead of a shortcut, excluding its request and response."""


class RouteTokens:
    """Issues a token that changes when a tenant's routes or quota change. Thread-safe.

    Every write to the metastore produces a new routing table, but most writes do not affect a given
    tenant.
    """

    def __init__(self, tenant: TenantId) -> None:
        self._tenant = tenant
        self._latest: tuple[RoutingTable | None, object] = (None, None)

    def of(self, table: RoutingTable) -> object:
        """Return the token for `table`. Tables with equal tokens have the same routes and quota."""
        latest, token = self._latest
        if table is not latest:
            if latest is None or not table.is_same_for(self._tenant, latest):
                token = object()
            self._latest = table, token
        return token


def is_repeatable(record: QueryRecord) -> bool:
    """Return whether a finished query was a cache hit, and its translation is repeatable."""
    return isinstance(record.stream, HitStream) and not (
        record.fallback or record.query.reads_clock
    )


@dataclass(slots=True)
class _Hits:
    """The cache hits that share one receipt."""

    receipt: Callable[[], Receipt]
    """The queued function that builds the receipt."""
    count: int = 0
    seconds: float = 0.0
    last_at: float = 0.0
    """The Unix time of the last hit."""


class Shortcut:
    """The encoded response to one request. Thread-safe.

    Building a receipt takes longer than serving a cache hit. Hits with the same leading SQL comment
    therefore share one receipt until that receipt is delivered. The receipt's `repeats` field
    counts the hits.
    """

    def __init__(
        self,
        response: bytes,
        prepared: object,
        routes: object,
        record: QueryRecord,
        comment: str,
        observations: Observations,
    ) -> None:
        hit = record.stream
        assert isinstance(hit, HitStream)
        self.response: Final = response
        self.prepared: Final = prepared
        """The statement that the request prepares. A session that gets `response` must keep it."""
        self.routes: Final = routes
        """The response is valid only while the routes have this token; see `RouteTokens`."""
        self.entry: Final = hit.entry
        self._reads = [used.reads for used in hit.plan.datasets if used.reads is not None]
        self._receipt = record.receipt()
        self._text = record.query.text.removeprefix(comment)
        self._principal = record.query.principal
        self._observations = observations
        self._lock = threading.Lock()
        self._pending: dict[str, _Hits] = {}
        """The hits that have no receipt yet, by leading comment."""

    def record_hit(self, seconds: float, comment: str) -> None:
        """Count a cache hit that took `seconds`. `comment` is the query's leading SQL comment."""
        self.entry.hits += 1
        with self._lock:
            earlier = self._pending.get(comment)
            hits = self._pending[comment] = earlier or _Hits(partial(self._observe, comment))
            hits.count += 1
            hits.seconds += seconds
            hits.last_at = time.time()
        if earlier:
            self._observations.repeat(hits.receipt)
        else:
            self._observations.add(self._principal, hits.receipt, comment + self._text)

    def record_own_hit(self, seconds: float, comment: str) -> Receipt:
        """Count a cache hit like `record_hit`, but return a receipt that covers only this hit."""
        self.entry.hits += 1
        receipt = self._receipt_of(comment, 1, seconds, time.time())
        self._observations.add(self._principal, lambda: receipt, comment + self._text)
        return receipt

    def _observe(self, comment: str) -> Receipt:
        with self._lock:
            hits = self._pending.pop(comment)
        return self._receipt_of(comment, hits.count, hits.seconds, hits.last_at)

    def _receipt_of(self, comment: str, count: int, seconds: float, last_at: float) -> Receipt:
        self._observations.heat.read(self._reads, count)
        return structs.replace(
            self._receipt,
            query_id=secrets.token_hex(16),
            sql=shortened(comment + self._text),
            started_at_ms=int(last_at * 1000),
            plan_ms=0.0,
            queue_ms=0.0,
            total_ms=round(seconds / count * 1000, 3),
            repeats=count,
        )
