"""Delivers receipts to observers in the background, so that results are not delayed."""

from __future__ import annotations

import logging
import threading
import weakref
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, Protocol

from accel_dask.model.principal import Principal
from accel_dask.model.serving.activity import QuerySample
from flightsql_gateway.observability.heat import HeatCounter
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.observability.workload import WorkloadSampler
from flightsql_gateway.tenant_state import TenantStates

log = logging.getLogger(__name__)

Observer = Callable[[Principal, Receipt], None]

_MAX_PENDING: Final = 1000
_LOGGED_FIELDS: Final = ("query_id", "tenant", "user", "outcome", "total_ms", "rows")


class ActiveQuery(Protocol):
    def sample(self) -> QuerySample | None:
        """Return the query's current state, including literals, or None if it has finished."""


class Tracer(Protocol):
    """Exports traces of queries; see `tracing.QueryTracer`."""

    def record(self, receipt: Receipt, traceparent: str, text: str, started: float) -> str:
        """Export a query's spans and return its trace ID. Return "" if it is not sampled."""

    def close(self) -> None: ...


class Observations:
    """Passes receipts to observers in the order in which queries finished. Thread-safe."""

    def __init__(
        self, observers: tuple[Observer, ...], tenants: TenantStates | None = None
    ) -> None:
        self.heat: Final = HeatCounter()
        self.workload: Final = WorkloadSampler(tenants)
        self.tracer: Tracer | None = None
        self.log: Callable[[Principal, Receipt, str], None] | None = None
        """A callback that receives each receipt and the complete text of the statement."""
        self._observers = observers
        self._pending = OrderedDict[Callable[[], Receipt], tuple[Principal, str]]()
        self._flushing = threading.Lock()
        self._started: set[weakref.ref[ActiveQuery]] = set()

    def begin(self, query: ActiveQuery) -> None:
        """Add a new query to the list of running queries.

        The list holds a weak reference, so an abandoned query can still be garbage-collected.
        """
        self._started.add(weakref.ref(query, self._started.discard))

    def running(self) -> list[QuerySample]:
        """Return the queries that are queued, are executing or are sending their results."""
        alive = (reference() for reference in self._started.copy())
        return [sample for query in alive if query and (sample := query.sample())]

    def add(self, principal: Principal, receipt: Callable[[], Receipt], text: str = "") -> None:
        """Queue a finished query for delivery to the observers.

        `receipt` is a function that builds the query's receipt. `flush` calls it once. `text` is
        the complete statement. The receipt's own copy of the statement can be truncated.
        """
        self._pending[receipt] = principal, text
        if len(self._pending) > _MAX_PENDING:  # The background thread is falling behind.
            self.flush()

    def repeat(self, receipt: Callable[[], Receipt]) -> None:
        """Make a queued receipt the newest one, because it now covers another query."""
        try:
            self._pending.move_to_end(receipt)
        except KeyError:  # Another thread is adding or delivering the receipt right now.
            return

    def report(self, receipt: Receipt, traceparent: str, text: str, started: float) -> None:
        """Trace and log a finished query. Call this while `flush` builds the query's receipt.

        The arguments are those of `Tracer.record`.
        """
        trace_id = ""
        if self.tracer is not None:
            try:
                trace_id = self.tracer.record(receipt, traceparent, text, started)
            except Exception:  # The receipt must still be delivered.
                log.exception("Failed to trace query %s.", receipt.query_id)
        if log.isEnabledFor(logging.DEBUG):
            fields = {name: getattr(receipt, name) for name in _LOGGED_FIELDS}
            log.debug(
                "Query %s of tenant %s ended with %s after %.1f ms.",
                receipt.query_id, receipt.tenant, receipt.outcome, receipt.total_ms,
                extra=fields | {"trace_id": trace_id},
            )  # fmt: skip

    def flush(self) -> None:
        """Deliver all pending receipts to the observers.

        This method is called periodically. Also call it before reading an observer's state.
        """
        if not self._pending:
            with self._flushing:  # Another thread may still be delivering the last receipt.
                return
        with self._flushing:
            while self._pending:
                receipt, (principal, text) = self._pending.popitem(last=False)
                built = receipt()
                for observe in self._observers:
                    try:
                        observe(principal, built)
                    except Exception:  # Other observers and later receipts must not be affected.
                        log.exception("Failed to record query %s.", built.query_id)
                if self.log is not None:
                    try:
                        self.log(principal, built, text or built.sql)
                    except Exception:
                        log.exception("Failed to log query %s.", built.query_id)
