"""Tests that loaders and the Dask worker have a lower CPU priority than queries."""

from __future__ import annotations

from pathlib import Path

import pytest

from accel_dask.model.ids import TenantId
from accel_dask.worker_plugin.enforcement import background_groups
from accel_dask.worker_plugin.enforcement.background_groups import (
    DASK_WORKER,
    LOADERS,
    BackgroundGroups,
)
from accel_dask.worker_plugin.enforcement.cgroups import CgroupV1Tree
from accel_dask.worker_plugin.enforcement.confinement import Confinement, Role
from accel_dask.worker_plugin.enforcement.cpu_shares import FULL_WEIGHT, LOAD_CORES
from accel_dask.worker_plugin.enforcement.find_cgroups import weigh_agent
from accel_dask.worker_plugin.enforcement.group_cpu import GroupCpu
from accel_dask.worker_plugin.enforcement.pace import (
    DEFAULT_WEIGHT,
    LOW_WEIGHT,
    MIN_CORES,
    Pace,
)

TICK = 0.1


class KernelTree(CgroupV1Tree):
    """A fake tree that records its settings. Process 1 is in every group."""

    def __init__(self) -> None:
        super().__init__({})
        self.is_idle: dict[str, bool] = {}
        self.weights: dict[str, int] = {}

    def processes(self, path: str) -> frozenset[int]:
        return frozenset({1})

    def set_cpu_idle(self, path: str, is_idle: bool) -> None:
        self.is_idle[path] = is_idle

    def set_cpu_weight(self, path: str, weight: int) -> None:
        self.weights[path] = weight

    def set_cpu_limit(self, path: str, percent: int) -> None: ...


def loader(urgency: float, parent_group: str = LOADERS) -> Confinement:
    made = Confinement(
        None, TenantId("acme"), Role.LOAD, str(urgency), 1, parent_group=parent_group
    )
    made.pace.urgency = urgency
    return made


@pytest.mark.parametrize("yields_cpu", [True, False])
def test_dask_worker_yields_until_it_starves(
    yields_cpu: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    used, tree = {1: 5.0}, KernelTree()
    monkeypatch.setattr(background_groups, "cpu_seconds", used.get)
    groups = BackgroundGroups(tree, GroupCpu(tree), yields_cpu=yields_cpu)
    groups.begin_worker()
    groups.update_worker(TICK)  # Earlier CPU usage must not count.
    assert (tree.weights[DASK_WORKER], tree.is_idle[DASK_WORKER]) == (DEFAULT_WEIGHT, False)
    used[1] += TICK
    groups.update_worker(TICK)
    assert tree.is_idle[DASK_WORKER] == yields_cpu
    assert yields_cpu or tree.weights[DASK_WORKER] == LOW_WEIGHT
    groups.compete()
    assert not tree.is_idle[DASK_WORKER]


def test_loaders_yield_until_one_is_urgent() -> None:
    tree, young, late = KernelTree(), loader(0.0), loader(1.0)
    groups = BackgroundGroups(tree, GroupCpu(tree), yields_cpu=True)
    groups.weigh_loaders([young])
    assert tree.is_idle[LOADERS]
    groups.weigh_loaders([young, late])
    assert (tree.weights[LOADERS], tree.is_idle[LOADERS]) == (FULL_WEIGHT, False)
    assert tree.weights[late.path] == 10 * tree.weights[young.path]
    groups.weigh_loaders([young])
    assert tree.is_idle[LOADERS]


def test_urgent_load_stays_within_its_tenants_hard_limit() -> None:
    tree, late = KernelTree(), loader(1.0, parent_group="")
    BackgroundGroups(tree, GroupCpu(tree), yields_cpu=True).weigh_loaders([late])
    assert tree.weights == {late.path: Role.HOT.weight}


def cores_beside_a_busy_tenant(urgency: float | None, cores: int) -> float:
    pace, total = Pace(urgency), 0.0
    for _ in range(1000):
        share = 0.0 if pace.yields_cpu else pace.weight / (pace.weight + FULL_WEIGHT)
        pace.update(share * cores * TICK, TICK)
        total += share * cores
    return total / 1000


def test_load_share_grows_with_urgency_up_to_a_tenants() -> None:
    got = [cores_beside_a_busy_tenant(urgency, 2) for urgency in (None, 0.0, 0.5, 1.0)]
    assert got == pytest.approx([MIN_CORES, LOAD_CORES, 0.75, 1.0], rel=0.05)


def test_lag_and_lead_are_capped() -> None:
    pace = Pace(0.0)
    pace.update(0.0, 3600.0)
    assert pace.is_far_behind
    pace.update(2.0, 1.0)
    assert pace.weight == LOW_WEIGHT
    pace.update(7200.0, 3600.0)
    pace.update(0.0, 2.0)
    assert pace.weight == DEFAULT_WEIGHT


@pytest.mark.parametrize(("group", "weight"), [("accel-agent", "100"), ("of-others", "11")])
def test_starved_agent_changes_only_its_own_weight(group: str, weight: str, tmp_path: Path) -> None:
    for directory in ("self", group):
        (tmp_path / directory).mkdir()
    (tmp_path / "self/cgroup").write_text(f"0::/{group}\n")
    (tmp_path / "self/mountinfo").write_text(f"1 1 0:1 / {tmp_path} rw - cgroup2 cgroup2 rw\n")
    (tmp_path / group / "cpu.weight").write_text("11")
    weigh_agent(False, tmp_path)
    assert (tmp_path / group / "cpu.weight").read_text() == weight
