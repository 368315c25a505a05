"""Runs child processes and restarts them when they exit or freeze.

`accel-dask serve`, local clusters, the embedded etcd server and the demo use this module.
"""

from __future__ import annotations

import logging
import math
import os
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Final

from accel_dask.errors import ConfigError
from accel_dask.system.launch import dying_with_parent
from accel_dask.system.progress import FreezeDetector
from accel_dask.system.retry import Backoff

_LOG = logging.getLogger(__name__)
_FREEZE_CHECKS: Final = 5
"""How many times a process is checked during `frozen_seconds`."""
_BACKOFF: Final = Backoff(0.1, 5.0)
_WINDOW_SECONDS: Final = 60.0
"""The length of the time window in which a process's exits are counted.

The number of exits determines whether the process is restarted, and after what delay.
"""
_MAX_LOG_BYTES: Final = 16 * 1024 * 1024
_TAIL_LINES: Final = 15


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessSpec:
    """A process to supervise."""

    name: str
    argv: tuple[str, ...]
    environ: Mapping[str, str] | None = None
    """The environment, or None to inherit it."""
    directory: Path | None = None
    """The working directory, or None to inherit it."""
    stop_seconds: float = 10.0
    """The time between SIGTERM and SIGKILL when the process is stopped."""
    max_restarts: int | None = None
    """The maximum number of restarts per minute, or None for no limit."""


@dataclass(slots=True)
class _Child:
    spec: ProcessSpec
    freeze: FreezeDetector
    process: subprocess.Popen[bytes] | None = None
    start_at: float | None = 0.0
    """The monotonic time at which to start the process.

    The value is None while the process is running, and infinity if it will not be restarted.
    """
    exit_times: list[float] = field(default_factory=list)
    is_killed: bool = False
    """Whether the supervisor has killed the process because it was frozen."""
    restarts: int = 0
    exit_code: int | None = None
    error: Exception | None = None


class Supervisor:
    """Keeps processes running until it is closed.

    Each process writes its output to `<log_dir>/<name>.log`. Only the current user can read that
    file, or any other file that the process creates. If `log_dir` is None, the processes inherit
    the standard output and error of this process.

    A single thread starts all processes. The kernel kills them when that thread exits
    (PR_SET_PDEATHSIG), so none of them outlives this process.
    """

    def __init__(
        self,
        log_dir: Path | None,
        *,
        frozen_seconds: float = 0.0,
        on_give_up: Callable[[], None] = lambda: None,
    ) -> None:
        """Start the supervisor's thread.

        Args:
            frozen_seconds: A process that stays stopped for this long is killed and restarted. With
                0, it is left alone. See `FreezeDetector`.
            on_give_up: Called on the supervisor's thread if a process exceeds its `max_restarts`.
        """
        self._frozen_seconds = frozen_seconds
        self._check_seconds = frozen_seconds / _FREEZE_CHECKS or math.inf
        self._on_give_up = on_give_up
        self._log_dir = log_dir
        if log_dir is not None:
            log_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
        # Acquire this lock directly: Ctrl-C could interrupt the Condition's Python wrapper.
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)
        self._children: dict[str, _Child] = {}
        self._log_starts: dict[str, int] = {}
        self._is_closed = False
        self._thread = threading.Thread(target=self._run, name="accel-supervisor", daemon=True)
        self._thread.start()

    def start(self, spec: ProcessSpec) -> None:
        """Start a process and keep it running.

        Raises:
            ConfigError: If the program cannot be started.
        """
        child = _Child(spec, FreezeDetector(self._frozen_seconds, self._check_seconds))
        with self._lock:
            if self._log_dir is not None:
                log = self.log_file(spec.name)
                self._log_starts[spec.name] = log.stat().st_size if log.exists() else 0
            self._children[spec.name] = child
            self._changed.notify_all()
            self._changed.wait_for(lambda: child.process or child.error)
            if child.error is not None:
                del self._children[spec.name]
                raise child.error

    def stop(self, name: str, seconds: float | None = None) -> None:
        """Stop a process permanently, even if it is suspended.

        Send SIGTERM, wait up to `seconds`, and then send SIGKILL. `seconds` defaults to
        `ProcessSpec.stop_seconds`.
        """
        with self._lock:
            child = self._children.pop(name, None)
        if child is None or child.process is None:
            return
        if seconds != 0:
            child.process.terminate()
            child.process.send_signal(signal.SIGCONT)
        try:
            child.process.wait(child.spec.stop_seconds if seconds is None else seconds)
        except subprocess.TimeoutExpired:
            if seconds is None:
                _LOG.warning("Process %s did not exit on SIGTERM; killing it.", name)
            child.process.kill()
            child.process.wait()

    def send(self, name: str, number: signal.Signals) -> None:
        """Send a signal to a process if it is running."""
        child = self._children.get(name)
        if child is not None and child.process is not None:
            child.process.send_signal(number)

    def kill(self, name: str, down_seconds: float) -> None:
        """Kill a process and restart it after `down_seconds`. This is meant for tests."""
        with self._lock:
            child = self._children[name]
            assert child.process is not None
            child.start_at = time.monotonic() + down_seconds
            child.process.kill()
            child.process.wait()
            self._changed.notify_all()

    def pids(self) -> dict[str, int]:
        """Return the IDs of the running processes by name."""
        with self._lock:
            return {
                name: child.process.pid
                for name, child in self._children.items()
                if child.process is not None and child.process.poll() is None
            }

    def restarts(self, name: str) -> int:
        """Return the number of times that a process has been restarted."""
        return self._children[name].restarts if name in self._children else 0

    def exit_code(self, name: str) -> int | None:
        """Return a process's last exit code, or None if it has never exited."""
        return self._children[name].exit_code

    def has_given_up(self, name: str) -> bool:
        """Return whether a process exited too often and will not be restarted."""
        return self._children[name].start_at == math.inf

    def log_file(self, name: str) -> Path:
        assert self._log_dir is not None, "The processes have no log files."
        return self._log_dir / f"{name}.log"

    def log_tail(self, name: str) -> str:
        """Return the last lines that a process has logged since `start` was called."""
        try:
            with self.log_file(name).open("rb") as log:
                log.seek(self._log_starts.get(name, 0))
                text = log.read().decode(errors="replace")
        except OSError:
            return ""
        return "\n".join(text.splitlines()[-_TAIL_LINES:])

    def close(self) -> None:
        """Stop all processes, in reverse order of starting."""
        for name in reversed(list(self._children)):
            self.stop(name)
        with self._lock:
            self._is_closed = True
            self._changed.notify_all()
        self._thread.join()

    def _run(self) -> None:
        with self._lock:
            while not self._is_closed:
                for child in self._children.values():
                    self._supervise(child)
                self._changed.notify_all()
                starts = (c.start_at for c in self._children.values() if c.start_at is not None)
                pause = min(min(starts, default=math.inf) - time.monotonic(), self._check_seconds)
                self._changed.wait(None if pause == math.inf else pause)

    def _report_exit(self, process: subprocess.Popen[bytes]) -> None:
        """Wait until a process exits, without reaping it, and then wake the supervisor's thread."""
        with suppress(ChildProcessError):  # The process has already been reaped.
            os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        with self._lock:
            self._changed.notify_all()

    def _supervise(self, child: _Child) -> None:
        now = time.monotonic()
        if child.process is not None and child.start_at is None:
            code = child.process.poll()
            if code is not None:
                child.exit_code = code
                self._plan_restart(child, now)
            elif self._frozen_seconds and child.freeze.is_frozen(child.process.pid):
                _LOG.warning(
                    "Process %s (%d) has been frozen for %g s (serve.frozen_seconds), and is "
                    "killed and restarted.",
                    child.spec.name,
                    child.process.pid,
                    self._frozen_seconds,
                )
                child.is_killed = True
                child.process.kill()
        if child.start_at is not None and now >= child.start_at:
            try:
                self._spawn(child)
            # An error must not end this thread, or the kernel would kill every child.
            except (ConfigError, OSError) as error:
                _LOG.exception("Process %s could not be started; retrying.", child.spec.name)
                child.error = error
                child.start_at = now + _BACKOFF.max_seconds

    def _plan_restart(self, child: _Child, now: float) -> None:
        """Schedule a restart, with a delay that grows with the number of recent exits."""
        if child.is_killed:
            child.is_killed, child.start_at = False, now
            return
        child.exit_times = [*(at for at in child.exit_times if now - at < _WINDOW_SECONDS), now]
        count, limit = len(child.exit_times), child.spec.max_restarts
        delay = _BACKOFF.delay(count)
        if limit is not None and count > limit:
            delay = math.inf
        child.start_at = now + delay
        _LOG.warning(
            "Process %s exited with code %s (%d times in the last minute) and is %s. See %s.",
            child.spec.name,
            child.exit_code,
            count,
            "not restarted" if delay == math.inf else f"restarted in {delay:g} s",
            self.log_file(child.spec.name) if self._log_dir else "its output above",
        )
        if delay == math.inf:
            self._on_give_up()

    def _open_log(self, name: str) -> IO[bytes]:
        log_file = self.log_file(name)
        log_file.touch(mode=0o600)
        if log_file.stat().st_size > _MAX_LOG_BYTES:
            log_file.replace(log_file.with_suffix(".log.old"))
            log_file.touch(mode=0o600)
            self._log_starts[name] = 0
        return log_file.open("ab")

    def _spawn(self, child: _Child) -> None:
        spec = child.spec
        if shutil.which(spec.argv[0]) is None:
            raise ConfigError(
                f"Cannot start {spec.name}, because the program {spec.argv[0]} was not found. "
                "Check that it is installed."
            )
        with self._open_log(spec.name) if self._log_dir else nullcontext() as log:
            try:
                process = subprocess.Popen(
                    dying_with_parent(spec.argv),
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    cwd=spec.directory,
                    env=spec.environ,
                    # Only the parent receives Ctrl-C, and then stops its children in order.
                    start_new_session=True,
                    umask=0o077,
                )
            except OSError as error:
                raise ConfigError(f"Cannot start {spec.name} ({spec.argv[0]}): {error}") from error
        child.restarts += child.process is not None
        child.process, child.start_at = process, None
        name = f"supervise-{spec.name}"
        threading.Thread(target=self._report_exit, args=(process,), name=name, daemon=True).start()
