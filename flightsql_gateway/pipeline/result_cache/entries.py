"""Defines a cached result, and estimates how much memory it uses."""

from __future__ import annotations

import time
from collections.abc import Hashable
from typing import Final

import pyarrow as pa
from msgspec import Struct, field

from accel_dask.model.tenant import Quota
from accel_dask.query_planner.plan import FragmentKind, QueryPlan, UsedDataset
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.result_cache.keys import DataVersion, Statement

ENTRY_BYTES: Final = 4096
"""The approximate memory overhead of each entry's Python objects."""
_FIELD_BYTES: Final = 256
_SHARD_BYTES: Final = 16


class CachedResult(Struct, eq=False, kw_only=True):
    """The complete result of one statement on one version of the data."""

    statement: Statement
    version: DataVersion
    """The most recent data version for which the result is known to be valid."""
    query: Query
    """A query that recomputes the result. It is not tied to a session or transaction."""
    datasets: tuple[UsedDataset, ...]
    """The datasets that the result was computed from."""
    limits: Quota
    """The limits under which the result was computed."""
    schema: pa.Schema
    messages: tuple[bytes, ...] = ()
    """The batches as Arrow IPC messages. They are copies, so the original buffers can be freed."""
    rows: int = 0
    result_bytes: int = 0
    """The size of the result, measured in the same way as for the `max_result_bytes` limit."""
    cpu_ms: float = 0.0
    """The CPU time that executors spent on computing the result."""
    is_from_fallback: bool = False
    """Whether a fallback engine computed the result."""
    unusable_because: str = ""
    """Why the result must not be cached, or empty. If this is set, the entry has no rows."""
    stored_at: float = field(default_factory=time.monotonic)
    size: int = 0
    """The size in bytes that is charged to the tenant's budget for this entry."""
    hits: int = 0
    """The number of cache hits. Some are carried over from earlier versions of the result."""
    hits_when_spared: int = 0
    """The value of `hits` when this entry was last considered for eviction and was kept."""
    shortcuts: set[Hashable] = set()
    """The keys of the encoded responses that were made from this result."""

    def batches(self) -> list[pa.RecordBatch]:
        """Decode the batches without copying their data."""
        schema = self.schema
        return [pa.ipc.read_record_batch(pa.py_buffer(data), schema) for data in self.messages]

    @property
    def table(self) -> pa.Table:
        """The result as an Arrow table."""
        return pa.Table.from_batches(self.batches(), self.schema)


def new_entry(
    statement: Statement,
    version: DataVersion,
    query: Query,
    plan: QueryPlan,
    schema: pa.Schema,
    messages: tuple[bytes, ...],
    rows: int,
) -> CachedResult:
    """Return an entry for a result with `rows` rows. See `CachedResult.messages`."""
    size = ENTRY_BYTES + _FIELD_BYTES * len(schema) + sum(map(len, messages))
    size += len(statement.sql) + 2 * len(query.sql) + len(query.parameters)
    size += len(query.authorization.statement) if query.authorization else 0
    for used in plan.datasets:
        size += _SHARD_BYTES * len(used.content)
    return CachedResult(
        statement=statement,
        version=version,
        query=query.detached(),
        datasets=plan.datasets,
        limits=plan.limits,
        schema=schema,
        messages=messages,
        is_from_fallback=bool(plan.fragments) and plan.fragments[0].kind is FragmentKind.OLAP,
        rows=rows,
        size=size,
    )
