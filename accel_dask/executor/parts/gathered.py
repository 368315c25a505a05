"""Holds the tables that queries fetch from other executors (*inputs*), within a memory budget."""

from __future__ import annotations

import threading
from collections.abc import Callable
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

    rows: int
    bytes: int
    peers: int
    parts: tuple[MeasuredPart, ...] = ()


class Inputs:
    """All tables that one query has fetched from other executors."""

    def __init__(
        self, tables: dict[str, pa.Table], stats: InputStats, release: Callable[[], None]
    ) -> None:
        self.stats: Final = stats
        self._tables = tables
        self._release: Callable[[], None] | None = release

    def take(self) -> dict[str, pa.Table]:
        """Return the tables by name, and drop this object's references to them."""
        tables, self._tables = self._tables, {}
        return tables

    def release(self) -> None:
        """Free the tables and return their memory to the budget. Repeated calls are harmless."""
        release, self._release = self._release, None
        self._tables = {}
        if release is not None:
            release()
