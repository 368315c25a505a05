"""Selects the queries that operators see: running, slowest and failed queries.

Error messages are never shown, because they can quote statements and rows. SQL text is shown with
its literals removed, and only if the statement was planned. A statement that was not planned might
contain an unbalanced quote, so its literals cannot be found reliably.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from accel_dask.errors import InvalidQuery
from accel_dask.model.ids import TenantId
from accel_dask.model.serving.activity import RECENT_MINUTES, Activity, Failures, QuerySample
from accel_dask.sql.lexer.redaction import without_literals
from flightsql_gateway.observability.dataset_failures import DatasetFailures
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

_SHOWN: Final = 6
"""The maximum number of entries in each list."""
_STATEMENT_BYTES: Final = 200


@dataclass(slots=True)
class _Minute:
    """One tenant's slowest queries and failed queries during one minute."""

    slowest: list[Receipt] = field(default_factory=list)
    failed: Counter[str] = field(default_factory=Counter)
    last_failed: dict[str, Receipt] = field(default_factory=dict)


class RecentQueries:
    """The slowest queries and the failed queries from the last few minutes. Thread-safe."""

    def __init__(
        self, clock: Callable[[], float] = time.monotonic, tenants: TenantStates | None = None
    ) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._minutes = TenantLocal[dict[int, _Minute]](tenants, lambda _: {})
        self._dataset_failures = DatasetFailures(clock)
        self._slowest: dict[str, QuerySample] = {}
        """The slowest queries of the previous summary by ID. Most of them are in the next, too."""

    def add(self, receipt: Receipt) -> None:
        """Record a finished query."""
        self._dataset_failures.add(receipt)
        with self._lock:
            now, minutes = int(self._clock() // 60), self._minutes[TenantId(receipt.tenant)]
            minute = minutes.get(now)
            if minute is None:
                for expired in [at for at in minutes if at < now - RECENT_MINUTES]:
                    del minutes[expired]
                minute = minutes[now] = _Minute()
            if receipt.has_failed:
                minute.failed[receipt.outcome] += receipt.repeats
                minute.last_failed[receipt.outcome] = receipt
            if len(minute.slowest) < _SHOWN or receipt.total_ms > minute.slowest[-1].total_ms:
                minute.slowest = _slowest_first([*minute.slowest, receipt])[:_SHOWN]

    def activity(self, running: Sequence[QuerySample]) -> Activity:
        """Summarize the recent queries and the queries in `running`. Literals are removed."""
        slow: list[Receipt] = []
        counts: Counter[tuple[str, str]] = Counter()
        last: dict[tuple[str, str], Receipt] = {}
        with self._lock:
            for minute in self._recent_minutes():
                slow += minute.slowest
                for code, receipt in minute.last_failed.items():
                    counts[receipt.tenant, code] += minute.failed[code]
                    last[receipt.tenant, code] = receipt
        known = self._slowest
        slowest = self._slowest = {
            one.query_id: known.get(one.query_id) or _sample(one)
            for one in _interleaved(_slowest_first(slow))
        }
        return Activity(
            running_count=len(running),
            running=tuple(map(_without_values, _interleaved(_slowest_first(running)))),
            slowest=tuple(slowest.values()),
            failures=tuple(
                Failures(count=counts[receipt.tenant, receipt.outcome], last=_sample(receipt))
                for receipt in _interleaved(last[key] for key, _ in counts.most_common())
            ),
            dataset_failures=self._dataset_failures.current(),
        )

    def _recent_minutes(self) -> list[_Minute]:
        oldest = int(self._clock() // 60) - RECENT_MINUTES
        return [
            minute
            for _, minutes in self._minutes.items()
            for at, minute in minutes.items()
            if at >= oldest
        ]


def _slowest_first[T: (Receipt, QuerySample)](queries: Iterable[T]) -> list[T]:
    return sorted(queries, key=lambda query: -query.total_ms)


def _interleaved[T: (Receipt, QuerySample)](queries: Iterable[T]) -> list[T]:
    """Interleave the queries by tenant, so that a busy tenant does not hide the others."""
    seen: Counter[str] = Counter()
    ranked = []
    for query in queries:
        seen[query.tenant] += 1
        ranked.append((seen[query.tenant], query))
    return [query for _, query in sorted(ranked, key=lambda pair: pair[0])[:_SHOWN]]


def outline(sql: str) -> str:
    """Return the start of `sql` on one line, without literals, comments and control characters."""
    line = " ".join(without_literals(sql).split())[: _STATEMENT_BYTES + 1]
    encoded = "".join(one if one.isprintable() else "?" for one in line).encode()
    if len(encoded) > _STATEMENT_BYTES:
        return encoded[: _STATEMENT_BYTES - 3].decode(errors="ignore") + "..."
    return encoded.decode()


def safe_statement(receipt: Receipt) -> str:
    """Return the shortened statement with its literals removed, or "" if it was not planned."""
    is_valid = bool(receipt.verdict) and receipt.outcome != InvalidQuery.code
    return outline(receipt.duckdb_sql) if is_valid else ""


def _sample(receipt: Receipt) -> QuerySample:
    return QuerySample(
        tenant=receipt.tenant,
        user=receipt.user,
        query_id=receipt.query_id,
        statement=safe_statement(receipt),
        started_at_ms=receipt.started_at_ms,
        total_ms=receipt.total_ms,
        rows=receipt.rows,
        outcome=receipt.outcome,
    )


def _without_values(sample: QuerySample) -> QuerySample:
    return replace(sample, statement=outline(sample.statement))
