"""Measurements that executors return with a query's result.

They appear in the query's receipt, which is the report on how the query was executed.
"""

from __future__ import annotations

from dataclasses import dataclass

import msgspec


@dataclass(frozen=True, slots=True, kw_only=True)
class MeasuredPart:
    """The measurements for one part of a query that ran on a remote executor."""

    address: str
    """The address of the executor that computed this partial result.

    Receipts show the executor's host and generation instead of this address.
    """
    rows: int
    bytes: int
    ms: float
    """The time between the first request for this part and the arrival of its last row, without
    `resume_ms`.
    """
    cpu_ms: float
    scanned_rows: int | None = None
    alternatives: int = 0
    """How many executors failed to compute this part before another executor succeeded."""
    round: int = 0
    resume_ms: float = 0.0
    """The time spent waiting for the executor to resume."""


# Created and encoded for every query. A dataclass would take twice as long.
class Measured(msgspec.Struct, frozen=True, kw_only=True):
    """The time and resources that one executor used to run a query. Times are in milliseconds."""

    queue_ms: float
    """The time spent waiting for a DuckDB thread."""
    gather_ms: float
    """The time spent fetching partial results from other executors, or 0 if there were none."""
    engine_ms: float
    """The time that DuckDB spent binding and executing the query. It excludes time spent waiting
    for the client to read.
    """
    cpu_ms: float
    """The CPU time of all threads. The time of DuckDB's shared worker threads is divided evenly
    among the running queries.
    """
    rows: int
    bytes: int
    scanned_rows: int | None = None
    """The number of rows scanned. This and `peak_memory_bytes` are None if they were not measured.
    """
    peak_memory_bytes: int | None = None
    gathered_rows: int = 0
    gathered_bytes: int = 0
    parts: tuple[MeasuredPart, ...] = ()
    resume_ms: float = 0.0
    """The time spent waiting for this executor to resume. The caller sets it."""

    @property
    def total_resume_ms(self) -> float:
        """The wait for this executor to resume, plus the longest wait for another executor."""
        return self.resume_ms + (max(part.resume_ms for part in self.parts) if self.parts else 0)

    @property
    def total_cpu_ms(self) -> float:
        """The CPU time of this executor and of the executors that computed partial results."""
        return self.cpu_ms + (sum(part.cpu_ms for part in self.parts) if self.parts else 0)
