"""Tracks the datasets whose queries fail because of a problem in the cluster.

`accel-dask status` shows these failures.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from accel_dask.errors import (
    AccelError,
    EngineDisagrees,
    EngineFailed,
    EngineUnavailable,
    ExecutorUnavailable,
    InvariantViolated,
    MalformedData,
    NotResident,
    ShardDamaged,
    StaleEpoch,
)
from accel_dask.model.serving.activity import FAILURE_SECONDS, DatasetFailure
from flightsql_gateway.observability.receipts import DatasetReceipt, Receipt

_ROUTING_ERRORS: Final = frozenset(e.code for e in (ExecutorUnavailable, NotResident, StaleEpoch))
_CLUSTER_ERRORS: Final = _ROUTING_ERRORS | {
    error.code
    for error in (
        AccelError,
        InvariantViolated,
        MalformedData,
        ShardDamaged,
        EngineUnavailable,
        EngineFailed,
        EngineDisagrees,
    )
}
"""The error codes that indicate a problem in the cluster rather than in the query.

Failed cold reads are not included, because the executors report them.
"""
_MAX_REPORTED: Final = 10


@dataclass(frozen=True, slots=True)
class _Entry:
    failure: DatasetFailure
    sql: str
    failed_at: float


class DatasetFailures:
    """Stores each dataset's latest failure until it is resolved or expires. Thread-safe."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._entries: dict[tuple[str, str], _Entry] = {}

    def add(self, receipt: Receipt) -> None:
        """Record the outcome of a query."""
        if receipt.outcome in _CLUSTER_ERRORS:
            self._failed(receipt)
        elif receipt.outcome == "OK" and self._entries:
            self._succeeded(receipt)

    def current(self) -> tuple[DatasetFailure, ...]:
        """Return the unresolved failures, the most frequent first."""
        since = self._clock() - FAILURE_SECONDS
        with self._lock:
            self._entries = {k: e for k, e in self._entries.items() if e.failed_at > since}
            failures = [entry.failure for entry in self._entries.values()]
        return tuple(sorted(failures, key=lambda failure: -failure.count)[:_MAX_REPORTED])

    def _failed(self, receipt: Receipt) -> None:
        epochs = [(used.dataset, used.epoch) for used in receipt.datasets]
        # Skip a routing error that names no dataset. `accel-dask status` already lists the affected
        # dataset as not served.
        if not epochs and receipt.outcome not in _ROUTING_ERRORS:
            epochs = [("", 0)]
        with self._lock:
            for dataset, epoch in epochs:
                known = self._entries.get((receipt.tenant, dataset))
                is_repeated = known is not None and known.failure.code == receipt.outcome
                failure = DatasetFailure(
                    tenant=receipt.tenant,
                    dataset=dataset,
                    epoch=epoch,
                    code=receipt.outcome,
                    count=known.failure.count + 1 if known and is_repeated else 1,
                    query_id=receipt.query_id,
                    in_a_row=known.failure.in_a_row + 1 if known else 1,
                )
                self._entries[receipt.tenant, dataset] = _Entry(failure, receipt.sql, self._clock())

    def _succeeded(self, receipt: Receipt) -> None:
        read: dict[str, DatasetReceipt | None] = {used.dataset: used for used in receipt.datasets}
        with self._lock:
            for dataset, used in (*read.items(), ("", None)):
                known = self._entries.get((receipt.tenant, dataset))
                if known is None:
                    continue
                # One successful query does not always resolve the failure. The query might not have
                # used the failing executor or fallback engine.
                read_all_shards = (
                    used is not None and receipt.executor and used.shards == used.total_shards
                )
                if known.sql == receipt.sql or (
                    read_all_shards and known.failure.code in _ROUTING_ERRORS
                ):
                    del self._entries[receipt.tenant, dataset]
                elif receipt.executor and known.failure.in_a_row:
                    failure = replace(known.failure, in_a_row=0)
                    self._entries[receipt.tenant, dataset] = replace(known, failure=failure)
