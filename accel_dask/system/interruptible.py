"""Runs calls on separate threads, so that Ctrl-C interrupts the wait but not the call.

Python can raise `KeyboardInterrupt` at any point in the main thread. If that happens just after a
library has acquired a lock, the lock might never be released. In gRPC 1.86, all calls on a channel
share such locks. One leaked lock then blocks every call, and keeps the process from exiting.
"""

from __future__ import annotations

import signal
import socket
import threading
from collections.abc import Callable
from concurrent.futures import Future
from queue import SimpleQueue
from typing import TypeVar

T = TypeVar("T")


def begin(call: Callable[[], T], name: str, future: Future[T]) -> None:
    """Run `call` on a daemon thread called `name`, and store its outcome in `future`."""

    future.set_running_or_notify_cancel()  # The call runs even if the waiter gives up.

    def run() -> None:
        try:
            future.set_result(call())
        except BaseException as error:  # noqa: BLE001 - re-raised in the waiting thread
            future.set_exception(error)

    threading.Thread(target=run, name=name, daemon=True).start()


def off_main_thread(call: Callable[[], T]) -> T:
    """Run `call` and return its result. Ctrl-C never interrupts `call` itself.

    Python handles signals only on the main thread. When this function is called from the main
    thread, it runs `call` on another thread. Ctrl-C then ends only the wait for the result.
    """
    if threading.current_thread() is not threading.main_thread():
        return call()
    future: Future[T] = Future()
    finished: SimpleQueue[Future[T]] = SimpleQueue()  # Waits in C, without a Python-level lock.
    future.add_done_callback(finished.put)
    try:
        begin(call, "uninterrupted", future)
    except RuntimeError:  # The interpreter is shutting down and cannot start threads.
        return call()
    return finished.get().result()


def wait_for_signal(signalled: threading.Event) -> None:
    """Wait on the main thread until a signal handler sets `signalled` or raises an exception.

    Linux can deliver a signal to any thread, but Python runs the handler only when the main thread
    wakes up. The wakeup descriptor wakes it. `Event.wait` cannot be used, because it would hold
    a lock that the signal handler needs.
    """
    reader, writer = socket.socketpair()
    with reader, writer:
        writer.setblocking(False)
        previous = signal.set_wakeup_fd(writer.fileno())
        try:
            while not signalled.is_set():
                reader.recv(4096)
        finally:
            signal.set_wakeup_fd(previous)
