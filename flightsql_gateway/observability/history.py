"""Keeps totals for each query shape, which is a group of similar queries.

Rollups are proposed from these totals.

Recording a query only appends it to a queue. A background thread derives the shape later. If that
thread falls behind, the oldest queries are dropped, so the totals cover only a sample.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from accel_dask.model.ids import TenantId
from accel_dask.sql.frontends.duckdb.shapes import shape_of
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

_MAX_PENDING: Final = 4096
_FOLD_AT: Final = 64
_MAX_SHAPES: Final = 500
"""The maximum number of query shapes that are tracked per tenant.

At the limit, the shape with the least total run time is evicted.
"""

_shape_of = lru_cache(maxsize=2048)(shape_of)


@dataclass(slots=True)
class ShapeTotals:
    """The totals of one query shape. A query shape is a group of similar queries."""

    shape: str
    queries: int = 0
    total_ms: float = 0.0
    from_rollups: int = 0
    """The number of queries that read a rollup."""
    sample: str = ""
    """The most recent statement of this shape.

    Unlike `shape`, the statement includes its constants. A proposed rollup may need these constants
    in its measures.
    """


_Shapes = dict[str, ShapeTotals]


class History:
    """The totals of each tenant's queries, grouped by query shape. Thread-safe."""

    def __init__(
        self, flush: Callable[[], None] = lambda: None, tenants: TenantStates | None = None
    ) -> None:
        """Create an empty history.

        `flush` is called before each lookup. It must add any finished queries that are not in the
        history yet.
        """
        self._flush = flush
        self._pending: deque[tuple[_Shapes, str, float, bool, int]] = deque(maxlen=_MAX_PENDING)
        self._totals = TenantLocal[_Shapes](tenants, lambda _: {})
        self._lock = threading.Lock()
        self._is_full = threading.Event()
        self._folder: threading.Thread | None = None

    def add(
        self, tenant: TenantId, sql: str, total_ms: float, *, is_rollup: bool, repeats: int = 1
    ) -> None:
        """Record `repeats` successful runs of a query, each of which took `total_ms`."""
        self._pending.append((self._totals[tenant], sql, total_ms, is_rollup, repeats))
        if len(self._pending) >= _FOLD_AT:
            self._is_full.set()
            if self._folder is None:
                self._start()

    def shapes(self, tenant: TenantId) -> tuple[ShapeTotals, ...]:
        """Return the totals for each of the tenant's query shapes, longest total time first."""
        self._flush()
        self._fold()
        with self._lock:
            shapes = tuple((self._totals.get(tenant) or {}).values())
        return tuple(sorted(shapes, key=lambda totals: -totals.total_ms))

    def _start(self) -> None:
        with self._lock:
            if self._folder is None:
                self._folder = threading.Thread(target=self._run, name="history", daemon=True)
                self._folder.start()

    def _run(self) -> None:
        while True:
            self._is_full.wait()
            self._is_full.clear()
            self._fold()

    def _fold(self) -> None:
        while True:
            try:
                totals, sql, total_ms, is_rollup, repeats = self._pending.popleft()
            except IndexError:
                return
            shape = _shape_of(sql)
            if shape is None:
                continue
            with self._lock:
                if shape not in totals and len(totals) >= _MAX_SHAPES:
                    del totals[min(totals, key=lambda key: totals[key].total_ms)]
                entry = totals.setdefault(shape, ShapeTotals(shape))
                entry.queries += repeats
                entry.total_ms += total_ms * repeats
                entry.from_rollups += is_rollup * repeats
                entry.sample = sql
