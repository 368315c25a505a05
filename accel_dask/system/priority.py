"""Sets CPU weights by raising nice values. This needs neither privileges nor control groups.

Every executor runs in its own session. With autogroups, the kernel first divides CPU time among
sessions, and each session has its own nice value. Without autogroups, only the threads' nice values
matter. This module sets both kinds of nice value.
"""

from __future__ import annotations

import atexit
import contextlib
import ctypes
import gc
import math
import os
import threading
import time
from collections.abc import Callable, Collection
from functools import cache
from pathlib import Path
from typing import Final

from accel_dask.system.syscall import LIBC

LOWEST: Final = 19
BACKGROUND_NICE: Final = 10
"""The nice value of background processes, which gives them a ninth of the normal CPU weight.

No query waits for background work. The idle scheduling class is not used, because background work
must make progress even on a host that is saturated with queries.
"""
IRREVERSIBLE_NICE: Final = 3
"""The nice value of background threads in an unprivileged process. Such a process cannot raise a
thread's priority after lowering it. This value gives a thread half the normal CPU weight, whereas
`BACKGROUND_NICE` gives a ninth.
"""
PROC: Final = Path("/proc")
_STEP: Final = 1.25
"""Each increase of the nice value by 1 divides a thread's CPU weight by this factor."""
_POLL_SECONDS: Final = 0.1
_IDLE_POLL_SECONDS: Final = 1.0
"""The interval that replaces `_POLL_SECONDS` while this process has no work."""
_IDLE_CORES: Final = 0.02
_STARVED_SECONDS: Final = 0.03
"""The threshold for detecting that this process is starved of CPU time.

The process is considered starved if a sleeping thread wakes up late by more than this many seconds.
A delay this long means that other processes are monopolizing the CPU.
"""
_BOOST_SECONDS: Final = 5.0
_PR_SET_TIMERSLACK: Final = 29


def nice_of(weight: int, full_weight: int) -> int:
    """Return the nice value that gives a thread `weight / full_weight` of the normal CPU weight."""
    if weight >= full_weight:
        return 0
    return min(LOWEST, round(math.log(full_weight / max(weight, 1)) / math.log(_STEP)))


def has_autogroups(proc: Path = PROC) -> bool:
    """Return whether the kernel divides CPU time among sessions rather than among threads."""
    try:
        return (proc / "sys/kernel/sched_autogroup_enabled").read_text().strip() == "1"
    except OSError:
        return False


@cache
def may_lower() -> bool:
    """Return whether this process has permission to lower a thread's nice value back to 0.

    In a container, even root often lacks this permission. The function finds out by trying it on a
    temporary thread.
    """
    done = threading.Event()

    def attempt() -> None:
        with contextlib.suppress(OSError):
            os.setpriority(os.PRIO_PROCESS, 0, 1)
            os.setpriority(os.PRIO_PROCESS, 0, 0)
            done.set()

    thread = threading.Thread(target=attempt, name="may-lower")
    thread.start()
    thread.join()
    return done.is_set()


def background_nice() -> int:
    """Return the nice value for background threads."""
    return BACKGROUND_NICE if may_lower() else IRREVERSIBLE_NICE


def set_nice(pid: int, nice: int, *, autogroup: bool, threads: bool) -> bool:
    """Set the nice value of a process's session (`autogroup`) or of its threads (`threads`).

    Return False if that fails, for example because the process has exited.
    """
    try:
        if autogroup:
            (PROC / str(pid) / "autogroup").write_text(str(nice), encoding="ascii")
        if threads:
            for task in (PROC / str(pid) / "task").iterdir():
                with contextlib.suppress(ProcessLookupError):  # The thread has just exited.
                    os.setpriority(os.PRIO_PROCESS, int(task.name), nice)
    except OSError:
        return False
    return True


def set_timer_slack(seconds: float) -> None:
    """Let the timeouts of this thread expire up to `seconds` late. Zero restores the default.

    This has an effect only on Linux; see PR_SET_TIMERSLACK in prctl(2).
    """
    with contextlib.suppress(AttributeError):
        LIBC.prctl(_PR_SET_TIMERSLACK, ctypes.c_ulong(round(seconds * 1e9)))


def skip_final_gc() -> None:
    """Skip the garbage collection at interpreter exit.

    With Dask loaded, that collection needs nearly half a second of CPU time. On a busy machine, a
    low-priority process can wait many seconds for that much CPU.
    """
    atexit.register(gc.freeze)


def lower_priority(spared: Collection[int] = (), proc: Path = PROC) -> None:
    """Lower the CPU priority of this process.

    `spared` lists the kernel IDs of threads that keep their priority. A new thread inherits the
    priority of its creator.
    """
    usual = os.getpriority(os.PRIO_PROCESS, 0)
    _set_own_nice(BACKGROUND_NICE, max(usual, background_nice()), spared, proc)


def run_at_low_priority(
    spared: Collection[int] = (), on_change: Callable[[bool], None] = lambda _: None
) -> None:
    """Lower this process's priority. Restore it briefly whenever the process is starved of CPU.

    The process must keep making progress, because new data cannot be served without it. `on_change`
    is called with False when the normal priority is restored, and with True when the priority is
    lowered again.
    """
    usual = os.getpriority(os.PRIO_PROCESS, 0)

    def watch() -> None:
        while True:
            _wait_until_starved()
            on_change(False)
            _set_own_nice(0, usual, spared, PROC)
            time.sleep(_BOOST_SECONDS)
            lower_priority(spared)
            on_change(True)

    lower_priority(spared)
    threading.Thread(target=watch, name="priority", daemon=True).start()


def _wait_until_starved() -> None:
    pause = _POLL_SECONDS
    while True:
        at, before = time.monotonic(), time.process_time()
        time.sleep(pause)
        late, used = time.monotonic() - at - pause, time.process_time() - before
        # Subtract this process's CPU time, because its other threads also delay the wakeup.
        if late - used * _POLL_SECONDS / pause > _STARVED_SECONDS:
            return
        is_idle = used < _IDLE_CORES * pause and late < _STARVED_SECONDS / 10
        pause = min(2 * pause, _IDLE_POLL_SECONDS) if is_idle else _POLL_SECONDS


def _set_own_nice(session_nice: int, thread_nice: int, spared: Collection[int], proc: Path) -> None:
    if os.getsid(0) == os.getpid():  # Otherwise the session is shared with other processes.
        with contextlib.suppress(OSError):
            (proc / "self/autogroup").write_text(str(session_nice), encoding="ascii")
    with contextlib.suppress(OSError):  # The process may be out of file descriptors.
        for thread in {int(task.name) for task in (proc / "self/task").iterdir()} - set(spared):
            # The call fails if the thread has exited, or if lowering a nice value is not permitted.
            with contextlib.suppress(OSError):
                os.setpriority(os.PRIO_PROCESS, thread, thread_nice)
