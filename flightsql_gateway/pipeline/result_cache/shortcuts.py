"""Shortcuts: stored protocol responses that let a repeated request skip the whole pipeline.

A protocol may store the bytes that it sent for a cache hit, under a key that covers the request and
the session's state. The bytes are valid only while the tenant's part of the routing table is
unchanged, because that part contains everything else that a response depends on: epochs, columns
and the quota. After a change, the next request takes the ordinary path and renews the shortcut.
"""

from __future__ import annotations

import secrets
import threading
import time
from dataclasses import replace
from typing import Final

from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from accel_dask.model.routing import RoutingTable
from flightsql_gateway.observability.observations import Observations
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.pipeline.record import QueryRecord
from flightsql_gateway.pipeline.result_cache.streams import HitStream

SHORTCUT_BYTES: Final = 4096
"""The memory of a shortcut without its request and response, rounded up."""


class RouteTokens:
    """Issues a token that changes when a tenant's routes or quota change. Thread-safe.

    Every write to the metastore produces a new routing table, but few writes affect a tenant.
    """

    def __init__(self, tenant: TenantId) -> None:
        self._tenant = tenant
        self._latest: tuple[RoutingTable | None, object] = (None, None)

    def of(self, table: RoutingTable) -> object:
        """Return the token of `table`. Equal tokens imply equal routes and quotas."""
        latest, token = self._latest
        if table is not latest:
            if latest is None or not table.is_same_for(self._tenant, latest):
                token = object()
            self._latest = table, token
        return token


class Shortcut:
    """The encoded response to one request. Thread-safe.

    Building a receipt takes longer than serving a cache hit. The hits since the last delivery of
    receipts therefore share one receipt, whose `repeats` field counts them.
    """

    def __init__(
        self,
        response: bytes,
        routes: object,
        principal: Principal,
        hit: HitStream,
        record: QueryRecord,
        observations: Observations,
    ) -> None:
        self.response: Final = response
        self.routes: Final = routes
        """The token of the routes on which the response is valid; see `RouteTokens`."""
        self._entry = hit.entry
        self._reads = [used.reads for used in hit.plan.datasets if used.reads is not None]
        self._receipt = record.receipt()
        self._principal = principal
        self._observations = observations
        self._lock = threading.Lock()
        self._count = 0
        self._seconds = self._last_at = 0.0

    def record_hit(self, seconds: float) -> None:
        """Count a hit that took `seconds` to serve."""
        self._entry.hits += 1
        with self._lock:
            is_first = not self._count
            self._count += 1
            self._seconds += seconds
            self._last_at = time.time()
        if is_first:
            self._observations.add(self._principal, self._observe)

    def _observe(self) -> Receipt:
        with self._lock:
            count, seconds, self._count, self._seconds = self._count, self._seconds, 0, 0.0
        self._observations.heat.read(self._reads, count)
        return replace(
            self._receipt,
            query_id=secrets.token_hex(16),
            started_at_ms=int(self._last_at * 1000),
            plan_ms=0.0,
            queue_ms=0.0,
            total_ms=round(seconds / count * 1000, 3),
            repeats=count,
        )
