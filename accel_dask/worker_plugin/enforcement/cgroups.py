"""A common interface to versions 1 and 2 of Linux control groups.

A `Tree` contains one host agent's groups. These groups share a parent directory and a name prefix,
but are deliberately not nested in one common group. A common group would get a single share of the
machine's CPU. All tenants would have to divide that one share, so a busy tenant would leave less
CPU time for the others.

A group is identified by a relative path whose first component represents the tenant. In version 1,
each controller has its own hierarchy, so a group consists of one directory per controller.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import logging
import os
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Protocol

from accel_dask.worker_plugin.enforcement.kernel_files import parse_flat

log = logging.getLogger(__name__)

PROCS: Final = "cgroup.procs"
GROUP_PREFIX: Final = "accel-"
"""The prefix of the names of all control groups that host agents create.

A full name consists of the prefix, the agent's name, a dot and the group's path.
"""
PROBE: Final = "probe-0"
"""The name of a temporary control group. A host agent creates this group to test whether it has the
necessary permissions.
"""
_PREFIX: Final = re.compile(rf"{GROUP_PREFIX}[A-Za-z0-9_-]+\.")
PERIOD_US: Final = 100_000
_MAX_WEIGHT: Final = 10_000
_SHARES_PER_WEIGHT: Final = 1024 / 100


@dataclass(frozen=True, slots=True)
class CgroupCapabilities:
    """The controllers that are available on this host."""

    cpu: bool
    memory: bool
    pids: bool


class Tree(Protocol):
    """The control groups of one host agent. All methods can raise `OSError`."""

    version: int
    capabilities: CgroupCapabilities

    def siblings(self) -> tuple[Tree, ...]:
        """Return one `Tree` for each other host agent that uses this tree's parent directory."""

    def lock(self, path: str) -> int | None:
        """Lock a group and return a file descriptor. Closing the descriptor releases the lock.

        Return None if the group does not exist or another process holds the lock.
        """

    def make(self, path: str) -> None:
        """Create a group and any missing parents. Do nothing if the group exists."""

    def remove(self, path: str) -> bool:
        """Remove a group recursively, or all groups if `path` is empty. Return True on success."""

    def join_files(self, path: str) -> tuple[str, ...]:
        """Return the group's `cgroup.procs` files. To join the group, write `0` to each file."""

    def processes(self, path: str) -> frozenset[int]: ...

    def groups(self, path: str = "") -> tuple[str, ...]:
        """Return the names of the direct children of `path`."""

    def set_cpu_weight(self, path: str, weight: int) -> None:
        """Set the CPU weight, from 1 to 10,000. The kernel's default is 100."""

    def set_cpu_idle(self, path: str, is_idle: bool) -> None:
        """Move a group into or out of the idle scheduling class.

        An idle group runs only on otherwise idle cores and is preempted immediately. The group's
        weight cannot be set in that class. Set the weight again after the group leaves the class.

        Raises:
            FileNotFoundError: If the kernel is older than Linux 5.15.
        """

    def set_cpu_limit(self, path: str, percent: int) -> None:
        """Set a hard CPU limit as a percentage of one core. A value of 0 removes the limit."""

    def set_memory_limit(self, path: str, limit_bytes: int) -> None:
        """Set the group's memory limit. If the group exceeds it, the kernel kills a process.

        Raises:
            OSError: If usage already exceeds the limit and the kernel cannot reduce it.
        """

    def set_pids_limit(self, path: str, limit: int) -> None: ...

    def memory_kills(self, path: str) -> int:
        """Return the number of out-of-memory kills in the group."""


class CgroupV2Tree:
    """A cgroup v2 tree, with one directory per group."""

    version = 2

    def __init__(self, base: Path, prefix: str = "") -> None:
        """Manage the groups in `base` whose names start with `prefix`.

        The controllers must already be enabled for the children of `base`; see `find_cgroups.py`.
        """
        self._base = base
        self._prefix = prefix
        controllers = frozenset((base / "cgroup.subtree_control").read_text().split())
        self.capabilities = CgroupCapabilities(
            "cpu" in controllers, "memory" in controllers, "pids" in controllers
        )
        self._subtree_controllers = " ".join(
            f"+{c}" for c in sorted(controllers & {"cpu", "memory", "pids"})
        )

    def siblings(self) -> tuple[Tree, ...]:
        return tuple(
            CgroupV2Tree(self._base, p) for p in _other_prefixes((self._base,), self._prefix)
        )

    def lock(self, path: str) -> int | None:
        return _lock(self._at(path))

    def make(self, path: str) -> None:
        directory = self._base
        for name in (self._prefix + path).split("/"):
            if directory != self._base:
                _write(directory / "cgroup.subtree_control", self._subtree_controllers)
            directory /= name
            directory.mkdir(exist_ok=True)

    def _at(self, path: str) -> Path:
        return self._base / (self._prefix + path)

    def remove(self, path: str) -> bool:
        names = [path] if path else self.groups()
        return not [name for name in names if not _remove_directory(self._at(name))]

    def join_files(self, path: str) -> tuple[str, ...]:
        return (str(self._at(path) / PROCS),)

    def processes(self, path: str) -> frozenset[int]:
        return _pids(self._at(path))

    def groups(self, path: str = "") -> tuple[str, ...]:
        return _subdirectories(self._at(path)) if path else _own_groups(self._base, self._prefix)

    def set_cpu_weight(self, path: str, weight: int) -> None:
        _write(self._at(path) / "cpu.weight", str(min(max(weight, 1), _MAX_WEIGHT)))

    def set_cpu_idle(self, path: str, is_idle: bool) -> None:
        _write(self._at(path) / "cpu.idle", str(int(is_idle)))

    def set_cpu_limit(self, path: str, percent: int) -> None:
        quota = str(percent * PERIOD_US // 100) if percent else "max"
        _write(self._at(path) / "cpu.max", f"{quota} {PERIOD_US}")

    def set_memory_limit(self, path: str, limit_bytes: int) -> None:
        with contextlib.suppress(FileNotFoundError):  # The kernel has no swap accounting.
            _write(self._at(path) / "memory.swap.max", "0")
        _write(self._at(path) / "memory.max", str(limit_bytes))

    def set_pids_limit(self, path: str, limit: int) -> None:
        _write(self._at(path) / "pids.max", str(limit))

    def memory_kills(self, path: str) -> int:
        return _flat(self._at(path) / "memory.events").get("oom_kill", 0)


class CgroupV1Tree:
    """A cgroup v1 tree, with one directory per group and controller."""

    version = 1

    def __init__(self, bases: Mapping[str, Path], prefix: str = "") -> None:
        """Manage the groups whose names start with `prefix`, in the directories `bases`.

        `bases` maps each usable controller (`cpu`, `memory`, `pids`) to its directory.
        """
        self._bases = dict(bases)
        self._prefix = prefix
        self.capabilities = CgroupCapabilities("cpu" in bases, "memory" in bases, "pids" in bases)

    def _each(self, path: str) -> tuple[Path, ...]:
        return tuple(dict.fromkeys(base / (self._prefix + path) for base in self._bases.values()))

    def _at(self, controller: str, path: str) -> Path:
        return self._bases[controller] / (self._prefix + path)

    def siblings(self) -> tuple[Tree, ...]:
        bases = self._bases
        return tuple(CgroupV1Tree(bases, p) for p in _other_prefixes(bases.values(), self._prefix))

    def lock(self, path: str) -> int | None:
        return _lock(self._each(path)[0])

    def make(self, path: str) -> None:
        for directory in self._each(path):
            directory.mkdir(parents=True, exist_ok=True)

    def remove(self, path: str) -> bool:
        names = [path] if path else self.groups()
        directories = [directory for name in names for directory in self._each(name)]
        return not [directory for directory in directories if not _remove_directory(directory)]

    def join_files(self, path: str) -> tuple[str, ...]:
        return tuple(str(directory / PROCS) for directory in self._each(path))

    def processes(self, path: str) -> frozenset[int]:
        return frozenset().union(*(_pids(directory) for directory in self._each(path)))

    def groups(self, path: str = "") -> tuple[str, ...]:
        groups: list[str] = []
        for base in self._bases.values():
            directory = base / (self._prefix + path)
            groups += _subdirectories(directory) if path else _own_groups(base, self._prefix)
        return tuple(dict.fromkeys(groups))

    def set_cpu_weight(self, path: str, weight: int) -> None:
        shares = round(min(max(weight, 1), _MAX_WEIGHT) * _SHARES_PER_WEIGHT)
        _write(self._at("cpu", path) / "cpu.shares", str(shares))

    def set_cpu_idle(self, path: str, is_idle: bool) -> None:
        _write(self._at("cpu", path) / "cpu.idle", str(int(is_idle)))

    def set_cpu_limit(self, path: str, percent: int) -> None:
        directory = self._at("cpu", path)
        _write(directory / "cpu.cfs_period_us", str(PERIOD_US))
        _write(directory / "cpu.cfs_quota_us", str(percent * PERIOD_US // 100 if percent else -1))

    def set_memory_limit(self, path: str, limit_bytes: int) -> None:
        directory = self._at("memory", path)
        memory, with_swap = (
            directory / "memory.limit_in_bytes",
            directory / "memory.memsw.limit_in_bytes",
        )
        files = [memory, with_swap] if with_swap.exists() else [memory]
        # The memory limit must never exceed the memory-plus-swap limit, so the order matters.
        if int(memory.read_text()) < limit_bytes:
            files.reverse()
        for file in files:
            _write(file, str(limit_bytes))

    def set_pids_limit(self, path: str, limit: int) -> None:
        _write(self._at("pids", path) / "pids.max", str(limit))

    def memory_kills(self, path: str) -> int:
        return _flat(self._at("memory", path) / "memory.oom_control").get("oom_kill", 0)


def _write(file: Path, text: str) -> None:
    # Write unbuffered, and never create the file: a missing file means an unsupported feature.
    descriptor = os.open(file, os.O_WRONLY | os.O_TRUNC)
    try:
        os.write(descriptor, text.encode())
    finally:
        os.close(descriptor)


def _flat(file: Path) -> dict[str, int]:
    try:
        return parse_flat(file.read_text())
    except OSError:
        return {}


def _pids(directory: Path) -> frozenset[int]:
    try:
        return frozenset(int(pid) for pid in (directory / PROCS).read_text().split())
    except FileNotFoundError:
        return frozenset()


def _subdirectories(directory: Path) -> tuple[str, ...]:
    try:
        with os.scandir(directory) as entries:  # This runs often, and scandir avoids stat calls.
            return tuple(sorted(entry.name for entry in entries if entry.is_dir()))
    except FileNotFoundError:
        return ()


def _own_groups(base: Path, prefix: str) -> tuple[str, ...]:
    names = _subdirectories(base)
    return tuple(name.removeprefix(prefix) for name in names if name.startswith(prefix))


def _other_prefixes(bases: Iterable[Path], prefix: str) -> list[str]:
    """Find the groups of other agents in `bases`, and return those agents' name prefixes."""
    names = (name for base in bases for name in _subdirectories(base))
    prefixes = {match[0] for name in names if (match := _PREFIX.match(name))}
    return sorted(prefixes - {prefix})


def _lock(directory: Path) -> int | None:
    try:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    except FileNotFoundError:
        return None
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if directory.stat().st_ino == os.fstat(descriptor).st_ino:  # It has not been removed.
            return descriptor
    except BlockingIOError, FileNotFoundError:
        pass
    os.close(descriptor)
    return None


def _remove_directory(directory: Path) -> bool:
    """Remove a control group and its children. Return False if a process is still in one."""
    remaining = [
        name for name in _subdirectories(directory) if not _remove_directory(directory / name)
    ]
    return not remaining and _succeeds(directory.rmdir)


def _succeeds(remove: Callable[[], None]) -> bool:
    try:
        remove()
    except FileNotFoundError:
        return True
    except OSError as error:
        if error.errno not in {errno.EBUSY, errno.ENOTEMPTY}:
            log.warning("Could not remove a control group: %s", error)
        return False
    return True
