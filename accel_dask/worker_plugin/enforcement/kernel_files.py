"""Parsers for the `/proc` and cgroup files that describe processes and control groups.

Each function takes either a file's text or the path of `/proc`, so that tests can supply fake data.
"""

from __future__ import annotations

import contextlib
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Final

PROC: Final = Path("/proc")
_TICKS_PER_SECOND: Final = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")


@dataclass(frozen=True, slots=True, kw_only=True)
class CgroupMount:
    """One mounted control group hierarchy."""

    version: int
    mount_point: str
    root: str
    """The control group that is visible at the mount point. Inside a container, this is usually not
    the root group `/`.
    """
    options: frozenset[str]
    """The mount options. For a cgroup v1 mount, they include the names of the controllers."""


def parse_cgroup_mounts(mountinfo: str) -> tuple[CgroupMount, ...]:
    """Return the cgroup mounts in `/proc/self/mountinfo`, except those hidden by later mounts."""
    mounts: dict[str, CgroupMount] = {}
    for line in mountinfo.splitlines():
        left, separator, right = line.partition(" - ")
        fields, described = left.split(), right.split()
        if not separator or len(fields) < 5 or len(described) < 3:
            continue
        kind = described[0]
        mount_point = _unescape(fields[4])
        mounts.pop(mount_point, None)
        if kind in {"cgroup", "cgroup2"}:
            mounts[mount_point] = CgroupMount(
                version=2 if kind == "cgroup2" else 1,
                mount_point=mount_point,
                root=_unescape(fields[3]),
                options=frozenset(described[2].split(",")),
            )
    return tuple(mounts.values())


def parse_own_groups(text: str) -> dict[str, str]:
    """Parse `/proc/self/cgroup` into a mapping from each controller to the process's group.

    The cgroup v2 group is stored under the empty string.
    """
    groups = {}
    for line in text.splitlines():
        _, controllers, path = line.split(":", 2)
        for controller in controllers.split(","):
            groups[controller] = path
    return groups


def parse_flat(text: str) -> dict[str, int]:
    """Parse lines of the form `name value`, ignoring all other lines."""
    values = {}
    for line in text.splitlines():
        name, _, value = line.partition(" ")
        if value.strip().lstrip("-").isdigit():
            values[name] = int(value)
    return values


def parse_pressure_us(text: str) -> int | None:
    """Return the total stall time, in microseconds, from the `some` line of a Linux PSI file.

    Return None if the text has no such value.
    """
    for line in text.splitlines():
        if line.startswith("some "):
            fields = dict(field.partition("=")[::2] for field in line.split()[1:])
            return int(fields["total"]) if "total" in fields else None
    return None


def cpu_seconds(pid: int, proc: Path = PROC) -> float | None:
    """Return a process's total CPU time, or None if the process does not exist."""
    try:
        fields = (proc / str(pid) / "stat").read_text().rpartition(")")[2].split()
    except OSError:
        return None
    return (int(fields[11]) + int(fields[12])) / _TICKS_PER_SECOND


def is_runnable(pid: int, proc: Path = PROC) -> bool:
    """Return whether any thread of a process is running or waiting for a core."""
    with contextlib.suppress(OSError):
        for task in (proc / str(pid) / "task").iterdir():
            if (task / "stat").read_text().rpartition(") ")[2].startswith("R"):
                return True
    return False


def private_bytes(pid: int, proc: Path = PROC) -> int | None:
    """Return a process's anonymous resident memory, or None if the process does not exist."""
    try:
        fields = (proc / str(pid) / "statm").read_text().split()
    except OSError:
        return None
    return (int(fields[1]) - int(fields[2])) * _PAGE_BYTES


def waited_us(proc: Path = PROC) -> int | None:
    """Return how many microseconds since boot at least one task has been waiting for a core.

    Return None if the kernel does not report CPU pressure.
    """
    try:
        return parse_pressure_us((proc / "pressure" / "cpu").read_text())
    except OSError:
        return None


def idle_seconds() -> float:
    """Return the idle time since boot in seconds, summed over all cores."""
    fields = (PROC / "stat").read_text().split("\n", 1)[0].split()
    return (int(fields[4]) + int(fields[5])) / _TICKS_PER_SECOND


def _unescape(path: str) -> str:
    """Decode the octal escapes in a mountinfo path."""
    for code, character in ((r"\040", " "), (r"\011", "\t"), (r"\012", "\n"), (r"\134", "\\")):
        path = path.replace(code, character)
    return path
