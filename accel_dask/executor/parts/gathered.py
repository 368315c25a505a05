"""Holds the tables that queries fetch from other executors (*inputs*), within a memory budget."""

from __future__ import annotations

import threading
from dataclasses import dataclass
from typing import Final

import pyarrow as pa

from accel_dask.errors import MemoryLimit
from accel_dask.model.serving.measured import MeasuredPart
from accel_dask.model.tenant import MIB, Quota


def input_memory_bytes(quota: Quota) -> int:
    """Return an executor's memory budget, in bytes, for data fetched from other executors.

    All queries share this budget. DuckDB's own memory limit does not cover this data.
    """
    return quota.executor_memory_bytes // 2


class InputMemory:
    """An executor's memory budget for data fetched from other executors. Thread-safe."""

    def __init__(self, tenant: str, max_bytes: int) -> None:
        self._tenant = tenant
        self._max_bytes = max_bytes
        self._lock = threading.Lock()
        self.used_bytes = 0

    def check(self, size: int) -> None:
        """Check that `size` bytes are available.

        Raises:
            MemoryLimit: If the budget would be exceeded.
        """
        if self.used_bytes + size > self._max_bytes:
            raise MemoryLimit(
                f"The running queries of tenant {self._tenant} together exceed the limit of "
                f"{self._max_bytes // MIB} MiB for intermediate results gathered from other "
                "executors. Add filters so that the queries read fewer rows, or raise "
                "executor_memory_bytes."
            )

    def reserve(self, size: int) -> None:
        """Reserve `size` bytes, or raise `MemoryLimit` if they are not available."""
        with self._lock:
            self.check(size)
            self.used_bytes += size

    def release(self, size: int) -> None:
        with self._lock:
            self.used_bytes -= size


@dataclass(frozen=True, slots=True)
class InputStats:
    """Statistics about the data that one query fetched from other executors."""

    rows: int = 0
    bytes: int = 0
    peers: int = 0
    parts: tuple[MeasuredPart, ...] = ()


class Inputs:
    """The tables that one query has fetched or computed so far, and their reserved memory."""

    def __init__(self, memory: InputMemory) -> None:
        self.tables: dict[str, pa.Table] = {}
        self._memory: Final = memory
        self._reserved = 0

    def add(self, tables: dict[str, pa.Table], reserved: int) -> None:
        """Add tables for which the caller has reserved `reserved` bytes."""
        self.tables = self.tables | tables
        self._reserved += reserved

    def reserve(self, size: int) -> None:
        """Reserve `size` bytes until `release`, or raise `MemoryLimit`."""
        self._memory.reserve(size)
        self._reserved += size

    def release(self) -> None:
        """Free the tables and return their memory to the budget. Repeated calls are harmless."""
        reserved, self._reserved, self.tables = self._reserved, 0, {}
        if reserved:
            self._memory.release(reserved)
