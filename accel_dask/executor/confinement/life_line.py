"""Use a pipe to terminate a process when its parent exits.

Only the parent holds the pipe's write end. When that end closes, the kernel sends SIGKILL to the
child. This works however the parent exits, and whichever thread started the child. It also works if
the child is stopped.

For an executor, the write end belongs to the host agent, not to the process that forked the
executor (the zygote). The executor therefore keeps running if the zygote exits.
"""

from __future__ import annotations

import fcntl
import logging
import os
import select
import signal

log = logging.getLogger(__name__)


def die_with(read_end: int) -> int:
    """Arrange for this process to be killed when the pipe's write end closes.

    Return a file descriptor, which the caller must keep open. If the system cannot send the signal,
    only a warning is logged. In that case, the process exits when its control socket closes.
    """
    try:
        # The kernel stores the signal and its recipient with the open file. Forked processes share
        # their open files, so each process must reopen the pipe.
        own = os.open(f"/proc/self/fd/{read_end}", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        fcntl.fcntl(own, fcntl.F_SETOWN, os.getpid())
        fcntl.fcntl(own, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(own, fcntl.F_SETFL, fcntl.fcntl(own, fcntl.F_GETFL) | os.O_ASYNC)
    except OSError as error:
        log.warning("Could not request a signal for when the parent process exits: %s", error)
        return read_end
    poll = select.poll()
    poll.register(own, 0)
    if poll.poll(0):  # The parent exited before the signal was set up.
        os._exit(0)
    return own
