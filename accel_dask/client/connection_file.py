"""The connection file (`current.json`) of the running local cluster.

`accel-dask up` writes the file. `connect()` and the command line read it to find the gateway and
the tokens.
"""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from accel_dask.system.process_start import start_ticks


@dataclass(frozen=True, slots=True, kw_only=True)
class Current:
    """The addresses and credentials of a running local cluster."""

    pid: int
    """The PID of the process that supervises the cluster."""
    start_ticks: int
    """The start time of the supervisor process.

    It distinguishes the supervisor from a later process that has the same PID.
    """
    directory: str
    config_file: str
    gateways: tuple[str, ...]
    dashboard: str
    scheduler: str
    tokens: dict[str, str]
    """The saved token of each user, by user name.

    A token is saved only if the user was created on this machine.
    """
    tenants: dict[str, str] = field(default_factory=dict)
    """The tenant of each user, if known."""
    protocols: dict[str, str] = field(default_factory=dict)
    """The URL of each enabled protocol other than Flight SQL."""

    @property
    def default_user(self) -> str | None:
        """The user to log in as if the caller names none.

        This is the first user who has a saved token. The value is None if no token is saved, or if
        the saved tokens belong to users of different tenants.
        """
        tenants = {self.tenants.get(user, user) for user in self.tokens}
        return next(iter(self.tokens)) if len(tenants) == 1 else None

    def has_gateway(self, url: str) -> bool:
        """Return whether `url` is one of this cluster's gateways.

        The saved tokens must never be sent to any other gateway.
        """
        return url.rstrip("/").replace("//localhost:", "//127.0.0.1:") in self.gateways


def home() -> Path:
    """Return the directory named by `ACCEL_HOME`, or `~/.accel-dask` if the variable is unset."""
    return Path(os.environ.get("ACCEL_HOME") or Path.home() / ".accel-dask")


def connection_path() -> Path:
    """Return the path of the connection file."""
    return home() / "current.json"


def find_current() -> Current | None:
    """Return the local cluster that the connection file describes.

    Return None if the file is missing or invalid, or if the cluster is no longer running.
    """
    try:
        current = msgspec.json.decode(connection_path().read_bytes(), type=Current)
    except (OSError, msgspec.MsgspecError):
        return None
    return current if start_ticks(current.pid) == current.start_ticks else None
