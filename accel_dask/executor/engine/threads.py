"""The pools of query threads. All calls into DuckDB run on these threads.

An executor has two pools. The size of each pool is the tenant's limit on concurrent queries, plus
the reserve. The first pool runs whole queries, and the second computes partial results for other
executors. DuckDB needs a large stack for deeply nested plans, but the address space is too small to
give every thread one. Therefore only the few query threads have large stacks. The many threads that
serve network connections have small stacks.

A free query thread can be *parked* on a connection, which means that it waits for that connection's
next ticket. It then reads and runs the ticket itself, which saves a switch between threads. Other
queries can still take a parked thread.

The tenant's users share a pool as `accel_dask.model.fair_slots` describes. A thread can be given a
lower CPU priority for the rest of its query. An unprivileged process cannot raise the priority
again, so the thread is replaced after that query.
"""

from __future__ import annotations

import contextlib
import logging
import os
import select
import socket
import threading
import time
from collections.abc import Callable, Container, Sequence
from queue import SimpleQueue
from typing import Final, Protocol

from accel_dask.errors import AccelError, ResourceExhausted
from accel_dask.executor.confinement.limits import ENGINE_STACK_BYTES
from accel_dask.model.fair_slots import NO_USER, Capacity, FairSlots, heavy_users
from accel_dask.system.priority import BACKGROUND_NICE
from accel_dask.system.speedups import Speedup, is_on

log = logging.getLogger(__name__)

_CLIENT_POLL_SECONDS = 0.02
_RETRY_AFTER_MS = 100


class Waiting(Protocol):
    """A query that is waiting for a thread, or has one."""

    deadline: float
    user: str

    @property
    def cpu_ms(self) -> float:
        """The CPU time that the query has used so far."""

    @property
    def is_computing(self) -> bool:
        """Whether DuckDB is working on the query."""

    def check_stopped(self) -> None:
        """Raise an error if the query was canceled or has exceeded its time or CPU limit."""


_Done = SimpleQueue[BaseException | None]


class EngineThread:
    """A thread that makes calls into DuckDB. Only one query uses the thread at a time."""

    def __init__(self, name: str) -> None:
        self.reservation: Reservation | None = None
        self.is_parked = False
        """Whether the thread is free and waiting for data on a connection."""
        self.has_low_priority = False
        self.name: Final = name
        self._work: SimpleQueue[tuple[Callable[[], None], _Done] | None] = SimpleQueue()
        self._wake_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        usual_bytes = threading.stack_size(ENGINE_STACK_BYTES)
        try:
            self._thread.start()
        except RuntimeError:
            os.close(self._wake_fd)
            raise
        finally:
            threading.stack_size(usual_bytes)
        assert self._thread.ident is not None
        self.ident: Final = self._thread.ident
        self.cpu_clock: Final = time.pthread_getcpuclockid(self._thread.ident)

    def call(self, work: Callable[[], None]) -> None:
        """Run `work` on this thread, wait for it to finish, and re-raise any exception."""
        if threading.get_ident() == self.ident:
            failure = _run_catching(work)
        else:
            done: _Done = SimpleQueue()
            self._work.put((work, done))
            failure = done.get()
        if failure is not None:
            raise failure

    def wait_for(self, connection: socket.socket) -> None:
        """Block until `connection` is readable or `wake` is called.

        This method must be called on the query thread itself.
        """
        poller = select.poll()
        poller.register(connection, select.POLLIN)
        poller.register(self._wake_fd, select.POLLIN)
        poller.poll()

    def wake(self) -> None:
        """Make the current or next call of `wait_for` return."""
        os.eventfd_write(self._wake_fd, 1)

    def clear_wakeup(self) -> None:
        """Consume a pending wake-up, so that the next `wait_for` blocks again."""
        os.eventfd_read(self._wake_fd)

    def lower_priority(self) -> None:
        """Permanently give this thread about a ninth of its CPU weight."""
        if not self.has_low_priority:
            self.has_low_priority = True
            thread = self._thread.native_id
            assert thread is not None
            with contextlib.suppress(OSError):  # A sandbox may forbid the change.
                nice = os.getpriority(os.PRIO_PROCESS, thread)
                os.setpriority(os.PRIO_PROCESS, thread, nice + BACKGROUND_NICE)

    def stop(self) -> None:
        """Make the thread exit after its current work."""
        self._work.put(None)

    def is_alive(self) -> bool:
        return self._thread.is_alive()

    def end(self) -> None:
        self.stop()
        self._thread.join()
        os.close(self._wake_fd)

    def _run(self) -> None:
        while (task := self._work.get()) is not None:
            work, done = task
            failure = _run_catching(work)
            del (
                task,
                work,
            )  # Free the query's objects here, not on a thread with a small stack.
            done.put(failure)
            del failure


class Reservation:
    """Reserves a query thread for a connection's next request.

    The reserved thread reads the request and then calls `EngineThreads.acquire` to run the query.
    That call returns the same thread, so no thread switch is needed.
    """

    def __init__(self, thread: EngineThread) -> None:
        self.thread: Final = thread


class _Claim:
    """A query's entry in the wait queue, which later holds the query's thread."""

    __slots__ = ("query", "thread", "wakeup")

    def __init__(self, query: Waiting | None) -> None:
        self.query = query
        """The query, or None for a reservation."""
        self.thread: EngineThread | None = None
        self.wakeup: threading.Event | None = None
        """An event that is set when a waiting query gets a thread or is removed from the queue."""


class EngineThreads:
    """A pool of query threads. When all are busy, queries wait in a queue until their deadline."""

    def __init__(
        self, tenant: str, what: str, count: int, queue_length: int | None, reserve: int = 0
    ) -> None:
        """Start `count` threads, and `reserve` more for users who have less than their share.

        `what` is a plural noun that names the work in messages. If `queue_length` is None, the
        queue is unbounded.
        """
        self._tenant = tenant
        self._what = what
        self._queue_length = queue_length
        self._capacity: Final = Capacity(count, reserve)
        self.free = [EngineThread(f"{what}-{i}") for i in range(count + reserve)]
        """The free threads. The pool takes threads from the end of this list. Threads that are
        waiting on a connection are kept at the front, so they are taken last.
        """
        self._by_ident = {thread.ident: thread for thread in self.free}
        self._lock = threading.Lock()
        self.slots: Final = FairSlots[_Claim]()
        self._claims: dict[EngineThread, _Claim] = {}
        self._retired: list[EngineThread] = []
        """The released threads with a low priority. Each keeps its slot until it is replaced."""
        self._is_closed = False
        self._can_park: Final = is_on(Speedup.PARKED_THREADS)

    def acquire(self, query: Waiting) -> EngineThread:
        """Return a thread for the exclusive use of `query`.

        If this method is called on a query thread that `reserve` or `park` has reserved, return
        that same thread.

        Raises:
            ResourceExhausted: If the queue is full, or no thread became free before the deadline.
            AccelError: If the query was stopped while waiting.
        """
        with self._lock:
            here = self._by_ident.get(threading.get_ident())
            if here is not None and here.reservation is not None:
                here.reservation = None
                claim = self._claims[here]
                claim.query = query
                self.slots.reassign(claim, query.user)
                self._start_waiting()
                return here
            claim = _Claim(query)
            if self.slots.try_start(claim, query.user, self._capacity):
                return self._assign(claim, self.free[-1])
            if self._queue_length is not None and len(self.slots.waiting) >= self._queue_length:
                if (displaced := self.slots.displaced_by(query.user)) is None:
                    raise self._queue_error()
                self.slots.remove(displaced)
                assert displaced.wakeup is not None
                displaced.wakeup.set()
            claim.wakeup = threading.Event()
            self.slots.join(claim, query.user)
        return self._wait(query, claim, claim.wakeup)

    def release(self, thread: EngineThread) -> None:
        with self._lock:
            if thread.has_low_priority:
                self._claims[thread].query = None
                self._retired.append(thread)
                thread.stop()
            else:
                self._release(thread, thread)

    def _release(self, thread: EngineThread, successor: EngineThread) -> None:
        self.slots.remove(self._claims.pop(thread))
        self.free.append(successor)
        self._start_waiting()

    def _start_waiting(self) -> None:
        while self.slots.waiting and (claim := self.slots.start_next(self._capacity)) is not None:
            self._assign(claim, self.free[-1])
            assert claim.wakeup is not None
            claim.wakeup.set()

    def queries(self) -> list[Waiting]:
        """Return the queries that have a thread."""
        with self._lock:
            return [claim.query for claim in self._claims.values() if claim.query is not None]

    def lower_priority_of(self, users: Container[str]) -> None:
        """Lower the CPU priority of the running queries of `users`."""
        with self._lock:
            for thread, claim in self._claims.items():
                # While a query fetches its inputs, it starts helper threads that outlive it.
                query = claim.query
                if query is not None and query.user in users and query.is_computing:
                    thread.lower_priority()

    def replace_retired(self) -> None:
        """Replace the threads with a low priority that have exited.

        The caller must have the normal priority, because a new thread inherits it.
        """
        for thread in [one for one in self._retired if not one.is_alive()]:
            try:
                successor = EngineThread(thread.name)
            except RuntimeError, OSError, MemoryError:  # The next call tries again.
                return
            thread.end()
            with self._lock:
                self._retired.remove(thread)
                # A new thread can have the identifier of any thread that has exited.
                if self._by_ident.get(thread.ident) is thread:
                    del self._by_ident[thread.ident]
                self._by_ident[successor.ident] = successor
                self._release(thread, successor)

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            for thread in self.free:
                if thread.is_parked:
                    thread.wake()
            threads = [*self.free, *self._claims]
        for thread in threads:
            thread.end()

    # Parking threads on connections

    def reserve(self) -> Reservation | None:
        """Reserve a free thread for the next query. Return None if no thread is free."""
        with self._lock:
            if not self.free or self._is_closed or not self._can_park:
                return None
            return self._reserve(self.free[-1])

    def _reserve(self, thread: EngineThread) -> Reservation | None:
        claim = _Claim(None)
        if not self.slots.try_start(claim, NO_USER, self._capacity):
            return None
        thread.reservation = Reservation(self._assign(claim, thread))
        return thread.reservation

    def cancel_reservation(self, reservation: Reservation) -> None:
        """Release the reserved thread, unless a query has acquired it."""
        if reservation.thread.reservation is reservation:
            reservation.thread.reservation = None
            self.release(reservation.thread)

    def park(self, thread: EngineThread, connection: socket.socket) -> Reservation | None:
        """Make the idle `thread` wait for data on `connection`. Call this on `thread` itself.

        When data arrives, reserve the thread and return the reservation. Return None if another
        query took the thread in the meantime, or if all regular slots are in use.
        """
        with self._lock:
            if self._is_closed or thread not in self.free:
                return None
            self.free.remove(thread)
            self.free.insert(0, thread)
            thread.is_parked = True
        thread.wait_for(connection)
        with self._lock:
            if thread.is_parked and not self._is_closed:
                thread.is_parked = False
                return self._reserve(thread)
            thread.is_parked = False
        thread.clear_wakeup()
        return None

    def _assign(self, claim: _Claim, thread: EngineThread) -> EngineThread:
        """Take a free thread, and wake it if it is waiting on a connection. Requires the lock."""
        self.free.remove(thread)
        if thread.is_parked:
            thread.is_parked = False
            thread.wake()
        claim.thread, self._claims[thread] = thread, claim
        return thread

    def _wait(self, query: Waiting, claim: _Claim, wakeup: threading.Event) -> EngineThread:
        try:
            while not wakeup.wait(_CLIENT_POLL_SECONDS):
                if time.monotonic() >= query.deadline:
                    raise self._limit_error("none of them finished before this query's deadline")
                query.check_stopped()
        except BaseException:
            self._leave(claim)
            raise
        if claim.thread is None:
            raise self._queue_error()
        return claim.thread

    def _leave(self, claim: _Claim) -> None:
        with self._lock:
            if claim.thread is None:
                self.slots.remove(claim)
                return
        self.release(claim.thread)  # A thread was assigned just as the query gave up.

    def _queue_error(self) -> ResourceExhausted:
        return self._limit_error(f"{self._queue_length} more are waiting")

    def _limit_error(self, detail: str) -> ResourceExhausted:
        return ResourceExhausted(
            f"Tenant {self._tenant} is at its limit of {self._capacity.limit} concurrent "
            f"{self._what} on this executor, and {detail}; retry after {_RETRY_AFTER_MS} ms."
        )


def share_cpu(pools: Sequence[EngineThreads]) -> None:
    """Lower the priority of the users who use far more CPU time than another user.

    Call this periodically while queries are running, on a thread with the normal priority.
    """
    users = heavy_users((query.user, query.cpu_ms) for pool in pools for query in pool.queries())
    for pool in pools:
        if users:
            pool.lower_priority_of(users)
        pool.replace_retired()


def _run_catching(work: Callable[[], None]) -> BaseException | None:
    """Run `work` and return the exception that it raised, or None."""
    try:
        work()
    except BaseException as error:  # noqa: BLE001 - re-raised in the waiting thread
        return _without_frames(error)
    return None


def _without_frames(error: BaseException) -> BaseException:
    """Remove the tracebacks from `error` and its causes.

    A traceback keeps the query's plan alive, and freeing a deeply nested plan needs a large stack.
    Removing the tracebacks frees the plan on the query thread, which has such a stack.
    """
    if not isinstance(error, AccelError):
        log.error("A task on a query thread failed unexpectedly", exc_info=error)
    pending: list[BaseException | None] = [error]
    seen: set[int] = set()
    while pending:
        cause = pending.pop()
        if cause is not None and id(cause) not in seen:
            seen.add(id(cause))
            cause.__traceback__ = None
            pending += [cause.__cause__, cause.__context__]
    return error
