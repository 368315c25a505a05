"""Finds out where this process is allowed to create control groups.

New groups are created below the process's own group, so they inherit any limits on the whole host.
"""

from __future__ import annotations

import contextlib
import logging
import os
import re
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Final

from accel_dask.errors import ConfigError
from accel_dask.worker_plugin.enforcement.cgroups import (
    GROUP_PREFIX,
    PROBE,
    PROCS,
    CgroupV1Tree,
    CgroupV2Tree,
    Tree,
)
from accel_dask.worker_plugin.enforcement.kernel_files import (
    PROC,
    CgroupMount,
    parse_cgroup_mounts,
    parse_own_groups,
)
from accel_dask.worker_plugin.enforcement.pace import DEFAULT_WEIGHT

log = logging.getLogger(__name__)

CONTROLLERS: Final = ("cpu", "memory", "pids")
_AGENT_LEAF: Final = "accel-agent"
_AGENT_WEIGHT: Final = 11
"""The CPU weight of the host agent's control group. It corresponds to the nice value
`system.priority.BACKGROUND_NICE`.
"""
_PROBE_BYTES: Final = 64 * 1024 * 1024


def find_tree(name: str, parent: str = "", proc: Path = PROC) -> tuple[Tree | None, str]:
    """Find a place where the host agent can create control groups, and test that it works.

    Args:
        name: A name that is unique among the host agents on this machine.
        parent: A delegated cgroup v2 directory that contains no processes. By default, the
            process's own group is used.

    Returns:
        `(tree, "")` on success, or `(None, reason)` if control groups are unavailable.

    Raises:
        ConfigError: If `parent` was given but cannot be used.
    """
    name = GROUP_PREFIX + re.sub(r"[^A-Za-z0-9_-]", "_", name) + "."
    reasons = []
    for find in (_version_1, _version_2):
        try:
            tree = find(name, parent, proc)
            if tree is not None:
                prove(tree)
                return tree, ""
        except OSError as error:
            reasons.append(str(error))
    why = "; ".join(reasons) or "no control groups are mounted"
    if parent:
        raise ConfigError(f"[host] cgroup = {parent!r} cannot be used: {why}.")
    return None, why


def prove(tree: Tree) -> None:
    """Check that control groups work: configure a temporary group and move a process into it.

    Raises:
        OSError: If an operation fails.
    """
    tree.remove(PROBE)
    if not (tree.capabilities.cpu and tree.capabilities.memory):
        raise OSError("the CPU and memory controllers are not both available")
    tree.make(PROBE)
    try:
        tree.set_cpu_weight(PROBE, 50)
        tree.set_memory_limit(PROBE, _PROBE_BYTES)
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as child:
            try:
                for file in tree.join_files(PROBE):
                    Path(file).write_text(str(child.pid), encoding="ascii")
            finally:
                child.kill()
    finally:
        tree.remove(PROBE)


def _mounts(proc: Path) -> tuple[CgroupMount, ...]:
    return parse_cgroup_mounts((proc / "self" / "mountinfo").read_text())


def _own_directory(mount: CgroupMount, own: str) -> Path:
    """Return the directory of the control group whose path is `own`.

    In a container, the mount might expose only a subtree of the hierarchy.
    """
    below = own if mount.root == "/" else own.removeprefix(mount.root)
    return Path(mount.mount_point) / below.strip("/")


def _version_1(name: str, parent: str, proc: Path) -> Tree | None:
    if parent:
        return None
    own = parse_own_groups((proc / "self" / "cgroup").read_text())
    bases: dict[str, Path] = {}
    for mount in _mounts(proc):
        for controller in CONTROLLERS:
            if mount.version == 1 and controller in mount.options and controller in own:
                directory = _own_directory(mount, own[controller])
                if _can_create(directory / f"{name}{PROBE}"):
                    bases[controller] = directory
    return CgroupV1Tree(bases, name) if bases else None


def _can_create(probe: Path) -> bool:
    try:
        probe.mkdir(exist_ok=True)
    except OSError as error:
        log.info("Could not create a control group: %s", error)
        return False
    return True


def _version_2(name: str, parent: str, proc: Path) -> Tree | None:
    mount = next((m for m in _mounts(proc) if m.version == 2), None)
    if mount is None:
        return None
    own = _own_directory(mount, parse_own_groups((proc / "self" / "cgroup").read_text())[""])
    if own.name == _AGENT_LEAF and not parent:  # An earlier call moved the process there.
        own = own.parent
    delegated = Path(parent) if parent else own
    wanted = set(CONTROLLERS) & set((delegated / "cgroup.controllers").read_text().split())
    if not wanted >= {"cpu", "memory"}:
        raise OSError(f"{delegated} lacks the cgroup v2 CPU or memory controller")
    # Only the machine's root group lacks the file `cgroup.type`.
    is_top = not (delegated / "cgroup.type").exists()
    moves = not is_top and not parent
    if moves:
        _move_to_leaf(delegated, proc)
    _enable_controllers(delegated, wanted)
    # The agent now has its own group. From now on, its priority depends on the group's weight and
    # not on its nice value.
    if moves:
        (delegated / _AGENT_LEAF / "cpu.weight").write_text(str(_AGENT_WEIGHT), encoding="ascii")
    return CgroupV2Tree(delegated, name)


def weigh_agent(is_behind: bool, proc: Path = PROC) -> None:
    """Set the CPU weight of the host agent's control group.

    If `is_behind` is True, the group gets a low weight, so that queries take precedence over the
    agent. Otherwise, it gets the normal weight. The call has an effect only if `find_tree` has
    moved the process into a separate group. Errors are ignored.
    """
    with contextlib.suppress(OSError):
        own = parse_own_groups((proc / "self" / "cgroup").read_text()).get("", "")
        if Path(own).name != _AGENT_LEAF:
            return
        for mount in _mounts(proc):
            if mount.version == 2:
                weight = _AGENT_WEIGHT if is_behind else DEFAULT_WEIGHT
                (_own_directory(mount, own) / "cpu.weight").write_text(str(weight), "ascii")


def _enable_controllers(directory: Path, controllers: set[str]) -> None:
    (directory / "cgroup.subtree_control").write_text(
        " ".join(f"+{controller}" for controller in sorted(controllers)), encoding="ascii"
    )


def _move_to_leaf(directory: Path, proc: Path) -> None:
    """Move this process and its descendants from `directory` into a leaf group.

    cgroup v2 can distribute a group's resources only if the group itself contains no processes.

    Raises:
        OSError: If the group contains unrelated processes. This function never moves those.
    """
    pids = [int(pid) for pid in (directory / PROCS).read_text().split()]
    ours = _descendant_test(proc)
    unrelated = [pid for pid in pids if not ours(pid)]
    if unrelated:
        raise OSError(
            f"{directory} contains unrelated processes (such as {unrelated[0]}); run the host "
            "in its own group (systemd: Delegate=yes), or set [host] cgroup to an empty group"
        )
    leaf = directory / _AGENT_LEAF
    leaf.mkdir(exist_ok=True)
    for pid in pids:
        (leaf / PROCS).write_text(str(pid), encoding="ascii")


def _descendant_test(proc: Path) -> Callable[[int], bool]:
    """Return a function that tests whether a PID belongs to this host.

    The host consists of this process, its descendants, and `accel-dask serve` if it is the parent.
    """

    def parent_of(pid: int) -> int:
        try:
            return int((proc / str(pid) / "stat").read_text().rpartition(")")[2].split()[1])
        except OSError:
            return 0

    def is_supervisor(pid: int) -> bool:
        with contextlib.suppress(OSError):
            arguments = (proc / str(pid) / "cmdline").read_bytes().split(b"\0")
            return pid == os.getppid() and b"accel_dask.service" in arguments
        return False

    def is_ours(pid: int) -> bool:
        if is_supervisor(pid):
            return True
        while pid not in {0, os.getpid()}:
            pid = parent_of(pid)
        return pid != 0

    return is_ours
