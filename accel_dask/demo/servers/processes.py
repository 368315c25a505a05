"""Run a server as a child process that exits with its parent."""

from __future__ import annotations

import os
import shutil
import signal
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from accel_dask.errors import ConfigError, EngineUnavailable
from accel_dask.system.reserved_port import ReservedPort
from accel_dask.system.supervisor import ProcessSpec, Supervisor

READY_SECONDS: Final = 30.0


class NotInstalled(ConfigError):
    """A server's executable is not installed on this machine."""


def program(name: str, *directories: str, how: str) -> str:
    """Search PATH and `directories` for the executable `name`, and return its path.

    Raises:
        NotInstalled: If it is not found. The message ends with the installation hint `how`.
    """
    path = os.pathsep.join([os.environ.get("PATH", ""), "/usr/sbin", *directories])
    found = shutil.which(name, path=path)
    if found is None:
        raise NotInstalled(f"{name} is not installed. To install it: {how}")
    return found


class ServerProcess:
    """A server with its own temporary directory and a free loopback port.

    The server exits when this process exits. It is never restarted.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self._held_port = ReservedPort()
        self.port = self._held_port.port
        self.directory = Path(tempfile.mkdtemp(prefix=f"accel-{name}-"))
        self._supervisor = Supervisor(self.directory)

    @property
    def pid(self) -> int:
        return self._supervisor.pids()[self.name]

    def start(self, argv: Sequence[str], is_ready: Callable[[], bool]) -> None:
        """Start the server and wait until the `is_ready` callback returns True.

        If the callback raises an exception, the server is considered not ready yet.

        Raises:
            EngineUnavailable: If the server exits or is not ready within `READY_SECONDS`.
        """
        spec = ProcessSpec(
            name=self.name,
            argv=tuple(self.command(argv)),
            directory=self.directory,
            stop_seconds=5,
            max_restarts=0,
        )
        try:
            self._supervisor.start(spec)
            self._wait_ready(is_ready)
        except (ConfigError, EngineUnavailable) as error:
            self.stop()
            raise EngineUnavailable(f"{self.name} did not start: {error}") from error

    def command(self, argv: Sequence[str]) -> Sequence[str]:
        """Return the command line to run. Subclasses can override this to wrap `argv`."""
        return argv

    def _wait_ready(self, is_ready: Callable[[], bool]) -> None:
        deadline = time.monotonic() + READY_SECONDS
        problem = "the readiness check failed"
        while time.monotonic() < deadline:
            if self._supervisor.has_given_up(self.name):
                raise EngineUnavailable(
                    f"The server process exited during startup. Last log lines: {self._log_tail()}"
                )
            try:
                if is_ready():
                    return
            except Exception as error:  # noqa: BLE001 - the server is not listening yet
                problem = str(error).splitlines()[0] if str(error) else type(error).__name__
            time.sleep(0.05)
        raise EngineUnavailable(
            f"The server was not ready after {READY_SECONDS} s: {problem[:200]}. Last log "
            f"lines: {self._log_tail()}"
        )

    def _log_tail(self) -> str:
        return self._supervisor.log_tail(self.name)[-500:]

    def send(self, number: signal.Signals) -> None:
        self._supervisor.send(self.name, number)

    def stop(self) -> None:
        """Stop the server and remove its directory."""
        self._supervisor.close()
        self._held_port.close()
        shutil.rmtree(self.directory, ignore_errors=True)
