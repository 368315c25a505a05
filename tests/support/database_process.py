"""A database server process that initializes its data directory and can run as another user."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence

from accel_dask.demo.servers.processes import ServerProcess
from accel_dask.errors import EngineUnavailable


class DatabaseProcess(ServerProcess):
    def __init__(self, name: str, *, owner: int | None = None) -> None:
        """Create the directory. `owner` is the ID of the user that owns it and runs the server."""
        super().__init__(name)
        self._owner = owner
        if owner is not None:
            os.chown(self.directory, owner, -1)

    def initialise(self, argv: Sequence[str]) -> None:
        """Run a program that initializes the data directory."""
        done = subprocess.run(
            argv, capture_output=True, text=True, timeout=60, check=False, user=self._owner,
            cwd=self.directory,
        )  # fmt: skip
        if done.returncode != 0:
            output = (done.stderr or done.stdout)[-500:]
            raise EngineUnavailable(f"{argv[0]} exited with status {done.returncode}: {output}")

    def command(self, argv: Sequence[str]) -> Sequence[str]:
        if self._owner is None:
            return argv
        # The kernel clears the parent-death signal when the user ID changes.
        options = ("--reuid", str(self._owner), "--clear-groups", "--pdeathsig", "KILL")
        return ("setpriv", *options, *argv)
