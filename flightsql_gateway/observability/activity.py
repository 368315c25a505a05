"""Which queries operators are shown: those that run, the slowest, the failed.

Errors' messages are never shown: they quote statements and rows. Nor is a statement that has no
plan: where a quote is missing, values cannot be told from names.
"""

from __future__ import annotations

import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, TypeVar

from accel_dask.errors import InvalidQuery
from accel_dask.model.serving.activity import RECENT_MINUTES, Activity, Failures, QuerySample
from accel_dask.sql_text.tokens import outline
from flightsql_gateway.observability.dataset_failures import DatasetFailures
from flightsql_gateway.observability.receipts import Receipt

T = TypeVar("T", Receipt, QuerySample)

_SHOWN: Final = 6
"""Entries of each list."""
_STATEMENT_BYTES: Final = 200


@dataclass(slots=True)
class _Minute:
    """Of one tenant."""

    slowest: list[Receipt] = field(default_factory=list)
    failed: Counter[str] = field(default_factory=Counter)
    last_failed: dict[str, Receipt] = field(default_factory=dict)


class RecentQueries:
    """The slowest and the failed of the last minutes. Safe to use from several threads."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._minutes: dict[int, defaultdict[str, _Minute]] = {}
        self._dataset_failures = DatasetFailures(clock)

    def add(self, receipt: Receipt) -> None:
        """A query ended. For most this is one comparison."""
        self._dataset_failures.add(receipt)
        with self._lock:
            minute = self._current()[receipt.tenant]
            if receipt.has_failed:
                minute.failed[receipt.outcome] += 1
                minute.last_failed[receipt.outcome] = receipt
            if len(minute.slowest) < _SHOWN or receipt.total_ms > minute.slowest[-1].total_ms:
                minute.slowest = _slowest_first([*minute.slowest, receipt])[:_SHOWN]

    def forget(self, tenant: str) -> None:
        """The tenant was deleted."""
        with self._lock:
            for tenants in self._minutes.values():
                tenants.pop(tenant, None)

    def activity(self, running: Sequence[QuerySample]) -> Activity:
        """What is shown of these and of `running`, whose statements still have their values."""
        slow: list[Receipt] = []
        counts: Counter[tuple[str, str]] = Counter()
        last: dict[tuple[str, str], Receipt] = {}
        with self._lock:
            self._current()
            for minute in (one for tenants in self._minutes.values() for one in tenants.values()):
                slow += minute.slowest
                for code, receipt in minute.last_failed.items():
                    counts[receipt.tenant, code] += minute.failed[code]
                    last[receipt.tenant, code] = receipt
        return Activity(
            running_count=len(running),
            running=tuple(map(_without_values, _in_turns(_slowest_first(running)))),
            slowest=tuple(map(_sample, _in_turns(_slowest_first(slow)))),
            failures=tuple(
                Failures(count=counts[receipt.tenant, receipt.outcome], last=_sample(receipt))
                for receipt in _in_turns(last[key] for key, _ in counts.most_common())
            ),
            dataset_failures=self._dataset_failures.current(),
        )

    def _current(self) -> defaultdict[str, _Minute]:
        """This minute's tenants; a new minute takes the place of the old ones."""
        now = int(self._clock() // 60)
        if now not in self._minutes:
            kept = {at: one for at, one in self._minutes.items() if at >= now - RECENT_MINUTES}
            self._minutes = {**kept, now: defaultdict(_Minute)}
        return self._minutes[now]


def _slowest_first(queries: Iterable[T]) -> list[T]:
    return sorted(queries, key=lambda query: -query.total_ms)


def _in_turns(queries: Iterable[T]) -> list[T]:
    """Each tenant's first, then each one's second: a noisy tenant does not hide the others."""
    seen: Counter[str] = Counter()
    turns = []
    for query in queries:
        seen[query.tenant] += 1
        turns.append((seen[query.tenant], query))
    return [query for _, query in sorted(turns, key=lambda turn: turn[0])[:_SHOWN]]


def _sample(receipt: Receipt) -> QuerySample:
    is_sound = bool(receipt.verdict) and receipt.outcome != InvalidQuery.code
    sample = QuerySample(
        tenant=receipt.tenant,
        user=receipt.user,
        query_id=receipt.query_id,
        statement=receipt.sql if is_sound else "",
        started_at_ms=receipt.started_at_ms,
        total_ms=receipt.total_ms,
        rows=receipt.rows,
        outcome=receipt.outcome,
    )
    return _without_values(sample)


def _without_values(sample: QuerySample) -> QuerySample:
    return replace(sample, statement=outline(sample.statement, _STATEMENT_BYTES))
