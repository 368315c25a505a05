"""The host's handle to the zygote. The zygote is a template process that forks executors."""

from __future__ import annotations

import os
import socket
from typing import Final

from accel_dask.executor.control import LineBuffer, Message, to_line
from accel_dask.system.launch import start_helper
from accel_dask.system.logs import LOG_VARIABLES
from accel_dask.system.speedups import OFF_VARIABLE

_MODULE: Final = "accel_dask.executor.zygote"
# The zygote gets a minimal environment, so that the host's secrets never reach an executor. Because
# the zygote forks, libraries are also configured not to start threads on import.
_INHERITED_VARIABLES: Final = (
    "PATH", "LANG", "LC_ALL", "LD_LIBRARY_PATH", "LD_PRELOAD", "PYTHONPATH", "PYTHONHOME",
    "VIRTUAL_ENV", "PYTHONDONTWRITEBYTECODE", "PYTHONPYCACHEPREFIX", OFF_VARIABLE,
    *LOG_VARIABLES,
)  # fmt: skip
_FIXED_VARIABLES: Final = {
    "HOME": "/",
    "TZ": "UTC",
    "OMP_NUM_THREADS": "1",
    "OPENBLAS_NUM_THREADS": "1",
    "JE_ARROW_MALLOC_CONF": "background_thread:false",
    # The address space is limited, so allocators must not hold on to it. By default, DuckDB's
    # allocator retains address space, Arrow's allocator reserves large chunks, and glibc reserves
    # 64 MiB per arena.
    "DUCKDB_JE_MALLOC_CONF": "retain:false",
    "ARROW_DEFAULT_MEMORY_POOL": "system",
    "MALLOC_ARENA_MAX": "2",
    "MALLOC_MMAP_THRESHOLD_": "262144",
    "MALLOC_TRIM_THRESHOLD_": "1048576",
    # DuckDB allocates thousands of small objects to plan a query. By default, each thread caches
    # only seven free blocks of each size.
    "GLIBC_TUNABLES": "glibc.malloc.tcache_count=128",
}


class ZygoteProcess:
    """A handle to the zygote, the process that forks executors.

    `is_warm` becomes true when the zygote reports that it is ready.
    """

    def __init__(self, life_line: int) -> None:
        """Start the zygote.

        `life_line` is the read end of a pipe. When the write end is closed, the zygote and all of
        its children are killed.
        """
        self.socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        environment = {
            k: os.environ[k] for k in _INHERITED_VARIABLES if k in os.environ
        } | _FIXED_VARIABLES
        try:
            self._process = start_helper(_MODULE, (theirs.fileno(), life_line), environment)
        finally:
            theirs.close()
        self.pid = self._process.pid
        self.is_warm = False

    @property
    def is_alive(self) -> bool:
        return self._process.poll() is None

    def fork(self, incarnation: str, control: socket.socket, listener: socket.socket) -> None:
        """Make the zygote fork an executor with the given control socket and listening socket.

        Raises:
            OSError: If the zygote has exited.
        """
        socket.send_fds(
            self.socket, [to_line({"fork": incarnation})], [control.fileno(), listener.fileno()]
        )

    def receive(self) -> list[Message] | None:
        """Return the zygote's next messages, or None if it has exited."""
        try:
            data = self.socket.recv(65536)
        except ConnectionError:
            data = b""
        return LineBuffer().feed(data) if data else None

    def kill(self) -> None:
        self._process.kill()

    def end(self, wait_seconds: float) -> None:
        """Kill the zygote and reap it."""
        self._process.kill()
        self._process.wait(wait_seconds)
        self.socket.close()
