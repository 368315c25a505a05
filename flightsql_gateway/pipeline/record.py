"""Collects the facts about a query as it passes through the gateway, and builds its receipt."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from operator import attrgetter
from typing import Any, Final, Protocol

import pyarrow as pa

from accel_dask.errors import AccelError
from accel_dask.model.routing import ExecutorRoute
from accel_dask.model.serving.activity import QuerySample
from accel_dask.model.serving.measured import Measured
from accel_dask.query_planner.plan import FragmentKind, Part, QueryPlan
from flightsql_gateway.observability.observations import Observations
from flightsql_gateway.observability.receipts import (
    DatasetReceipt,
    FallbackNote,
    PartReceipt,
    Receipt,
    shortened,
)
from flightsql_gateway.pipeline.redaction import redact
from flightsql_gateway.pipeline.requests.query import Query

_MAX_SUMMARY_REASON: Final = 500
"""The maximum length of `reason` in a short receipt. Each result comes with a short receipt."""
_LIMITS: Final = (
    "deadline_ms", "client_idle_ms", "max_cpu_ms", "max_result_rows", "max_result_bytes",
    "max_scan_rows", "max_scan_bytes", "max_cold_scan_bytes", "max_gather_rows", "max_gather_bytes",
)  # fmt: skip
"""The quota fields that limit a single query."""
_limits_of: Final = attrgetter(*_LIMITS)
_ROLLUP: Final = attrgetter("rollup")
_DATASET_NAME: Final = attrgetter("dataset_id.name")


class BatchStream(Protocol):
    """A stream of result batches. It also identifies the query's plan and executor."""

    @property
    def plan(self) -> QueryPlan: ...

    @property
    def executor(self) -> ExecutorRoute | None:
        """The executor that produces the batches, or None if no executor is involved."""
        ...

    @property
    def schema(self) -> pa.Schema: ...

    @property
    def retries(self) -> int: ...

    @property
    def measured(self) -> Measured | None:
        """The executor's measurements, available once the result is complete."""
        ...

    def read(self) -> pa.RecordBatch | None:
        """Return the next batch, or None at the end of the result."""
        ...

    def cancel(self) -> None:
        """Abort the stream from another thread. A blocked `read` then raises an error."""
        ...

    def close(self) -> None: ...


class QueryRecord:
    """The data for the receipt of one query. Each stage of the pipeline fills in its part."""

    plan: QueryPlan | None = None
    stream: BatchStream | None = None
    fallback: FallbackNote | None = None
    has_tried_fallback = False
    note = ""
    """Additional text to append to the `reason` field of the receipt."""
    not_cached = ""
    """Why the result did not come from the result cache."""
    saved_cpu_ms: float | None = None
    """The CPU time that a cache hit saved. None if the query was not a hit."""
    queue_ms = run_ms = _total_ms = 0.0
    rows = bytes = shared_by = 0
    _outcome = ""
    """`OK` or an error code, once the query has finished."""
    _reason = _public_reason = ""

    def __init__(self, query: Query, observations: Observations) -> None:
        self.query_id: Final = os.urandom(16).hex()
        self.plan_ms = query.translate_ms
        self.query = query
        self._observations = observations
        self._started = time.monotonic() - query.translate_ms / 1000
        self._started_at_ms = int(time.time() * 1000)
        if not query.describe_only:
            observations.begin(self)

    def sample(self) -> QuerySample | None:
        """Return the query's current state, or None if it has finished. Thread-safe."""
        if self._outcome:
            return None
        return QuerySample(
            tenant=self.query.principal.tenant,
            user=self.query.principal.user,
            query_id=self.query_id,
            statement=shortened(self.query.sql) if self.plan or self.stream else "",
            started_at_ms=self._started_at_ms,
            total_ms=round((time.monotonic() - self._started) * 1000, 1),
            rows=self.rows,
        )

    def finish(self, error: BaseException | None) -> bool:
        """Record the outcome and redact `error`, or return False if there already is an outcome.

        The receipt is built later, so that the client does not wait for it. The record does not
        keep `error`, whose frames would otherwise survive until a full garbage collection.
        """
        if self._outcome:
            return False
        self._total_ms = (time.monotonic() - self._started) * 1000
        if isinstance(error, AccelError):
            self._reason = str(error)
            if self.query.principal.is_restricted:
                redact(error, self.query, has_tried_fallback=self.has_tried_fallback)
        elif error is not None:
            self._reason = "Internal error."
        self._public_reason = str(error) if isinstance(error, AccelError) else self._reason
        self.query.release()
        self._outcome = "OK" if error is None else getattr(error, "code", "ACCEL_ERROR")
        if not self.query.describe_only:
            if isinstance(error, AccelError):
                error.query_id = self.query_id
            text = self.query.text or self.query.sql
            self._observations.add(self.query.principal, self._observe, text)
        return True

    @property
    def summary(self) -> Receipt | None:
        """The short receipt, which accompanies a result. None until the query has finished.

        It omits the SQL text. It includes the `reason` field only if a fallback engine was used.
        """
        if not self._outcome:
            return None
        reason = self._full_reason()[:_MAX_SUMMARY_REASON] if self.fallback else ""
        summary = self._build("", "", reason)
        return summary.redacted() if self.query.principal.is_restricted else summary

    def _observe(self) -> Receipt:
        """Count the query's shard reads, and return the query's full receipt."""
        stream = self.stream
        # A fallback plan lists no shards, so count the shards of the in-memory plan instead.
        plan = stream.plan if stream and not self.fallback else self.plan
        if plan is not None:
            executor, measured = (stream.executor, stream.measured) if stream else (None, None)
            self._observations.heat.ran(plan, executor, measured)
            if measured and self.query.options.use_rollups and self.query.options.shard is None:
                self._observations.workload.ran(plan, measured.total_cpu_ms)
        receipt, query = self.receipt(), self.query
        self._observations.report(
            receipt, query.options.traceparent, query.text or query.sql, self._started
        )
        return receipt

    def receipt(self) -> Receipt:
        """Return the full receipt of the finished query."""
        query = self.query
        statement = query.authorization.statement if query.authorization else query.sql
        translated = "" if query.dialect == "duckdb" else shortened(statement)
        return self._build(shortened(query.text or query.sql), translated, self._full_reason())

    def _full_reason(self) -> str:
        if self._outcome != "OK":
            return self._reason
        plan = self.stream.plan if self.stream else self.plan
        reasons = plan.reasons if plan else ()
        return "; ".join((*reasons, self.note) if self.note else reasons)

    def _reuse(self, plan: QueryPlan | None) -> dict[str, Any]:
        """Return the receipt fields that describe the use of the result cache and rollups.

        If neither was used, one of the fields explains why.
        """
        if self.saved_cpu_ms is not None:
            return {"reuse": "hit", "saved_cpu_ms": round(self.saved_cpu_ms, 3)}
        if plan is None or not plan.datasets or self.stream is None or not self.not_cached:
            return {}
        if any(map(_ROLLUP, plan.datasets)):
            return {"reuse": "rollup", "not_reused": self.not_cached}
        reasons = (self.not_cached, *(f"rollup: {note}" for note in plan.rollups))
        return {"reuse": "scan", "not_reused": "; ".join(reasons)[:_MAX_SUMMARY_REASON]}

    def _build(self, sql: str, translated_sql: str, reason: str) -> Receipt:
        query = self.query
        plan = self.stream.plan if self.stream else self.plan
        executor = self.stream.executor if self.stream else None
        measured = self.stream.measured if self.stream else None
        parts = _parts(plan) if plan and executor and plan.fragments[0].inputs else ()
        tables = tuple(map(_DATASET_NAME, plan.datasets)) if plan else ()
        return Receipt(
            query_id=self.query_id,
            tenant=query.principal.tenant,
            user=query.principal.user,
            impersonator=query.principal.impersonator,
            sql=sql,
            dialect=query.dialect,
            translated_sql=translated_sql,
            outcome=self._outcome,
            reason=reason,
            public_reason=self._public_reason,
            tables=query.authorization.tables if query.authorization else tables,
            route=_route(plan, parts, executor, measured, self.fallback),
            fallback=str(self.fallback.reason) if self.fallback else "",
            engine=self.fallback.engine if self.fallback else "",
            is_pinned=self.fallback.is_pinned if self.fallback else None,
            datasets=_datasets(plan, executor),
            executor=executor.label if executor else "",
            executors=_executors(plan, parts) if plan and parts else int(executor is not None),
            verdict=str(plan.verdict) if plan else "",
            started_at_ms=self._started_at_ms,
            plan_ms=round(self.plan_ms, 3),
            queue_ms=round(self.queue_ms, 3),
            run_ms=round(self.run_ms, 3),
            total_ms=round(self._total_ms, 3),
            rows=self.rows,
            bytes=self.bytes,
            retries=self.stream.retries if self.stream else 0,
            predicted_scan_rows=plan.verdict.scan_rows if plan else None,
            limits=dict(zip(_LIMITS, _limits_of(plan.limits), strict=True)) if plan else {},
            **self._reuse(plan),
            shared_by=self.shared_by,
            request=query.options.name,
            **(_measured(parts, measured) if measured else {}),
        )


def _measured(parts: Sequence[Part], measured: Measured) -> dict[str, Any]:
    """Return the receipt fields that come from the executor's measurements."""
    scanned, receipts = measured.scanned_rows, []
    for part in measured.parts:
        peers = (peer for planned in parts for peer in planned.candidates)
        peer = next((peer for peer in peers if peer.address == part.address), None)
        rows = part.scanned_rows
        scanned = None if scanned is None or rows is None else scanned + rows
        receipts.append(
            PartReceipt(
                executor=peer.label if peer else "",
                rows=part.rows,
                bytes=part.bytes,
                ms=part.ms,
                cpu_ms=part.cpu_ms,
                scanned_rows=rows,
                alternatives=part.alternatives,
                round=part.round + 1,
            )
        )
    return {
        "scanned_rows": scanned,
        "executor_queue_ms": measured.queue_ms,
        "resume_ms": round(measured.total_resume_ms, 3),
        "gather_ms": measured.gather_ms,
        "engine_ms": measured.engine_ms,
        "cpu_ms": round(measured.total_cpu_ms, 3),
        "peak_memory_bytes": measured.peak_memory_bytes,
        "gathered_rows": measured.gathered_rows,
        "gathered_bytes": measured.gathered_bytes,
        "parts": tuple(receipts),
    }


def _parts(plan: QueryPlan) -> list[Part]:
    """Return the parts that the coordinating executor requests from other executors."""
    return [part for source in plan.fragments[0].inputs for part in source.parts]


def _route(
    plan: QueryPlan | None,
    parts: Sequence[Part],
    executor: ExecutorRoute | None,
    measured: Measured | None,
    fallback: FallbackNote | None,
) -> str:
    """Return the value of the receipt's `route` field, such as `hot` or `cold`.

    Return an empty string if the query ran on neither an executor nor a fallback engine.
    """
    if fallback is not None:
        return FragmentKind.OLAP.value
    if plan is None or executor is None:
        return ""
    fragment = plan.fragments[0]
    if not fragment.inputs:
        return (FragmentKind.COLD if executor.is_cold else fragment.kind).value
    cold = {peer.address for part in parts for peer in part.candidates if peer.is_cold}
    kinds = {part.kind for part in parts} | {fragment.kind}
    if measured is not None and any(part.address in cold for part in measured.parts):
        kinds.add(FragmentKind.COLD)
    return "+".join(kind.value for kind in FragmentKind if kind in kinds)


def _executors(plan: QueryPlan, parts: Sequence[Part]) -> int:
    """Return the number of executors in `plan`: the coordinating executor and its peers."""
    peers = {part.candidates[0].address for part in parts}
    return 1 + len(peers - {executor.address for executor in plan.fragments[0].candidates})


def _datasets(plan: QueryPlan | None, executor: ExecutorRoute | None) -> tuple[DatasetReceipt, ...]:
    is_cold_substitute = bool(
        plan and executor and executor.is_cold and not plan.fragments[0].inputs
    )
    return tuple(
        DatasetReceipt(
            dataset=used.dataset_id.name,
            epoch=used.epoch,
            same_rows_as=used.same_rows_as,
            snapshot=used.snapshot_id.snapshot if used.snapshot_id else "",
            shards=used.shards,
            total_shards=used.total_shards,
            rollup=used.rollup,
            cold_shards=used.shards if is_cold_substitute else used.cold_shards,
        )
        for used in (plan.datasets if plan else ())
    )
