"""What was asked, by shape: the totals that rollups are proposed from.

An answered query costs one append. Its statement is made a shape later, on a thread of its own;
where that falls behind, the oldest are lost, and the totals are a sample.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from accel_dask.model.ids import TenantId
from accel_dask.query_planner.gate.shapes import shape_of
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

_MAX_PENDING: Final = 4096
_FOLD_AT: Final = 64
_MAX_SHAPES: Final = 500
"""The most shapes of one tenant; those that took the least time are forgotten."""

_shape_of = lru_cache(maxsize=2048)(shape_of)


@dataclass(slots=True)
class ShapeTotals:
    """All queries of one shape."""

    shape: str
    queries: int = 0
    total_ms: float = 0.0
    from_rollups: int = 0
    """So many of them were answered from a rollup."""


_Shapes = dict[str, ShapeTotals]


class History:
    """Safe to use from several threads."""

    def __init__(
        self, flush: Callable[[], None] = lambda: None, tenants: TenantStates | None = None
    ) -> None:
        """Call `flush` before each lookup, as `Receipts` does."""
        self._flush = flush
        self._pending: deque[tuple[_Shapes, str, float, bool]] = deque(maxlen=_MAX_PENDING)
        self._totals = TenantLocal[_Shapes](tenants, lambda _: {})
        self._lock = threading.Lock()
        self._is_full = threading.Event()
        self._folder: threading.Thread | None = None

    def add(self, tenant: TenantId, sql: str, total_ms: float, *, is_rollup: bool) -> None:
        """A query was answered."""
        self._pending.append((self._totals[tenant], sql, total_ms, is_rollup))
        if len(self._pending) >= _FOLD_AT:
            self._is_full.set()
            if self._folder is None:
                self._start()

    def shapes(self, tenant: TenantId) -> tuple[ShapeTotals, ...]:
        """Shapes of queries, those that took the most time first."""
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
                totals, sql, total_ms, is_rollup = self._pending.popleft()
            except IndexError:
                return
            shape = _shape_of(sql)
            if shape is None:
                continue
            with self._lock:
                if shape not in totals and len(totals) >= _MAX_SHAPES:
                    del totals[min(totals, key=lambda key: totals[key].total_ms)]
                of_shape = totals.setdefault(shape, ShapeTotals(shape))
                of_shape.queries += 1
                of_shape.total_ms += total_ms
                of_shape.from_rollups += is_rollup
