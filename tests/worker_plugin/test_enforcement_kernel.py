"""Tests of enforcement on the real kernel: control groups, nice values and memory polling."""

from __future__ import annotations

import itertools
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import MIB, Quota
from accel_dask.system.priority import has_autogroups, may_lower
from accel_dask.worker_plugin.enforcement import pace
from accel_dask.worker_plugin.enforcement.confinement import Confinement, Role, group_of
from accel_dask.worker_plugin.enforcement.enforcer import Enforcer, make_enforcer
from accel_dask.worker_plugin.enforcement.find_cgroups import find_tree
from accel_dask.worker_plugin.enforcement.kernel_files import parse_own_groups
from accel_dask.worker_plugin.enforcement.lifetime import LOCK_GROUP
from accel_dask.worker_plugin.enforcement.lower_priority import lower_priority

pytestmark = pytest.mark.cluster

CALM, NOISY = TenantId("calm"), TenantId("noisy")
CORES = 0.25
"""The core count given to the enforcer, chosen so that other load on the machine is irrelevant."""
NUMBERS = itertools.count(1)
NAME = f"test-{os.getpid()}"
GONE = f"{NAME}-gone"

_CHILD = """
import os, sys, threading, time
os.setsid()
for file in sys.argv[4:]:
    with open(file, "w") as procs:
        procs.write("0")
threads, mib, duty = int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3])
held = bytearray(mib << 20)
print("up", flush=True)
def compute():
    import hashlib
    block = b"x" * 1_000_000
    while True:
        started = time.thread_time()
        hashlib.sha256(block).digest()
        time.sleep((time.thread_time() - started) * (1 / duty - 1))
for _ in range(threads):
    threading.Thread(target=compute, daemon=True).start()
for line in sys.stdin:  # each line: so many MiB more, bit by bit
    for _ in range(int(line)):
        held += bytearray(1 << 20)
        time.sleep(0.001)
    print("got it", flush=True)
"""


class Child:
    def __init__(
        self, confinement: Confinement, *, threads: int = 0, mib: int = 1, duty: float = 1
    ) -> None:
        """Start a process whose `threads` each use at most the fraction `duty` of a core."""
        self.confinement = confinement
        self.reasons: list[str] = []
        self.process = subprocess.Popen(
            [
                *(sys.executable, "-c", _CHILD, str(threads), str(mib), str(duty)),
                *confinement.join_files,
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert self.process.stdout is not None
        assert self.process.stdout.readline() == "up\n"
        confinement.watch(self.process.pid, self.kill)

    def kill(self, because: str) -> None:
        self.reasons.append(because)
        self.process.kill()

    def take(self, mib: int) -> bool:
        """Make the process allocate `mib` MiB, and return whether it survives."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(f"{mib}\n")
        self.process.stdin.flush()
        return self.process.stdout.readline() == "got it\n"


@contextmanager
def an_enforcer(enforcement: str, policy: str = "adaptive") -> Iterator[Enforcer]:
    if enforcement == "cgroup":
        tree, why = find_tree(f"{NAME}-probe")
        if tree is None:
            pytest.skip(f"control groups cannot be made here: {why}")
        tree.remove("")
    enforcer = make_enforcer(NAME, CORES, enforcement=enforcement, policy=policy)
    enforcer.start()
    enforcer.set_quotas({CALM: Quota(), NOISY: Quota()})
    try:
        yield enforcer
    finally:
        enforcer.close()


@contextmanager
def a_child(
    enforcer: Enforcer, tenant: TenantId, *, limit_mib: int = 200, **what: float
) -> Iterator[Child]:
    confinement = enforcer.confine(tenant, Role.HOT, f"{next(NUMBERS)}-test", limit_mib * MIB)
    child = Child(confinement, **what)  # type: ignore[arg-type]
    try:
        yield child
    finally:
        with child.process:
            child.process.kill()
        enforcer.release(confinement)


def wait_for(what: str, predicate: Callable[[], bool], seconds: float = 20.0) -> None:
    deadline = time.monotonic() + seconds
    while not predicate():
        assert time.monotonic() < deadline, f"in vain for {seconds:g} s: {what}"
        time.sleep(0.02)


def is_demoted(enforcer: Enforcer, tenant: TenantId) -> bool:
    return bool(enforcer.report()["tenants"].get(tenant, {}).get("is_demoted"))


def nice_of(child: Child) -> int:
    """Return the nice value of the child's autogroup if enabled, or else of its main thread."""
    proc = Path(f"/proc/{child.process.pid}")
    if has_autogroups():
        return int((proc / "autogroup").read_text().split()[-1])
    return int((proc / "stat").read_text().rpartition(")")[2].split()[16])


@pytest.mark.parametrize("enforcement", ["cgroup", "nice"])
def test_memory_limit_kills_only_the_offending_process(enforcement: str) -> None:
    with (
        an_enforcer(enforcement) as enforcer,
        a_child(enforcer, CALM, mib=100) as calm,
        a_child(enforcer, NOISY, mib=100) as noisy,
    ):
        started = time.monotonic()
        assert not noisy.take(400)
        assert noisy.process.wait(5) == -9
        assert time.monotonic() - started < 5
        assert noisy.confinement.was_killed_for_memory() == (enforcement == "cgroup")
        assert bool(noisy.reasons) == (enforcement == "nice")
        assert calm.take(20)


@pytest.mark.parametrize("enforcement", ["cgroup", "nice"])
def test_memory_limit_changes_apply_to_running_processes(
    enforcement: str,
) -> None:
    with an_enforcer(enforcement) as enforcer, a_child(enforcer, CALM, mib=100) as child:
        child.confinement.set_limit(400 * MIB)
        assert child.take(150)
        child.confinement.set_limit(120 * MIB)
        assert child.process.wait(5) == -9


@pytest.mark.parametrize("enforcement", ["cgroup", "nice"])
def test_greedy_tenant_is_demoted_under_contention(enforcement: str) -> None:
    with (
        an_enforcer(enforcement) as enforcer,
        a_child(enforcer, CALM),  # Start it first, as startup uses CPU too.
        a_child(enforcer, NOISY, threads=8) as noisy,
    ):
        # Its threads compete with each other, but no other tenant is active.
        wait_for(
            "the noisy tenant is seen at work",
            lambda: enforcer.report()["tenants"].get(NOISY, {}).get("used_cores", 0) > 0.15,
        )
        assert not is_demoted(enforcer, NOISY)
        # The guarantee covers the calm tenant's use even if other processes take most of the CPU.
        enforcer.set_quotas({CALM: Quota(cpu_guarantee_percent=10), NOISY: Quota()})
        with a_child(enforcer, CALM, threads=1, duty=0.05):
            wait_for("the noisy tenant is demoted", lambda: is_demoted(enforcer, NOISY))
            if enforcement == "cgroup":
                wait_for("the tenant yields the CPU", lambda: yields_cpu(noisy.confinement))
            else:
                wait_for("its nice value says so", lambda: nice_of(noisy) >= 10)
            # Starting an interpreter can exceed the entitlement, but that debt is soon repaid.
            wait_for(
                "only the noisy tenant is demoted",
                lambda: is_demoted(enforcer, NOISY) and not is_demoted(enforcer, CALM),
            )
        noisy.process.kill()
        wait_for("its debt is paid", lambda: not is_demoted(enforcer, NOISY))
        if enforcement == "cgroup":
            wait_for(
                "the tenant no longer yields the CPU", lambda: not yields_cpu(noisy.confinement)
            )
            assert not enforcer._accounts[NOISY].yields_cpu


def test_background_work_yields_until_it_falls_behind(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pace, "MIN_CORES", 0.001)  # Ignore other load on the machine.
    with an_enforcer("cgroup") as enforcer:
        loader = enforcer.confine(NOISY, Role.LOAD, f"{next(NUMBERS)}-test", 200 * MIB)
        worker = enforcer.confine(CALM, Role.HOT, f"{next(NUMBERS)}-test", 200 * MIB)
        worker.join_files = enforcer.background_files()
        for confinement in (loader, worker):
            child = Child(confinement, threads=1)
            try:
                wait_for("the process yields the CPU", partial(yields_cpu, confinement))
                child.process.send_signal(signal.SIGSTOP)
                wait_for("it competes", partial(competes, confinement))
                child.process.send_signal(signal.SIGCONT)
                wait_for("the process yields the CPU again", partial(yields_cpu, confinement))
            finally:
                child.process.kill()
                child.process.communicate()
            enforcer.release(confinement)
        wait_for("nobody is there to give way to", partial(competes, worker))


@pytest.mark.parametrize("enforcement", ["cgroup", "nice"])
def test_an_urgent_load_has_the_weight_of_queries(
    enforcement: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if enforcement == "nice" and not (has_autogroups() or may_lower()):
        pytest.skip("no weight can be taken back here")
    monkeypatch.setattr(pace, "LOAD_CORES", 0.001)  # Ignore other load on the machine.
    with an_enforcer(enforcement) as enforcer:
        loader = enforcer.confine(NOISY, Role.LOAD, f"{next(NUMBERS)}-test", 200 * MIB)
        child = Child(loader, threads=1)

        def is_behind() -> bool:
            return yields_cpu(loader) if enforcement == "cgroup" else nice_of(child) > 0

        try:
            enforcer.pace_load(loader, child.process.pid, 0.0)
            wait_for("the process yields the CPU", is_behind)
            enforcer.pace_load(loader, child.process.pid, 1.0)
            wait_for("it competes", lambda: not is_behind())
        finally:
            child.process.kill()
            child.process.communicate()
        enforcer.release(loader)


def competes(confinement: Confinement) -> bool:
    return not yields_cpu(confinement)


def yields_cpu(confinement: Confinement) -> bool:
    """Return whether the process's parent group, or its equivalent, is in the idle class."""
    directories = [Path(file).parent for file in confinement.join_files]
    if not any((directory / "cpu.idle").exists() for directory in directories):
        pytest.skip("this kernel has no idle groups")
    parent_group = [d if d.name.endswith("dask-worker") else d.parent for d in directories]
    files = [d / "cpu.idle" for d in parent_group if (d / "cpu.idle").exists()]
    return any(file.read_text().strip() == "1" for file in files)


def test_a_changed_weight_and_cpu_limit_reach_the_group_at_once() -> None:
    with an_enforcer("cgroup", "fixed") as enforcer, a_child(enforcer, NOISY, threads=2) as noisy:
        own = parse_own_groups(Path(f"/proc/{noisy.process.pid}/cgroup").read_text())
        assert f"accel-{NAME}.{group_of(NOISY)}/hot-" in own.get("memory", own.get("", ""))
        enforcer.set_quotas({CALM: Quota(), NOISY: Quota(cpu_limit_percent=30)})
        noisy.confinement.used_cpu_seconds()
        started = time.monotonic()
        wait_for("a second", lambda: time.monotonic() - started > 1)
        used = noisy.confinement.used_cpu_seconds() / (time.monotonic() - started)
        assert used < 0.45
        with a_child(enforcer, CALM):
            unpromised = Quota(cpu_guarantee_percent=0)
            heavy = Quota(cpu_weight=400, cpu_guarantee_percent=0)
            enforcer.set_quotas({CALM: heavy, NOISY: unpromised})
            weights = enforcer._weights
            assert weights[CALM] == 4 * weights[NOISY]


def test_groups_of_ended_processes_and_of_a_closed_host_are_gone() -> None:
    with an_enforcer("cgroup") as enforcer:
        with a_child(enforcer, CALM) as child:
            directories = [Path(file).parent for file in child.confinement.join_files]
            assert all(directory.is_dir() for directory in directories)
        wait_for("its group is gone", lambda: not any(d.exists() for d in directories))
        wait_for(
            "its tenant's group is gone", lambda: not any(d.parent.exists() for d in directories)
        )


_AGENT = """
import subprocess, sys
from accel_dask.model.ids import TenantId
from accel_dask.worker_plugin.enforcement.confinement import Role
from accel_dask.worker_plugin.enforcement.enforcer import make_enforcer
enforcer = make_enforcer(sys.argv[1], 0.25, enforcement="cgroup")
enforcer.start()
files = enforcer.confine(TenantId("noisy"), Role.HOT, "1-left", 200 << 20).join_files
code = (
    "import sys, time; [open(f, 'w').write('0') for f in sys.argv[1:]];"
    "print('up', flush=True); time.sleep(60)"
)
child = subprocess.Popen([sys.executable, "-c", code, *files], stdout=subprocess.PIPE, text=True)
assert child.stdout.readline() == "up\\n"
print(child.pid, flush=True)
sys.stdin.read()
"""


@contextmanager
def a_killed_agent(name: str) -> Iterator[int]:
    """Simulate a killed agent, and yield the process ID of its surviving executor."""
    with subprocess.Popen(
        [sys.executable, "-c", _AGENT, name],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as agent:
        assert agent.stdout is not None
        executor = int(agent.stdout.readline())
        agent.kill()
        agent.wait()
        try:
            yield executor
        finally:
            with suppress(ProcessLookupError):
                os.kill(executor, signal.SIGKILL)


def test_restarted_host_removes_leftover_groups() -> None:
    with a_killed_agent(NAME) as executor:
        second = make_enforcer(NAME, CORES, enforcement="cgroup")
        second.start()
        try:
            assert second._tree is not None
            (left,) = set(second._tree.groups()) - {LOCK_GROUP}
            with a_child(second, NOISY) as child:  # New processes do not block the cleanup.
                os.kill(executor, signal.SIGKILL)
                wait_for(
                    "the old executor's group is gone",
                    lambda: left not in second._tree.groups(),  # type: ignore[union-attr]
                )
                assert child.take(1)
            wait_for("all is gone", lambda: set(second._tree.groups()) == {LOCK_GROUP})  # type: ignore[union-attr]
        finally:
            second.close()


def test_another_host_removes_the_groups_of_a_dead_one() -> None:
    with a_killed_agent(GONE) as executor:
        os.kill(executor, signal.SIGKILL)
        gone, why = find_tree(GONE)
        assert gone is not None, why
        (left,) = set(gone.groups()) - {LOCK_GROUP}
        wait_for("its executor has ended", lambda: not gone.processes(f"{left}/hot-1-left"))
        with an_enforcer("cgroup") as lives:
            assert gone.groups() == ()
            with a_child(lives, CALM), an_agent(f"{NAME}-third"):
                assert set(lives._tree.groups()) == {group_of(CALM), LOCK_GROUP}  # type: ignore[union-attr]


@contextmanager
def an_agent(name: str) -> Iterator[None]:
    enforcer = make_enforcer(name, CORES, enforcement="cgroup")
    enforcer.start()
    try:
        yield
    finally:
        enforcer.close()


def test_lower_priority_raises_the_nice_value() -> None:
    code = (
        "import os; from accel_dask.worker_plugin.enforcement.lower_priority import lower_priority;"
        "lower_priority(()); print(os.getpriority(os.PRIO_PROCESS, 0));"
        "print(open('/proc/self/autogroup').read().split()[-1])"
        if has_autogroups()
        else "import os;"
        "from accel_dask.worker_plugin.enforcement.lower_priority import lower_priority;"
        "lower_priority(()); print(os.getpriority(os.PRIO_PROCESS, 0))"
    )
    told = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert set(told.stdout.split()) == {"10"}


def test_lower_priority_tolerates_an_unjoinable_group() -> None:
    lower_priority(["/nonexistent/cgroup.procs"])
