"""Recomputes a tenant's popular results before the tenant switches to new routes.

Meanwhile the routing cache defers the change; see `routing/deferrals.py`. If a result's shards have
not changed, the result is still valid. Only its plan is then rebuilt.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import Counter
from typing import Final

from accel_dask.errors import AccelError, QueryCancelled, ResourceExhausted
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.routing import RoutingTable
from flightsql_gateway.pipeline.result_cache.entries import CachedResult
from flightsql_gateway.pipeline.result_cache.stage import ResultCache
from flightsql_gateway.pipeline.upkeep.background import (
    BackgroundQueries,
    CpuBudget,
    can_rerun,
    outcome_of,
)
from flightsql_gateway.routing.cache import RoutingCache
from flightsql_gateway.routing.deferrals import Deferral
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

log = logging.getLogger(__name__)

MAX_RESULTS: Final = 256
"""The maximum number of results to warm per tenant. The most popular results come first."""
MAX_TENANTS: Final = 4
"""The maximum number of tenants that are warmed at the same time. Any additional tenant switches to
its new routes without warming.
"""
_CPU_SHARE: Final = 0.2
"""The fraction of one core that is available for warming each tenant's caches."""
_BURST_SECONDS: Final = 4.0
_RETRY_SECONDS: Final = 0.01


class Warmer:
    """Warms the result cache before routes change. Thread-safe."""

    def __init__(
        self,
        routing: RoutingCache,
        results: ResultCache,
        queries: BackgroundQueries,
        tenants: TenantStates,
        seconds: float,
    ) -> None:
        """Create a warmer. It delays each route change by at most `seconds`."""
        self.counts: Final = TenantLocal(tenants, lambda _: Counter[str]())
        """For each tenant, how many results have been warmed, counted by outcome."""
        self._routing = routing
        self._results = results
        self._queries = queries
        self._seconds = seconds
        self._budgets = TenantLocal(tenants, lambda _: CpuBudget(_CPU_SHARE, _BURST_SECONDS))
        self._running: set[Deferral] = set()

    def watched(self, tenant: TenantId) -> frozenset[DatasetId]:
        """Return the datasets that the tenant's popular queries read.

        Return an empty set if warming cannot start now.
        """
        if not self._seconds or len(self._running) >= MAX_TENANTS:
            return frozenset()
        popular = self._popular(tenant)
        if not popular or not self._budgets[tenant].is_available():
            return frozenset()
        if self._queries.admission.share(tenant, popular[0].limits) <= 1:
            return frozenset()  # No slot will ever be spare.
        return frozenset(used.dataset_id for entry in popular for used in entry.datasets)

    def begin(self, deferral: Deferral) -> None:
        """Warm the caches on a new thread. End the deferral when warming ends or times out."""
        # The timer has its own thread, so that the time limit holds even if warming is blocked.
        timer = threading.Timer(self._seconds, self._routing.end_deferral, (deferral,))
        timer.daemon = True
        timer.start()
        thread = threading.Thread(
            target=self._run, args=(deferral, timer), name="warm", daemon=True
        )
        self._running.add(deferral)
        try:
            thread.start()
        except RuntimeError:
            self._running.discard(deferral)
            raise

    def _popular(self, tenant: TenantId) -> list[CachedResult]:
        # Each recomputation halves a result's hit count, so a result that is no longer requested
        # eventually stops being warmed.
        entries = self._results.popular(tenant, MAX_RESULTS)
        return [entry for entry in entries if entry.hits and can_rerun(entry)]

    def _run(self, deferral: Deferral, timer: threading.Timer) -> None:
        tenant = deferral.tenant
        started = time.monotonic()
        try:
            self.counts[tenant].update(outcomes := self._warm_all(deferral))
            log.info(
                "Warmed the results of tenant %s in %.0f ms: %s.",
                tenant,
                (time.monotonic() - started) * 1000,
                ", ".join(f"{count} {outcome}" for outcome, count in outcomes.items()),
            )
        except Exception:  # Without warming, queries are merely slower.
            log.exception("Failed to warm the caches of tenant %s.", tenant)
        finally:
            self._routing.end_deferral(deferral)
            timer.cancel()
            self._running.discard(deferral)

    def _warm_all(self, deferral: Deferral) -> Counter[str]:
        """Warm the popular results, and return a count for each outcome."""
        tenant = deferral.tenant
        entries, budget = self._popular(tenant), self._budgets[tenant]
        table, outcomes = self._routing.latest(), list[str]()
        while len(outcomes) < len(entries) and not deferral.ended.is_set():
            if not budget.is_available():
                break
            try:
                with budget.charging_thread():
                    outcomes.append(self._warm(entries[len(outcomes)], table))
            except ResourceExhausted, QueryCancelled:  # Clients' queries need the slots.
                deferral.ended.wait(_RETRY_SECONDS)
            except AccelError as error:
                log.debug("Cannot warm a result of tenant %s: %s", tenant, error.code)
                outcomes.append(outcome_of(error, "failed"))
            latest = self._routing.latest()
            if latest.datasets.of(tenant) != table.datasets.of(tenant):
                table, outcomes = latest, []
        return Counter(outcomes) + Counter(skipped=len(entries) - len(outcomes))

    def _warm(self, entry: CachedResult, table: RoutingTable) -> str:
        query, queries = entry.query, self._queries
        plan = queries.planner.plan_aside(query, table)
        time.sleep(0)  # Planning holds the GIL, which clients' queries may be waiting for.
        if self._results.find(query, plan) is not None:
            return "unchanged"
        if entry.cpu_ms / 1000 > self._seconds * plan.limits.threads:
            return "skipped"  # It cannot finish in time, and would hold up the other results.
        # Keep running after the switch, because identical client queries wait for this result.
        with (
            queries.scope(plan, lambda: False) as scope,
            self._results.lookup(query, plan, scope) as cached,
        ):
            if cached.hit is None:
                with queries.run(query, plan, table, scope, self._budgets[plan.tenant]) as stream:
                    cached.store(stream)
        return "recomputed"
