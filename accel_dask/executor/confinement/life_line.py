"""Terminate a process when its parent exits, using a pipe whose write end only the parent has.

The kernel sends SIGKILL when the write end closes. This works however the parent exited, whichever
of its threads started the child, and even if the child is stopped. Because the host owns the pipe,
an executor can outlive the zygote that forked it.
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

    Return the descriptor that must stay open. If the system does not support this, the process
    relies on noticing that its control socket has closed.
    """
    try:
        # The signal and the process that receives it are stored with the open file, which forked
        # processes share. Each process therefore opens the pipe again.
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
