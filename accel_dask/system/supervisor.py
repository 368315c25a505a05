"""Keeps child processes alive: of a cluster on one machine, of an embedded etcd, of a demo."""

from __future__ import annotations

import logging
import math
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from accel_dask.errors import ConfigError
from accel_dask.system.launch import dying_with_parent
from accel_dask.system.retry import Backoff

_LOG = logging.getLogger(__name__)
_LOOK_SECONDS: Final = 0.1
_BACKOFF: Final = Backoff(0.1, 5.0)
_WINDOW_SECONDS: Final = 60.0
"""Ends longer ago than this do not count."""
_MAX_LOG_BYTES: Final = 16 * 1024 * 1024
_TAIL_LINES: Final = 15


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessSpec:
    """One process to keep alive."""

    name: str
    argv: tuple[str, ...]
    environ: Mapping[str, str] | None = None
    """None: this process's."""
    directory: Path | None = None
    """Directory that the process runs in; None: this process's."""
    stop_seconds: float = 10.0
    """From SIGTERM to SIGKILL."""
    most_restarts: int | None = None
    """Within a minute; then it is given up. None: never."""


@dataclass(slots=True)
class _Child:
    spec: ProcessSpec
    process: subprocess.Popen[bytes] | None = None
    start_at: float | None = 0.0
    """None: it runs, as far as we know; infinite: it is given up."""
    ends: list[float] = field(default_factory=list)
    restarts: int = 0
    exit_code: int | None = None
    error: Exception | None = None


class Supervisor:
    """Keeps processes alive until closed. Their output goes to `<log_dir>/<name>.log`, which
    only this user can read, like all files that they make.

    One thread starts them all and lives as long as they do: the kernel kills them when it
    ends (PR_SET_PDEATHSIG follows the thread), so no process outlives this one.
    """

    def __init__(self, log_dir: Path) -> None:
        self._log_dir = log_dir
        log_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._lock = threading.RLock()  # taken itself: Ctrl-C may come while Python takes others
        self._changed = threading.Condition(self._lock)
        self._children: dict[str, _Child] = {}
        self._log_starts: dict[str, int] = {}
        self._is_closed = False
        self._thread = threading.Thread(target=self._run, name="accel-supervisor", daemon=True)
        self._thread.start()

    def start(self, spec: ProcessSpec) -> None:
        """Start a process and keep it alive.

        Raises:
            ConfigError: its program cannot be started.
        """
        child = _Child(spec)
        log = self.log_file(spec.name)
        with self._lock:
            self._log_starts[spec.name] = log.stat().st_size if log.exists() else 0
            self._children[spec.name] = child
            self._changed.notify_all()
            self._changed.wait_for(lambda: child.process or child.error)
            if child.error is not None:
                del self._children[spec.name]
                raise child.error

    def stop(self, name: str, seconds: float | None = None) -> None:
        """End a process for good, a frozen one as well: SIGTERM, then SIGKILL after `seconds`
        (None: its own)."""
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
                _LOG.warning("process %s did not end on SIGTERM; killing it", name)
            child.process.kill()
            child.process.wait()

    def send(self, name: str, number: signal.Signals) -> None:
        """Signal a process, if it runs."""
        child = self._children.get(name)
        if child is not None and child.process is not None:
            child.process.send_signal(number)

    def kill(self, name: str, down_seconds: float) -> None:
        """SIGKILL a process; it is started again after `down_seconds`. For tests."""
        with self._lock:
            child = self._children[name]
            assert child.process is not None
            child.start_at = time.monotonic() + down_seconds
            child.process.kill()
            child.process.wait()

    def pids(self) -> dict[str, int]:
        """The processes that run now."""
        with self._lock:
            return {
                name: child.process.pid
                for name, child in self._children.items()
                if child.process is not None and child.process.poll() is None
            }

    def restarts(self, name: str) -> int:
        """How often a process was started again."""
        return self._children[name].restarts if name in self._children else 0

    def exit_code(self, name: str) -> int | None:
        """With what a process ended last; None: it has not."""
        return self._children[name].exit_code

    def has_given_up(self, name: str) -> bool:
        """Whether a process ended too often and is not started again."""
        return self._children[name].start_at == math.inf

    def log_file(self, name: str) -> Path:
        return self._log_dir / f"{name}.log"

    def log_tail(self, name: str) -> str:
        """The last lines that a process wrote since `start`."""
        try:
            with self.log_file(name).open("rb") as log:
                log.seek(self._log_starts.get(name, 0))
                text = log.read().decode(errors="replace")
        except OSError:
            return ""
        return "\n".join(text.splitlines()[-_TAIL_LINES:])

    def close(self) -> None:
        """End everything, youngest first."""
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
                    self._look_after(child)
                self._changed.notify_all()
                self._changed.wait(_LOOK_SECONDS)

    def _look_after(self, child: _Child) -> None:
        now = time.monotonic()
        if child.process is not None and child.start_at is None:
            code = child.process.poll()
            if code is not None:
                child.exit_code = code
                self._plan_restart(child, now)
        if child.start_at is not None and now >= child.start_at:
            try:
                self._spawn(child)
            except (ConfigError, OSError) as error:  # this thread's end would be every process's
                _LOG.exception("process %s could not be started; trying again", child.spec.name)
                child.error = error
                child.start_at = now + _BACKOFF.max_seconds

    def _plan_restart(self, child: _Child, now: float) -> None:
        """Soon the first time, and later and later if it ends again and again."""
        child.ends = [*(at for at in child.ends if now - at < _WINDOW_SECONDS), now]
        count, most = len(child.ends), child.spec.most_restarts
        delay = _BACKOFF.delay(count)
        if most is not None and count > most:
            delay = math.inf
        child.start_at = now + delay
        _LOG.warning(
            "process %s ended with %s, %d times in a minute; it is %s; see %s",
            child.spec.name,
            child.exit_code,
            count,
            "given up" if delay == math.inf else f"started again in {delay:g} s",
            self.log_file(child.spec.name),
        )

    def _spawn(self, child: _Child) -> None:
        spec, log_file = child.spec, self.log_file(child.spec.name)
        if shutil.which(spec.argv[0]) is None:
            raise ConfigError(f"cannot start {spec.name}: there is no program {spec.argv[0]}")
        log_file.touch(mode=0o600)
        if log_file.stat().st_size > _MAX_LOG_BYTES:
            log_file.replace(log_file.with_suffix(".log.old"))
            log_file.touch(mode=0o600)
            self._log_starts[spec.name] = 0
        with log_file.open("ab") as log:
            try:
                process = subprocess.Popen(
                    dying_with_parent(spec.argv),
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    cwd=spec.directory,
                    env=spec.environ,
                    start_new_session=True,  # a terminal's ^C is for us; we stop them in order
                    umask=0o077,
                )
            except OSError as error:
                raise ConfigError(f"cannot start {spec.name} ({spec.argv[0]}): {error}") from error
        child.restarts += child.process is not None
        child.process, child.start_at = process, None
