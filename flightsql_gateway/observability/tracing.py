"""Exports OpenTelemetry traces of queries. This module is imported only if tracing is enabled.

Spans are built from a query's receipt after the query has finished, so tracing does not delay
results. Executors do not export spans. They return durations, and the gateway turns these into
spans.
"""

from __future__ import annotations

import random
import re
import threading
import time
from collections import Counter
from dataclasses import dataclass, field
from typing import Final

from accel_dask import __version__
from accel_dask.config import TracingSettings
from accel_dask.errors import MissingPart, install_advice
from flightsql_gateway.observability.activity import safe_statement
from flightsql_gateway.observability.receipts import Receipt

try:
    from opentelemetry import trace
    from opentelemetry.context import Context
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.resources import Resource
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor
    from opentelemetry.sdk.trace.sampling import ALWAYS_ON
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
except ImportError as error:
    raise MissingPart(
        "The setting tracing.endpoint needs the otel extra of accel-dask. "
        + install_advice("accel-dask[otel]"),
        name=error.name,
    ) from error

_PATH: Final = "/v1/traces"
_COMMENT: Final = re.compile(r"traceparent ?[=:] ?'?([0-9a-f-]{55})")
_COMMENT_CHARACTERS: Final = 1000
"""A `traceparent` comment must be within this many characters of a statement's start or end."""
_MAX_PART_SPANS: Final = 32
_CLOSE_SECONDS: Final = 2.0

Attributes = dict[str, str | int | float | list[str]]


@dataclass(frozen=True, slots=True)
class _Step:
    """A span with its children. Times are in milliseconds since the start of the query."""

    name: str
    start: float
    end: float
    attributes: Attributes = field(default_factory=dict)
    children: tuple[_Step, ...] = ()
    kind: trace.SpanKind = trace.SpanKind.INTERNAL
    is_in_executor: bool = False


class QueryTracer:
    """Samples finished queries and sends their spans to an OTLP collector in the background.

    If the collector is slow or unreachable, spans are dropped. Only one thread at a time may call
    `record`.
    """

    def __init__(self, settings: TracingSettings) -> None:
        self._settings = settings
        url = settings.endpoint.rstrip("/").removesuffix(_PATH) + _PATH
        self._processor = BatchSpanProcessor(OTLPSpanExporter(url), schedule_delay_millis=1000)
        self._gateway = self._tracer("gateway")
        self._executor = self._tracer("executor")
        self._second = 0
        self._traced: Counter[str] = Counter()

    def _tracer(self, role: str) -> trace.Tracer:
        name = f"{self._settings.service_name}-{role}"
        resource = Resource.create({"service.name": name, "service.version": __version__})
        provider = TracerProvider(ALWAYS_ON, resource, shutdown_on_exit=False)
        provider.add_span_processor(self._processor)
        return provider.get_tracer("accel_dask", __version__)

    def record(self, receipt: Receipt, traceparent: str, text: str, started: float) -> str:
        """Export a query's spans and return its trace ID. Return "" if it is not sampled.

        Args:
            traceparent: The request's `traceparent` header, or an empty string.
            text: The statement as the client sent it, which may have a `traceparent` comment.
            started: The monotonic time at which the query arrived.
        """
        context = _context_of(traceparent or _comment_of(text))
        parent = trace.get_current_span(context).get_span_context()
        if parent.is_valid:
            is_sampled = parent.trace_flags.sampled
        else:
            is_sampled = random.random() < self._settings.sample_ratio  # noqa: S311 - no secret
        if not is_sampled or not self._is_within_limit(receipt.tenant):
            return trace.format_trace_id(parent.trace_id) if parent.is_valid else ""
        origin_ns = time.time_ns() - int((time.monotonic() - started) * 1e9)
        failure = receipt.outcome if receipt.has_failed else ""
        span = self._export(_query_step(receipt), context, origin_ns, receipt.total_ms, failure)
        return trace.format_trace_id(span.get_span_context().trace_id)

    def _is_within_limit(self, tenant: str) -> bool:
        if (second := int(time.monotonic())) != self._second:
            self._second, self._traced = second, Counter()
        self._traced[tenant] += 1
        return self._traced[tenant] <= self._settings.tenant_traces_per_second

    def _export(
        self, step: _Step, context: Context, origin_ns: int, limit: float, failure: str = ""
    ) -> trace.Span:
        """Export `step` and its children. `limit` is the time at which the parent step ends."""
        end = min(step.end, limit)
        span = (self._executor if step.is_in_executor else self._gateway).start_span(
            step.name,
            context,
            step.kind,
            {name: value for name, value in step.attributes.items() if value not in ("", [])},
            start_time=origin_ns + int(min(step.start, end) * 1e6),
        )
        if failure:  # The error's message is omitted, because it can quote the query.
            span.set_status(trace.StatusCode.ERROR, failure)
            span.set_attribute("error.type", failure)
        for child in step.children:
            self._export(child, trace.set_span_in_context(span, context), origin_ns, end)
        span.end(origin_ns + int(end * 1e6))
        return span

    def close(self) -> None:
        """Send the remaining spans, but do not wait long for an unreachable collector."""
        thread = threading.Thread(target=self._processor.shutdown, name="traces", daemon=True)
        thread.start()
        thread.join(_CLOSE_SECONDS)


def _comment_of(text: str) -> str:
    """Return the value in a comment such as `/*traceparent='00-...-01'*/`, or an empty string."""
    found = _COMMENT.search(text, max(0, len(text) - _COMMENT_CHARACTERS))
    found = found or _COMMENT.search(text, 0, _COMMENT_CHARACTERS)
    return found[1] if found else ""


def _context_of(traceparent: str) -> Context:
    """Return the client's trace context. It is empty if `traceparent` is missing or invalid."""
    if not traceparent:
        return Context()
    return TraceContextTextMapPropagator().extract({"traceparent": traceparent}, Context())


def _query_step(receipt: Receipt) -> _Step:
    planned = receipt.plan_ms
    admitted = planned + receipt.queue_ms
    steps = [_Step("plan", 0, planned)]
    if receipt.queue_ms:
        steps.append(_Step("queue", planned, admitted))
    if receipt.reuse != "hit" and receipt.fallback:
        why: Attributes = {"accel.fallback.reason": receipt.fallback}
        start = max(admitted, receipt.total_ms - receipt.run_ms)
        steps.append(_Step("fallback", start, receipt.total_ms, why, kind=trace.SpanKind.CLIENT))
    elif receipt.reuse != "hit" and receipt.executor:
        retries: Attributes = {"accel.retries": receipt.retries}
        remote = (_executor_step(receipt, admitted),)
        steps.append(
            _Step("execute", admitted, receipt.total_ms, retries, remote, trace.SpanKind.CLIENT)
        )
    attributes: Attributes = {
        "db.system.name": "accel-dask",
        "db.namespace": receipt.tenant,
        "db.query.text": safe_statement(receipt),
        "db.response.returned_rows": receipt.rows,
        "user.name": receipt.user,
        "accel.query_id": receipt.query_id,
        "accel.dialect": receipt.dialect,
        "accel.outcome": receipt.outcome,
        "accel.route": receipt.route,
        "accel.reuse": receipt.reuse,
        "accel.epochs": [f"{used.dataset}@{used.epoch}" for used in receipt.datasets],
    }
    return _Step("query", 0, receipt.total_ms, attributes, tuple(steps), trace.SpanKind.SERVER)


def _executor_step(receipt: Receipt, sent: float) -> _Step:
    """Return the spans for the executor's work.

    The executor reports durations but no start times, so the spans are placed end to end.
    """
    began = sent + receipt.resume_ms + receipt.executor_queue_ms
    gathered = began + receipt.gather_ms
    ended = gathered + receipt.engine_ms
    parts = tuple(
        _Step(
            "part",
            began,
            began + part.ms,
            {"accel.executor": part.executor, "accel.rows": part.rows, "accel.cpu_ms": part.cpu_ms},
            is_in_executor=True,
        )
        for part in sorted(receipt.parts, key=lambda part: -part.ms)[:_MAX_PART_SPANS]
    )
    steps = (
        _Step("wait for thread", sent, began, is_in_executor=True),
        _Step("gather", began, gathered, children=parts, is_in_executor=True),
        _Step("duckdb", gathered, ended, is_in_executor=True),
    )
    attributes: Attributes = {"accel.executor": receipt.executor, "accel.cpu_ms": receipt.cpu_ms}
    if receipt.scanned_rows is not None:
        attributes["accel.scanned_rows"] = receipt.scanned_rows
    children = tuple(step for step in steps if step.end > step.start)
    return _Step("run", sent, ended, attributes, children, trace.SpanKind.SERVER, True)
