"""Tests of the host agent with an in-memory metastore and fake executors."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from blake3 import blake3
from free_ports import free_port
from http_requests import fetch
from memory_store import MemoryStore
from waiting import LONG_SECONDS, PROMPT_SECONDS

from accel_dask.config import HostSettings
from accel_dask.errors import (
    ConfigError,
    LoaderCrashed,
    LoadError,
    ShardDamaged,
    SnapshotGone,
    StoreUnavailable,
)
from accel_dask.executor.spec import ExecutorSpec
from accel_dask.metastore.records import (
    create_record,
    delete_record,
    ensure_meta,
    put_record,
    read_view,
)
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import encode
from accel_dask.model.datasets.load_plan import LoadOrder, LoadTask, ShardManifest
from accel_dask.model.ids import EpochNumber, ShardId, TenantId, WorkerId
from accel_dask.model.member import Worker, worker_path
from accel_dask.model.serving.executor import Attachment, Executor, ExecutorPlan, ExecutorState
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica, ReplicaState
from accel_dask.model.tenant import MIB, Quota
from accel_dask.system.retry import Backoff
from accel_dask.worker_plugin.agent import agent as agent_module
from accel_dask.worker_plugin.agent import loads as loads_module
from accel_dask.worker_plugin.agent.agent import HostAgent
from accel_dask.worker_plugin.agent.loads import StallDetector
from accel_dask.worker_plugin.enforcement.enforcer import Enforcer
from accel_dask.worker_plugin.executors import keeper as keeper_module
from accel_dask.worker_plugin.executors.ports import Listener
from accel_dask.worker_plugin.loader.result import LoaderProgress
from accel_dask.worker_plugin.loader.shard_dir import ShardDir
from accel_dask.worker_plugin.monitoring import host_server

US = WorkerId("us")
TENANT = TenantId("acme")


class PlayedExecutor:
    """A fake `RunningExecutor`."""

    def __init__(self, spec: ExecutorSpec, pid: int, address: str) -> None:
        self.spec = spec
        self.incarnation = spec.incarnation
        self.pid = pid
        self.address = address
        self.start_ms = 1
        self.unanswered = 0
        self.unread: tuple[tuple[str, str], ...] = ()
        self.inspected = ()
        self.key_ids = ()
        self.exit_reason = ""
        self.used_at = self.busy_at = 0.0
        self.suspension_seconds = None
        self.is_suspended = False
        self.leases: list[float] = []
        self.drained_with: float | None = None
        self.killed = False
        self.ends_when_drained = True
        self._ended = threading.Event()

    @property
    def has_ended(self) -> bool:
        return self._ended.is_set()

    def suspend(self, seconds: float = 0.0, *, unused_since: float | None = None) -> None: ...

    def use_secrets(self, secrets: object) -> None: ...

    def extend_lease(self, deadline: float, last_change: int) -> None:
        self.leases.append(deadline)

    def drain(self, seconds: float) -> None:
        self.drained_with = seconds
        if self.ends_when_drained:
            self._ended.set()

    def kill(self, because: str = "") -> None:
        self.killed = True
        self._ended.set()

    def wait_ended(self, timeout: float) -> bool:
        return self._ended.wait(timeout)

    def resident_bytes(self) -> int:
        return 50 * MIB

    def die(self) -> None:
        self.exit_reason = "the test ended it"
        self._ended.set()


class PlayedExecutors:
    """A fake `ExecutorHost`."""

    def __init__(self) -> None:
        self.launched: list[PlayedExecutor] = []
        self.fails_with: Exception | None = None
        self.tries = 0
        self.tried_at: list[float] = []
        self.is_closed = False
        self.gate = threading.Event()
        self.gate.set()

    def start(self) -> None: ...

    def listen(self, host: str) -> Listener:
        return Listener(host)

    def launch(
        self, spec: ExecutorSpec, timeout_seconds: float, listener: Listener
    ) -> PlayedExecutor:
        self.gate.wait(timeout_seconds)
        self.tries += 1
        self.tried_at.append(time.monotonic())
        if self.fails_with is not None:
            raise self.fails_with
        executor = PlayedExecutor(spec, 1000 + self.tries, listener.address)
        self.launched.append(executor)
        return executor

    def close(self) -> None:
        self.is_closed = True


class AwayStore(MemoryStore):
    """A metastore that can become unreachable: requests then fail and watches deliver nothing."""

    def __init__(self) -> None:
        super().__init__()
        self.is_away = False

    def come_back(self) -> None:
        """Become reachable again, with all leases expired."""
        for lease in tuple(self._leases.values()):
            self.end_lease(lease)
            lease.report_loss()
        self.is_away = False

    def _check_open(self) -> None:
        if self.is_away:
            raise StoreUnavailable("nobody answers")
        super()._check_open()


def wait_for(what: str, predicate: Callable[[], Any], seconds: float = 10.0) -> Any:
    deadline = time.monotonic() + seconds
    pause = threading.Event()
    while not (found := predicate()):
        assert time.monotonic() < deadline, f"in vain for {seconds:g} s: {what}"
        pause.wait(0.01)
    return found


def let_it_come_round(agent: HostAgent) -> None:
    """Wait until the agent has acted on everything that it has observed so far."""
    for _ in range(2):
        before = agent._last_round_at
        agent._wake.set()
        wait_for("another round", lambda before=before: agent._last_round_at > before)


class Site:
    def __init__(self, directory: Path) -> None:
        self.store = AwayStore()
        ensure_meta(self.store)
        self.shard_dir = ShardDir(directory / "shards")
        self.shard_dir.create()
        self.settings = HostSettings(
            lease_seconds=1.0, drain_seconds=0.3, spill_dir=str(directory / "spill")
        )
        self.agents: list[HostAgent] = []
        self.executors = PlayedExecutors()

    def agent(self, host: str = "127.0.0.1", shard_dir: ShardDir | None = None) -> HostAgent:
        """Create a new agent, as after a restart of the host."""
        self.executors = PlayedExecutors()
        shards = shard_dir or self.shard_dir
        record = Worker(
            worker=US,
            host=host,
            memory_bytes=4096 * MIB,
            cores=1,
            shard_dir=str(shards.path),
            in_memory=False,
            enforcement="",
            version="0",
        )
        agent = HostAgent(
            self.store,
            self.settings,
            record,
            shards,
            self.executors,  # type: ignore[arg-type]
            Enforcer(None, 1, uses_nice=False),
        )
        self.agents.append(agent)
        return agent

    def started(self) -> HostAgent:
        agent = self.agent()
        agent.start()
        return agent

    @property
    def view(self) -> ClusterView:
        return read_view(self.store)

    def incarnation(self) -> int:
        found = self.view.workers.get(US)
        return found.create_revision if found else 0

    def shard(self, content: bytes = b"rows") -> ShardId:
        """Create a shard file and its manifest, as a loader would."""
        shard_id = ShardId(uuid.uuid4().hex)
        self.write(shard_id, content)
        return shard_id

    def write(self, shard_id: ShardId, content: bytes = b"rows") -> None:
        manifest = ShardManifest(
            format_version=1,
            shard_id=shard_id,
            rows=4,
            file_bytes=len(content),
            file_digest=blake3(content).hexdigest(),
            row_checksum="1",
            columns=(),
            stats=(),
            load_ms=1,
            peak_memory_bytes=1,
        )
        self.shard_dir.shard_file(shard_id).write_bytes(content)
        self.shard_dir.manifest_file(shard_id).write_bytes(encode(manifest))

    def place(self, *shards: ShardId, epoch: int = 1) -> None:
        put_record(self.store, self.placement(*shards, epoch=epoch))

    def placement(self, *shards: ShardId, epoch: int = 1) -> Placement:
        return Placement(
            tenant=TENANT,
            dataset="d",
            epoch=EpochNumber(epoch),
            hosts=tuple((s, (US,)) for s in sorted(shards)),
        )

    def displace(self, epoch: int = 1) -> None:
        delete_record(self.store, self.placement(epoch=epoch).path)

    def plan(self, *shards: ShardId, generation: int = 1) -> ExecutorPlan:
        plan = ExecutorPlan(
            worker=US,
            tenant=TENANT,
            generation=generation,
            attachments=tuple(Attachment("d", EpochNumber(1), s) for s in sorted(shards)),
            quota=Quota(),
        )
        put_record(self.store, plan)
        return plan

    def replica(self, shard_id: ShardId) -> Replica | None:
        return self.view.find(Replica, (Replica.KIND, US, shard_id))

    def executor(self, generation: int = 1) -> Executor | None:
        return self.view.find(Executor, (Executor.KIND, US, TENANT, f"{generation:020d}"))

    def is_ready(self, shard_id: ShardId) -> bool:
        return bool(self.view.ready_replicas(shard_id))

    def order(self, shard_id: ShardId) -> LoadOrder:
        return LoadOrder(
            tenant=TENANT,
            dataset="d",
            epoch=EpochNumber(1),
            task=LoadTask(shard_id=shard_id, columns=(), files=()),
            threads=1,
            max_file_bytes=MIB,
        )


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    site = Site(tmp_path)
    yield site
    site.store.is_away = False
    for agent in site.agents:
        agent.stop()
    site.store.close()


def test_files_found_at_start_are_adopted_removed_or_reported(site: Site) -> None:
    kept, unknown, damaged, unwanted = (site.shard() for _ in range(4))
    site.place(kept, damaged)
    site.shard_dir.shard_file(damaged).write_bytes(b"ro_s")
    crashed = site.shard_dir.path / f"{unknown}.1.tmp.duckdb"
    crashed.write_bytes(b"half")
    site.started()
    wait_for("the sound one to be READY", lambda: site.is_ready(kept))
    wait_for("the others to go", lambda: site.shard_dir.list_ids() == (kept,))
    assert not crashed.exists()
    assert site.replica(unwanted) is None


def test_damaged_file_fails_a_ready_replica(site: Site) -> None:
    shard_id = site.shard()
    site.place(shard_id)
    site.started()
    wait_for("READY", lambda: site.is_ready(shard_id))
    site.agents[-1].stop()
    site.shard_dir.shard_file(shard_id).write_bytes(b"ro_s")
    site.started()

    def reported() -> Replica | None:
        found = site.replica(shard_id)
        return found if found and found.state is ReplicaState.FAILED else None

    found = wait_for("FAILED", reported)
    assert (found.error_code, found.retryable, found.attempt) == ("SHARD_DAMAGED", True, 0)
    assert "digest" in found.reason
    assert found.worker_incarnation == site.incarnation()
    assert not site.shard_dir.shard_file(shard_id).exists()


def test_a_file_that_vanishes_fails_its_replica(site: Site) -> None:
    shard_id = site.shard()
    site.place(shard_id)
    site.started()
    wait_for("READY", lambda: site.is_ready(shard_id))
    site.shard_dir.remove(shard_id)
    wait_for("FAILED", lambda: site.replica(shard_id).state is ReplicaState.FAILED)  # type: ignore[union-attr]


def test_idle_agent_runs_no_rounds_but_notices_a_vanished_file(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("accel_dask.worker_plugin.agent.agent._IDLE_TICK_SECONDS", 0.01)
    shard_id = site.shard()
    site.place(shard_id)
    agent = site.started()
    wait_for("READY", lambda: site.is_ready(shard_id))
    events, changed_at, list_ids = [], ShardDir.changed_at, ShardDir.list_ids
    monkeypatch.setattr(ShardDir, "changed_at", lambda d: events.append("tick") or changed_at(d))
    monkeypatch.setattr(ShardDir, "list_ids", lambda d: events.append("scan") or list_ids(d))
    wait_for("ticks without scans", lambda: events[-10:] == ["tick"] * 10)
    assert not agent.why_not_ready()
    site.shard_dir.remove(shard_id)
    wait_for("the loss", lambda: not site.is_ready(shard_id), 30)


def test_file_that_waits_for_its_upload_is_removed_without_an_event(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(agent_module, "_TICK_SECONDS", 0.01)
    monkeypatch.setattr(agent_module, "_IDLE_ROUND_SECONDS", 3600)
    agent, kept = site.agent(), iter([frozenset([site.shard()])] * 50)
    monkeypatch.setattr(agent.uploads, "follow", lambda *_: next(kept, frozenset()))
    agent.start()
    wait_for("the removal", lambda: not site.shard_dir.list_ids())


def test_executor_runs_until_its_plan_is_removed(site: Site) -> None:
    shard_id = site.shard()
    site.place(shard_id)
    site.started()
    plan = site.plan(shard_id)
    record = wait_for("the executor", site.executor)
    (running,) = site.executors.launched
    assert record == Executor(
        worker=US,
        tenant=TENANT,
        generation=1,
        incarnation=running.incarnation,
        state=ExecutorState.READY,
        address=running.address,
        pid=running.pid,
        worker_incarnation=record.worker_incarnation,
        start_ms=1,
        resident_bytes=50 * MIB,
    )
    assert record.worker_incarnation == site.incarnation()
    assert running.spec.attachments == plan.attachments
    wait_for("its lease to be extended", lambda: running.leases)
    wait_for("a current lease", lambda: running.leases[-1] > time.monotonic() - 1)
    running.unread = (("sales", "its store does not answer"),)
    wait_for("a failed read", lambda: site.executor().unread == running.unread)  # type: ignore[union-attr]
    site.displace()
    delete_record(site.store, plan.path)
    wait_for("the executor to be drained", lambda: running.drained_with is not None)
    wait_for("its record to go", lambda: site.executor() is None)
    wait_for("its file to go", lambda: site.shard_dir.list_ids() == ())
    assert not running.killed


def test_a_file_stays_while_an_executor_drains(site: Site) -> None:
    shard_id = site.shard()
    site.place(shard_id)
    site.settings = replace(site.settings, drain_seconds=1.0)
    site.started()
    plan = site.plan(shard_id)
    wait_for("the executor", site.executor)
    (running,) = site.executors.launched
    running.ends_when_drained = False
    site.displace()
    delete_record(site.store, plan.path)
    wait_for("its record to go", lambda: site.executor() is None)
    assert site.shard_dir.list_ids() == (shard_id,)
    assert site.replica(shard_id) is not None
    assert not running.killed
    wait_for("it to be killed in the end", lambda: running.killed)
    wait_for("its file to go", lambda: site.shard_dir.list_ids() == ())


def test_a_dead_executor_is_started_again_at_once(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keeper_module, "_CRASH_LOOP_DELAY_SECONDS", LONG_SECONDS)
    monkeypatch.setattr(keeper_module, "_BACKOFF", Backoff(LONG_SECONDS, LONG_SECONDS))
    shard_id = site.shard()
    site.place(shard_id)
    agent = site.started()
    site.plan(shard_id)
    before = wait_for("the executor", site.executor)
    (first,) = site.executors.launched
    first.die()
    agent.executor_ended(first.spec)
    wait_for("another", lambda: site.executor().incarnation != before.incarnation)  # type: ignore[union-attr]
    assert first.drained_with is None


def test_crash_looping_executor_is_delayed(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keeper_module, "_IMMEDIATE_STARTS", 3)
    monkeypatch.setattr(keeper_module, "_CRASH_LOOP_DELAY_SECONDS", 2.0)
    shard_id = site.shard()
    site.place(shard_id)
    agent = site.started()
    site.plan(shard_id)
    for count in range(1, 5):
        wait_for("the executor", lambda count=count: len(site.executors.launched) >= count)
        site.executors.launched[-1].die()
        agent.executor_ended(site.executors.launched[-1].spec)
    wait_for("FAILED", lambda: (e := site.executor()) and e.state is ExecutorState.FAILED)
    assert "4 times within 30 s" in site.executor().reason  # type: ignore[union-attr]
    wait_for("the fifth", lambda: len(site.executors.launched) == 5)
    first, _, _, fourth, fifth = site.executors.tried_at
    assert fourth - first < 1.8, "some crashes cost no wait"
    assert 1.9 < fifth - fourth < 8, "not long: the tenant has nobody else here"
    wait_for("READY", lambda: site.executor().state is ExecutorState.READY)  # type: ignore[union-attr]


def test_store_outage_during_a_start_is_not_recorded_as_a_failed_executor(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keeper_module, "_BACKOFF", Backoff(0.01, 15))
    shard_id = site.shard()
    site.place(shard_id)
    site.started()
    site.executors.fails_with = StoreUnavailable("injected outage")
    site.plan(shard_id)
    wait_for("a second try", lambda: site.executors.tries > 1)
    assert site.executor() is None
    site.executors.fails_with = None
    assert wait_for("the executor", site.executor).state is ExecutorState.READY


def test_failed_start_is_reported_and_retried(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keeper_module, "_BACKOFF", Backoff(0.2, 15))
    shard_id = site.shard()
    site.place(shard_id)
    site.started()
    site.executors.fails_with = ShardDamaged("a block of it does not check out")
    site.plan(shard_id)
    record = wait_for("the record", site.executor)
    assert record.state is ExecutorState.FAILED
    assert record.reason == "a block of it does not check out"
    wait_for("a third try", lambda: site.executors.tries > 2)
    assert site.is_ready(shard_id), "the file was checked again and is sound"
    first, second, third = site.executors.tried_at[:3]
    assert second - first >= 0.2
    assert third - second >= 0.4
    site.executors.fails_with = None
    wait_for("READY", lambda: site.executor().state is ExecutorState.READY, 20)  # type: ignore[union-attr]
    assert site.executor().reason == ""  # type: ignore[union-attr]


def test_a_failed_start_finds_the_damaged_file(site: Site) -> None:
    shard_id = site.shard()
    site.place(shard_id)
    site.started()
    wait_for("READY", lambda: site.is_ready(shard_id))
    site.shard_dir.shard_file(shard_id).write_bytes(b"ro_s")
    site.executors.fails_with = ShardDamaged("a block of it does not check out")
    site.plan(shard_id)
    wait_for("FAILED", lambda: site.replica(shard_id).state is ReplicaState.FAILED)  # type: ignore[union-attr]
    assert site.shard_dir.list_ids() == ()


def test_executors_of_several_tenants_start_side_by_side(site: Site) -> None:
    shard_id = site.shard()
    site.place(shard_id)
    site.started()
    site.executors.gate.clear()
    for tenant in ("one", "two"):
        plan = replace(site.plan(shard_id), tenant=TenantId(tenant))
        put_record(site.store, plan)
    delete_record(site.store, site.plan(shard_id).path)
    wait_for("READY meanwhile", lambda: site.is_ready(shard_id))
    site.executors.gate.set()

    def tenants() -> set[str]:
        return {e.tenant for e in site.view.records(Executor)}

    wait_for("both", lambda: tenants() >= {"one", "two"})


def test_lost_registration_is_restored_with_its_records(site: Site) -> None:
    shard_id = site.shard()
    site.place(shard_id)
    site.started()
    site.plan(shard_id)
    before = wait_for("the executor", site.executor)
    wait_for("READY", lambda: site.is_ready(shard_id))
    delete_record(site.store, worker_path(US))
    wait_for("registered anew", lambda: site.incarnation() > before.worker_incarnation)
    wait_for("READY again", lambda: site.is_ready(shard_id))
    wait_for(
        "the executor too",
        lambda: site.executor().worker_incarnation == site.incarnation(),  # type: ignore[union-attr]
    )
    assert len(site.executors.launched) == 1


def test_host_reconciles_after_a_metastore_outage(site: Site) -> None:
    shard_id, retired = site.shard(), site.shard()
    site.place(shard_id)
    site.place(retired, epoch=2)
    agent = site.started()
    site.plan(shard_id)
    before = wait_for("the executor", site.executor)
    wait_for("READY", lambda: site.is_ready(shard_id) and site.is_ready(retired))
    site.store.is_away = True
    (first,) = site.executors.launched
    first.die()
    agent.executor_ended(first.spec)
    wait_for("another executor all the same", lambda: len(site.executors.launched) == 2)
    assert site.shard_dir.list_ids() == tuple(sorted((shard_id, retired)))
    site.store.come_back()
    site.displace(epoch=2)
    wait_for("registered anew", lambda: site.incarnation() > before.worker_incarnation)
    wait_for("READY again", lambda: site.is_ready(shard_id))
    wait_for("what is not wanted any more to go", lambda: site.shard_dir.list_ids() == (shard_id,))
    second = site.executors.launched[-1].incarnation
    wait_for("the executor", lambda: (e := site.executor()) and e.incarnation == second)


def test_inventory_lists_shards_and_executors(site: Site) -> None:
    shard_id = site.shard()
    site.place(shard_id)
    agent = site.started()
    site.plan(shard_id)
    wait_for("the executor", site.executor)
    inventory = agent.inventory()
    assert inventory["shards"] == {shard_id: "VERIFIED"}
    assert [e["generation"] for e in inventory["executors"]] == [1]
    assert inventory["incarnation"] == site.incarnation()
    assert encode(inventory)


def test_restarted_host_takes_over_its_registration(site: Site) -> None:
    agent = site.agent()
    before = site.store.lease(60)  # The lease of the killed process.
    create_record(site.store, agent._registration.record, before.lease_id)
    dead = Executor(
        worker=US, tenant=TENANT, generation=1, incarnation="x", state=ExecutorState.READY
    )
    put_record(site.store, dead, before.lease_id)
    incarnation = site.incarnation()
    begun = time.monotonic()
    agent.start()
    assert site.incarnation() > incarnation
    assert time.monotonic() - begun < PROMPT_SECONDS
    assert site.executor() is None, "nobody is routed to an executor that died with its host"


def test_a_second_host_of_the_same_name_is_refused(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.started()
    site.settings = replace(site.settings, lease_seconds=0.2)
    foreign = site.agent(host="10.0.0.2", shard_dir=ShardDir(tmp_path / "theirs"))
    monkeypatch.setattr(agent_module, "_FRESH_SECONDS", 0.5)
    begun = time.monotonic()
    with pytest.raises(ConfigError, match="worker us"):
        foreign.start()
    assert time.monotonic() - begun < 5
    assert site.incarnation() == site.agents[0].incarnation()


def test_a_second_agent_on_the_same_directory_is_refused(site: Site) -> None:
    site.started()
    with pytest.raises(ConfigError, match="shard_dir"):
        site.agent().start()


def test_stop_deregisters_and_keeps_the_files(site: Site) -> None:
    shard_id = site.shard()
    site.place(shard_id)
    agent = site.started()
    site.plan(shard_id)
    wait_for("the executor", site.executor)
    agent.stop()
    assert site.incarnation() == 0
    assert site.executor() is None
    assert site.executors.is_closed
    assert site.executors.launched[0].drained_with == 0.3
    assert site.shard_dir.list_ids() == (shard_id,)


# Loads


class PlayedLoader:
    """A fake `run_loader` whose outcome the test controls."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._outcome: ShardManifest | LoadError | None = None
        self._load = threading.Thread()
        self.orders: list[LoadOrder] = []
        self.ended: list[ShardManifest | Exception] = []

    def __call__(
        self,
        order: LoadOrder,
        join_files: tuple[str, ...],
        abort_reason: Callable[[int], str],
        tell: Callable[[LoaderProgress], None],
        _server: object,
    ) -> ShardManifest:
        assert join_files == ()
        self.tell = tell
        self.orders.append(order)
        while self._outcome is None:
            if because := abort_reason(os.getpid()):
                raise LoaderCrashed(because)
            time.sleep(0.01)
        outcome, self._outcome = self._outcome, None
        if isinstance(outcome, LoadError):
            raise outcome
        return outcome

    def begin(self, agent: HostAgent, order: LoadOrder) -> None:
        """Start a load and wait until the loader is running."""

        def load() -> None:
            try:
                self.ended.append(agent.loads.load(order))
            except Exception as error:  # noqa: BLE001 - the test looks at it
                self.ended.append(error)

        count = len(self.orders)
        self._load = threading.Thread(target=load, daemon=True)
        self._load.start()
        wait_for("the loader", lambda: len(self.orders) > count)

    def end(self, error: LoadError | None = None) -> ShardManifest | Exception:
        """Finish the loader with `error` or a valid file, and return the load's outcome."""
        if error is None:
            self._site.write(self.orders[-1].task.shard_id)
            self._outcome = self._site.shard_dir.manifest(self.orders[-1].task.shard_id)
        else:
            self._outcome = error
        return self.outcome()

    def outcome(self) -> ShardManifest | Exception:
        self._load.join(10)
        return self.ended[-1]


@pytest.fixture
def loader(site: Site, monkeypatch: pytest.MonkeyPatch) -> PlayedLoader:
    played = PlayedLoader(site)
    monkeypatch.setattr(loads_module, "run_loader", played)
    return played


def is_failed(site: Site, shard_id: ShardId) -> bool:
    found = site.replica(shard_id)
    return found is not None and found.state is ReplicaState.FAILED


def test_a_load_is_recorded_from_start_to_end(site: Site, loader: PlayedLoader) -> None:
    shard_id = ShardId(uuid.uuid4().hex)
    agent = site.started()
    site.place(shard_id)
    loader.begin(agent, site.order(shard_id))
    (order,) = loader.orders
    assert order.shard_dir == str(site.shard_dir.path)
    assert order.spill_dir == site.settings.spill_dir
    assert order.memory_bytes == site.settings.loader_memory_bytes
    assert site.replica(shard_id).state is ReplicaState.LOADING  # type: ignore[union-attr]
    assert agent.inventory()["loads"] == [shard_id]
    manifest = loader.end()
    assert isinstance(manifest, ShardManifest)
    assert manifest.rows == 4
    wait_for("READY", lambda: site.is_ready(shard_id))
    assert agent.inventory()["loads"] == []


def test_load_progress_is_reported_at_intervals(
    site: Site, loader: PlayedLoader, monkeypatch: pytest.MonkeyPatch
) -> None:
    shard_id = ShardId(uuid.uuid4().hex)
    site.place(shard_id)
    loader.begin(site.started(), site.order(shard_id))

    def told() -> tuple[int, str]:
        replica = site.replica(shard_id)
        assert replica is not None
        return replica.fetched_bytes, replica.waits_for

    loader.tell(LoaderProgress(fetched_bytes=1))
    assert told() == (0, ""), "short loads cost the store nothing"
    monkeypatch.setattr(loads_module, "_REPORT_SECONDS", 0)
    loader.tell(LoaderProgress(fetched_bytes=2, waits_for="the store is busy"))
    assert told() == (2, "the store is busy")
    loader.end()
    wait_for("READY", lambda: site.is_ready(shard_id))
    assert told() == (0, "")


def test_a_failed_load_is_recorded_with_its_reason(site: Site, loader: PlayedLoader) -> None:
    shard_id = ShardId(uuid.uuid4().hex)
    agent = site.started()
    site.place(shard_id)
    loader.begin(agent, site.order(shard_id))
    assert isinstance(loader.end(SnapshotGone("the file is gone")), SnapshotGone)
    wait_for("FAILED", lambda: is_failed(site, shard_id))
    found = site.replica(shard_id)
    assert found is not None
    assert (found.error_code, found.reason) == ("SNAPSHOT_GONE", "the file is gone")
    loader.begin(agent, site.order(shard_id))
    assert site.replica(shard_id).attempt == 2  # type: ignore[union-attr]
    loader.end(SnapshotGone("still"))
    site.displace()
    wait_for("the record to go", lambda: site.replica(shard_id) is None)


def test_valid_file_overrides_a_failed_load(site: Site, loader: PlayedLoader) -> None:
    shard_id, damaged = ShardId(uuid.uuid4().hex), ShardId(uuid.uuid4().hex)
    agent = site.started()
    site.place(shard_id, damaged)
    for shard in (shard_id, damaged):
        loader.begin(agent, site.order(shard))
        site.write(shard)
        if shard == damaged:
            site.shard_dir.shard_file(shard).write_bytes(b"longer than that")
        loader.end(LoaderCrashed("its answer was lost"))
    wait_for("READY", lambda: site.is_ready(shard_id))
    wait_for("the other to go", lambda: site.shard_dir.list_ids() == (shard_id,))
    wait_for("FAILED", lambda: is_failed(site, damaged))


def test_unneeded_load_is_rejected(site: Site) -> None:
    shard_id = ShardId(uuid.uuid4().hex)
    agent = site.started()
    with pytest.raises(LoadError, match="placement"):
        agent.loads.load(site.order(shard_id))
    assert site.replica(shard_id) is None
    assert agent.inventory()["loads"] == []


def test_load_continues_while_any_placement_needs_it(site: Site, loader: PlayedLoader) -> None:
    shard_id = ShardId(uuid.uuid4().hex)
    agent = site.started()
    site.place(shard_id)
    loader.begin(agent, site.order(shard_id))
    site.place(shard_id, epoch=2)
    site.displace(epoch=1)
    let_it_come_round(agent)
    site.store.is_away = True
    let_it_come_round(agent)
    site.store.is_away = False
    assert not loader.ended
    site.displace(epoch=2)
    outcome = loader.outcome()
    assert isinstance(outcome, LoaderCrashed)
    assert "no longer needed" in str(outcome)
    wait_for("the record to go", lambda: site.replica(shard_id) is None)


def test_a_second_load_of_a_shard_waits_for_the_first_and_takes_its_file(
    site: Site, loader: PlayedLoader
) -> None:
    """This happens when the Dask worker restarts, or when two epochs share a shard."""
    shard_id = ShardId(uuid.uuid4().hex)
    agent = site.started()
    site.place(shard_id)
    loader.begin(agent, site.order(shard_id))
    with ThreadPoolExecutor(1) as threads:
        second = threads.submit(agent.loads.load, site.order(shard_id))
        let_it_come_round(agent)
        assert not second.done()
        assert loader.end() == second.result(10)
    assert len(loader.orders) == 1


def test_load_finished_during_an_outage_is_registered_later(
    site: Site, loader: PlayedLoader
) -> None:
    shard_id = ShardId(uuid.uuid4().hex)
    agent = site.started()
    site.place(shard_id)
    loader.begin(agent, site.order(shard_id))
    site.store.is_away = True
    assert isinstance(loader.end(), ShardManifest)
    site.store.is_away = False
    wait_for("READY", lambda: site.is_ready(shard_id))


def test_loads_end_with_their_host(site: Site, loader: PlayedLoader) -> None:
    shard_id = ShardId(uuid.uuid4().hex)
    agent = site.started()
    site.place(shard_id)
    loader.begin(agent, site.order(shard_id))
    agent.stop()
    assert agent.inventory()["loads"] == []
    assert "shutting down" in str(loader.outcome())


def test_a_file_is_not_removed_while_its_load_runs(site: Site, loader: PlayedLoader) -> None:
    shard_id = ShardId(uuid.uuid4().hex)
    agent = site.started()
    site.place(shard_id)
    loader.begin(agent, site.order(shard_id))
    site.write(shard_id)
    site.place(shard_id, epoch=2)
    site.displace()
    let_it_come_round(agent)
    assert site.shard_dir.list_ids() == (shard_id,)
    site.displace(epoch=2)
    loader.outcome()
    wait_for("the file to go", lambda: site.shard_dir.list_ids() == ())
    wait_for("its record to go", lambda: site.replica(shard_id) is None)


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


def test_stalled_loader_is_aborted(tmp_path: Path) -> None:
    """Occasional wake-ups of idle threads do not count as progress."""
    clock, file = Clock(), tmp_path / "shard.duckdb"
    code = "import time\nprint(flush=True)\nwhile True: time.sleep(0.01)"
    with subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        progress = StallDetector(300, clock)
        assert progress.abort_reason(process.pid, file) == ""
        for size in range(5):
            file.write_bytes(b"x" * size)
            clock.now += 200
            assert progress.abort_reason(process.pid, file) == ""
        clock.now += 299
        assert progress.abort_reason(process.pid, file) == ""
        clock.now += 2
        assert " 300 s" in progress.abort_reason(process.pid, file)
        process.kill()


def test_health_checks_follow_the_life_of_the_host(site: Site) -> None:
    agent, port = site.agent(), free_port()

    def statuses() -> tuple[int, int]:
        return fetch(port, "/healthz")[0], fetch(port, "/readyz")[0]

    with (
        closing(asyncio.new_event_loop()) as loop,
        closing(host_server(agent, loop, lambda: "token")) as server,
    ):
        server.start("127.0.0.1", port, "host.http_port")
        assert statuses() == (200, 503)
        site.place(site.shard())
        agent.start()
        wait_for("readiness", lambda: statuses() == (200, 200))
        verified = 'accel_agent_shard_files{state="VERIFIED"} 1.0'
        wait_for("the metric", lambda: verified in fetch(port, "/metrics", "token")[1])
        site.store.is_away = True
        let_it_come_round(agent)
        assert statuses()[0] == 200
        site.store.come_back()
        agent.stop()
        assert statuses() == (200, 503)
