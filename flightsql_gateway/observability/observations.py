"""What is noted of queries that have ended: a moment later, so that no answer waits for it."""

from __future__ import annotations

import logging
import threading
import weakref
from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

from accel_dask.model.principal import Principal
from accel_dask.model.serving.activity import QuerySample
from flightsql_gateway.observability.heat import HeatCounter
from flightsql_gateway.observability.receipts import Receipt

log = logging.getLogger(__name__)

Observer = Callable[[Principal, Receipt], None]

_MOST_PENDING: Final = 1000


class UnderWay(Protocol):
    def sample(self) -> QuerySample | None:
        """The query as it stands, with its values; None: it has ended."""


class Observations:
    """Tells observers of receipts, in the order in which queries ended. Safe to use from several
    threads."""

    def __init__(self, observers: tuple[Observer, ...]) -> None:
        self.heat: Final = HeatCounter()
        self._observers = observers
        self._pending: deque[tuple[Principal, Callable[[], Receipt]]] = deque()
        self._telling = threading.Lock()
        self._begun: set[weakref.ref[UnderWay]] = set()

    def begin(self, query: UnderWay) -> None:
        """A query arrived. It is not kept alive here, so none stays behind however it ends."""
        self._begun.add(weakref.ref(query, self._begun.discard))

    def running(self) -> list[QuerySample]:
        """Queries that wait, are computed or are being read."""
        alive = (reference() for reference in self._begun.copy())
        return [sample for query in alive if query and (sample := query.sample())]

    def add(self, principal: Principal, receipt: Callable[[], Receipt]) -> None:
        """A query ended. `receipt` makes its receipt; it is called once, by another thread."""
        self._pending.append((principal, receipt))
        if len(self._pending) > _MOST_PENDING:  # whose task it is does not keep up
            self.flush()

    def flush(self) -> None:
        """Tell of all queries that have ended. Who looks at what observers keep calls it before;
        somebody calls it every now and then."""
        if not self._pending:
            with self._telling:  # another thread may be at the last of them
                return
        with self._telling:
            while self._pending:
                principal, receipt = self._pending.popleft()
                made = receipt()
                for observe in self._observers:
                    try:
                        observe(principal, made)
                    except Exception:  # the others, and the queries to come, must be told
                        log.exception("noting query %s failed", made.query_id)
