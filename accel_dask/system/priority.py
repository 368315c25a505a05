"""Sets CPU weights without control groups, using nice values, which any user may raise.

Every executor runs in its own session. If the kernel has autogroups, sessions compete by the nice
value of their autogroup, and a thread's nice value matters only within its session. Without
autogroups, only the nice values of threads matter. This module sets both.
"""

from __future__ import annotations

import atexit
import contextlib
import gc
import math
import os
import threading
import time
from collections.abc import Callable, Collection
from functools import cache
from pathlib import Path
from typing import Final

LOWEST: Final = 19
BACKGROUND_NICE: Final = 10
"""The nice value of background processes, which gives them a ninth of the normal weight.

Their work comes in bursts and no query waits for it. The idle scheduling class is not used, because
a host that is saturated with queries must still make progress.
"""
IRREVERSIBLE_NICE: Final = 3
"""The nice value of background threads if the process cannot restore their priority later.

It gives half the normal weight, which is milder than `BACKGROUND_NICE`.
"""
PROC: Final = Path("/proc")
_STEP: Final = 1.25
"""The factor by which each step of the nice value reduces the weight."""
_POLL_SECONDS: Final = 0.1
_STARVED_SECONDS: Final = 0.03
"""The process counts as starved of CPU time if a sleeping thread wakes up this late.

Such a delay spans many time slices of other processes.
"""
_BOOST_SECONDS: Final = 5.0


def nice_of(weight: int, full_weight: int) -> int:
    """Return the nice value that gives `weight / full_weight` times the weight of nice 0."""
    if weight >= full_weight:
        return 0
    return min(LOWEST, round(math.log(full_weight / max(weight, 1)) / math.log(_STEP)))


def has_autogroups(proc: Path = PROC) -> bool:
    """Return whether sessions, rather than threads, compete for the CPU."""
    try:
        return (proc / "sys/kernel/sched_autogroup_enabled").read_text().strip() == "1"
    except OSError:
        return False


@cache
def may_lower() -> bool:
    """Return whether this process may lower a thread's nice value back to 0.

    Even root often lacks this privilege in a container, so it is tested on a temporary thread.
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


def skip_final_gc() -> None:
    """Skip the garbage collection at interpreter exit.

    With Dask loaded it takes nearly half a second of CPU time, which can take a low-priority
    process many seconds on a busy machine.
    """
    atexit.register(gc.freeze)


def lower_priority(spared: Collection[int] = (), proc: Path = PROC) -> None:
    """Lower the CPU weight of this process, except for the kernel thread IDs in `spared`.

    Threads that start later inherit the weight of the thread that starts them.
    """
    usual = os.getpriority(os.PRIO_PROCESS, 0)
    _set_own_nice(BACKGROUND_NICE, max(usual, background_nice()), spared, proc)


def run_at_low_priority(
    spared: Collection[int] = (), on_change: Callable[[bool], None] = lambda _: None
) -> None:
    """Lower this process's priority, but restore it for a few seconds whenever it is starved.

    The process must not starve, because new data waits for it. `on_change` is called with True when
    the priority is lowered again, and with False when it is restored.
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
    while True:
        at, used = time.monotonic(), time.process_time()
        time.sleep(_POLL_SECONDS)
        late = time.monotonic() - at - _POLL_SECONDS
        # Subtract our own CPU time, because this process's other threads also delay this one.
        if late - (time.process_time() - used) > _STARVED_SECONDS:
            return


def _set_own_nice(session_nice: int, thread_nice: int, spared: Collection[int], proc: Path) -> None:
    if os.getsid(0) == os.getpid():  # Otherwise the session is shared with other processes.
        with contextlib.suppress(OSError):
            (proc / "self/autogroup").write_text(str(session_nice), encoding="ascii")
    with contextlib.suppress(OSError):  # The process may be out of file descriptors.
        for thread in {int(task.name) for task in (proc / "self/task").iterdir()} - set(spared):
            # The thread has exited, or may not lower its nice value.
            with contextlib.suppress(OSError):
                os.setpriority(os.PRIO_PROCESS, thread, thread_nice)
