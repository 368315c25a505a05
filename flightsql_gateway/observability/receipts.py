"""What is known of each answered query, kept for a while per tenant."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from accel_dask.model.datasets.fallback import FallbackReason
from accel_dask.model.ids import TenantId
from flightsql_gateway.observability.history import History
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

_KEPT: Final = 1000
_KEPT_SQL: Final = 2000


@dataclass(frozen=True, slots=True, kw_only=True)
class DatasetReceipt:
    """A dataset as the query saw it."""

    dataset: str
    epoch: int
    snapshot: str
    shards: int
    total_shards: int
    rollup: str = ""
    """The rollup that was read in place of the rows; empty: none."""
    cold_shards: int = 0
    """How many of `shards` were read from the source's files."""
    same_rows_as: int | None = None
    """The published epoch, where `epoch` has only merged its shards."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PartReceipt:
    """A share of a spread query, as the executor that it was asked of gave it."""

    executor: str
    rows: int
    bytes: int
    ms: float
    cpu_ms: float
    scanned_rows: int | None
    alternatives: int
    """Executors that were asked before and did not give it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Receipt:
    """One query. Times in milliseconds."""

    query_id: str
    tenant: str
    user: str
    sql: str
    """The statement as the client sent it."""
    dialect: str = "duckdb"
    """The SQL dialect of `sql`: `duckdb`, `postgres` or `mysql`."""
    translated_sql: str = ""
    """The statement in DuckDB's SQL, or empty if it was not translated."""
    outcome: str
    """`OK`, or the error's code."""
    reason: str
    """Why it took its route, or why it failed."""
    route: str = ""
    """`hot`, `cold`, `hot+cold` or `olap`; empty: it was not run."""
    datasets: tuple[DatasetReceipt, ...] = ()
    executor: str = ""
    executors: int = 0
    """How many executors answered: `executor` and those that it asked for parts."""
    verdict: str = ""
    """What statistics said of its cost before it ran."""
    started_at_ms: int = 0
    plan_ms: float = 0.0
    queue_ms: float = 0.0
    run_ms: float = 0.0
    """From sending the ticket to the first batch."""
    total_ms: float = 0.0
    rows: int = 0
    bytes: int = 0
    retries: int = 0
    """Executors that were asked beyond the first."""
    predicted_scan_rows: int | None = None
    """At most, by statistics; None: the source does not say."""
    scanned_rows: int | None = None
    """By the engine, with the parts; None: it did not count, as for short queries."""
    executor_queue_ms: float = 0.0
    """In the executor: waiting for a thread, fetching what others have, computing."""
    gather_ms: float = 0.0
    engine_ms: float = 0.0
    cpu_ms: float = 0.0
    """In all executors."""
    peak_memory_bytes: int | None = None
    gathered_rows: int = 0
    gathered_bytes: int = 0
    parts: tuple[PartReceipt, ...] = ()
    fallback: str = ""
    """Why the engine was asked: `miss`, `breach`, `overload`, `error` or `policy`; empty: it was
    not."""
    engine: str = ""
    """Which, and how it read its tables."""
    is_pinned: bool | None = None
    """Whether the engine read the snapshot that memory serves; None: no engine was asked."""
    limits: dict[str, int] = field(default_factory=dict)
    """Limits that the query ran under: the tenant's, or the client's own where those are lower."""
    request: str = ""
    """The name that its client gave it (x-accel-request); empty: none."""

    @property
    def duckdb_sql(self) -> str:
        """The statement in DuckDB's SQL, or empty if it was rejected before translation."""
        return self.sql if self.dialect == "duckdb" else self.translated_sql

    @property
    def has_failed(self) -> bool:
        """One that its client gave up has not."""
        return self.outcome not in {"OK", "QUERY_CANCELLED"}


@dataclass(frozen=True, slots=True)
class FallbackNote:
    """Why an OLAP engine was asked for a query, which, and what it read."""

    reason: FallbackReason
    because: str
    """The error that memory gave; empty: it was not asked."""
    engine: str
    is_pinned: bool


class Receipts:
    """The 1,000 most recent receipts of each tenant. Thread-safe."""

    def __init__(
        self, flush: Callable[[], None] = lambda: None, tenants: TenantStates | None = None
    ) -> None:
        """Call `flush` before each lookup, so that the receipts of finished queries are present."""
        self._flush = flush
        self._recent = TenantLocal(tenants, lambda _: deque[Receipt](maxlen=_KEPT))
        self.history: Final = History(flush, tenants)

    def add(self, tenant: TenantId, receipt: Receipt) -> None:
        if receipt.outcome == "OK" and receipt.route:
            is_rollup = any(dataset.rollup for dataset in receipt.datasets)
            self.history.add(tenant, receipt.duckdb_sql, receipt.total_ms, is_rollup=is_rollup)
        self._recent[tenant].append(receipt)

    def last(self, tenant: TenantId, count: int, user: str = "") -> tuple[Receipt, ...]:
        """Return up to `count` receipts, newest first; only those of `user` if it is given."""
        self._flush()
        recent = tuple(self._recent.get(tenant) or ())
        matching = (receipt for receipt in reversed(recent) if user in {"", receipt.user})
        return tuple(islice(matching, max(count, 0)))

    def named(self, tenant: TenantId, user: str, request: str) -> Receipt | None:
        """The newest of the user's queries that he gave this name; None: as `find`."""
        mine = self.last(tenant, _KEPT, user)
        return next((receipt for receipt in mine if receipt.request == request), None)

    def find(self, tenant: TenantId, query_id: str) -> Receipt | None:
        """The receipt of one query; None: it is not known, or known no more."""
        return next((one for one in self.last(tenant, _KEPT) if one.query_id == query_id), None)


def shortened(sql: str) -> str:
    """`sql` as it is kept in a receipt."""
    return sql if len(sql) <= _KEPT_SQL else sql[: _KEPT_SQL - 3] + "..."
