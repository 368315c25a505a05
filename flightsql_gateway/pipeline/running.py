"""A query in progress, with its deadline, slot, result stream and record."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, NamedTuple

from accel_dask.model.ids import TenantId
from accel_dask.model.routing import RoutingTable
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.system.logs import logged_query
from flightsql_gateway.pipeline.admission.kept_slot import KeptSlot
from flightsql_gateway.pipeline.admission.slots import Slot
from flightsql_gateway.pipeline.local_stream import UnchangedStream
from flightsql_gateway.pipeline.record import BatchStream, QueryRecord
from flightsql_gateway.pipeline.requests.cancellation import CancelMonitor, ClientLimit
from flightsql_gateway.pipeline.requests.limits import limit_origin, lowered
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.requests.throttle import Throttle
from flightsql_gateway.pipeline.result import QueryResult
from flightsql_gateway.pipeline.result_cache.lookup import Bypass, Lookup
from flightsql_gateway.pipeline.result_cache.streams import ReadAheadStream


class Planned(NamedTuple):
    """An authorized query and its plan. Both are valid while `table` is the current table."""

    query: Query
    plan: QueryPlan
    table: RoutingTable
    needs_slot: bool
    """Whether the result was absent from the result cache."""


class RunningQuery:
    """The state that the pipeline's stages share while they run one query.

    Use this class as a context manager. It releases the query's resources and writes the receipt
    when the query ends. A failed query ends when the `with` block exits. A successful query ends
    when its `QueryResult` is closed.
    """

    kept_slot: KeptSlot | None = None
    """The slot that the query shares with the other statements of its batch."""
    plan: QueryPlan | None = None
    """The plan for `table`, if the query was planned before it started."""

    def __init__(
        self,
        query: Query,
        table: RoutingTable,
        record: QueryRecord,
        monitor: CancelMonitor,
        is_cancelled: Callable[[], bool],
        throttle: Throttle,
    ) -> None:
        self._throttle = throttle
        self._outer_query = logged_query.get()
        self.query = query
        self.table: Final = table
        """The routing table that was current when the query arrived."""
        self.record: Final = record
        self.slot: Slot | None = None
        tenant, limits = query.principal.tenant, query.options.limits
        self.quota: Final = table.quota_of(tenant)
        self._monitor = monitor
        deadline_ms = lowered(self.quota, limits).deadline_ms
        origin = limit_origin(self.quota, limits, "deadline_ms", tenant)
        self.scope = monitor.open(
            is_cancelled,
            time.monotonic() + deadline_ms / 1000,
            f"The query took longer than {deadline_ms} ms, {origin}",
            client_limit(tenant, self.quota),
        )

    def continue_with(self, query: Query) -> Query:
        """Replace the query with its authorized form, and return the authorized query."""
        self.query = self.record.query = query
        return query

    def raise_if_ended(self) -> bool:
        """Raise an error if the query was canceled or timed out, and otherwise return False.

        This method can be passed as an `is_cancelled` callback. It raises instead of returning
        True, so that a timeout is not reported as a cancellation.
        """
        self.scope.check()
        return False

    def has_ended(self) -> bool:
        """Return whether the client has canceled the query, or its deadline has passed."""
        return self.scope.is_cancelled() or time.monotonic() >= self.scope.deadline

    def mark_untypical(self) -> None:
        """Do not use this query's duration to predict how long later queries will wait."""
        if self.slot is not None:
            self.slot.is_typical = False

    def release_slot(self) -> None:
        slot, self.slot = self.slot, None
        if slot is not None:
            slot.release()

    def suspend_kept_slot(self) -> None:
        """Release the slot that an earlier statement of the batch has left, if there is one."""
        if self.kept_slot is not None:
            self.kept_slot.suspend()

    def cached_result(self, lookup: Lookup | Bypass) -> BatchStream | None:
        """Return the cached result from `lookup`, or None on a cache miss.

        The hit or miss is recorded for the query's receipt.
        """
        if lookup.hit is None:
            self.record.not_cached = lookup.reason
        else:
            self.record.saved_cpu_ms = lookup.hit.entry.cpu_ms
        return lookup.hit

    def store(self, lookup: Lookup | Bypass, stream: BatchStream) -> BatchStream:
        """Store the result of `stream` in the result cache, if possible.

        Return a stream of the same batches.
        """
        stream = lookup.store(stream)
        self.record.not_cached = lookup.reason
        if isinstance(stream, ReadAheadStream) and stream.is_complete:
            self.release_slot()
        return stream

    def switch_to_fallback(self) -> None:
        """Release the query's slot, and switch to the deadline for fallback queries.

        If the client set a deadline, that deadline is not extended.
        """
        self._release()
        tenant, limit_ms = self.query.principal.tenant, self.quota.fallback_deadline_ms
        deadline = time.monotonic() + limit_ms / 1000
        if "deadline_ms" in dict(self.query.options.limits):
            deadline = min(deadline, self.scope.deadline)
        self.scope = self._monitor.open(
            self.scope.is_cancelled,
            deadline,
            "The fallback query timed out. It exceeded either the client's deadline or "
            f"fallback_deadline_ms of tenant {tenant} ({limit_ms} ms).",
            client_limit(tenant, self.quota),
        )

    def result(self, stream: BatchStream) -> QueryResult:
        """Wrap `stream` in a `QueryResult`. The result then owns the query's slot and deadline.

        Raises:
            RoutingError: If a dataset's columns changed between translation and execution.
        """
        self.record.stream = stream
        if self.query.verify is not None:
            self.query.verify(stream.plan.routes)
        pause = self._throttle.pause_bulk_work
        return QueryResult(stream, self.scope, self.slot, self.record, pause)

    def unchanged(self, plan: QueryPlan) -> QueryResult:
        """Return an empty result, because the client already has the current rows.

        The query counts as a cache hit.
        """
        self.record.saved_cpu_ms = 0.0
        self.record.note = "the client already has the result"
        return self.result(UnchangedStream(plan))

    def __enter__(self) -> RunningQuery:
        logged_query.set((self.record.query_id, self.query.principal.tenant))
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        logged_query.set(self._outer_query)
        if error is not None:
            if self.record.stream is not None:
                self.record.stream.close()
            self._release()
            self.record.finish(error)

    def _release(self) -> None:
        self.scope.close()
        self.release_slot()


def client_limit(tenant: TenantId, quota: Quota) -> ClientLimit:
    """Return the time limit for a client of `tenant` to read the next batch."""
    return ClientLimit(
        quota.client_idle_ms / 1000,
        f"The client did not read the result for {quota.client_idle_ms} ms, which is the limit "
        f"of tenant {tenant} (client_idle_ms). Read the result without pausing, or select fewer "
        "rows.",
    )
