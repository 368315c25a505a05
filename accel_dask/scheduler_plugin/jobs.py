"""Runs blocking work on background threads, with at most one job per key."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Final

from accel_dask.errors import AccelError, LoadError

logger = logging.getLogger(__name__)

_MAX_JOBS: Final = 16
"""The maximum number of concurrent jobs."""


@dataclass(slots=True)
class Job:
    """A unit of background work. Its `outcome` is valid once `is_done` is set."""

    kind: str
    subject: object
    """Context that the caller associates with the job."""
    started: float
    """The start time on the master's monotonic clock, in seconds."""
    outcome: object = None
    is_done: bool = False
    is_wanted: bool = field(default=True)
    """False if the outcome will be discarded."""
    returned: threading.Event = field(default_factory=threading.Event)
    """An event that is set when the job's thread ends, even if the job was abandoned."""


class Jobs:
    """Runs functions on daemon threads. Only the control loop's thread may call its methods."""

    def __init__(self, on_done: Callable[[], None]) -> None:
        self._on_done = on_done
        self._running: dict[Hashable, Job] = {}
        self._abandoned: dict[Hashable, list[Job]] = {}

    def get(self, key: Hashable) -> Job | None:
        return self._running.get(key)

    def values(self) -> tuple[Job, ...]:
        return tuple(self._running.values())

    def items(self) -> tuple[tuple[Hashable, Job], ...]:
        return tuple(self._running.items())

    def is_full(self) -> bool:
        """Return whether all threads are busy."""
        return sum(not job.is_done for job in self._running.values()) >= _MAX_JOBS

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
        """Start `run` on a background thread, and return whether it was started.

        It is not started if `key` already has a job, or if the limit on threads has been reached.
        With `is_extra`, the limit on threads is ignored.
        """
        if key in self._running or (self.is_full() and not is_extra):
            return False
        job = Job(kind, subject, now)
        self._running[key] = job
        # Use a daemon thread, so that a hung source cannot prevent the process from exiting.
        threading.Thread(
            target=self._run, args=(job, run), name=f"accel-{kind}", daemon=True
        ).start()
        return True

    def abandon(self, key: Hashable, outcome: object) -> None:
        """Stop waiting for the job with the given key, and set its result to `outcome`.

        The job's thread keeps running, but its result is ignored.
        """
        job = self._running[key]
        job.outcome = outcome
        job.is_done = True
        self._abandoned.setdefault(key, []).append(job)

    def abandoned(self, key: Hashable) -> tuple[Job, ...]:
        """Return the abandoned jobs for `key` that are still running."""
        running = [job for job in self._abandoned.pop(key, ()) if not job.returned.is_set()]
        if running:
            self._abandoned[key] = running
        return tuple(running)

    def forget(self, key: Hashable) -> None:
        self._running.pop(key, None)

    def _run(self, job: Job, run: Callable[[], object]) -> None:
        try:
            outcome = run()
        except AccelError as error:
            outcome = error
        # Every job must end, even after a panic in a Rust extension.
        except BaseException as error:
            logger.exception("The %s job for %s failed unexpectedly.", job.kind, job.subject)
            outcome = LoadError(
                f"Internal error ({type(error).__name__}) in a {job.kind} job. See the master's "
                "log."
            )
        job.returned.set()
        if not job.is_done:  # Otherwise the job has been abandoned.
            job.outcome = outcome
            job.is_done = True
        self._on_done()
