"""CPU weights without control groups: nice values, which anybody may raise.

Every executor is a session of its own. Where the kernel has autogroups, sessions compete by the
nice value of their autogroup and that of a thread counts only against threads of the same session;
where it has none, the nice values of threads count. Both are set.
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
BEHIND_QUERIES: Final = 10
"""Nice value of processes that no query waits for: a ninth of the weight. What they do comes in
bursts and may take longer. Never the idle class: a host full of queries must not keep them from
it."""
BEHIND_FOR_GOOD: Final = 3
"""In its place, for threads that have no right to come back: half of the weight."""
PROC: Final = Path("/proc")
_STEP: Final = 1.25
"""One nice value more is so many times less weight."""
_LOOK_SECONDS: Final = 0.1
_STARVED_SECONDS: Final = 0.03
"""A thread that wakes up so much too late has waited for many time slices of others."""
_COMPETE_SECONDS: Final = 5.0


def nice_of(weight: int, full_weight: int) -> int:
    """The nice value whose weight against that of nice 0 is as `weight` to `full_weight`."""
    if weight >= full_weight:
        return 0
    return min(LOWEST, round(math.log(full_weight / max(weight, 1)) / math.log(_STEP)))


def has_autogroups(proc: Path = PROC) -> bool:
    """Whether sessions, not threads, compete for the CPU."""
    try:
        return (proc / "sys/kernel/sched_autogroup_enabled").read_text().strip() == "1"
    except OSError:
        return False


@cache
def may_lower() -> bool:
    """Whether this process may take a thread's nice value back to 0. A thread tries it: root in a
    container often may not."""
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


def nice_behind() -> int:
    """The nice value of threads that step back."""
    return BEHIND_QUERIES if may_lower() else BEHIND_FOR_GOOD


def set_nice(pid: int, nice: int, *, autogroup: bool, threads: bool) -> bool:
    """Set the nice value of a process, of its session if `autogroup`, of each thread if
    `threads`. Whether it was done; not so if the process has ended."""
    try:
        if autogroup:
            (PROC / str(pid) / "autogroup").write_text(str(nice), encoding="ascii")
        if threads:
            for task in (PROC / str(pid) / "task").iterdir():
                with contextlib.suppress(ProcessLookupError):  # the thread has just ended
                    os.setpriority(os.PRIO_PROCESS, int(task.name), nice)
    except OSError:
        return False
    return True


def end_quickly() -> None:
    """Spare this process the last look for garbage when it ends: with Dask in it that is nearly
    half a second of CPU, for which one of a low weight waits many seconds on a busy machine."""
    atexit.register(gc.freeze)


def lower_priority(spared: Collection[int] = (), proc: Path = PROC) -> None:
    """Lower the weight of this process; threads that start later have that of the one that starts
    them. `spared`: threads, by their kernel's number, that keep theirs."""
    usual = os.getpriority(os.PRIO_PROCESS, 0)
    _set_own_nice(BEHIND_QUERIES, max(usual, nice_behind()), spared, proc)


def stay_behind_queries(
    spared: Collection[int] = (), on_change: Callable[[bool], None] = lambda _: None
) -> None:
    """As `lower_priority`, but whenever other work starves this process, it has its usual weight
    for some seconds: new data waits for it. `on_change` hears whether it is behind now."""
    usual = os.getpriority(os.PRIO_PROCESS, 0)

    def watch() -> None:
        while True:
            _wait_until_starved()
            on_change(False)
            _set_own_nice(0, usual, spared, PROC)
            time.sleep(_COMPETE_SECONDS)
            lower_priority(spared)
            on_change(True)

    lower_priority(spared)
    threading.Thread(target=watch, name="priority", daemon=True).start()


def _wait_until_starved() -> None:
    while True:
        at, used = time.monotonic(), time.process_time()
        time.sleep(_LOOK_SECONDS)
        late = time.monotonic() - at - _LOOK_SECONDS
        # Our own threads delay this one too, for as long as they compute.
        if late - (time.process_time() - used) > _STARVED_SECONDS:
            return


def _set_own_nice(of_session: int, of_threads: int, spared: Collection[int], proc: Path) -> None:
    if os.getsid(0) == os.getpid():  # else it is others' session too
        with contextlib.suppress(OSError):
            (proc / "self/autogroup").write_text(str(of_session), encoding="ascii")
    with contextlib.suppress(OSError):  # no file descriptor is left
        for thread in {int(task.name) for task in (proc / "self/task").iterdir()} - set(spared):
            with contextlib.suppress(OSError):  # it has just ended, or may not come back
                os.setpriority(os.PRIO_PROCESS, thread, of_threads)
