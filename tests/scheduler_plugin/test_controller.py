"""The control loop, with the in-memory metastore and simulated hosts and sources."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field, replace
from typing import Any

import pytest
from invariants import check_invariants
from memory_store import MemoryStore
from resting_master import DrivenController
from simulated_world import COLUMNS, make_dataset
from waiting import LONG_SECONDS, wait_until

from accel_dask import admin
from accel_dask.config import MasterSettings, Settings
from accel_dask.connectors.base import PlanMonitor, SnapshotSource
from accel_dask.errors import (
    CommitConflict,
    OutcomeUnknown,
    SnapshotGone,
    SourceUnavailable,
    StoreUnavailable,
)
from accel_dask.metastore.base import DeleteOp, PutOp, Transaction
from accel_dask.metastore.blobs import delete_blob, list_blobs
from accel_dask.metastore.keys import BLOBS, key_of
from accel_dask.metastore.mirror import Mirror
from accel_dask.metastore.notices import notify
from accel_dask.metastore.records import create_record, delete_record, ensure_meta, put_record
from accel_dask.model.access.roles import Grant
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, Hold, PublishRequest
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.datasets.set_switch import SetSwitch
from accel_dask.model.datasets.snapshot import Column, DataFile, SnapshotId, SourceSnapshot
from accel_dask.model.ids import GatewayId, Revision, TenantId, WorkerId
from accel_dask.model.member import LEADER_PATH, Gateway, Leader, Master, Worker
from accel_dask.model.serving.executor import Executor, ExecutorPlan, ExecutorState
from accel_dask.model.serving.merge import Merge
from accel_dask.model.serving.replica import Replica, ReplicaState
from accel_dask.model.tenant import MIB, Quota, Tenant
from accel_dask.scheduler_plugin import controller, jobs, reconcile
from accel_dask.scheduler_plugin.benefit.balancer import Balancer
from accel_dask.scheduler_plugin.controller import Controller, Load
from accel_dask.scheduler_plugin.epochs import requests
from accel_dask.scheduler_plugin.epochs.poller import Poller
from accel_dask.scheduler_plugin.merges import merging
from accel_dask.scheduler_plugin.status.waiting import describe_publish

FAST = MasterSettings(lease_seconds=LONG_SECONDS, tick_seconds=0.05, validate_seconds=5.0)


@dataclass
class FakeSource(SnapshotSource):
    """A source whose snapshots are numbers: snapshot n has the files 0..n."""

    newest: int = 1
    error: Exception | None = None
    gate: threading.Event | None = None
    planned: list[str | None] = field(default_factory=list)
    pins: dict[str, int] = field(default_factory=dict)
    file_bytes: int = 64 * MIB
    columns: tuple[Column, ...] = COLUMNS
    watch: PlanMonitor = field(default_factory=PlanMonitor)

    def set_monitor(self, watch: PlanMonitor) -> None:
        self.watch = watch

    def current_version(self) -> str:
        return str(self.newest)

    def plan(self, snapshot: str | None) -> SourceSnapshot:
        self.planned.append(snapshot)
        if self.gate is not None:
            self.gate.wait(20)
        if self.error is not None:
            raise self.error
        number = int(snapshot or self.newest)
        files = tuple(
            DataFile(
                path=f"/f{i}", size_bytes=self.file_bytes, record_count=10, partition=f"p{i:03d}"
            )
            for i in range(number)
        )
        return SourceSnapshot(
            snapshot_id=SnapshotId(table_uuid="t", snapshot=str(number), schema_id="0"),
            sequence=number,
            columns=self.columns,
            files=files,
        )

    def pin(self, planned: SourceSnapshot, label: str) -> None:
        self.pins[label] = self.pins.get(label, 0) + 1

    def unpin(self, label: str) -> None:
        self.pins.pop(label, None)

    def pinned_labels(self, prefix: str) -> tuple[str, ...]:
        return tuple(label for label in self.pins if label.startswith(prefix))

    def renew_pins(self, held: Collection[str]) -> None:
        pass

    def close(self) -> None:
        pass


class FreeThreads:
    """Reports that every host is connected, and that none is busy with other tasks."""

    def connected_hosts(self) -> frozenset[WorkerId]:
        return frozenset(map(WorkerId, ("host-1", "host-2", "host-9")))

    def busy_hosts(self) -> frozenset[WorkerId]:
        return frozenset()


class FakeHost(FreeThreads):
    """A host that applies the master's records immediately, using its own mirror."""

    def __init__(self, store: MemoryStore, name: str, *, loads: bool = True) -> None:
        self.store = store
        self.name = WorkerId(name)
        self.loads = loads
        self.refuses = self.removes_files = False
        self.ordered: tuple[Load, ...] = ()
        self.ever_ordered: list[Load] = []
        self._lock = threading.Lock()
        worker = Worker(
            worker=self.name,
            host="h",
            memory_bytes=8 * 1024 * MIB,
            cores=2,
            shard_dir="/dev/shm/x",
            in_memory=True,
            enforcement="",
            version="1",
        )
        self.incarnation = create_record(store, worker)
        self.mirror = Mirror(store, on_change=self.act).start()

    def want(self, loads: tuple[Load, ...]) -> None:
        self.ordered = loads
        self.ever_ordered += [load for load in loads if load not in self.ever_ordered]
        if not self.loads:
            return
        for load in loads:
            put_record(
                self.store,
                Replica(
                    worker=load.wanted.worker,
                    shard_id=load.wanted.shard_id,
                    worker_incarnation=self.incarnation,
                    state=ReplicaState.FAILED if self.refuses else ReplicaState.READY,
                    rows=10,
                    file_bytes=load.order.task.source_bytes // 2,
                ),
            )

    def act(self, view: ClusterView) -> None:
        with self._lock:
            running = {e.path[1:] for e in view.records(Executor)}
            for plan in view.records(ExecutorPlan):
                if plan.worker == self.name and plan.path[1:] not in running:
                    put_record(self.store, self.executor(plan))
            for replica in view.records(Replica, self.name) if self.removes_files else ():
                if replica.shard_id not in view.wanted_shards.get(self.name, ()):
                    delete_record(self.store, replica.path)

    def executor(self, plan: ExecutorPlan) -> Executor:
        return Executor(
            worker=plan.worker,
            tenant=plan.tenant,
            generation=plan.generation,
            incarnation="i",
            state=ExecutorState.READY,
            worker_incarnation=self.incarnation,
        )

    def close(self) -> None:
        self.mirror.close()


@dataclass
class Bench:
    store: MemoryStore
    mirror: Mirror
    host: FakeHost
    sources: dict[str, FakeSource]
    settings: Settings

    def controller(
        self, name: str = "m1", loads: object = None, kind: type[Controller] = Controller
    ) -> Controller:
        return kind(
            self.store,
            self.settings,
            master=name,
            address=f"tcp://{name}",
            open_source=lambda dataset: self.sources[dataset.name],
            loads=loads or self.host,  # type: ignore[arg-type]
        )

    def wait(self, predicate: Callable[[ClusterView], bool], seconds: float = 10) -> ClusterView:
        return self.mirror.wait_for(predicate, seconds)

    def publish(self, dataset: Dataset, nonce: str, snapshot: str | None = None) -> None:
        put_record(
            self.store,
            PublishRequest(
                tenant=dataset.tenant,
                name=dataset.name,
                nonce=nonce,
                requested_by="test",
                requested_at_ns=0,
                snapshot=snapshot,
            ),
        )


FLIGHTS = make_dataset()


@pytest.fixture
def bench(monkeypatch: pytest.MonkeyPatch) -> Iterator[Bench]:
    # A master that is closed waits for the current poll to end.
    monkeypatch.setattr("accel_dask.metastore.leadership._POLL_SECONDS", 0.1)
    store = MemoryStore()
    ensure_meta(store)
    quota = Quota(memory_bytes_per_host=4096 * MIB)
    put_record(store, Tenant(tenant=TenantId("acme"), quota=quota))
    put_record(store, FLIGHTS)
    host = FakeHost(store, "host-1")
    mirror = Mirror(store).start()
    bench = Bench(store, mirror, host, {"flights": FakeSource()}, Settings(master=FAST))
    yield bench
    host.close()
    mirror.close()
    store.close()


@pytest.fixture
def master(bench: Bench) -> Iterator[Controller]:
    controller = bench.controller()
    controller.start()
    yield controller
    controller.close()


def serves(number: int, dataset: Dataset = FLIGHTS) -> Callable[[ClusterView], bool]:
    def check(view: ClusterView) -> bool:
        serving = view.serving(dataset.dataset_id)
        return serving is not None and serving.epoch == number

    return check


def only(number: int) -> Callable[[ClusterView], bool]:
    def check(view: ClusterView) -> bool:
        numbers = [e.number for e in view.epochs_of(FLIGHTS.dataset_id)]
        return serves(number)(view) and numbers == [number] and len(view.of(ExecutorPlan)) == 1

    return check


def test_a_published_snapshot_becomes_ready_and_a_second_one_replaces_it(
    bench: Bench, master: Controller
) -> None:
    bench.publish(FLIGHTS, "n1")
    view = bench.wait(serves(1))
    check_invariants(view)
    bench.sources["flights"].newest = 3
    bench.publish(FLIGHTS, "n2")
    view = bench.wait(only(2))
    check_invariants(view)
    epoch = view.serving_epoch(FLIGHTS.dataset_id)
    assert epoch is not None
    assert epoch.publish_nonce == "n2"
    assert [line.state.value for line in epoch.story] == ["LOADING", "VALIDATING", "READY"]
    sentences = [told.sentence for told in master.story()]
    assert any("acme.flights@2 serves now" in sentence for sentence in sentences)


def test_stuck_master_keeps_the_short_limit_after_its_own_record_has_expired(
    bench: Bench, master: Controller
) -> None:
    alone = master.hang_seconds()
    standby = Master(master="m2", address="tcp://m2", version="1", protocol=1, dask_version="1")
    revision = put_record(bench.store, standby)
    master._mirror.wait_for(lambda view: view.revision >= revision, 60)
    assert master.hang_seconds() < alone


def test_a_shard_that_two_epochs_share_is_loaded_once(bench: Bench, master: Controller) -> None:
    bench.sources["flights"].newest = 2
    bench.publish(FLIGHTS, "n1")
    bench.wait(only(1))
    first = len(bench.host.ever_ordered)
    bench.sources["flights"].newest = 3
    bench.publish(FLIGHTS, "n2")
    bench.wait(only(2))
    shards = [load.wanted.shard_id for load in bench.host.ever_ordered]
    assert len(set(shards)) == len(shards)
    assert len(shards) < first + 3


def test_a_publish_of_the_snapshot_that_is_served_makes_no_new_epoch(
    bench: Bench, master: Controller
) -> None:
    bench.publish(FLIGHTS, "n1")
    bench.wait(only(1))
    bench.publish(FLIGHTS, "again")
    view = bench.wait(lambda v: v.publish_request(FLIGHTS.dataset_id) is None)
    assert [(e.number, e.publish_nonce) for e in view.epochs_of(FLIGHTS.dataset_id)] == [(1, "n1")]


def publish_and_wait(bench: Bench, dataset: Dataset) -> str:
    """Publish the dataset, wait until its epoch set is idle, and return why it failed, if so."""
    requested = admin.publish(bench.store, dataset.dataset_id)
    view = bench.wait(
        lambda v: admin.publish_result(v, requested) is not None and not v.of(SetSwitch),
        LONG_SECONDS,
    )
    failed = view.last_failure(dataset.dataset_id)
    return failed.reason if failed else ""


def test_publish_that_would_break_a_policy_fails_until_the_policy_is_changed(
    bench: Bench, master: Controller
) -> None:
    assert publish_and_wait(bench, FLIGHTS) == ""
    admin.create_role(bench.store, "acme", "late", [Grant(table="flights", where="delay > 0")])
    bench.sources["flights"] = FakeSource(newest=2, columns=COLUMNS[:1])
    reason = publish_and_wait(bench, FLIGHTS)
    assert reason.startswith("SCHEMA_INCOMPATIBLE: ")
    assert "role acme.late on flights" in reason
    assert serves(1)(bench.mirror.view)
    admin.grant(
        bench.store,
        "acme",
        "late",
        Grant(table="flights", where="year(day) > 2000"),
        may_replace=True,
    )
    assert publish_and_wait(bench, FLIGHTS) == ""
    assert serves(3)(bench.mirror.view)


def test_views_are_checked_against_the_new_columns_of_a_whole_epoch_set(
    bench: Bench, master: Controller
) -> None:
    members = [make_dataset(name=name, epoch_set="all") for name in ("flights", "trains")]
    bench.sources["trains"] = FakeSource()
    for member in members:
        put_record(bench.store, member)
    assert publish_and_wait(bench, members[0]) == ""
    admin.create_view(bench.store, "acme", "trips", "FROM flights UNION ALL FROM trains")
    wider = (*COLUMNS, Column(name="seats", type="BIGINT"))
    bench.sources["flights"] = FakeSource(newest=2, columns=wider)
    bench.sources["trains"] = FakeSource(newest=2)
    assert "View acme.trips" in publish_and_wait(bench, members[0])
    assert all(serves(1, member)(bench.mirror.view) for member in members)
    bench.sources["trains"].columns = wider
    assert publish_and_wait(bench, members[0]) == ""
    assert all(serves(3, member)(bench.mirror.view) for member in members)


def test_source_failure_fails_epoch_and_old_epoch_keeps_serving(
    bench: Bench, master: Controller
) -> None:
    bench.publish(FLIGHTS, "n1")
    bench.wait(only(1))
    bench.sources["flights"].error = SnapshotGone("snapshot 7 of acme.flights was expired")
    bench.publish(FLIGHTS, "n2", snapshot="7")
    view = bench.wait(lambda v: any(e.state is EpochState.FAILED for e in v.records(Epoch)))
    failed = view.epochs_of(FLIGHTS.dataset_id)[-1]
    assert failed.publish_nonce == "n2"
    assert failed.reason == "SNAPSHOT_GONE: snapshot 7 of acme.flights was expired"
    assert serves(1)(view)
    check_invariants(view)


@pytest.mark.parametrize("fault", [ZeroDivisionError, BaseException])
def test_connector_bug_is_reported_without_details(
    bench: Bench, master: Controller, fault: type[BaseException]
) -> None:
    bench.sources["flights"].error = fault("secret /etc/path")
    bench.publish(FLIGHTS, "n1")
    view = bench.wait(lambda v: bool(v.epochs_of(FLIGHTS.dataset_id)))
    reason = view.epochs_of(FLIGHTS.dataset_id)[0].reason
    assert fault.__name__ in reason
    assert "secret" not in reason


@pytest.mark.violates("raised ZeroDivisionError")
@pytest.mark.parametrize(
    ("owner", "name"), [(reconcile, "_dataset_commits"), (Controller, "_move_replicas")]
)
@pytest.mark.usefixtures("master")
def test_persistent_failure_is_logged_once(
    bench: Bench,
    owner: object,
    name: str,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    calls = []

    def fail(*_: object) -> None:
        calls.append(name)
        raise ZeroDivisionError

    monkeypatch.setattr(owner, name, fail)
    bench.publish(FLIGHTS, "n1")
    wait_until(lambda: len(calls) > 4)
    assert [one.levelname for one in caplog.records].count("ERROR") == 1


def test_slow_source_does_not_block_other_datasets(bench: Bench, master: Controller) -> None:
    slow = make_dataset(name="slow")
    gate = threading.Event()
    bench.sources["slow"] = FakeSource(gate=gate)
    put_record(bench.store, slow)
    bench.publish(slow, "s1")
    wait_until(lambda: bench.sources["slow"].planned)
    bench.publish(FLIGHTS, "n1")
    view = bench.wait(serves(1))
    assert not view.epochs_of(slow.dataset_id)
    gate.set()
    bench.wait(serves(1, slow))


def test_a_request_that_changes_while_it_is_planned_is_planned_again(
    bench: Bench, master: Controller
) -> None:
    gate = threading.Event()
    source = bench.sources["flights"]
    source.gate, source.newest = gate, 5
    bench.publish(FLIGHTS, "n1", snapshot="2")
    wait_until(lambda: source.planned)
    bench.publish(FLIGHTS, "n2", snapshot="4")
    gate.set()
    view = bench.wait(serves(1))
    epoch = view.serving_epoch(FLIGHTS.dataset_id)
    assert epoch is not None
    assert epoch.publish_nonce == "n2"
    assert epoch.sequence == 4


def test_notification_burst_causes_one_write_and_one_extra_plan(
    bench: Bench, master: Controller
) -> None:
    source, key = bench.sources["flights"], FLIGHTS.dataset_id
    source.gate = threading.Event()
    first = notify(bench.store, key, "test")
    wait_until(lambda: source.planned)
    with ThreadPoolExecutor(8) as pool:
        (burst,) = set(pool.map(lambda _: notify(bench.store, key, "test"), range(500)))
    source.gate.set()
    for requested in (first, burst):
        assert admin.wait_published(bench.mirror, requested, 20).epoch.number == 1
    assert source.planned == [None, None]


@pytest.mark.parametrize("is_changing", [True, False])
def test_publishes_finish_under_continuous_notifications(
    bench: Bench, master: Controller, monkeypatch: pytest.MonkeyPatch, is_changing: bool
) -> None:
    source, key = bench.sources["flights"], FLIGHTS.dataset_id
    source.file_bytes, plan = MIB, source.plan

    def plan_in_a_storm(snapshot: str | None) -> SourceSnapshot:
        planned = plan(snapshot)
        source.newest += is_changing
        notify(bench.store, key, "storm")
        return planned

    monkeypatch.setattr(source, "plan", plan_in_a_storm)
    for _ in range(5):
        written = source.newest
        published = admin.wait_published(bench.mirror, admin.publish(bench.store, key), 20)
        assert published.epoch.sequence >= written


def test_hung_source_is_reported_and_corrected_source_is_published(
    bench: Bench, master: Controller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(requests, "_REPORT_AFTER_SECONDS", 0)
    hanging, key = bench.sources["flights"], FLIGHTS.dataset_id
    hanging.gate = threading.Event()
    notify(bench.store, key, "test")
    bench.wait(lambda view: f"accel-dask source test {key}" in describe_publish(view, key))
    wait_until(lambda: hanging.planned)
    bench.sources["flights"] = FakeSource()
    put_record(bench.store, replace(FLIGHTS, source=FLIGHTS.source.with_options(path="/other")))
    bench.wait(serves(1))
    (left,) = master._jobs.abandoned(key)
    hanging.gate.set()
    assert left.returned.wait(10)
    assert not hanging.pins


def test_hung_sources_do_not_block_other_tenants(
    bench: Bench, master: Controller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(jobs, "_MAX_JOBS", 1)
    gate = bench.sources["flights"].gate = threading.Event()
    bench.publish(FLIGHTS, "n")
    wait_until(lambda: bench.sources["flights"].planned)
    own, other = make_dataset(name="b"), replace(FLIGHTS, tenant=TenantId("other"), name="b")
    bench.sources["b"] = FakeSource()
    put_record(bench.store, Tenant(tenant=other.tenant, quota=Quota()))
    for dataset in (own, other):
        put_record(bench.store, dataset)
        bench.publish(dataset, "n")
    bench.wait(serves(1, other))
    bench.wait(lambda view: "of other datasets" in describe_publish(view, own.dataset_id))
    gate.set()
    bench.wait(serves(1, own))


def test_deposed_master_cancels_its_planning(bench: Bench, master: Controller) -> None:
    source = bench.sources["flights"]
    source.gate = threading.Event()
    bench.publish(FLIGHTS, "n1")
    wait_until(lambda: source.planned)
    assert source.watch.is_wanted()
    master._campaign.close()
    wait_until(lambda: not source.watch.is_wanted())
    source.gate.set()


def test_rolled_back_source_is_followed_and_noted(bench: Bench, master: Controller) -> None:
    source = bench.sources["flights"]
    source.newest = 3
    bench.publish(FLIGHTS, "n1")
    bench.wait(only(1))
    source.newest = 2
    bench.publish(FLIGHTS, "n2")
    view = bench.wait(serves(2))
    (epoch,) = (e for e in view.epochs_of(FLIGHTS.dataset_id) if e.number == 2)
    assert any("it is older than" in line.because for line in epoch.story)


def test_pins_live_as_long_as_their_epoch(bench: Bench, master: Controller) -> None:
    source = bench.sources["flights"]
    bench.publish(FLIGHTS, "n1")
    bench.wait(only(1))
    assert len(source.pins) == 1
    first = next(iter(source.pins))
    source.newest = 2
    bench.publish(FLIGHTS, "n2")
    bench.wait(only(2))
    wait_until(lambda: first not in source.pins)
    assert [label.rsplit("-", 1)[1] for label in source.pins] == ["2"]


def test_load_plans_of_epochs_that_are_gone_are_removed(bench: Bench, master: Controller) -> None:
    for number in range(1, 5):
        bench.sources["flights"].newest = number
        bench.publish(FLIGHTS, f"n{number}")
        bench.wait(only(number))
    bench.wait(lambda view: bool(view.of(Merge)))  # A merge also has a load plan.
    put_record(bench.store, replace(FLIGHTS, merged_shard_bytes=0))
    wait_until(lambda: len(list_blobs(bench.store)) <= 1)
    assert len(list_blobs(bench.store)) == 1


def test_unused_load_plan_is_deleted_with_its_dataset(bench: Bench, master: Controller) -> None:
    for nonce in ("n1", "again"):
        bench.publish(FLIGHTS, nonce)
        bench.wait(only(1))
    wait_until(lambda: "nothing new" in master.story()[-1].sentence)
    delete_record(bench.store, FLIGHTS.path)
    wait_until(lambda: not list_blobs(bench.store), 10)


def test_restarted_merge_keeps_its_load_plan(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    may_delete = threading.Event()
    monkeypatch.setattr(merging, "_RETRY_TICKS", 0)
    monkeypatch.setattr(
        controller, "delete_blob", lambda *args: may_delete.wait(20) and delete_blob(*args)
    )
    bench.settings = Settings(master=replace(FAST, merge_after_seconds=0))
    bench.sources["flights"] = FakeSource(newest=2, file_bytes=MIB)
    put_record(bench.store, replace(FLIGHTS, shard_target_bytes=1))
    with closing(bench.controller(kind=DrivenController)) as master:

        def rounds_until(condition: Callable[[], object]) -> None:
            wait_until(lambda: master.round() or condition())

        master.start()
        bench.publish(FLIGHTS, "n1")
        rounds_until(lambda: any(merge.plan_digest in master._digests for merge in merges(master)))
        (merge,) = merges(master)
        bench.store.commit(Transaction(ops=(DeleteOp(key_of(merge.path)),)))
        rounds_until(lambda: master._jobs.get("blobs"))
        wait_until(lambda: all(job.is_done for job in master._jobs.values() if job.kind == "merge"))
        may_delete.set()
        rounds_until(lambda: merges(master) and not master._jobs.get("blobs"))
    assert merge.plan_digest in list_blobs(bench.store)


def merges(master: Controller) -> list[Merge]:
    return list(master.view.records(Merge))


def test_cold_capable_set_member_is_placed_last(bench: Bench, master: Controller) -> None:
    facts = make_dataset(name="facts", epoch_set="sales", cold=ColdPolicy.ALLOW)
    shops = make_dataset(name="shops", epoch_set="sales")
    gate, bench.host.loads = threading.Event(), False
    bench.sources["facts"] = FakeSource(newest=20, file_bytes=256 * MIB)
    bench.sources["shops"] = FakeSource(file_bytes=300 * MIB, gate=gate)
    for dataset in (facts, shops):
        put_record(bench.store, dataset)
    bench.publish(facts, "n1")
    wait_until(lambda: bench.sources["shops"].planned and list_blobs(bench.store))
    view = bench.wait(lambda view: bool(view.of(SetSwitch)))
    assert "shops in its epoch set" in describe_publish(view, facts.dataset_id)
    gate.set()
    view = bench.wait(lambda view: bool(view.epochs_of(shops.dataset_id)))
    assert [(e.dataset, e.state) for e in view.records(Epoch)] == [("shops", EpochState.LOADING)]
    bench.host.loads = True
    assert serves(1, shops)(bench.wait(serves(1, facts)))


def test_publish_combines_memory_of_retained_epochs_and_evictions(
    bench: Bench, master: Controller, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The budget is 3,712 MiB: 900 serving, 900 retained and 1,000 in evictable shards.

    Hosts build shards that are half the size of their source files.
    """
    monkeypatch.setattr(Balancer, "_check_sources", lambda *_: {})
    facts = make_dataset(name="facts", cold=ColdPolicy.ALLOW)
    bench.sources["facts"] = FakeSource(newest=4, file_bytes=500 * MIB)
    put_record(bench.store, facts)
    put_record(bench.store, replace(FLIGHTS, retain_epochs=1))
    source = bench.sources["flights"]
    for number in (1, 2):
        source.file_bytes = (1800 + number) * MIB
        bench.publish(FLIGHTS, f"n{number}")
        bench.wait(serves(number))
    bench.publish(facts, "n3")
    bench.wait(serves(1, facts))
    wait_until(lambda: master.balancer.report(0).residency)
    bench.host.removes_files = True
    source.file_bytes = 2500 * MIB
    bench.publish(FLIGHTS, "n4")
    view = bench.wait(lambda view: view.epochs_of(FLIGHTS.dataset_id)[-1].number == 3, 30)
    assert view.last_failure(FLIGHTS.dataset_id) is None


def test_a_load_plan_that_the_first_round_of_a_term_frees_is_removed(bench: Bench) -> None:
    with closing(bench.controller()) as first:
        first.start()
        bench.publish(FLIGHTS, "n1")
        bench.wait(serves(1))
    bench.store.commit(Transaction(ops=(DeleteOp(key_of(FLIGHTS.path)),)))
    with closing(bench.controller("m2")) as second:
        second.start()
        wait_until(lambda: not list_blobs(bench.store), 10)


def test_new_term_sweeps_leftovers(bench: Bench) -> None:
    from accel_dask.metastore.blobs import put_blob

    put_blob(bench.store, b"left over")
    controller = bench.controller()
    controller.start()
    try:
        bench.publish(FLIGHTS, "n1")
        bench.wait(serves(1))
        assert len(list_blobs(bench.store)) == 1
    finally:
        controller.close()


def test_a_dataset_is_polled_and_published_when_its_source_changes(
    bench: Bench, master: Controller
) -> None:
    polled = make_dataset(name="polled", poll_seconds=0.05)
    source = bench.sources["polled"] = FakeSource()
    put_record(bench.store, polled)
    bench.wait(serves(1, polled))
    source.newest = 2
    view = bench.wait(serves(2, polled))
    epoch = view.serving_epoch(polled.dataset_id)
    assert epoch is not None
    assert "poller published" in epoch.story[0].because
    assert source.planned == [None, None]


def test_a_second_master_takes_over_and_finishes_what_the_first_began(bench: Bench) -> None:
    class Nobody(FreeThreads):
        def want(self, loads: tuple[Load, ...]) -> None:
            """Accept loads but never run them."""

    first = bench.controller("m1", Nobody())
    first.start()
    bench.wait(lambda v: v.leader is not None and v.leader.master == "m1")
    bench.publish(FLIGHTS, "n1")
    bench.wait(lambda v: v.open_epoch(FLIGHTS.dataset_id) is not None)
    second = bench.controller("m2")
    second.start()
    try:
        assert not second.is_leader
        first.close()
        bench.wait(lambda v: v.leader is not None and v.leader.master == "m2")
        view = bench.wait(serves(1))
        assert [e.number for e in view.epochs_of(FLIGHTS.dataset_id)] == [1]
        assert second.is_leader
        assert not first.is_leader
    finally:
        first.close()
        second.close()


@pytest.fixture
def driven(bench: Bench) -> Iterator[DrivenController]:
    """Yield a leader whose rounds the test runs explicitly."""
    with closing(bench.controller(kind=DrivenController)) as master:
        assert isinstance(master, DrivenController)
        master.start()
        wait_until(lambda: master.round() or master.story())
        yield master


def run_until_planned(bench: Bench, master: DrivenController) -> None:
    """Request a publish, and run rounds until its plan job has started."""
    bench.publish(FLIGHTS, "n1")

    def is_planning() -> bool:
        master.round()
        job = master._jobs.get(FLIGHTS.dataset_id)
        return job is not None and job.kind == "plan"

    wait_until(is_planning)


def assert_first_epoch_is_served(master: DrivenController) -> None:
    key = FLIGHTS.dataset_id
    wait_until(lambda: master.round() or master.view.serving(key) or master.view.last_failure(key))
    (epoch,) = master.view.epochs_of(key)
    assert epoch.state is EpochState.READY, epoch.reason


def elect_again(bench: Bench, master: Controller) -> None:
    before = master._campaign.token()
    revision = delete_record(bench.store, LEADER_PATH)
    wait_until(lambda: master._campaign.token() not in (None, before))
    master._mirror.wait_for(lambda view: view.revision > revision and bool(view.leader), 10)


def test_term_that_changes_between_two_rounds_plans_again(
    bench: Bench, driven: DrivenController
) -> None:
    run_until_planned(bench, driven)
    wait_until(lambda: list_blobs(bench.store) and all(j.is_done for j in driven._jobs.values()))
    elect_again(bench, driven)
    assert_first_epoch_is_served(driven)


@pytest.mark.parametrize("keeps_lease", [False, True])
def test_load_plan_that_is_half_stored_when_leadership_is_interrupted_does_no_harm(
    bench: Bench, driven: DrivenController, monkeypatch: pytest.MonkeyPatch, keeps_lease: bool
) -> None:
    commit, half_stored, proceed = bench.store.commit, threading.Event(), threading.Event()

    def pause_after_first_chunk(transaction: Transaction) -> int:
        revision = commit(transaction)
        if writes_blob(transaction) and not half_stored.is_set():
            half_stored.set()
            proceed.wait(20)
        return revision

    monkeypatch.setattr(bench.store, "commit", pause_after_first_chunk)
    run_until_planned(bench, driven)
    assert half_stored.wait(20)
    job = driven._jobs.get(FLIGHTS.dataset_id)
    with monkeypatch.context() as patched:
        patched.setattr(driven._campaign, "token", lambda: None)
        driven.round()
    if not keeps_lease:
        elect_again(bench, driven)
    may_plan_again = bench.sources["flights"].gate = threading.Event()
    driven.round()
    proceed.set()
    assert job is not None
    assert job.returned.wait(20)
    may_plan_again.set()
    assert_first_epoch_is_served(driven)


def test_deposed_master_cannot_sweep_the_load_plans_of_its_successor(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    with (
        closing(bench.controller(kind=DrivenController)) as old,
        closing(bench.controller("m2")) as new,
    ):

        def list_after_handover(store: MemoryStore) -> tuple[str, ...]:
            monkeypatch.undo()
            old._mirror.close()
            old._campaign.close()
            new.start()
            bench.publish(FLIGHTS, "n1")
            bench.wait(serves(1))
            return list_blobs(store)

        old.start()
        wait_until(lambda: old.is_leader and old.view.leader)
        monkeypatch.setattr(controller, "list_blobs", list_after_handover)
        with pytest.raises(CommitConflict):
            old.round()
        assert list_blobs(bench.store)


@pytest.mark.parametrize("error", [StoreUnavailable, OutcomeUnknown])
def test_store_outage_fails_neither_the_request_nor_its_load_plan(
    bench: Bench, driven: DrivenController, monkeypatch: pytest.MonkeyPatch, error: type[Exception]
) -> None:
    commit, failed = bench.store.commit, set()

    def fail_once(transaction: Transaction) -> int:
        if (is_blob := writes_blob(transaction)) not in failed:
            failed.add(is_blob)
            raise error("injected outage")
        return commit(transaction)

    monkeypatch.setattr(bench.store, "commit", fail_once)
    admin.publish(bench.store, FLIGHTS.dataset_id)
    assert_first_epoch_is_served(driven)
    assert failed == {False, True}


def writes_blob(transaction: Transaction) -> bool:
    return any(isinstance(op, PutOp) and op.key.startswith(BLOBS) for op in transaction.ops)


def test_a_loop_that_is_stuck_loses_leadership(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(controller, "_STUCK_SECONDS", 1.0)
    bench.settings = Settings(master=replace(FAST, lease_seconds=1.0))
    stuck, released = threading.Event(), threading.Event()

    class Stuck(FreeThreads):
        def want(self, loads: tuple[Load, ...]) -> None:
            if loads:
                stuck.set()
                released.wait(20)

    first = bench.controller("m1", Stuck())
    first.start()
    bench.wait(lambda v: v.leader is not None)
    bench.publish(FLIGHTS, "n1")
    assert stuck.wait(10)
    second = bench.controller("m2")
    second.start()
    try:
        bench.wait(lambda v: v.leader is not None and v.leader.master == "m2", 15)
        bench.wait(serves(1))
        released.set()
        assert not first.is_leader
        assert serves(1)(bench.mirror.view)
    finally:
        released.set()
        first.close()
        second.close()


def test_lost_commit_response_is_resolved_by_reading(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    commit = bench.store.commit
    lost: list[Transaction] = []

    def lose_some(transaction: Transaction) -> int:
        is_ours = any("epoch/" in getattr(op, "key", "") for op in transaction.ops)
        if is_ours and len(lost) < 6 and not transaction.idempotent:
            lost.append(transaction)
            if len(lost) % 2:
                commit(transaction)
            raise OutcomeUnknown("the answer was lost")
        return commit(transaction)

    monkeypatch.setattr(bench.store, "commit", lose_some)
    controller = bench.controller()
    controller.start()
    try:
        bench.publish(FLIGHTS, "n1")
        view = bench.wait(only(1))
        check_invariants(view)
        assert len(lost) >= 2
    finally:
        controller.close()


def test_one_bad_decision_does_not_end_the_loop(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    from accel_dask.scheduler_plugin import controller as module

    real, calls = module.Reconciler.commits, []

    def fails_twice(*args: object) -> object:
        calls.append(1)
        if len(calls) <= 2:
            raise RuntimeError("a bug")
        return real(*args)  # type: ignore[arg-type]

    monkeypatch.setattr(module.Reconciler, "commits", fails_twice)
    controller = bench.controller()
    controller.start()
    try:
        bench.publish(FLIGHTS, "n1")
        bench.wait(serves(1))
    finally:
        controller.close()


def test_a_publish_waits_for_the_first_host(bench: Bench) -> None:
    empty = MemoryStore()
    ensure_meta(empty)
    put_record(empty, Tenant(tenant=TenantId("acme"), quota=Quota()))
    put_record(empty, FLIGHTS)
    bench.sources["flights"].file_bytes = MIB

    class Later(FreeThreads):
        host: FakeHost | None = None

        def want(self, loads: tuple[Load, ...]) -> None:
            if self.host:
                self.host.want(loads)

    later = Later()
    controller = Controller(
        empty,
        bench.settings,
        master="m",
        address="tcp://m",
        open_source=lambda _: bench.sources["flights"],
        loads=later,
    )
    controller.start()
    mirror = Mirror(empty).start()
    try:
        lonely = Bench(empty, mirror, bench.host, bench.sources, bench.settings)
        lonely.publish(FLIGHTS, "n1")
        mirror.wait_for(lambda v: bool(v.of(Leader)), 5)
        assert not mirror.view.epochs_of(FLIGHTS.dataset_id)
        later.host = FakeHost(empty, "host-9")
        mirror.wait_for(serves(1), 10)
        later.host.close()
    finally:
        controller.close()
        mirror.close()
        empty.close()


def test_an_unreachable_source_is_not_polled_into_failed_epochs(
    bench: Bench, master: Controller
) -> None:
    polled = make_dataset(name="polled", poll_seconds=0.05)

    class Away(FakeSource):
        asked = 0

        def current_version(self) -> str:
            self.asked += 1
            raise SourceUnavailable("the catalog does not answer")

    source = bench.sources["polled"] = Away()
    put_record(bench.store, polled)
    wait_until(lambda: source.asked >= 3)
    assert source.asked >= 3
    assert not bench.mirror.view.epochs_of(polled.dataset_id)


def test_epoch_fails_if_its_load_plan_is_missing(bench: Bench) -> None:
    class Nobody(FreeThreads):
        def want(self, loads: tuple[Load, ...]) -> None:
            """Accept loads but never run them."""

    first = bench.controller("m1", Nobody())
    first.start()
    bench.publish(FLIGHTS, "n1")
    bench.wait(lambda v: v.open_epoch(FLIGHTS.dataset_id) is not None)
    first.close()
    for digest in list_blobs(bench.store):
        delete_blob(bench.store, digest)
    second = bench.controller("m2")
    second.start()
    try:
        view = bench.wait(lambda v: v.open_epoch(FLIGHTS.dataset_id) is None)
        assert "its load plan cannot be read" in view.epochs_of(FLIGHTS.dataset_id)[0].reason
    finally:
        second.close()


def test_a_full_budget_waits_for_the_memory_of_a_retiring_epoch(
    bench: Bench, master: Controller
) -> None:
    """A second refresh must not fail because the replaced epoch still uses memory."""
    source = bench.sources["flights"]
    source.file_bytes = 1000 * MIB
    put_record(
        bench.store,
        Gateway(gateway=GatewayId("slow"), address="g", applied_revision=Revision(1)),
    )
    bench.publish(FLIGHTS, "n1")
    bench.wait(serves(1))
    put_record(bench.store, replace(FLIGHTS, row_filter="delay > 0"))
    bench.publish(FLIGHTS, "n2")
    bench.wait(serves(2))
    source.file_bytes = 3000 * MIB
    put_record(bench.store, replace(FLIGHTS, row_filter="delay > 1"))
    bench.publish(FLIGHTS, "n3")
    bench.wait(lambda v: len(v.epochs_of(FLIGHTS.dataset_id)) == 2)
    wait_until(lambda: source.planned.count(None) >= 3)
    bench.wait(lambda v: v.publish_request(FLIGHTS.dataset_id) is not None)
    put_record(
        bench.store,
        Gateway(gateway=GatewayId("slow"), address="g", applied_revision=Revision(10**6)),
    )
    bench.wait(serves(3))


def test_insufficient_budget_fails_immediately(bench: Bench, master: Controller) -> None:
    bench.sources["flights"].file_bytes = 5000 * MIB
    bench.publish(FLIGHTS, "n1")
    view = bench.wait(lambda v: bool(v.epochs_of(FLIGHTS.dataset_id)))
    (failed,) = view.epochs_of(FLIGHTS.dataset_id)
    assert failed.state is EpochState.FAILED
    assert failed.reason.startswith("QUOTA_EXCEEDED: acme.flights needs 5000.0 MiB")


@pytest.mark.parametrize("asked", ["current_version", "renew_pins", "unpin"])
def test_publish_preempts_other_source_jobs(
    bench: Bench, master: Controller, monkeypatch: pytest.MonkeyPatch, asked: str
) -> None:
    released, hanging, threads = threading.Event(), threading.Event(), []

    def hang(*_: object) -> str:
        threads.append(threading.current_thread())
        hanging.set()
        released.wait(20)
        return "1"

    source = bench.sources["flights"]
    monkeypatch.setattr(source, asked, hang)
    put_record(bench.store, replace(FLIGHTS, poll_seconds=0.01 * (asked == "current_version")))
    try:
        for source.newest in (1, 2, 3):
            bench.publish(FLIGHTS, f"n{source.newest}")
            bench.wait(serves(source.newest), 5)
            assert source.newest == 1 or hanging.wait(5)
        assert len(threads) == 1, "a source that hangs costs one thread, not one for each question"
    finally:
        released.set()


def test_pending_unpin_does_not_remove_new_pin(
    bench: Bench, master: Controller, monkeypatch: pytest.MonkeyPatch
) -> None:
    released, hanging = threading.Event(), threading.Event()
    source = bench.sources["flights"]

    def unpin(label: str) -> None:
        hanging.set()
        released.wait(20)
        source.pins.pop(label, None)

    monkeypatch.setattr(source, "unpin", unpin)
    for source.newest in (1, 2):
        bench.publish(FLIGHTS, f"n{source.newest}")
        bench.wait(serves(source.newest))
    assert hanging.wait(5)
    bench.publish(FLIGHTS, "back", snapshot="1")
    wait_until(lambda: len(source.planned) >= 3)
    released.set()
    bench.wait(serves(3))
    assert "1" in {label.rsplit("-", 1)[1] for label in source.pins}


def test_version_seen_during_metastore_outage_is_published(
    bench: Bench, master: Controller, monkeypatch: pytest.MonkeyPatch
) -> None:
    polled = make_dataset(name="polled", poll_seconds=0.05)
    source = bench.sources["polled"] = FakeSource()
    put_record(bench.store, polled)
    bench.wait(serves(1, polled))
    refused: list[object] = []

    def away_once(store: MemoryStore, record: PublishRequest) -> int:
        if not refused:
            refused.append(record)
            raise StoreUnavailable("no member of etcd answered in time")
        return create_record(store, record)

    monkeypatch.setattr(requests, "create_record", away_once)
    source.newest = 2
    bench.wait(serves(2, polled), 5)
    assert refused


def test_the_load_plans_of_refused_publishes_are_removed(bench: Bench, master: Controller) -> None:
    bench.sources["flights"].file_bytes = 5000 * MIB
    for number in range(1, 5):
        bench.publish(FLIGHTS, f"n{number}")
        bench.wait(lambda v, n=number: len(v.epochs_of(FLIGHTS.dataset_id)) == n)  # type: ignore[misc]
    wait_until(lambda: not list_blobs(bench.store))
    assert list_blobs(bench.store) == ()


def test_a_snapshot_pinned_for_a_request_that_was_replaced_is_released(
    bench: Bench, master: Controller
) -> None:
    source = bench.sources["flights"]
    source.gate = threading.Event()
    bench.publish(FLIGHTS, "n1", snapshot="2")
    wait_until(lambda: source.planned)
    source.newest = 4
    bench.publish(FLIGHTS, "n2")
    source.gate.set()
    bench.wait(serves(1))
    wait_until(lambda: len(source.pins) == 1)
    assert [label.rsplit("-", 1)[1] for label in source.pins] == ["4"]


def test_new_leader_keeps_operator_rollback(bench: Bench) -> None:
    polled = make_dataset(name="polled", poll_seconds=0.02)
    source = bench.sources["polled"] = FakeSource(newest=3)
    put_record(bench.store, polled)
    first = bench.controller("m1")
    first.start()
    bench.wait(serves(1, polled))
    bench.publish(polled, "back", snapshot="2")
    bench.wait(serves(2, polled))
    first.close()
    asked = threading.Event()
    version = source.current_version

    def current_version() -> str:
        if bench.mirror.view.leader is not None:
            asked.set()
        return version()

    source.current_version = current_version  # type: ignore[method-assign]
    second = bench.controller("m2")
    second.start()
    try:
        for _ in range(3):
            asked.clear()
            assert asked.wait(5), "the new leader polls"
        serving = bench.mirror.view.serving_epoch(polled.dataset_id)
        assert serving is not None
        assert (serving.number, serving.sequence) == (2, 2)
        assert bench.mirror.view.publish_request(polled.dataset_id) is None
        source.newest = 4
        bench.wait(serves(3, polled))
    finally:
        second.close()


def test_new_leader_releases_orphaned_pins(bench: Bench) -> None:
    source = bench.sources["flights"]
    first = bench.controller("m1")
    first.start()
    bench.publish(FLIGHTS, "n1")
    bench.wait(serves(1))
    first.close()
    (held,) = source.pins
    prefix = held.rsplit("-", 1)[0]
    source.pins |= {f"{prefix}-7": 1, f"{prefix}_2-7": 1, "accel-another-acme-flights-7": 1}
    second = bench.controller("m2")
    second.start()
    try:
        wait_until(lambda: f"{prefix}-7" not in source.pins)
        assert source.pins.keys() == {held, f"{prefix}_2-7", "accel-another-acme-flights-7"}
    finally:
        second.close()


def test_oversized_commit_does_not_block_others(
    bench: Bench, master: Controller, monkeypatch: pytest.MonkeyPatch
) -> None:
    large = make_dataset(name="a_large_one")
    bench.sources[large.name] = FakeSource()
    put_record(bench.store, large)
    real = requests.open_epoch

    def too_large(round_: object, planned: requests.PlannedPublish) -> object:
        commit = real(round_, planned)  # type: ignore[arg-type]
        if planned.dataset.name != large.name:
            return commit
        return replace(commit, because="x", changes=commit.changes * 300)

    monkeypatch.setattr(requests, "open_epoch", too_large)
    bench.publish(large, "n1")
    wait_until(lambda: bench.sources[large.name].planned)
    bench.publish(FLIGHTS, "n1")
    bench.wait(serves(1), 5)


def test_a_held_dataset_stays_at_its_snapshot_until_it_is_released(
    bench: Bench, master: Controller
) -> None:
    """Neither a poll nor an external notification undoes a rollback."""
    polled = make_dataset(name="polled", poll_seconds=0.02)
    source = bench.sources["polled"] = FakeSource(newest=3)
    put_record(bench.store, polled)
    bench.wait(serves(1, polled))
    held = replace(polled, hold=Hold(snapshot="2", since_ns=1))
    put_record(bench.store, held)
    bench.publish(polled, "hint")
    view = bench.wait(serves(2, polled))
    assert [epoch.sequence for epoch in view.epochs_of(polled.dataset_id)][-1] == 2
    source.newest = 4
    bench.publish(polled, "another hint")
    view = bench.wait(lambda seen: seen.publish_request(polled.dataset_id) is None)
    assert serves(2, polled)(view)
    put_record(bench.store, polled)
    view = bench.wait(serves(3, polled))
    epoch = view.serving_epoch(polled.dataset_id)
    assert epoch is not None
    assert epoch.sequence == 4


@pytest.mark.parametrize("fails", ["planning", "loading"])
def test_failed_snapshot_ends_hold_and_polling_resumes(
    bench: Bench, master: Controller, fails: str
) -> None:
    """The operator who placed the hold may not wait for the outcome."""
    polled = make_dataset(name="polled", poll_seconds=0.02)
    source = bench.sources["polled"] = FakeSource(newest=1)
    put_record(bench.store, polled)
    bench.wait(serves(1, polled))
    if fails == "planning":
        source.error = SourceUnavailable("there is no snapshot 2")
    else:
        bench.host.refuses = True
    put_record(bench.store, replace(polled, hold=Hold(snapshot="2", since_ns=1)))
    bench.publish(polled, "n")
    view = bench.wait(lambda seen: seen.epochs_of(polled.dataset_id)[-1].state is EpochState.FAILED)
    source.error, bench.host.refuses = None, False
    assert view.dataset(polled.dataset_id) == polled
    epoch = view.epochs_of(polled.dataset_id)[-1]
    assert epoch.reason.endswith("(acme.polled is no longer held)")
    assert serves(1, polled)(view)
    asked = len(source.planned)
    source.newest = 4
    bench.wait(serves(3, polled))
    assert source.planned[asked:] == [None]


@pytest.mark.parametrize("hangs", [False, True])
def test_failed_polls_are_reported(
    bench: Bench, master: Controller, monkeypatch: pytest.MonkeyPatch, hangs: bool
) -> None:
    monkeypatch.setitem(requests._TIMEOUT_SECONDS, "poll", 0.2)
    polled = make_dataset(name="polled", poll_seconds=0.02)
    released = threading.Event()

    class Away(FakeSource):
        def current_version(self) -> str:
            if hangs:
                released.wait(20)
            raise SourceUnavailable("the catalog does not answer")

    bench.sources["polled"] = Away()
    put_record(bench.store, polled)
    poll = bench.wait(lambda view: polled.dataset_id in view.polls).polls[polled.dataset_id]
    released.set()
    assert poll.failures == 1
    assert ("0.2 s" if hangs else "the catalog does not") in poll.error


def test_publish_fails_when_planning_exceeds_plan_seconds(bench: Bench) -> None:
    released = threading.Event()

    class Hanging(FakeSource):
        def plan(self, *args: Any, **kwargs: Any) -> Any:
            released.wait(20)
            return super().plan(*args, **kwargs)

    bench.sources[FLIGHTS.name] = Hanging()
    bench.settings = replace(
        bench.settings, master=replace(bench.settings.master, plan_seconds=0.1)
    )
    controller = bench.controller()
    controller.start()
    try:
        bench.publish(FLIGHTS, "n1")
        view = bench.wait(lambda view: view.last_failure(FLIGHTS.dataset_id) is not None)
    finally:
        released.set()
        controller.close()
    failed = view.last_failure(FLIGHTS.dataset_id)
    assert failed is not None
    assert "0.1 s" in failed.reason


def test_polls_are_reported_rarely_and_only_if_there_were_any() -> None:
    poller, polled = Poller(), make_dataset(name="polled", poll_seconds=1)

    def failures(second: int) -> int | None:
        report = poller.report(second * 10**9)
        return report.polls[0].failures if report else None

    assert failures(1000) is None
    poller.record_failure(polled, 1001 * 10**9, "away")
    assert failures(1001) == 1
    assert failures(1100) is None, "nothing new"
    poller.record_failure(polled, 1101 * 10**9, "away")
    assert failures(1101) == 2
    poller.record_failure(polled, 1102 * 10**9, "away")
    assert failures(1115) is None, "too early"
    assert failures(1116) == 3
