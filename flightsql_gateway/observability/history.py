"""Keeps totals for groups of similar queries, from which `accel-dask suggest` proposes changes.

Finding a statement's group takes longer than the rest of its bookkeeping, so it is deferred until
the totals are read. Each tenant has totals for up to `MAX_STATEMENTS` statements.
Beyond that, the cheapest statements are merged into a weighted sample, and the totals of a group
are unbiased estimates.
"""

from __future__ import annotations

import random
import threading
from collections.abc import Callable
from typing import Final

from msgspec import Struct

from accel_dask.model.ids import TenantId
from accel_dask.sql.frontends.duckdb.shapes import shape_of
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

MAX_STATEMENTS: Final = 1024
_MAX_SHAPES: Final = 500
"""The maximum number of groups in a report. Those with the least total run time are omitted."""
_MIN_MS: Final = 0.001


class ShapeTotals(Struct):
    """The totals of one query shape. A query shape is a group of similar queries."""

    shape: str
    queries: int
    total_ms: float
    from_rollups: int
    """The number of queries that read a rollup."""
    sample: str
    """A recent statement of this shape.

    Unlike `shape`, the statement includes its constants. A proposed rollup may need these constants
    in its measures.
    """
    large_transfers: int = 0
    """The number of queries that exceeded a limit on gathered data, or used much of one."""


class _Totals(Struct, gc=False):
    """The totals of one statement, including its share of the statements that were merged away."""

    ms: float = 0.0
    queries: float = 0.0
    from_rollups: float = 0.0
    large_transfers: float = 0.0
    shape: str | None = None
    """None until it is computed, and empty if the statement has no shape."""


class History:
    """The totals of each tenant's queries. Thread-safe."""

    def __init__(
        self, flush: Callable[[], None] = lambda: None, tenants: TenantStates | None = None
    ) -> None:
        """Create an empty history.

        `flush` is called before each lookup. It must add any finished queries that are not in the
        history yet.
        """
        self._flush = flush
        self._statements = TenantLocal[dict[str, _Totals]](tenants, lambda _: {})
        """Each tenant's totals by statement. The most recent statement comes last."""
        self._lock = threading.Lock()

    def add(
        self,
        tenant: TenantId,
        sql: str,
        total_ms: float,
        *,
        is_rollup: bool,
        has_large_transfer: bool = False,
        repeats: int = 1,
    ) -> None:
        """Record `repeats` runs of a query, each of which took `total_ms`."""
        statements = self._statements[tenant]
        with self._lock:
            totals = statements[sql] = statements.pop(sql, _Totals())
            totals.ms += max(total_ms, _MIN_MS) * repeats
            totals.queries += repeats
            totals.from_rollups += is_rollup * repeats
            totals.large_transfers += has_large_transfer * repeats
            if len(statements) > MAX_STATEMENTS:
                _merge_cheapest(statements)

    def shapes(self, tenant: TenantId) -> tuple[ShapeTotals, ...]:
        """Return the totals for each of the tenant's query shapes, longest total time first."""
        self._flush()
        with self._lock:
            statements = dict(self._statements.get(tenant) or {})
        groups: dict[str, list[_Totals]] = {}
        samples = {}
        for sql, totals in statements.items():
            if totals.shape is None:
                totals.shape = shape_of(sql) or ""
            if totals.shape:
                groups.setdefault(totals.shape, []).append(totals)
                samples[totals.shape] = sql
        shapes = (
            ShapeTotals(
                shape,
                queries=round(sum(one.queries for one in group)),
                total_ms=sum(one.ms for one in group),
                from_rollups=round(sum(one.from_rollups for one in group)),
                sample=samples[shape],
                large_transfers=round(sum(one.large_transfers for one in group)),
            )
            for shape, group in groups.items()
        )
        return tuple(sorted(shapes, key=lambda totals: -totals.total_ms)[:_MAX_SHAPES])


def _merge_cheapest(statements: dict[str, _Totals]) -> None:
    """Merge the cheaper half of `statements` in pairs, without changing any expected total.

    A statement survives with a probability that is proportional to its time, and its totals are
    divided by that probability (Horvitz and Thompson, 1952).
    """
    cheapest = sorted(statements, key=lambda sql: statements[sql].ms)[: len(statements) // 2]
    for first, second in zip(cheapest[::2], cheapest[1::2], strict=False):
        pair_ms = statements[first].ms + statements[second].ms
        keeps_first = random.random() * pair_ms < statements[first].ms  # noqa: S311 - no secret
        del statements[second if keeps_first else first]
        kept = statements[first if keeps_first else second]
        kept.queries *= pair_ms / kept.ms
        kept.from_rollups *= pair_ms / kept.ms
        kept.large_transfers *= pair_ms / kept.ms
        kept.ms = pair_ms
