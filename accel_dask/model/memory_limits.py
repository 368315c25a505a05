"""Computes a memory limit for each of a tenant's processes. The kernel enforces the limits."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from accel_dask.model.datasets.load_plan import LoadOrder
from accel_dask.model.tenant import MIB, Quota

PROCESS_BYTES: Final = 64 * MIB
"""The memory that an executor or loader needs outside DuckDB, for Python, threads and messages."""
MIN_EXECUTOR_BYTES: Final = 2 * PROCESS_BYTES
"""The minimum memory with which an executor can start."""
LOADER_SLACK_BYTES: Final = 2 * PROCESS_BYTES
"""The memory that a loader can use in addition to DuckDB's memory and the shard file."""


def executor_limit_bytes(quota: Quota, shard_bytes: int) -> int:
    """Return an executor's memory limit, which is the tenant's per-host quota minus `shard_bytes`.

    Shard files count toward the quota, but the kernel does not count them as the executor's memory.
    Their size is therefore subtracted here.
    """
    left = quota.memory_bytes_per_host - shard_bytes
    return max(left, quota.executor_memory_bytes, MIN_EXECUTOR_BYTES)


def cold_limit_bytes(quota: Quota) -> int:
    """Return a cold executor's memory limit."""
    return max(quota.cold_memory_bytes, MIN_EXECUTOR_BYTES)


def engine_quota(quota: Quota, limit_bytes: int) -> Quota:
    """Return `quota` with DuckDB's memory limit lowered to fit in a process of `limit_bytes`.

    The process also needs memory outside DuckDB: a fixed overhead, and space for rows that it
    receives from other executors. That space is half as large as DuckDB's limit. With this margin,
    an oversized query fails with an error before the kernel kills the executor.
    """
    room = (limit_bytes - PROCESS_BYTES) * 2 // 3
    return replace(quota, executor_memory_bytes=min(quota.executor_memory_bytes, room))


def loader_limit_bytes(order: LoadOrder) -> int:
    """Return a loader's memory limit.

    The limit includes the size of the shard file. On an in-memory file system, the kernel charges a
    file to the process that writes it.
    """
    return order.memory_bytes + max(order.max_file_bytes, 0) + LOADER_SLACK_BYTES
