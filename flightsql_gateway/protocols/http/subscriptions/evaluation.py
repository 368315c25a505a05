"""Runs the query of one dashboard tile, and encodes its result once for all subscribers."""

from __future__ import annotations

import datetime as dt
import math
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

import msgspec

from accel_dask.errors import EpochRetired, QueryCancelled, UnsupportedQuery
from accel_dask.model.principal import Principal
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.pipeline.batch import tile_query
from flightsql_gateway.pipeline.requests.options import Options
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.result import QueryResult
from flightsql_gateway.protocols.base import GatewayParts
from flightsql_gateway.protocols.http.formats.parameters import request_of
from flightsql_gateway.protocols.http.messages import DatasetVersion, Statement
from flightsql_gateway.protocols.http.problems import problem_of
from flightsql_gateway.protocols.http.provenance import provenance_of
from flightsql_gateway.protocols.http.subscriptions.messages import TileFailure
from flightsql_gateway.protocols.http.subscriptions.snapshots import Snapshot, Versions
from flightsql_gateway.protocols.http.tiles import Content, content_of, digest
from flightsql_gateway.routing.transactions import Transaction

_FIRST_RETRY_SECONDS: Final = 0.05
_LAST_RETRY_SECONDS: Final = 10.0


class UpdateTime(NamedTuple):
    """The time at which an update began. Its tiles share it, so they also expire together."""

    now: dt.datetime
    """The value of `now()`, in UTC."""
    monotonic: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The result or the error of one evaluation."""

    content: Content
    definitions: object
    reads: Versions
    """The versions of the datasets on which the outcome depends."""
    expires_at: float = math.inf
    """The monotonic time at which the tile must run again, even if no dataset has changed."""
    datasets: tuple[DatasetVersion, ...] = ()
    """The datasets in `reads` that the subscribers may see."""
    result_version: str = ""
    receipt: Receipt | None = None
    """The receipt of a successful evaluation."""
    text: str = field(default="", repr=False)
    failures: int = 0
    """The number of consecutive evaluations that have ended with a transient error."""
    is_overtaken: bool = False
    """Whether the evaluation failed because an epoch of its snapshot was no longer available."""

    def is_valid_at(self, snapshot: Snapshot, now: float) -> bool:
        """Return whether the outcome can be used for `snapshot` without another evaluation."""
        return (
            now < self.expires_at
            and self.definitions is snapshot.definitions
            and (self.reads is snapshot.versions or self.reads.items() <= snapshot.versions.items())
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Evaluation:
    """One attempt to bring a tile up to date with a snapshot."""

    parts: GatewayParts
    statement: bytes
    """A `Statement` in JSON."""
    principal: Principal
    options: Options
    snapshot: Snapshot
    at: UpdateTime
    transaction: Transaction
    previous: Outcome | None
    is_cancelled: Callable[[], bool]

    def run(self) -> Outcome:
        """Return the tile's result or error. This method blocks."""
        try:
            if self.is_cancelled():  # The tile may have waited a long time for a thread.
                raise QueryCancelled("All subscribers of the tile have disconnected.")
            query = self._query()
            with self.parts.pipeline.run(query, self.is_cancelled) as result:
                try:
                    return self._outcome(result)
                except Exception as error:
                    result.fail(error)
                    raise
        except Exception as error:  # noqa: BLE001 - `problem_of` logs unexpected errors
            return self.failure(error)

    def failure(self, error: Exception) -> Outcome:
        """Return the outcome that reports `error`, and that expires when a retry is due."""
        # The query's ID belongs to one subscriber, but all subscribers receive the error.
        problem = msgspec.structs.replace(problem_of(error), query_id="")
        is_overtaken = isinstance(error, EpochRetired)
        # Even an invalid statement can recover without a publish, because it can read the clock.
        failures, seconds = 0, self.parts.settings.subscription_refresh_seconds
        if problem.retryable or is_overtaken:
            failures = 1 + (self.previous.failures if self.previous else 0)
            backoff = _FIRST_RETRY_SECONDS * 2 ** min(failures - 1, 16)
            seconds = min(max(backoff, problem.retry_after_ms / 1000), _LAST_RETRY_SECONDS)
        # The message of a transient error can differ in each attempt.
        identity = problem.code if failures else f"{problem.code} {problem.detail}"
        return Outcome(
            content=Content(msgspec.json.encode(TileFailure(problem)), digest(identity.encode())),
            definitions=self.snapshot.definitions,
            reads=self.snapshot.versions,
            expires_at=time.monotonic() + seconds,
            failures=failures,
            is_overtaken=is_overtaken,
        )

    def _query(self) -> Query:
        pipeline, statement = (
            self.parts.pipeline,
            msgspec.json.decode(self.statement, type=Statement),
        )
        previous, known = self.previous, ""
        # A result version does not depend on the quota. If the definitions have changed, run the
        # tile again so that a lowered limit applies.
        if previous is not None and previous.definitions is self.snapshot.definitions:
            known = previous.result_version
        options = replace(self.options, known_versions=frozenset([known] if known else []))
        with pipeline.recording_errors(self.principal, "duckdb", statement.sql):
            request = request_of(statement, self.principal, options)
            query = tile_query(pipeline, request, self.transaction, self.is_cancelled)
            # System tables depend on the user's name, so their rows must never be shared.
            if query.catalog is not None:
                raise UnsupportedQuery(
                    "A tile cannot read the catalog or a system table. Send this query to "
                    "/v1/query instead."
                )
        return msgspec.structs.replace(query, now=self.at.now)

    def _outcome(self, result: QueryResult) -> Outcome:
        parts, snapshot, plan, previous = self.parts, self.snapshot, result.plan, self.previous
        # The transaction alone does not guarantee the snapshot's epochs. It can read a merged
        # epoch, or a dataset that it has not pinned.
        if any(snapshot.epochs.get(used.dataset_id) != used.epoch for used in plan.datasets):
            raise EpochRetired(
                "A dataset was refreshed while the tile ran. The tile will run again."
            )
        if result.is_unchanged:
            assert previous is not None
            result.read()
            content = previous.content
        else:
            content = content_of(result, parts.settings.max_tile_bytes)
        if previous is not None and previous.content.version == content.version:
            content = previous.content
        query = result.record.query
        is_volatile = query.reads_clock or bool(plan.not_repeatable)
        seconds = parts.settings.subscription_refresh_seconds if is_volatile else math.inf
        return Outcome(
            content=content,
            definitions=snapshot.definitions,
            reads={used.dataset_id: snapshot.versions[used.dataset_id] for used in plan.datasets},
            expires_at=self.at.monotonic + seconds,
            datasets=provenance_of(result.record, parts.routing.view).datasets,
            result_version=parts.pipeline.version_of(result),
            receipt=result.record.receipt(),
            text=query.text,
        )
