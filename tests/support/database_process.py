"""A database server that makes its directory ready first, and may run as another user."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence

from accel_dask.demo.servers.processes import ServerProcess
from accel_dask.errors import EngineUnavailable


class DatabaseProcess(ServerProcess):
    def __init__(self, name: str, *, owner: int | None = None) -> None:
        """`owner`: the user id that it runs as, and that owns its directory."""
        super().__init__(name)
        self._owner = owner
        if owner is not None:
            os.chown(self.directory, owner, -1)

    def initialise(self, argv: Sequence[str]) -> None:
        """Run a program that makes its directory ready."""
        done = subprocess.run(
            argv, capture_output=True, text=True, timeout=60, check=False, user=self._owner,
            cwd=self.directory,
        )  # fmt: skip
        if done.returncode != 0:
            said = (done.stderr or done.stdout)[-500:]
            raise EngineUnavailable(f"{argv[0]} ended with {done.returncode}: {said}")

    def command(self, argv: Sequence[str]) -> Sequence[str]:
        if self._owner is None:
            return argv
        # The kernel forgets with whom it should end when its user changes.
        who = ("--reuid", str(self._owner), "--clear-groups", "--pdeathsig", "KILL")
        return ("setpriv", *who, *argv)
