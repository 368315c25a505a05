"""Starts, monitors and stops executor processes. This runs in the Dask nanny.

Executors are forked from the zygote, a template process that has already imported their modules. A
single thread monitors all executors. When an executor exits, its control socket closes, so the
thread notices within milliseconds. If the nanny dies for any reason, the kernel kills all executors
(see `executor/confinement/life_line.py`).
"""

from __future__ import annotations

import contextlib
import logging
import os
import secrets
import selectors
import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path

from accel_dask.errors import AccelError, ExecutorUnavailable, error_class
from accel_dask.executor.confinement.limits import allow_more_open_files
from accel_dask.executor.control import Message, to_line
from accel_dask.executor.spec import ExecutorSpec
from accel_dask.model.codec import encode
from accel_dask.system.progress import CHECK_SECONDS, FreezeDetector, StartTimeout
from accel_dask.worker_plugin.executors.ports import ExecutorPorts, Listener
from accel_dask.worker_plugin.executors.process_record import ProcessRecords
from accel_dask.worker_plugin.executors.running_executor import OnExit, RunningExecutor
from accel_dask.worker_plugin.executors.zygote_process import ZygoteProcess

log = logging.getLogger(__name__)

_STATUS_SECONDS = 0.05
"""How long to wait for an executor's exit status after its socket has closed."""
_ZYGOTE_SECONDS = 10.0
_RESPAWN_PAUSE_SECONDS = 1.0
_KILL_SECONDS = 5.0
_FORK_ATTEMPTS = 3


def new_incarnation() -> str:
    """Return a random identifier for one start of an executor."""
    return secrets.token_hex(8)


class ExecutorHost:
    """The executor processes of one host. Thread-safe."""

    def __init__(
        self,
        run_dir: Path,
        *,
        on_exit: OnExit | None = None,
        ping_seconds: float = 1.0,
        hung_seconds: float = 5.0,
        ports: range = range(0),
    ) -> None:
        """Create the pool. No other host may use `run_dir`.

        `on_exit(executor, reason)` is called on a new thread whenever a READY executor exits.
        Executors listen on `ports`. If that range is empty, they use any free port.
        """
        self._ports = ExecutorPorts(ports) if ports else None
        self._records = ProcessRecords(run_dir / "processes")
        self._on_exit = on_exit
        self._ping_seconds = ping_seconds
        self._max_unanswered = max(round(hung_seconds / ping_seconds), 1)
        self._lock = threading.Lock()
        self._selector = selectors.DefaultSelector()
        self._wake_read, self._wake_write = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._calls: deque[Callable[[], None]] = deque()
        self._executors: dict[str, RunningExecutor] = {}
        self._ending: dict[str, float] = {}
        self._life_read, self._life_write = os.pipe2(os.O_CLOEXEC)
        self._zygote: ZygoteProcess | None = None
        self._zygote_changed = threading.Condition(self._lock)
        self._respawn_at = float("inf")
        self._next_ping = 0.0
        self._zygote_freeze = FreezeDetector(hung_seconds, ping_seconds)
        self._is_closing = False
        self._thread = threading.Thread(target=self._run, name="executors", daemon=True)

    # Methods called by the host agent

    def start(self) -> None:
        """Start the process that forks executors (the zygote), and wait until it is ready.

        Any processes that are left from a previous run are killed first.

        Raises:
            ExecutorUnavailable: If the zygote does not start.
        """
        self._records.kill_all(_KILL_SECONDS)
        allow_more_open_files()  # Each executor has a listening socket, even while it is suspended.
        self._selector.register(self._wake_read, selectors.EVENT_READ, self._drain_wake)
        self._thread.start()
        self._call(self._start_zygote)
        self._warm_zygote()

    def listen(self, host: str) -> Listener:
        """Open a listening socket for an executor. The caller must close it. See `Listener`."""
        return Listener(host, self._ports)

    def launch(
        self, spec: ExecutorSpec, timeout_seconds: float = 30.0, listener: Listener | None = None
    ) -> RunningExecutor:
        """Start an executor and wait until it is READY.

        Without `listener`, the executor gets a listening socket that closes when it exits.

        Raises:
            AccelError: If the executor reported a startup error, such as `ShardDamaged`.
            ExecutorUnavailable: If it exited or did not become READY in time.
            ResourceExhausted: If all ports of the range are in use.
        """
        if listener is None:
            with contextlib.closing(self.listen(spec.host)) as own:
                return self.launch(spec, timeout_seconds, own)
        requested_at = time.monotonic()
        for left in reversed(range(_FORK_ATTEMPTS)):
            zygote = self._warm_zygote()
            executor = self._fork(zygote, spec, listener, requested_at)
            is_in_time = _wait_until_settled(executor, zygote, timeout_seconds)
            if executor.is_ready:
                return executor
            if executor.pid or not left or not is_in_time:
                raise _launch_error(executor)
            log.warning("The zygote exited before forking the %s; retrying", executor.label)
        raise AssertionError("unreachable")

    @property
    def starting_thread(self) -> int | None:
        """The ID of the operating system thread that starts child processes.

        The child processes inherit the nice value of this thread.
        """
        return self._thread.native_id

    def running(self) -> tuple[RunningExecutor, ...]:
        """Return the executors that are READY and have not exited."""
        with self._lock:
            return tuple(e for e in self._executors.values() if e.is_ready)

    def close(self) -> None:
        """Immediately kill all executors and the process that forks them."""
        with self._lock:
            self._is_closing = True
            executors = tuple(self._executors.values())
            zygote = self._zygote
            self._zygote_changed.notify_all()
        os.close(self._life_write)  # This makes the kernel kill them.
        for executor in executors:
            executor.kill("the host is shutting down")
        for executor in executors:
            executor.wait_ended(_KILL_SECONDS)
        if zygote is not None:
            zygote.end(_KILL_SECONDS)
            self._records.remove(zygote.pid)
        self._wake()
        if self._thread.ident is not None:
            self._thread.join(_KILL_SECONDS)
        self._selector.close()
        for fd in (self._life_read, self._wake_read, self._wake_write):
            os.close(fd)

    # Methods that run on the caller's thread

    def _warm_zygote(self) -> ZygoteProcess:
        def pids() -> tuple[int]:
            zygote = self._zygote
            return (zygote.pid if zygote else os.getpid(),)

        timeout = StartTimeout("The zygote process", _ZYGOTE_SECONDS, pids)
        while True:
            with self._lock:
                if self._is_closing:
                    raise ExecutorUnavailable("The host is shutting down.")
                if self._zygote is not None and self._zygote.is_warm:
                    return self._zygote
                if self._zygote_changed.wait(CHECK_SECONDS):
                    continue
            if timeout.has_expired():
                if (stuck := self._zygote) is not None:
                    stuck.kill()  # The next attempt gets a new one.
                raise ExecutorUnavailable(
                    "The zygote process, which forks executors, did not start within "
                    f"{_ZYGOTE_SECONDS:g} s. See the host's log for details."
                )

    def _fork(
        self, zygote: ZygoteProcess, spec: ExecutorSpec, listener: Listener, requested_at: float
    ) -> RunningExecutor:
        ours, theirs = socket.socketpair()
        executor = RunningExecutor(spec, ours, requested_at, listener.address)
        with self._lock:
            if self._is_closing:
                raise ExecutorUnavailable("The host is shutting down.")
            self._executors[spec.incarnation] = executor
        try:
            zygote.fork(spec.incarnation, theirs, listener.socket)
        except OSError as error:
            log.warning("Could not send a fork request to the zygote: %s", error)
        finally:
            theirs.close()
        executor.send_spec(to_line({"spec": encode(spec).decode()}))
        self._call(lambda: self._watch(executor))
        return executor

    # Methods of the monitoring thread

    def _call(self, work: Callable[[], None]) -> None:
        self._calls.append(work)
        self._wake()

    def _wake(self) -> None:
        with contextlib.suppress(BlockingIOError):  # A wake-up is already pending.
            os.write(self._wake_write, b"x")

    def _drain_wake(self) -> None:
        os.read(self._wake_read, 4096)

    def _run(self) -> None:
        while True:
            try:
                self._run_once()
            except Exception:  # The thread must keep monitoring the other executors.
                log.exception("A round of executor monitoring failed")
            with self._lock:
                if self._is_closing and not self._executors:
                    return

    def _run_once(self) -> None:
        for key, _ in self._selector.select(self._pause()):
            key.data()
        while self._calls:
            self._calls.popleft()()
        now = time.monotonic()
        for incarnation, until in tuple(self._ending.items()):
            if now >= until:
                self._finish(self._executors[incarnation])
        if now >= self._next_ping:
            self._next_ping = now + self._ping_seconds
            self._ping()
        if now >= self._respawn_at:
            self._start_zygote()

    def _pause(self) -> float | None:
        now = time.monotonic()
        times = [self._respawn_at, *self._ending.values()]
        until = min([*times, self._next_ping] if self._executors else times)
        return None if until == float("inf") else max(until - now, 0.0)

    def _watch(self, executor: RunningExecutor) -> None:
        self._selector.register(
            executor.control, selectors.EVENT_READ, lambda: self._read(executor)
        )

    def _read(self, executor: RunningExecutor) -> None:
        messages = executor.receive()
        if messages is None:
            self._selector.unregister(executor.control)
            if executor.status is not None or not executor.pid:
                self._finish(executor)
            else:
                self._ending[executor.incarnation] = time.monotonic() + _STATUS_SECONDS
            return
        for message in messages:
            executor.handle_message(message)
            if "ready" in message:
                self._record(executor)

    def _finish(self, executor: RunningExecutor) -> None:
        """Clean up after an executor has exited, and only then call `on_exit`."""
        self._ending.pop(executor.incarnation, None)
        with self._lock:
            self._executors.pop(executor.incarnation, None)
        if executor.pid:
            self._records.remove(executor.pid)
        was_ready = executor.is_ready
        executor.finish()
        level = logging.DEBUG if executor.is_suspended else logging.INFO
        log.log(level, "The %s exited: %s", executor.label, executor.exit_reason)
        if was_ready and self._on_exit is not None and not self._is_closing:
            threading.Thread(
                target=self._on_exit, args=(executor, executor.exit_reason), daemon=True
            ).start()

    def _ping(self) -> None:
        zygote = self._zygote
        if zygote is not None and self._zygote_freeze.is_frozen(zygote.pid):
            log.warning("Zygote %d is frozen, and is killed", zygote.pid)
            zygote.kill()
        for executor in tuple(self._executors.values()):
            if not executor.is_ready:
                continue
            if executor.unanswered >= self._max_unanswered:
                executor.kill(f"it did not respond to {executor.unanswered} pings")
            else:
                executor.ping()

    # Zygote management, on the monitoring thread

    def _start_zygote(self) -> None:
        self._respawn_at = float("inf")
        if self._is_closing:
            return
        zygote = ZygoteProcess(self._life_read)
        self._records.write(zygote.pid, "the zygote")
        with self._lock:
            self._zygote = zygote
        self._selector.register(
            zygote.socket, selectors.EVENT_READ, lambda: self._read_zygote(zygote)
        )

    def _read_zygote(self, zygote: ZygoteProcess) -> None:
        messages = zygote.receive()
        if messages is None:
            self._zygote_ended(zygote)
            return
        for message in messages:
            self._handle_zygote_message(zygote, message)

    def _handle_zygote_message(self, zygote: ZygoteProcess, message: Message) -> None:
        match message:
            case {"hello": {"threads": threads}}:
                log.info("Zygote %d is ready (threads: %d)", zygote.pid, threads)
                with self._lock:
                    zygote.is_warm = True
                    self._zygote_changed.notify_all()
            case {"forked": {"incarnation": incarnation, "pid": pid}}:
                executor = self._executors.get(incarnation)
                if executor is not None:
                    executor.forked_as(pid)
                    self._record(executor)
            case {"exited": {"pid": pid, "status": status}}:
                for executor in tuple(self._executors.values()):
                    if executor.pid == pid:
                        executor.status = status
                        if executor.incarnation in self._ending:
                            self._finish(executor)
            case _:
                log.error("Unexpected message from the zygote: %s", message)

    def _record(self, executor: RunningExecutor) -> None:
        self._records.write(executor.pid, executor.label)

    def _zygote_ended(self, zygote: ZygoteProcess) -> None:
        self._selector.unregister(zygote.socket)
        zygote.end(_KILL_SECONDS)
        self._records.remove(zygote.pid)
        with self._lock:
            self._zygote = None
        if not self._is_closing:
            log.warning(
                "Zygote %d exited and is being restarted; running executors are not affected",
                zygote.pid,
            )
            pause = 0.0 if zygote.is_warm else _RESPAWN_PAUSE_SECONDS
            self._respawn_at = time.monotonic() + pause


def _wait_until_settled(executor: RunningExecutor, zygote: ZygoteProcess, seconds: float) -> bool:
    """Wait until an executor is READY or has exited. On timeout, kill it and return False."""
    timeout = StartTimeout(f"The {executor.label}", seconds, lambda: (executor.pid or zygote.pid,))
    if timeout.wait(executor.settled.wait):
        return True
    executor.kill(f"it was not READY within {seconds:g} s")
    executor.wait_ended(_KILL_SECONDS)
    return False


def _launch_error(executor: RunningExecutor) -> AccelError:
    if executor.failure is not None:
        code, message = executor.failure
        return error_class(code)(message)
    return ExecutorUnavailable(
        f"The {executor.label} exited before it was READY: {executor.exit_reason}"
    )
