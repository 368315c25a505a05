"""Operating system limits on an executor. They are set once, after the shards are attached."""

from __future__ import annotations

import contextlib
import ctypes
import os
import resource
import threading
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from accel_dask.errors import ExecutorUnavailable
from accel_dask.model.tenant import MIB
from accel_dask.system.syscall import LIBC

OOM_SCORE_ADJ = 600
"""The OOM score adjustment of an executor.

It makes the kernel kill an executor rather than the host agent when memory runs out.
"""
ENGINE_STACK_BYTES = 16 * MIB
"""The stack size of query threads. DuckDB's most deeply nested plans need between 2 and 8 MiB."""
CONNECTION_STACK_BYTES = MIB // 2
"""The stack size of a connection thread. There can be hundreds of these threads. They do not
recurse deeply, so a small stack is enough.
"""
_PTHREAD_ATTR_BYTES = 256


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits that are actually in effect."""

    address_space_bytes: int
    oom_score_adj: int | None
    fair_share: bool
    """Whether the kernel divides CPU time per executor (autogroup) rather than per thread."""

    def describe(self) -> str:
        """Return a one-line, human-readable summary."""
        oom = f"oom_score_adj {self.oom_score_adj}" if self.oom_score_adj else "no oom_score_adj"
        share = (
            "a fair CPU share per executor (autogroup)"
            if self.fair_share
            else "no CPU share of its own"
        )
        return f"address space {self.address_space_bytes // MIB} MiB, no core dump, {oom}, {share}"


def apply_limits(memory_bytes: int, slack_bytes: int) -> Limits:
    """Limit the address space to its current size plus `memory_bytes` and `slack_bytes`.

    DuckDB's own memory limit does not cover string functions, lists or plans. If these use too much
    memory, the address space limit makes the query fail with an error. Without this limit, the
    kernel would kill the whole process.
    """
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    wanted = virtual_bytes() + memory_bytes + slack_bytes
    _, hard = resource.getrlimit(resource.RLIMIT_AS)
    if hard != resource.RLIM_INFINITY:
        wanted = min(wanted, hard)
    resource.setrlimit(resource.RLIMIT_AS, (wanted, wanted))
    return Limits(wanted, _prefer_as_oom_victim(), _has_autogroup())


def allow_more_open_files() -> None:
    """Raise the limit on open files to its maximum.

    The usual default of 1,024 is too low, because each attached shard or rollup file stays open.
    """
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(OSError, ValueError):  # A sandbox may forbid the change.
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def join_groups(files: Iterable[str]) -> None:
    """Move this process into control groups. `files` lists each group's `cgroup.procs` file.

    Raises:
        ExecutorUnavailable: If the kernel refuses. The process must not run without its limits.
    """
    for file in files:
        try:
            Path(file).write_text("0", encoding="ascii")
        except OSError as error:
            raise ExecutorUnavailable(
                f"The executor could not join its control group, because writing to {file} failed."
            ) from error


def virtual_bytes() -> int:
    """Return the size of this process's address space in bytes."""
    return int(Path("/proc/self/statm").read_text().split()[0]) * os.sysconf("SC_PAGE_SIZE")


def set_stack_size(size: int) -> None:
    """Set the stack size in bytes for new Python and DuckDB threads."""
    threading.stack_size(size)
    _swap_native_stack_size(size)


@contextlib.contextmanager
def native_stack_size(size: int) -> Iterator[None]:
    """Give `size` bytes of stack to the threads that DuckDB starts during the `with` block."""
    usual = _swap_native_stack_size(size)
    try:
        yield
    finally:
        _swap_native_stack_size(usual)


def _swap_native_stack_size(size: int) -> int:
    """Set the C library's default stack size, and return the previous one."""
    attributes, previous = (ctypes.c_byte * _PTHREAD_ATTR_BYTES)(), ctypes.c_size_t()
    with contextlib.suppress(AttributeError):  # Not every C library has these calls.
        LIBC.pthread_getattr_default_np(attributes)
        LIBC.pthread_attr_getstacksize(attributes, ctypes.byref(previous))
        LIBC.pthread_attr_setstacksize(attributes, ctypes.c_size_t(size))
        LIBC.pthread_setattr_default_np(attributes)
        LIBC.pthread_attr_destroy(attributes)
    return previous.value


def _prefer_as_oom_victim() -> int | None:
    file = Path("/proc/self/oom_score_adj")
    with contextlib.suppress(OSError):
        file.write_text(str(OOM_SCORE_ADJ))
        return OOM_SCORE_ADJ
    return None


def _has_autogroup() -> bool:
    """Return whether the kernel schedules this process in its own group (see `setsid`)."""
    with contextlib.suppress(OSError):
        enabled = Path("/proc/sys/kernel/sched_autogroup_enabled").read_text().strip() == "1"
        return enabled and Path("/proc/self/autogroup").read_text().startswith("/autogroup-")
    return False
