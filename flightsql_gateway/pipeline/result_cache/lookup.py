"""Looks up one query in the result cache, and stores the result after a miss."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Any, Final

import pyarrow as pa
from msgspec import Struct

from accel_dask.errors import DeadlineExceeded, QueryCancelled, ResourceExhausted
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.wire.results import Incoming
from flightsql_gateway.pipeline.record import BatchStream
from flightsql_gateway.pipeline.requests.cancellation import CancelScope
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.requests.run_lock import unlocked
from flightsql_gateway.pipeline.result_cache.entries import CachedResult, new_entry
from flightsql_gateway.pipeline.result_cache.keys import Statement, statement_of, version_of
from flightsql_gateway.pipeline.result_cache.store import ResultStore
from flightsql_gateway.pipeline.result_cache.streams import HitStream, ReadAheadStream

NOT_CACHED: Final = "the result was not in the result cache"
MAX_WAITING: Final = 1024
"""The maximum number of queries per tenant that can wait for an identical query to finish.

Each waiting query occupies a thread.
"""
_ENTRY_PARTS: Final = 16
"""The size of one cached result is limited to `budget / _ENTRY_PARTS`."""
_MAX_ENTRY_BYTES: Final = 16 * 1024 * 1024
"""An upper limit on the size of one cached result, even for a tenant with a large budget.

The limit is needed because a result is buffered until it is stored.
"""
_POLL_SECONDS: Final = 0.5
_CALLER_SPECIFIC: Final = (QueryCancelled, DeadlineExceeded, ResourceExhausted)
"""The errors that are specific to one caller. An identical query from another caller can still
succeed.
"""


class _Computation(Struct):
    """A running query. Identical queries do not run, but wait for this query's result."""

    waiters: list[threading.Event] = []
    has_failed: bool = False
    """Whether the query failed in a way that would probably also affect identical queries."""


class Computations:
    """Tracks the results that one tenant is computing after cache misses. Thread-safe."""

    def __init__(self) -> None:
        self.waiting = 0
        """The number of queries that are waiting for the result of an identical query."""
        self._lock = threading.Lock()
        self._running: dict[int, _Computation] = {}

    def claim(self, keys: Sequence[int], claimed: list[int]) -> int | None:
        """Claim `keys` in order, and append them to `claimed`. The caller must `release` them.

        Stop at the first key that another query has claimed, and return it.
        """
        with self._lock:
            for key in keys:
                if key in self._running:
                    return key
                self._running[key] = _Computation()
                claimed.append(key)
        return None

    def release(self, claimed: list[int], *, has_failed: bool = False, keep: int = 0) -> None:
        """Release all but the first `keep` keys in `claimed`, and wake the queries that wait."""
        with self._lock:
            while len(claimed) > keep:
                computation = self._running.pop(claimed.pop())
                computation.has_failed = has_failed
                for waiter in computation.waiters:
                    waiter.set()

    def wait(self, key: int, scope: CancelScope) -> bool:
        """Wait until the computation of `key` ends.

        Return False if the caller should stop waiting and run its own query.

        Raises:
            QueryCancelled, DeadlineExceeded: If the waiting query is canceled or times out.
        """
        ended = threading.Event()
        with self._lock:
            if (computation := self._running.get(key)) is None:
                return True
            if self.waiting >= MAX_WAITING:
                return False
            self.waiting += 1
            computation.waiters.append(ended)
        scope.on_end(ended.set)
        try:
            with unlocked():
                while not ended.wait(min(scope.remaining(), _POLL_SECONDS)):
                    pass
            scope.remaining()
        finally:
            scope.on_end(None)
            with self._lock:
                self.waiting -= 1
        return not computation.has_failed


class Bypass:
    """A `Lookup` for a query that neither reads nor fills the result cache."""

    hit: Final = None

    def __init__(self, reason: str) -> None:
        self.reason: Final = reason

    def store(self, stream: BatchStream) -> BatchStream:
        return stream

    def stop_sharing(self) -> None:
        """Do nothing, since no other query waits for this one."""

    def __enter__(self) -> Bypass:
        return self

    def __exit__(self, *_: object) -> None:
        """Do nothing, since no other query waits for this one."""


class Lookup:
    """A context manager that looks up a query's result. On a miss, the caller stores the result.

    If several identical queries miss the cache at the same time, one computes the result. The
    others wait for that result without occupying a slot. If the running query is canceled, one of
    the waiting queries takes over.
    """

    hit: HitStream | None = None
    reason = NOT_CACHED
    """Why the result was not found in the cache."""
    _may_store = True

    def __init__(
        self,
        results: ResultStore[Any],
        computations: Computations,
        query: Query,
        plan: QueryPlan,
        scope: CancelScope,
        engine: str,
        *,
        stored_since: float,
        on_wait: Callable[[], None],
    ) -> None:
        """Create the lookup. It ignores results that are older than `stored_since`.

        `stored_since` is a monotonic time. `on_wait` is called before the query waits for an
        identical query.
        """
        self._results = results
        self._computations = computations
        self._query = query
        self._plan = plan
        self._scope = scope
        self._engine = engine
        self._stored_since = stored_since
        self._on_wait = on_wait
        self._statement: Final[Statement] = statement_of(query)
        self._version: Final = version_of(plan, engine)
        self._computes: list[int] = []
        """The keys that this query has claimed, so that identical queries wait for its result.

        The first key applies to the same user's queries, and the second to those of all users.
        """

    def __enter__(self) -> Lookup:
        # If the hashes of different queries collide, one of them merely waits for the other.
        shared = hash((self._statement, self._version.epochs))
        keys, claimed = (hash((shared, self._query.principal.user)), shared), self._computes
        try:
            while not self._find():
                if len(claimed) == len(keys):
                    return self
                busy = self._computations.claim(keys[len(claimed) :], claimed)
                if busy is None:
                    continue
                self._on_wait()
                if not self._computations.wait(busy, self._scope):
                    self._computations.release(claimed, has_failed=True)
                    break
        except BaseException:
            self._computations.release(claimed)
            raise
        self._computations.release(claimed)
        return self

    def stop_sharing(self) -> None:
        """Let other users compute the result themselves, because this user has a backlog."""
        self._computations.release(self._computes, keep=1)

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        if self._computes:
            has_failed = error is not None and not isinstance(error, _CALLER_SPECIFIC)
            self._computations.release(self._computes, has_failed=has_failed)

    def store(self, stream: BatchStream) -> BatchStream:
        """Read `stream` to its end, store the result, and return a stream of the same batches.

        Identical queries might be waiting for the result. Reading it here means that a slow client
        cannot delay them. Reading stops early if the result is too large to cache.

        Raises:
            AccelError: If the query fails. Nothing is stored, and `stream` is closed.
        """
        if not self._may_store:
            return stream
        budget = self._plan.limits.result_cache_bytes
        limit = min(budget // _ENTRY_PARTS, _MAX_ENTRY_BYTES)
        batches, messages, rows, size = [], [], 0, 0
        try:
            while size <= limit and (batch := stream.read()) is not None:
                batches.append(batch)
                message = stream.message if isinstance(stream, Incoming) else batch.serialize()
                messages.append(bytes(message))
                rows += batch.num_rows
                size += len(messages[-1])
            self._scope.remaining()  # The stream of a canceled query must not count as complete.
        except BaseException:
            stream.close()
            self._scope.check()  # A cancellation or timeout breaks the stream, and is the cause.
            raise
        is_complete, unusable_because = size <= limit, ""
        if not is_complete:
            unusable_because = f"results of more than {limit:,} bytes are not cached"
        elif stream.executor is None and any(map(_has_dictionary, stream.schema.types)):
            # Only a fallback engine can return dictionaries.
            unusable_because = "results with dictionary-encoded columns are not cached"
        # After a retry, the query may have run on newer epochs than it was first planned on.
        plan = stream.plan
        version = self._version if plan is self._plan else version_of(plan, self._engine)
        stored = ((), 0) if unusable_because else (tuple(messages), rows)
        entry = new_entry(self._statement, version, self._query, plan, stream.schema, *stored)
        entry.unusable_because = unusable_because
        if (measured := stream.measured) is not None:
            entry.cpu_ms, entry.result_bytes = measured.total_cpu_ms, measured.bytes
        else:
            entry.result_bytes = sum(batch.nbytes for batch in batches)
        self.reason = unusable_because or self.reason
        # If the entry does not fit in the budget, report a failure. Otherwise the waiting queries
        # would run one after another.
        is_stored = self._results.add(entry, budget)
        self._computations.release(self._computes, has_failed=not is_stored)
        return ReadAheadStream(stream, batches, is_complete=is_complete)

    def _find(self) -> bool:
        """Look for the result, and return whether the cache has an entry for the query."""
        entry = self._results.find(self._statement, self._version)
        if entry is None:
            return False
        if reason := why_unusable(entry, self._plan):
            self.reason, self._may_store = reason, False
        elif entry.stored_at < self._stored_since:
            self.reason = "the gateway cannot reach the metastore, so the result might be outdated"
            return False
        else:
            entry.hits += 1
            entry.version = self._version
            self.hit = HitStream(self._plan, entry)
        return True


def why_unusable(entry: CachedResult, plan: QueryPlan) -> str:
    """Return why `entry` cannot be used as the result of `plan`, or "" if it can.

    An entry is unusable if its result exceeds the query's limits. The query is then executed, and
    fails just as it would without a cache.
    """
    limits = plan.limits
    is_within = (
        entry.rows <= limits.max_result_rows and entry.result_bytes <= limits.max_result_bytes
    )
    return entry.unusable_because or ("" if is_within else "the result exceeds the query's limits")


def _has_dictionary(kind: pa.DataType) -> bool:
    children = (kind.field(index).type for index in range(kind.num_fields))
    return bool(pa.types.is_dictionary(kind)) or any(map(_has_dictionary, children))
