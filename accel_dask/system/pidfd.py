"""Process file descriptors (pidfds). Unlike a process ID, a pidfd is never reused.

Some Python builds, including conda-forge's, lack `os.pidfd_open`. This module therefore makes the
system calls directly.
"""

from __future__ import annotations

import signal
from typing import Final

from accel_dask.system.syscall import system_call

# These numbers are the same on all architectures.
_PIDFD_SEND_SIGNAL: Final = 424
_PIDFD_OPEN: Final = 434


def open_pidfd(pid: int) -> int:
    """Return a descriptor that becomes readable when the process exits; see pidfd_open(2).

    The caller must close the descriptor. The descriptor has the close-on-exec flag.

    Raises:
        ProcessLookupError: If the process does not exist.
    """
    return system_call(_PIDFD_OPEN, pid, 0)


def kill_pidfd(descriptor: int) -> None:
    """Send SIGKILL to the process that `descriptor` refers to; see pidfd_send_signal(2).

    Raises:
        ProcessLookupError: If the process has exited and has been reaped.
    """
    system_call(_PIDFD_SEND_SIGNAL, descriptor, signal.SIGKILL, 0, 0)
