"""Tests of the cleanup of control groups after killed agents and exited processes."""

from __future__ import annotations

import os
import threading
from pathlib import Path

import pytest

from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import MIB, Quota
from accel_dask.worker_plugin.enforcement.cgroups import PROBE, CgroupV1Tree, CgroupV2Tree, Tree
from accel_dask.worker_plugin.enforcement.confinement import Confinement, Role, group_of
from accel_dask.worker_plugin.enforcement.enforcer import CpuPolicy, Enforcer
from accel_dask.worker_plugin.enforcement.lifetime import LOCK_GROUP, Lifetime

ACME = TenantId("acme")


class PlainTree(CgroupV1Tree):
    """A cgroup v1 tree over plain directories that skips writes to the kernel's files."""

    def __init__(self, directory: Path, name: str = "w-1") -> None:
        super().__init__(
            {name: directory / name for name in ("cpu", "memory", "pids")}, f"accel-{name}."
        )

    def set_cpu_weight(self, path: str, weight: int) -> None: ...
    def set_cpu_limit(self, path: str, percent: int) -> None: ...
    def set_memory_limit(self, path: str, limit_bytes: int) -> None: ...
    def set_pids_limit(self, path: str, limit: int) -> None: ...


def version_2(directory: Path, name: str) -> Tree:
    (directory / "cgroup.subtree_control").write_text("cpu memory pids")
    return CgroupV2Tree(directory, f"accel-{name}.")


def version_1(directory: Path, name: str) -> Tree:
    return PlainTree(directory, name)


@pytest.mark.parametrize("make", [version_1, version_2])
def test_startup_removes_only_the_groups_of_dead_agents(make: type, tmp_path: Path) -> None:
    alive, gone, starts = (make(tmp_path, name) for name in ("w-1", "w-2", "w-3"))
    life, killed = Lifetime(alive), Lifetime(gone)
    life.begin()
    killed.begin()
    for tree in (alive, gone):
        tree.make(ACME)
        tree.make(PROBE)
    assert killed._lock is not None
    os.close(killed._lock)  # as the kernel does when a process is killed
    Lifetime(starts).begin()
    assert set(alive.groups()) == {ACME, PROBE, LOCK_GROUP}
    assert gone.groups() == (PROBE,)  # A restarting agent may be using the probe group.
    assert starts.groups() == (LOCK_GROUP,)
    assert life.end()
    assert alive.groups() == ()


def test_foreign_groups_are_left_alone(tmp_path: Path) -> None:
    other = PlainTree(tmp_path, "old")
    other.make(ACME)  # Created by an agent that takes no lock.
    for name in ("cpu", "memory", "pids"):
        (tmp_path / name / "systemd.slice").mkdir()
    Lifetime(PlainTree(tmp_path)).begin()
    assert other.groups() == (ACME,)
    assert (tmp_path / "cpu" / "systemd.slice").is_dir()


def test_agent_waits_for_cleanup_of_its_previous_run(tmp_path: Path) -> None:
    tree = PlainTree(tmp_path)
    tree.make(LOCK_GROUP)
    cleaner = tree.lock(LOCK_GROUP)
    assert cleaner is not None
    assert tree.lock(LOCK_GROUP) is None
    life = Lifetime(tree)
    began = threading.Thread(target=life.begin)
    began.start()
    assert tree.remove(LOCK_GROUP)
    os.close(cleaner)
    began.join(5)
    assert life._lock is not None
    assert tree.lock(LOCK_GROUP) is None  # The group exists again and is locked.
    assert life.end()


def test_locking_a_removed_group_fails(tmp_path: Path) -> None:
    tree = PlainTree(tmp_path)
    assert tree.lock("acme") is None
    tree.make("acme")
    first = tree.lock("acme")
    assert first is not None
    os.close(first)
    again = tree.lock("acme")
    assert again is not None
    os.close(again)


def test_rejected_limits_leave_no_group(tmp_path: Path) -> None:
    tree = CgroupV1Tree({"cpu": tmp_path / "cpu", "memory": tmp_path / "memory"}, "accel-w.")
    with pytest.raises(FileNotFoundError):
        Confinement(tree, ACME, Role.HOT, "1-x", 100 * MIB)
    assert tree.groups(ACME) == ()


def test_tenant_group_is_not_removed_while_a_process_joins(
    tmp_path: Path,
) -> None:
    looked, made = threading.Event(), threading.Event()

    class SlowTree(PlainTree):
        def set_memory_limit(self, path: str, limit_bytes: int) -> None:
            made.set()
            looked.wait(0.5)

    enforcer = Enforcer(SlowTree(tmp_path), 2.0)
    looked.set()
    enforcer.release(enforcer.confine(ACME, Role.HOT, "1-killed", 100 * MIB))
    looked.clear()
    made.clear()
    found: list[Confinement] = []
    starting = threading.Thread(
        target=lambda: found.append(enforcer.confine(ACME, Role.HOT, "1-next", 100 * MIB))
    )
    starting.start()
    assert made.wait(5)
    enforcer._update(0.1, 1.0, is_contended=False)
    looked.set()
    starting.join(5)
    assert all(Path(file).parent.is_dir() for file in found[0].join_files)
    enforcer.close()


@pytest.mark.parametrize("policy", CpuPolicy)
def test_tenant_group_is_removed_with_its_last_process(policy: CpuPolicy, tmp_path: Path) -> None:
    tree = PlainTree(tmp_path)
    enforcer = Enforcer(tree, 2.0, policy=policy)
    enforcer.release(enforcer.confine(ACME, Role.HOT, "1-x", 100 * MIB))
    enforcer._update(0.1, 1.0, is_contended=False)
    assert tree.groups() == ()
    enforcer.close()


def test_loaders_share_a_group_unless_the_tenant_has_a_hard_limit(tmp_path: Path) -> None:
    weights: dict[str, int] = {}

    class WeighedTree(PlainTree):
        def set_cpu_weight(self, path: str, weight: int) -> None:
            weights[path] = weight

    tree = WeighedTree(tmp_path)
    enforcer = Enforcer(tree, 2.0)
    limited = TenantId("limited")
    enforcer.set_quotas({ACME: Quota(), limited: Quota(cpu_limit_percent=50)})
    loader = enforcer.confine(ACME, Role.LOAD, "s1-1", 100 * MIB)
    bound = enforcer.confine(limited, Role.LOAD, "s2-1", 100 * MIB)
    hot = enforcer.confine(ACME, Role.HOT, "1-x", 100 * MIB)
    assert hot.path.startswith(f"{group_of(ACME)}/")
    assert bound.path.startswith(f"{group_of(limited)}/")
    parent_group = loader.path.partition("/")[0]
    assert set(tree.groups()) == {group_of(ACME), group_of(limited), parent_group}
    for group in (hot.path, bound.path, loader.path):
        assert ACME not in group, "every user of the machine may read the groups of a process"
        assert limited not in group
    assert weights[parent_group] * 10 == weights[group_of(ACME)]
    for confinement in (loader, bound, hot):
        enforcer.release(confinement)
    enforcer._update(0.1, 1.0, is_contended=False)
    assert tree.groups() == ()
    enforcer.close()
