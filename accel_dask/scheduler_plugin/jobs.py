"""Work that waits for something outside, one piece at a time for each key, on threads."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Final

from accel_dask.errors import AccelError, LoadError

logger = logging.getLogger(__name__)

_MOST: Final = 16
"""Jobs at the same time."""


@dataclass(slots=True)
class Job:
    """A piece of work; its `outcome` is there once `is_done`."""

    kind: str
    subject: object
    """What it is about, for whoever started it."""
    started: float
    """Seconds of the master's steady clock."""
    outcome: object = None
    is_done: bool = False
    is_wanted: bool = field(default=True)
    """False: nobody will look at the outcome."""
    returned: threading.Event = field(default_factory=threading.Event)
    """Set once the job's thread has come back, also where it was given up before."""


class Jobs:
    """Runs functions on daemon threads. All methods are for one thread, the control loop's."""

    def __init__(self, on_done: Callable[[], None]) -> None:
        self._on_done = on_done
        self._running: dict[Hashable, Job] = {}
        self._left: dict[Hashable, list[Job]] = {}

    def get(self, key: Hashable) -> Job | None:
        return self._running.get(key)

    def values(self) -> tuple[Job, ...]:
        return tuple(self._running.values())

    def items(self) -> tuple[tuple[Hashable, Job], ...]:
        return tuple(self._running.items())

    def is_full(self) -> bool:
        """Whether all threads are busy."""
        return sum(not job.is_done for job in self._running.values()) >= _MOST

    def start(
        self,
        key: Hashable,
        kind: str,
        subject: object,
        now: float,
        run: Callable[[], object],
        *,
        is_extra: bool = False,
    ) -> bool:
        """Run `run` in the background; False if the key is busy or all threads are.
        `is_extra`: it has a thread even then."""
        if key in self._running or (self.is_full() and not is_extra):
            return False
        job = Job(kind, subject, now)
        self._running[key] = job
        # Daemon threads: a source that never answers must not keep the process from ending.
        threading.Thread(
            target=self._run, args=(job, run), name=f"accel-{kind}", daemon=True
        ).start()
        return True

    def give_up(self, key: Hashable, outcome: object) -> None:
        """End the job under `key` with `outcome`; its thread is left behind."""
        job = self._running[key]
        job.outcome = outcome
        job.is_done = True
        self._left.setdefault(key, []).append(job)

    def left_behind(self, key: Hashable) -> tuple[Job, ...]:
        """Jobs of `key` that were given up and whose threads still run."""
        left = [job for job in self._left.pop(key, ()) if not job.returned.is_set()]
        if left:
            self._left[key] = left
        return tuple(left)

    def forget(self, key: Hashable) -> None:
        self._running.pop(key, None)

    def _run(self, job: Job, run: Callable[[], object]) -> None:
        try:
            outcome = run()
        except AccelError as error:
            outcome = error
        except BaseException as error:  # also a panic of Rust: every job must end
            logger.exception("a %s job for %s failed unexpectedly", job.kind, job.subject)
            outcome = LoadError(
                f"internal error ({type(error).__name__}) in {job.kind}; see the master's log"
            )
        job.returned.set()
        if not job.is_done:  # else it was given up meanwhile
            job.outcome = outcome
            job.is_done = True
        self._on_done()
