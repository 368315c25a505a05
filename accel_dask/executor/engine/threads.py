"""The pools of query threads. All calls into DuckDB run on these threads.

An executor has two pools. The size of each pool is the tenant's limit on concurrent queries. The
first pool runs whole queries, and the second computes partial results for other executors. DuckDB
needs a large stack for deeply nested plans, but the address space is too small to give every thread
one. Therefore only the few query threads have large stacks. The many threads that serve network
connections have small stacks.

A free query thread can be *parked* on a connection, which means that it waits for that connection's
next ticket. It then reads and runs the ticket itself, which saves a switch between threads. Other
queries can still take a parked thread.
"""

from __future__ import annotations

import logging
import os
import select
import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from queue import SimpleQueue
from typing import Final, Protocol

from accel_dask.errors import AccelError, ResourceExhausted
from accel_dask.system.speedups import Speedup, is_on

log = logging.getLogger(__name__)

_CLIENT_POLL_SECONDS = 0.02
_RETRY_AFTER_MS = 100


class Waiting(Protocol):
    """A query that is waiting for a thread."""

    deadline: float

    def check_stopped(self) -> None:
        """Raise an error if the query was canceled or has exceeded its time or CPU limit."""


_Done = SimpleQueue[BaseException | None]


class EngineThread:
    """A thread that makes calls into DuckDB. Only one query uses the thread at a time."""

    def __init__(self, name: str) -> None:
        self.reservation: Reservation | None = None
        self.is_parked = False
        """Whether the thread is free and waiting for data on a connection."""
        self._work: SimpleQueue[tuple[Callable[[], None], _Done] | None] = SimpleQueue()
        self._wake_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()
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

    def end(self) -> None:
        self._work.put(None)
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


class _Waiter:
    """A query's entry in the wait queue."""

    def __init__(self) -> None:
        self.thread: EngineThread | None = None
        self.is_assigned = threading.Event()


class EngineThreads:
    """A pool of query threads. When all are busy, queries wait in a queue until their deadline."""

    def __init__(self, tenant: str, what: str, count: int, queue_length: int | None) -> None:
        """Start `count` threads.

        `what` is a plural noun that names the work in messages. If `queue_length` is None, the
        queue is unbounded.
        """
        self._tenant = tenant
        self._what = what
        self._queue_length = queue_length
        self._all = tuple(EngineThread(f"{what}-{i}") for i in range(count))
        self._by_ident = {thread.ident: thread for thread in self._all}
        self._lock = threading.Lock()
        self.free = list(self._all)
        """The free threads. The pool takes threads from the end of this list. Threads that are
        waiting on a connection are kept at the front, so they are taken last.
        """
        self._queue: deque[_Waiter] = deque()
        self._is_closed = False
        self._can_park: Final = is_on(Speedup.PARKED_THREADS)

    def acquire(self, query: Waiting) -> EngineThread:
        """Return a thread for the exclusive use of `query`.

        If this method is called on a query thread that `reserve` or `park` has reserved, return
        that same thread. Otherwise, waiting queries receive threads in order of arrival.

        Raises:
            ResourceExhausted: If the queue is full, or no thread became free before the deadline.
            AccelError: If the query was stopped while waiting.
        """
        here = self._by_ident.get(threading.get_ident())
        if here is not None and here.reservation is not None:
            here.reservation = None
            return here
        with self._lock:
            if self.free:
                return self._take_free()
            if self._queue_length is not None and len(self._queue) >= self._queue_length:
                raise self._limit_error(f"{len(self._queue)} more are waiting")
            waiter = _Waiter()
            self._queue.append(waiter)
        return self._wait(query, waiter)

    def release(self, thread: EngineThread) -> None:
        with self._lock:
            if self._queue:
                waiter = self._queue.popleft()
                waiter.thread = thread
                waiter.is_assigned.set()
            else:
                self.free.append(thread)

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            for thread in self.free:
                if thread.is_parked:
                    thread.wake()
        for thread in self._all:
            thread.end()

    # Parking threads on connections

    def reserve(self) -> Reservation | None:
        """Reserve a free thread for the next query. Return None if no thread is free."""
        with self._lock:
            if not self.free or self._is_closed or not self._can_park:
                return None
            return _reserved(self._take_free())

    def cancel_reservation(self, reservation: Reservation) -> None:
        """Release the reserved thread, unless a query has acquired it."""
        if reservation.thread.reservation is reservation:
            reservation.thread.reservation = None
            self.release(reservation.thread)

    def park(self, thread: EngineThread, connection: socket.socket) -> Reservation | None:
        """Make the idle `thread` wait for data on `connection`. Call this on `thread` itself.

        When data arrives, reserve the thread and return the reservation. Return None if another
        query took the thread in the meantime.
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
                self.free.remove(thread)
                return _reserved(thread)
            thread.is_parked = False
        thread.clear_wakeup()
        return None

    def _take_free(self) -> EngineThread:
        """Take a free thread, and wake it if it is waiting on a connection. Requires the lock."""
        thread = self.free.pop()
        if thread.is_parked:
            thread.is_parked = False
            thread.wake()
        return thread

    def _wait(self, query: Waiting, waiter: _Waiter) -> EngineThread:
        try:
            while not waiter.is_assigned.wait(_CLIENT_POLL_SECONDS):
                if time.monotonic() >= query.deadline:
                    raise self._limit_error("none of them finished before this query's deadline")
                query.check_stopped()
        except BaseException:
            self._leave(waiter)
            raise
        assert waiter.thread is not None
        return waiter.thread

    def _leave(self, waiter: _Waiter) -> None:
        with self._lock:
            if waiter.thread is None:
                self._queue.remove(waiter)
                return
        self.release(waiter.thread)  # A thread was assigned just as the query gave up.

    def _limit_error(self, detail: str) -> ResourceExhausted:
        return ResourceExhausted(
            f"Tenant {self._tenant} is at its limit of {len(self._all)} concurrent {self._what} "
            f"on this executor, and {detail}; retry after {_RETRY_AFTER_MS} ms."
        )


def _reserved(thread: EngineThread) -> Reservation:
    thread.reservation = Reservation(thread)
    return thread.reservation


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
