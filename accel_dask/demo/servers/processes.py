"""A database server that lives as long as this process: for tests and demos."""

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
    """The program of the server is not on this machine."""


def program(name: str, *directories: str, how: str) -> str:
    """The path of a server's program.

    Raises:
        NotInstalled: there is none; `how` says how to get it.
    """
    path = os.pathsep.join([os.environ.get("PATH", ""), "/usr/sbin", *directories])
    found = shutil.which(name, path=path)
    if found is None:
        raise NotInstalled(f"there is no {name} on this machine; {how}")
    return found


class ServerProcess:
    """One server in a directory of its own, on a free port of the loopback. It is not started again
    when it ends, and ends with this process."""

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
        """Start it and wait until `is_ready`, which may raise what it likes.

        Raises:
            EngineUnavailable: it ended, or is not ready within `READY_SECONDS`.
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
        """What to run for `argv`."""
        return argv

    def _wait_ready(self, is_ready: Callable[[], bool]) -> None:
        deadline = time.monotonic() + READY_SECONDS
        problem = "it is not ready"
        while time.monotonic() < deadline:
            if self._supervisor.has_given_up(self.name):
                raise EngineUnavailable(f"it ended at once: {self._last_words()}")
            try:
                if is_ready():
                    return
            except Exception as error:  # noqa: BLE001 - a client's error while nobody listens yet
                problem = str(error).splitlines()[0] if str(error) else type(error).__name__
            time.sleep(0.05)
        raise EngineUnavailable(
            f"it was not ready in {READY_SECONDS} s: {problem[:200]}; {self._last_words()}"
        )

    def _last_words(self) -> str:
        return self._supervisor.log_tail(self.name)[-500:]

    def send(self, number: signal.Signals) -> None:
        self._supervisor.send(self.name, number)

    def stop(self) -> None:
        """End it and remove its directory."""
        self._supervisor.close()
        self._held_port.close()
        shutil.rmtree(self.directory, ignore_errors=True)
