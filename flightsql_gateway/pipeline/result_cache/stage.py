"""The interface to a gateway's result cache. The pipeline and the protocols call it."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from accel_dask.model.ids import TenantId
from accel_dask.model.routing import RoutingTable
from accel_dask.query_planner.plan import QueryPlan
from flightsql_gateway.observability.observations import Observations
from flightsql_gateway.observability.receipts import FallbackNote
from flightsql_gateway.pipeline.record import QueryRecord
from flightsql_gateway.pipeline.requests.cancellation import CancelScope
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.result_cache.entries import CachedResult
from flightsql_gateway.pipeline.result_cache.keys import statement_of, version_of
from flightsql_gateway.pipeline.result_cache.lookup import (
    NOT_CACHED,
    Bypass,
    Computations,
    Lookup,
    why_unusable,
)
from flightsql_gateway.pipeline.result_cache.shortcuts import SHORTCUT_BYTES, RouteTokens, Shortcut
from flightsql_gateway.pipeline.result_cache.store import ResultStore
from flightsql_gateway.routing.cache import RoutingCache
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

_UNCONFIRMED_SECONDS: Final = 1.0
"""How long a cached result stays usable when the routing table might be outdated.

With an outdated table, the gateway notices a new epoch only when an executor rejects a query. If
every query were served from the cache, that would never happen. This limit makes sure that some
queries still reach the executors.
"""


class Usage(NamedTuple):
    """The size of one tenant's result cache."""

    entries: int
    bytes: int
    budget: int


@dataclass(frozen=True, slots=True)
class _TenantCache:
    routes: RouteTokens
    results: ResultStore[Shortcut] = field(default_factory=ResultStore)
    computations: Computations = field(default_factory=Computations)


class ResultCache:
    """The cached results of all tenants. Each tenant has its own budget. Thread-safe."""

    def __init__(
        self,
        routing: RoutingCache,
        observations: Observations,
        tenants: TenantStates,
        *,
        is_enabled: bool,
    ) -> None:
        self.is_enabled: Final = is_enabled
        self._routing = routing
        self._observations = observations
        self._caches = TenantLocal(tenants, lambda tenant: _TenantCache(RouteTokens(tenant)))

    def lookup(
        self,
        query: Query,
        plan: QueryPlan | None,
        scope: CancelScope,
        fallback: FallbackNote | None = None,
        on_wait: Callable[[], None] = lambda: None,
    ) -> Lookup | Bypass:
        """Return a context manager that looks up the result of `query`; see `Lookup`.

        Entering the context blocks while an identical query is running, and calls `on_wait` first.
        `fallback` describes the fallback engine, if `plan` runs on one.
        """
        if plan is None:
            return Bypass("no executor was available when the query arrived")
        cache = self._caches[plan.tenant]
        if cache.results.bytes > (budget := plan.limits.result_cache_bytes):
            cache.results.trim(budget)  # The quota was lowered.
        if reason := self._why_bypassed(query, plan, fallback):
            return Bypass(reason)
        engine = fallback.engine if fallback else ""
        is_unconfirmed = self._routing.may_be_outdated()
        since = time.monotonic() - _UNCONFIRMED_SECONDS if is_unconfirmed else -math.inf
        return Lookup(
            cache.results, cache.computations, query, plan, scope, engine,
            stored_since=since, on_wait=on_wait,
        )  # fmt: skip

    def find(self, query: Query, plan: QueryPlan) -> CachedResult | None:
        """Return the cache entry for `query` and its `plan`, if any. No hit is counted."""
        return self._caches[plan.tenant].results.find(statement_of(query), version_of(plan))

    def has(self, query: Query, plan: QueryPlan) -> bool:
        """Return whether `query` would be a hit."""
        entry = None if self._why_bypassed(query, plan, None) else self.find(query, plan)
        return entry is not None and not why_unusable(entry, plan)

    def explain(self, query: Query, plan: QueryPlan) -> str:
        """Return a line for EXPLAIN that predicts a cache hit, or gives the reason for a miss."""
        reason = self._why_bypassed(query, plan, None)
        if not reason:
            entry = self.find(query, plan)
            reason = NOT_CACHED if entry is None else why_unusable(entry, plan)
        return f"miss, because {reason}" if reason else "hit"

    def _why_bypassed(self, query: Query, plan: QueryPlan, fallback: FallbackNote | None) -> str:
        options = query.options
        if not self.is_enabled:
            return "the result cache is disabled (gateway.result_cache)"
        if not plan.limits.result_cache_bytes:
            return "the tenant has no result cache (result_cache_bytes)"
        if not options.use_cache or not options.use_rollups:
            return "the query or its session bypasses the result cache"
        if query.describe_only or options.shard is not None or not plan.datasets:
            return "this kind of request is not cached"
        if fallback is not None and not fallback.is_pinned:
            return "the fallback engine reads current data instead of a snapshot"
        return plan.not_repeatable

    # Shortcuts

    def shortcut(self, tenant: TenantId, key: Hashable, table: RoutingTable) -> Shortcut | None:
        """Return the shortcut for `key`, or None if there is none that is valid for `table`."""
        cache = self._caches[tenant]
        shortcut = cache.results.shortcuts.get(key)
        is_valid = shortcut is not None and shortcut.routes is cache.routes.of(table)
        return shortcut if is_valid and not self._routing.may_be_outdated() else None

    def add_shortcut(
        self,
        key: tuple[bytes, ...],
        comment: str,
        table: RoutingTable,
        record: QueryRecord,
        response: bytes,
        prepared: object,
    ) -> None:
        """Store a protocol's encoded `response` to a finished query.

        Args:
            key: A digest of the session's principal and state, and the request without `comment`.
            comment: The comment in front of the statement, or an empty string.
            table: The routing table that was current before the statement was translated.
            record: The record of the query. `is_repeatable` must accept it.
            response: The encoded response.
            prepared: The statement that the request prepares, or None.
        """
        tenant = record.query.principal.tenant
        cache = self._caches[tenant]
        routes = cache.routes.of(table)
        shortcut = Shortcut(response, prepared, routes, record, comment, self._observations)
        size = SHORTCUT_BYTES + 3 * sum(map(len, key)) + len(response)
        budget = table.quota_of(tenant).result_cache_bytes
        cache.results.add_shortcut(shortcut.entry, key, shortcut, size, budget)

    # Upkeep

    def tenants(self) -> list[TenantId]:
        """Return the tenants that have cached results."""
        return [tenant for tenant, cache in self._caches.items() if len(cache.results)]

    def usage(self, tenant: TenantId) -> Usage:
        """Return the size and the budget of the tenant's result cache."""
        cache = self._caches.get(tenant)
        budget = self._budget(tenant) if self.is_enabled else 0
        return (
            Usage(len(cache.results), cache.results.bytes, budget) if cache else Usage(0, 0, budget)
        )

    def popular(self, tenant: TenantId, limit: int) -> list[CachedResult]:
        """Return the tenant's most frequently hit results, at most `limit` of them.

        Only the newest result of each statement is considered.
        """
        cache = self._caches.get(tenant)
        usable = [e for e in cache.results.newest() if not e.unusable_because] if cache else []
        return sorted(usable, key=attrgetter("hits"), reverse=True)[:limit]

    def disable(self, entry: CachedResult) -> None:
        """Stop using `entry`. Its statement is not cached again until the data changes."""
        tenant = entry.query.principal.tenant
        reason = "a cached result of this query failed verification"
        size = entry.size - sum(map(len, entry.messages))
        marker = replace(entry, messages=(), unusable_because=reason, size=size, shortcuts=set())
        results = self._caches[tenant].results
        results.discard(lambda other: other is entry)
        results.add(marker, self._budget(tenant))

    def discard(self, tenant: TenantId, predicate: Callable[[CachedResult], bool]) -> None:
        """Remove the tenant's entries for which `predicate` returns True."""
        self._caches[tenant].results.discard(predicate)

    def _budget(self, tenant: TenantId) -> int:
        stored = self._routing.view.tenant(tenant)
        return stored.quota.result_cache_bytes if stored is not None else 0
