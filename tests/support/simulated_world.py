"""A cluster without processes, in which hosts, gateways and a master act on one `ClusterView`.

Hosts follow their plans as the host agent does. Tests control the timing and inject the failures.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace

from from_scratch import Followers
from invariants import check_invariants

from accel_dask.config import MasterSettings
from accel_dask.connectors.registry import capabilities_of
from accel_dask.errors import AdmissionError, CommitConflict, LoadError, QuotaExceeded
from accel_dask.model.cluster import ClusterView, Record
from accel_dask.model.commit import Commit, Delete, Put, apply_commit, fencing_token
from accel_dask.model.datasets.dataset import Dataset, PublishRequest, SourceSpec, Spread
from accel_dask.model.datasets.distribution import Distribution
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.load_plan import LoadOrder, LoadTask
from accel_dask.model.datasets.snapshot import Column, SnapshotId, SourceSnapshot
from accel_dask.model.ids import (
    DatasetId,
    EpochNumber,
    GatewayId,
    Path,
    Revision,
    ShardId,
    TenantId,
    WorkerId,
)
from accel_dask.model.member import (
    LEADER_PATH,
    ClusterMeta,
    FencingToken,
    Gateway,
    Leader,
    Worker,
    worker_path,
)
from accel_dask.model.rollup_files import rollup_room
from accel_dask.model.serving.executor import Executor, ExecutorKind, ExecutorPlan, ExecutorState
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica, ReplicaState, replica_path
from accel_dask.model.tenant import MIB, Quota, Tenant
from accel_dask.scheduler_plugin.ages import ChangeTimes
from accel_dask.scheduler_plugin.controller import Load
from accel_dask.scheduler_plugin.epochs.opening import (
    PlannedPublish,
    can_start,
    load_plan,
    next_number,
    open_epoch,
    refuse,
)
from accel_dask.scheduler_plugin.placement.wanted import WantedLoad
from accel_dask.scheduler_plugin.round import Round, missing_pairs
from accel_dask.worker_plugin.rollup_builds import BuildRollups, next_builds

SECOND = 1_000_000_000
COLUMNS = (Column(name="day", type="DATE"), Column(name="delay", type="BIGINT"))


def shard_task(shard: str, size_bytes: int = MIB, rows: int = 10) -> LoadTask:
    return LoadTask(
        shard_id=ShardId(shard), columns=COLUMNS, files=(), rows=rows, source_bytes=size_bytes
    )


def in_buckets(task: LoadTask, dataset: Dataset) -> LoadTask:
    """Return `task` with one shard for each of the dataset's buckets, if it has a key."""
    if not dataset.distribute_by:
        return task
    key = Distribution(column=dataset.distribute_by, buckets=dataset.buckets, family="integer")
    size = task.source_bytes * key.buckets
    return replace(task, distribution=key, buckets=tuple(range(key.buckets)), source_bytes=size)


def wanted_load(shard: str, worker: str = "host-1", epoch: int = 1) -> Load:
    """Return a load as the master submits it to Dask."""
    task = shard_task(shard)
    load = WantedLoad(
        worker=WorkerId(worker),
        shard_id=ShardId(shard),
        dataset_id=DatasetId(TenantId("acme"), "flights"),
        epoch=EpochNumber(epoch),
        index=int(shard[1:] or 0),
        plan_digest="d",
        max_file_bytes=1,
    )
    order = LoadOrder(
        tenant=TenantId("acme"),
        dataset="flights",
        epoch=EpochNumber(epoch),
        task=task,
        threads=1,
        max_file_bytes=1,
    )
    return Load(load, order)


def make_dataset(tenant: str = "acme", name: str = "flights", **fields: object) -> Dataset:
    source = SourceSpec(connector="parquet")
    return Dataset(tenant=TenantId(tenant), name=name, source=source, **fields)  # type: ignore[arg-type]


@dataclass
class World:
    """A simulated cluster. All components see the same `view` without delay."""

    view: ClusterView = field(default_factory=lambda: ClusterView(0, {}))
    now_ns: int = 1_000 * SECOND
    settings: MasterSettings = field(default_factory=MasterSettings)
    token: FencingToken | None = None
    reasons: list[str] = field(default_factory=list)
    files: dict[WorkerId, set[ShardId]] = field(default_factory=dict)
    """The shard files on each host's disk, which survive a restart of the host's processes."""
    lost_sources: set[ShardId] = field(default_factory=set)
    """The shards that can no longer be loaded because their source files are gone."""
    check_each: bool = True
    check_from_scratch: bool = True
    ahead_ns: int = 0
    change_times: ChangeTimes = field(default_factory=ChangeTimes)
    followers: Followers = field(default_factory=Followers)
    busy_hosts: frozenset[WorkerId] = frozenset()
    """The hosts whose Dask workers have no free thread for a load."""
    builds_rollups: bool = True
    rollup_bytes: int = MIB // 16
    rollup_rows: int = 2
    """The row count of every rollup file. `rollup_bytes` is its size."""
    keep_epochs: int = 0
    rollup_builds: list[BuildRollups] = field(default_factory=list)

    def write(self, *records: Record, delete: Iterable[Path] = ()) -> None:
        changes = (*(Put(record) for record in records), *(Delete(path) for path in delete))
        self.apply(Commit(requirements=(), changes=changes, because="the world"))

    def apply(self, commit: Commit) -> None:
        self.view = apply_commit(self.view, commit)
        if self.check_each:
            check_invariants(self.view)

    # Operator actions

    def begin(self, hosts: int = 1, memory_bytes: int = 1024 * MIB, **quota: int) -> World:
        self.write(
            ClusterMeta(cluster_id="c", format_version=1, incarnation=1, ticket_key="00"),
            Tenant(tenant=TenantId("acme"), quota=Quota(**quota)),
        )
        self.elect("master-1")
        for number in range(1, hosts + 1):
            self.host_up(f"host-{number}", memory_bytes)
        return self

    def declare(self, *datasets: Dataset) -> None:
        self.write(*datasets)

    def request(
        self, dataset: Dataset, nonce: str = "n", snapshot: str | None = None
    ) -> PublishRequest:
        request = PublishRequest(
            tenant=dataset.tenant,
            name=dataset.name,
            nonce=nonce,
            requested_by="test",
            requested_at_ns=self.now_ns,
            snapshot=snapshot,
        )
        self.write(request)
        return request

    # Master

    def elect(self, master: str, clock_seconds: int = 0) -> FencingToken:
        """Elect a leader whose clock is `clock_seconds` ahead of the simulation's."""
        self.ahead_ns = clock_seconds * SECOND
        self.change_times = ChangeTimes()
        self.followers = Followers()
        self.write(delete=[LEADER_PATH])
        self.write(Leader(master=master, address="tcp://m", elected_at_ns=self.now_ns))
        token = fencing_token(self.view)
        assert token is not None
        self.token = token
        return token

    def round(self) -> Round:
        assert self.token is not None
        ages = self.change_times.observe(self.view, self.now_ns / SECOND, self.busy_hosts)
        now_ns = self.now_ns + self.ahead_ns
        return Round(self.view, now_ns, self.settings, self.token, ages, self.keep_epochs)

    def decisions(self) -> tuple[Commit, ...]:
        """Return the commits that the master would make now."""
        if self.check_each and self.check_from_scratch:
            return self.followers.checked_commits(self.round())
        return self.followers.commits(self.round())

    def planned(self, dataset: Dataset, tasks: Sequence[LoadTask], sequence: int) -> PlannedPublish:
        request = self.view.publish_request(dataset.dataset_id)
        declared = self.view.get(dataset.path)
        assert request is not None
        assert declared is not None
        snapshot = SourceSnapshot(
            snapshot_id=SnapshotId(table_uuid="t", snapshot=str(sequence), schema_id="0"),
            sequence=sequence,
            columns=COLUMNS,
            files=(),
        )
        number = next_number(self.view, dataset.dataset_id)
        plan, _ = load_plan(dataset, number, snapshot, tuple(tasks))
        return PlannedPublish(
            is_extract=capabilities_of(dataset.source.connector).extracts,
            request=request,
            dataset=dataset,
            dataset_revision=declared.mod_revision,
            number=number,
            snapshot=snapshot,
            plan=plan,
            plan_digest=f"digest-{number}",
        )

    def planned_shards(
        self, dataset: Dataset, tasks: Sequence[LoadTask]
    ) -> tuple[ShardSummary, ...]:
        return tuple(
            ShardSummary(shard_id=task.shard_id, rows=task.rows, source_bytes=task.source_bytes)
            for task in tasks
        )

    def answer(self, dataset: Dataset, tasks: Sequence[LoadTask], sequence: int) -> None:
        """Process the dataset's publish request, as the controller does."""
        request = self.view.publish_request(dataset.dataset_id)
        if request is None or not can_start(self.view, request):
            return
        planned = self.planned(dataset, tasks, sequence)
        try:
            commit = open_epoch(self.round(), planned)
        except (AdmissionError, LoadError) as error:
            commit = refuse(self.round(), request, error, planned)
        self.reasons.append(commit.because)
        self.apply(commit)

    def reconcile(self) -> int:
        """Run one round of the master and return the number of successful commits."""
        done = 0
        for commit in self.decisions():
            try:
                self.apply(commit)
            except CommitConflict:
                continue
            self.reasons.append(commit.because)
            done += 1
        return done

    def settle(self, rounds: int = 30, *, gateways: bool = True) -> int:
        """Run all components until nothing changes, and return the number of rounds."""
        for number in range(rounds):
            before = self.view.revision
            self.reconcile()
            for worker in tuple(self.view.workers):
                self.host_acts(worker)
            if gateways:
                for gateway in tuple(self.view.records(Gateway)):
                    if gateway.applied_revision < self.latest_record_revision():
                        self.gateway_applies(gateway.gateway)
            if self.view.revision == before:
                return number
        raise AssertionError(f"not settled in {rounds} rounds: {self.reasons[-10:]}")

    def latest_record_revision(self) -> int:
        return max(e.mod_revision for p, e in self.view.entries.items() if p[0] != "gateway")

    # Hosts

    def host_up(self, name: str, memory_bytes: int = 1024 * MIB) -> None:
        self.write(
            Worker(
                worker=WorkerId(name),
                host="127.0.0.1",
                memory_bytes=memory_bytes,
                cores=2,
                shard_dir=f"/dev/shm/{name}",
                in_memory=True,
                enforcement="",
                version="1",
            )
        )

    def host_down(self, name: str, *, with_files: bool = False) -> None:
        """Stop the host's processes and expire its leases."""
        worker = WorkerId(name)
        executors = [e.path for e in self.view.records(Executor) if e.worker == worker]
        self.write(delete=[worker_path(worker), *executors])
        if with_files:
            self.files.pop(worker, None)

    def load(
        self, worker: WorkerId, shard_id: ShardId, file_bytes: int = MIB, load_ms: int = 0
    ) -> None:
        self.files.setdefault(worker, set()).add(shard_id)
        self._put_replica(
            worker, shard_id, ReplicaState.READY, file_bytes=file_bytes, load_ms=load_ms
        )

    def begin_load(self, worker: str, shard_id: str, **fields: object) -> None:
        self._put_replica(WorkerId(worker), ShardId(shard_id), ReplicaState.LOADING, **fields)

    def fail_load(
        self, worker: str, shard_id: str, *, retryable: bool, attempt: int = 1, code: str = "X"
    ) -> None:
        self._put_replica(
            WorkerId(worker),
            ShardId(shard_id),
            ReplicaState.FAILED,
            retryable=retryable,
            attempt=attempt,
            error_code=code,
            reason="the test says so",
        )

    def _put_replica(
        self, worker: WorkerId, shard_id: ShardId, state: ReplicaState, **fields: object
    ) -> None:
        incarnation = self.view.workers[worker].create_revision
        self.write(
            Replica(
                worker=worker,
                shard_id=shard_id,
                worker_incarnation=incarnation,
                state=state,
                **fields,  # type: ignore[arg-type]
            )
        )

    def load_missing(self, worker: str | None = None, limit: int = 1_000) -> int:
        """Load the replicas that placements require and that are still missing."""
        pairs = [
            pair
            for placement in self.view.records(Placement)
            for pair in missing_pairs(self.view, placement)
            if worker in (None, pair[0]) and not self._has_failed(*pair)
        ]
        for host, shard_id in dict.fromkeys(pairs[:limit]):
            if shard_id not in self.lost_sources:
                self.load(host, shard_id)
            else:
                self.fail_load(host, shard_id, retryable=False, code="SNAPSHOT_GONE")
        return len(pairs)

    def _has_failed(self, worker: WorkerId, shard_id: ShardId) -> bool:
        """Return whether the load has failed permanently since the host started."""
        replica = self.view.find(Replica, replica_path(worker, shard_id))
        return (
            replica is not None
            and shard_id in self.lost_sources
            and replica.error_code == "SNAPSHOT_GONE"
            and replica.worker_incarnation == self.view.workers[worker].create_revision
        )

    def build_rollups(self, worker: WorkerId) -> list[BuildRollups]:
        """Carry out and return the host's next rollup builds."""
        files = self.files.setdefault(worker, set())
        builds = list(next_builds(self.view, worker, files, files))
        for build in builds:
            self.rollup_builds.append(build)
            for shard_id in (order.shard_id for order in build.rollups):
                if build.is_cold and build.base in self.lost_sources:
                    self.fail_load(worker, shard_id, retryable=False, code="SNAPSHOT_GONE")
                elif self.rollup_bytes > rollup_room(self.view, build.epoch.tenant).get(worker, 0):
                    self.fail_load(worker, shard_id, retryable=False, code=QuotaExceeded.code)
                else:
                    files.add(shard_id)
                    sizes = {"file_bytes": self.rollup_bytes, "rows": self.rollup_rows}
                    self._put_replica(worker, shard_id, ReplicaState.READY, **sizes)
        return builds

    def host_acts(self, worker: WorkerId) -> None:
        """Run one step of a healthy host agent: load, start and stop executors, remove files."""
        self.load_missing(worker)
        while self.builds_rollups and self.build_rollups(worker):
            pass
        self.start_executors(worker)
        self.end_executors(worker)
        self.remove_files(worker)

    def start_executors(self, worker: WorkerId, limit: int = 1_000) -> None:
        incarnation = self.view.workers[worker].create_revision
        for plan in self.plans(worker)[:limit]:
            path = ("executor", *plan.path[1:])
            running = self.view.find(Executor, path)
            if running is not None and running.worker_incarnation == incarnation:
                continue
            has_files = {a.shard_id for a in plan.attachments} <= self.files.get(worker, set())
            if has_files or plan.kind is ExecutorKind.COLD:
                self.put_executor(plan, ExecutorState.READY)

    def put_executor(self, plan: ExecutorPlan, state: ExecutorState, reason: str = "") -> None:
        self.write(
            Executor(
                worker=plan.worker,
                tenant=plan.tenant,
                generation=plan.generation,
                incarnation=f"i{self.view.revision}",
                state=state,
                address="grpc://127.0.0.1:1",
                worker_incarnation=self.view.workers[plan.worker].create_revision,
                reason=reason,
            )
        )

    def crash_executors(self, worker: WorkerId) -> None:
        self.write(delete=[e.path for e in self.view.records(Executor) if e.worker == worker])

    def end_executors(self, worker: WorkerId) -> None:
        planned = {plan.path[1:] for plan in self.plans(worker)}
        gone = [
            e.path
            for e in self.view.records(Executor)
            if e.worker == worker and e.path[1:] not in planned
        ]
        if gone:
            self.write(delete=gone)

    def remove_files(self, worker: WorkerId) -> None:
        wanted = set(self.view.wanted_shards.get(worker, ()))
        hot = [plan for plan in self.plans(worker) if plan.kind is ExecutorKind.HOT]
        wanted |= {a.shard_id for plan in hot for a in plan.attachments}
        gone = [
            r.path
            for r in self.view.records(Replica)
            if r.worker == worker and r.shard_id not in wanted
        ]
        if gone:
            self.write(delete=gone)
        self.files.setdefault(worker, set()).intersection_update(wanted)

    def verify_files(self, worker: WorkerId) -> None:
        """Re-register a restarted host's remaining shard files and report the missing files."""
        files = self.files.get(worker, set())
        for replica in tuple(self.view.records(Replica)):
            if replica.worker != worker:
                continue
            if replica.shard_id in files:
                self.load(worker, replica.shard_id)
            elif replica.state is ReplicaState.READY:
                self.fail_load(
                    worker, replica.shard_id, retryable=True, attempt=0, code="SHARD_DAMAGED"
                )

    def plans(self, worker: str) -> list[ExecutorPlan]:
        return [plan for plan in self.view.records(ExecutorPlan) if plan.worker == worker]

    # Gateways

    def gateway_applies(self, name: str, revision: int | None = None) -> None:
        applied = self.view.revision + 1 if revision is None else revision
        self.write(
            Gateway(gateway=GatewayId(name), address="grpc://g", applied_revision=Revision(applied))
        )

    # Shortcuts for tests

    def publish(
        self, dataset: Dataset, shards: Sequence[str | LoadTask], sequence: int = 1
    ) -> None:
        """Request a publish and open its epoch. `settle` completes the publish."""
        tasks = [shard_task(s) if isinstance(s, str) else s for s in shards]
        self.request(dataset, nonce=f"n{sequence}")
        self.answer(dataset, tasks, sequence)

    def serving_number(self, dataset: Dataset) -> int | None:
        serving = self.view.serving(dataset.dataset_id)
        return serving.epoch if serving else None

    def states(self, dataset: Dataset) -> list[tuple[int, str]]:
        return [(e.number, e.state.value) for e in self.view.epochs_of(dataset.dataset_id)]


def spread_dataset(name: str = "wide", replicas: int = 1) -> Dataset:
    return make_dataset(name=name, spread=Spread.SPREAD, replicas=replicas)


def change_quota(world: World, **quota: int) -> None:
    tenant = world.view.tenant(TenantId("acme"))
    assert tenant is not None
    world.write(replace(tenant, quota=replace(tenant.quota, **quota)))
