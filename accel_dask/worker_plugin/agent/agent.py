"""The host agent, which makes a host's shards and executors match the metastore's records.

The agent runs on its own threads inside the Dask nanny. One thread watches the metastore, carries
out the instructions from `desired.decide`, and reports the host's state. Other threads verify shard
files and supervise executors. While the metastore is unreachable, the host keeps serving queries.
The agent catches up when the metastore is reachable again.
"""

from __future__ import annotations

import fcntl
import logging
import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Final, assert_never

from accel_dask.config import HostSettings
from accel_dask.errors import (
    CommitConflict,
    ConfigError,
    InvariantViolated,
    ShardDamaged,
    StoreError,
    StoreUnavailable,
)
from accel_dask.executor.spec import HOOK_VARIABLE, ExecutorSecrets, ExecutorSpec
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.mirror import Mirror
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import encode
from accel_dask.model.compatibility import check_compatible
from accel_dask.model.gateway_reports import KnownGateway, longest_serving_seconds
from accel_dask.model.ids import Revision, ShardId, TenantId, WorkerId
from accel_dask.model.member import Gateway, Worker, unexpired
from accel_dask.model.reachability import LastChange, ProbeReply
from accel_dask.model.serving.executor import Executor, ExecutorKind, ExecutorPlan
from accel_dask.model.serving.move import Drain, DrainCause
from accel_dask.model.serving.ticket import tenant_key
from accel_dask.model.tenant import Tenant
from accel_dask.shard_store.store import ShardStore
from accel_dask.system.health import ProcessHealth, why_stuck
from accel_dask.system.pem import Pem
from accel_dask.system.progress import StartTimeout
from accel_dask.worker_plugin.agent.cold_sources import ColdSources
from accel_dask.worker_plugin.agent.direct_loads import HostDirectLoads
from accel_dask.worker_plugin.agent.hand_over import hand_over
from accel_dask.worker_plugin.agent.loads import HostLoads
from accel_dask.worker_plugin.agent.merges import HostMerges
from accel_dask.worker_plugin.agent.registration import HostRegistration
from accel_dask.worker_plugin.agent.releases import Releases
from accel_dask.worker_plugin.agent.replicas import ReplicaRecords
from accel_dask.worker_plugin.agent.rollups import HostRollups
from accel_dask.worker_plugin.agent.storage import rough_space, with_storage
from accel_dask.worker_plugin.copies.downloads import Downloads
from accel_dask.worker_plugin.copies.peers import ReadPeer, read_shard
from accel_dask.worker_plugin.copies.uploads import Uploads
from accel_dask.worker_plugin.desired import (
    BuildMerge,
    DrainExecutor,
    FailReplica,
    Instruction,
    LocalFacts,
    RegisterReplica,
    RemoveReplica,
    RemoveShard,
    ShardFileState,
    StartExecutor,
    VerifyShard,
    decide,
)
from accel_dask.worker_plugin.enforcement.enforcer import Enforcer
from accel_dask.worker_plugin.executors.activator import Activator, Endpoint
from accel_dask.worker_plugin.executors.capacity import TURN_SECONDS, Resources
from accel_dask.worker_plugin.executors.confined import ConfinedExecutors
from accel_dask.worker_plugin.executors.keeper import ExecutorKeeper, key_of
from accel_dask.worker_plugin.executors.pool import ExecutorHost
from accel_dask.worker_plugin.executors.ports import Listener
from accel_dask.worker_plugin.executors.records import ExecutorRecords
from accel_dask.worker_plugin.executors.room import FINISH_SECONDS, HostRoom
from accel_dask.worker_plugin.executors.running_executor import RunningExecutor
from accel_dask.worker_plugin.known_files import ShardFiles
from accel_dask.worker_plugin.loader.shard_dir import ShardDir
from accel_dask.worker_plugin.readiness import why_behind
from accel_dask.worker_plugin.rollup_builds import BuildRollups

logger = logging.getLogger(__name__)

_TICK_SECONDS: Final = 0.5
"""The interval between rounds while the host has work to do or to retry."""
_IDLE_TICK_SECONDS: Final = 2.0
"""How often an idle agent checks whether the shard directory or the metastore's state changed."""
_IDLE_ROUND_SECONDS: Final = 60.0
"""The longest time between two rounds, which take time for each shard and executor."""
_FRESH_SECONDS: Final = 5.0
"""The metastore is considered unreachable after this long without contact."""
_STALLED_SECONDS: Final = 60.0
"""If the agent's loop stalls for this long, the host stops renewing its lease."""
_START_SECONDS: Final = 30.0
"""The timeout for the metastore's first response, and for an executor's startup."""
_CHECKERS: Final = 2
_STARTS_AT_ONCE: Final = 4
"""The maximum number of executors that start concurrently. A higher limit is not faster."""


class HostAgent:
    """The agent of one host. `start` and `stop` block, so do not call them on the event loop."""

    def __init__(  # noqa: PLR0913 - the parts that tests replace
        self,
        store: StateStore,
        settings: HostSettings,
        record: Worker,
        shard_dir: ShardDir,
        executors: ExecutorHost,
        enforcer: Enforcer,
        tls: Callable[[], Pem | None] = lambda: None,
        *,
        shard_store: ShardStore | None = None,
        read_peer: ReadPeer | None = None,
    ) -> None:
        """Create the agent. `executors` must call `executor_ended` whenever an executor exits.

        `tls` returns the executors' current certificate, or None if they do not use TLS.
        """
        self._tls = tls
        self.worker: WorkerId = record.worker
        self._store = store
        self._settings = settings
        self._shard_dir = shard_dir
        self._executors = executors
        self.enforcer = enforcer
        self._starts = threading.BoundedSemaphore(_STARTS_AT_ONCE)
        self._files = ShardFiles(shard_dir)
        self._wake = threading.Event()
        self._last_change = LastChange()
        self._notified = ClusterView(0, {})
        """The latest view that `_view_changed` has received."""
        self.on_change: Callable[[], None] = lambda: None
        """Called when a record other than a gateway's has changed. It must not block."""
        self._mirror = Mirror(store, self._view_changed)
        self._registration = HostRegistration(
            store, record, settings.lease_seconds, self._may_renew, self._lease_lost
        )
        self._replicas = ReplicaRecords(store, self.worker, self.incarnation)
        self.uploads = Uploads(
            shard_store,
            self.worker,
            self._files,
            lambda: self._mirror.view,
            self.is_metastore_reachable,
            self._wake.set,
        )
        self.downloads = Downloads(
            self.worker, shard_dir, lambda: self._mirror.view, self.uploads, read_peer
        )
        self._releases = Releases(record, self, self._files, self.uploads, self.downloads)
        self.loads = HostLoads(
            store,
            settings,
            self.worker,
            self._files,
            self._replicas,
            lambda: self._mirror.view,
            self._file_changed,
            enforcer,
            downloads=self.downloads,
            releases=self._releases,
            read_peer=read_peer,
        )
        self._direct_loads = HostDirectLoads(store, self.worker, self.loads.load)
        self._merges = HostMerges(store, self.loads)
        self._rollups = HostRollups(store, self.worker, self.loads, self._file_changed)
        self._confined = ConfinedExecutors(
            executors, enforcer, self.worker, lambda: self._mirror.view, self._files
        )
        self._sources = ColdSources(store)
        self.activator = Activator(self._ticket_keys, tls, self._probe_reply)
        self.records = ExecutorRecords(store, self.worker, self._writes_as)
        self.room = HostRoom(
            lambda: Resources(record.memory_bytes - self._files.total_bytes(), 100 * record.cores)
        )
        self._followed = ClusterView(0, {})
        self._keepers: dict[tuple[TenantId, int], ExecutorKeeper] = {}
        self._keepers_lock = threading.Lock()
        self._checkers = ThreadPoolExecutor(_CHECKERS, thread_name_prefix="shard-check")
        self._stopping = threading.Event()
        self._last_round_at = time.monotonic()
        self._last_warning = ""
        self._registered_at = time.monotonic()
        self._caught_up_as = Revision(0)
        """The latest incarnation in which the host caught up.

        A host has caught up once it serves all of its assigned shards.
        """
        self._directory_lock = -1
        self._thread = threading.Thread(target=self._run, name="host-agent", daemon=True)

    @property
    def view(self) -> ClusterView:
        """The latest view of the cluster."""
        return self._mirror.view

    # Life cycle

    def start(self) -> None:
        """Register the host and start reconciling.

        Raises:
            ConfigError: If the shard directory is unusable or belongs to another agent, or another
                host has the same worker name.
            StoreError: If the metastore did not respond in time.
            VersionMismatch: If the cluster runs an incompatible version.
        """
        self._shard_dir.create()
        self._directory_lock = _lock_directory(self._shard_dir.path, self.worker)
        self._shard_dir.clean_temporary()
        self.loads.clean_spill()
        self._executors.start()
        self.enforcer.start()
        self.activator.thread.start()
        self.records.thread.start()
        found = self._files.scan().files
        logger.info(
            "Worker %s found %d shard files to verify in %s",
            self.worker,
            len(found),
            self._shard_dir.path,
        )
        self._mirror.start(_START_SECONDS)
        check_compatible(self._mirror.view)
        self._register_first(self._mirror.view)
        self._registered_at = time.monotonic()
        self.uploads.start()
        self._thread.start()

    def hand_over(self) -> None:
        """Keep serving until the master has moved this host's replicas or found that it cannot."""
        hand_over(
            self._store,
            lambda: self._mirror.view,
            self.worker,
            self._settings.shutdown_seconds,
            self.is_metastore_reachable,
        )

    def stop(self) -> None:
        """Deregister the host, let its executors finish their queries, and stop the agent.

        This is safe to call even if `start` failed.
        """
        if self._stopping.is_set():
            return
        self._stopping.set()
        self._wake.set()
        if self._thread.is_alive():
            self._thread.join(_START_SECONDS)
        self.loads.close()
        self.records.close()
        self._registration.close()
        keepers = self._all_keepers()
        for keeper in keepers:
            keeper.drain()
        deadline = time.monotonic() + self._settings.drain_seconds + _START_SECONDS
        for keeper in keepers:
            if not keeper.join(deadline - time.monotonic()):
                logger.error("The %s did not exit", keeper)
        self.activator.close()
        self._executors.close()
        self.uploads.close()
        self._checkers.shutdown(wait=True, cancel_futures=True)
        self.enforcer.close()
        self._mirror.close()
        if self._directory_lock >= 0:
            os.close(self._directory_lock)
            self._directory_lock = -1
        logger.info("The host agent of worker %s has stopped", self.worker)

    def health(self) -> ProcessHealth:
        """Return the host's health checks."""
        return ProcessHealth(
            role="host",
            why_not_alive=self._why_not_alive,
            why_not_ready=self.why_not_ready,
            last_contact=lambda: self._mirror.last_contact,
        )

    def _why_not_alive(self) -> str:
        # The loop has not begun, or it has ended and the executors are draining.
        if self._thread.ident is None or self._stopping.is_set():
            return ""
        return why_stuck("The host agent", self._last_round_at)

    def why_not_ready(self) -> str:
        """Return why the host is not ready, or "" if it is ready.

        A host becomes ready once it has registered and serves all of its assigned shards. Shards
        that are assigned later do not affect its readiness until it registers again.
        """
        if self._stopping.is_set():
            return "The host is shutting down."
        view, incarnation = self._mirror.view, self.incarnation()
        registered = view.workers.get(self.worker)
        if registered is None or registered.create_revision != incarnation:
            return "The host is not registered in the metastore."
        if self._caught_up_as != incarnation:
            if reason := why_behind(view, self.worker, time.monotonic() - self._registered_at):
                return reason
            self._caught_up_as = incarnation
        return ""

    def inventory(self) -> dict[str, Any]:
        """Return the host's shards, loads and executors as JSON-compatible data, for operators."""
        scanned = self._files.scan()
        return {
            "worker": self.worker,
            "incarnation": int(self.incarnation()),
            "is_store_near": self.is_metastore_reachable(),
            "shard_dir": str(self._shard_dir.path),
            "used_bytes": self._shard_dir.used_bytes(),
            "shards": {shard_id: str(state) for shard_id, state in scanned.files},
            "loads": sorted(scanned.loads),
            "downloads": dict(self.downloads.counts),
            "splits": dict(self.loads.exchange.counts),
            "pending_uploads": self.uploads.pending,
            "shard_store_problem": self.uploads.problem,
            "executors": [keeper.describe() for keeper in self._all_keepers()],
            "enforcement": self.enforcer.report(),
        }

    def read_for_peer(self, name: str, offset: int) -> bytes:
        """Respond to a peer that copies a file; see `Exchange.read` and `peers.read_shard`."""
        split = self.loads.exchange.read(name, offset)
        return split or read_shard(self._files, ShardId(name), offset)

    def _view_changed(self, view: ClusterView) -> None:
        old, self._notified = self._notified, view
        if view.differs_from(old, ignoring=Gateway):
            self._wake.set()
            self.on_change()
        self._last_change.follow(view)

    def _file_changed(self) -> None:
        """Notify each `ExecutorKeeper` that a shard load has ended.

        An executor that was waiting for the shard's file might now be able to start.
        """
        for keeper in self._all_keepers():
            keeper.file_arrived()
        self._wake.set()

    # The `HostContext` interface, used by keepers

    def incarnation(self) -> Revision:
        return self._registration.incarnation

    def is_metastore_reachable(self) -> bool:
        return time.monotonic() - self._mirror.last_contact < _FRESH_SECONDS

    def serve_until(self) -> float:
        seconds = longest_serving_seconds(self._mirror.view.records(KnownGateway))
        # With this margin, the gateways stop first, and clients get their more useful error.
        return self._mirror.last_contact + seconds + self._settings.lease_seconds

    def last_change(self) -> Revision:
        return self._last_change.revision

    def _probe_reply(self) -> bytes:
        reply = ProbeReply(
            last_change=self.last_change(),
            has_expired=time.monotonic() > self.serve_until(),
            clock_ms=time.time_ns() // 1_000_000,
        )
        return encode(reply)

    def _writes_as(self) -> tuple[Revision, int]:
        incarnation = self.incarnation() if self.is_metastore_reachable() else Revision(0)
        return incarnation, self._registration.lease_id

    def _ticket_keys(self, tenant: TenantId) -> tuple[bytes, ...]:
        meta = self._mirror.view.meta
        if meta is None:
            return ()
        keys = (bytes.fromhex(meta.ticket_key), *unexpired(meta.accepted_keys, time.time() * 1000))
        return tuple(tenant_key(key, tenant) for key in keys)

    def secrets(self, tenant: TenantId) -> ExecutorSecrets | None:
        keys = tuple(key.hex() for key in self._ticket_keys(tenant))
        return ExecutorSecrets(ticket_keys=keys, tls=self._tls()) if keys else None

    def listen(self) -> Listener:
        return self._executors.listen(self._settings.host)

    def launch(self, plan: ExecutorPlan, endpoint: Endpoint, resumptions: int) -> RunningExecutor:
        secrets = self.secrets(plan.tenant)
        if secrets is None:
            raise InvariantViolated(
                "Cannot start an executor, because the metastore lacks the cluster's meta "
                "record. That record contains the key for verifying query requests."
            )
        is_cold = plan.kind is ExecutorKind.COLD
        inspects = is_cold and not resumptions
        earlier = self._mirror.view.records(Executor, self.worker, plan.tenant)
        spec = ExecutorSpec(
            tenant=plan.tenant,
            worker=self.worker,
            generation=plan.generation,
            incarnation=endpoint.incarnation,
            resumptions=resumptions,
            attachments=plan.attachments,
            shard_dir=str(self._shard_dir.path),
            cold=self._sources.shards(self._mirror.view, plan) if is_cold else None,
            unread=tuple(failure for executor in earlier for failure in executor.unread),
            inspections=self._sources.inspections(self._mirror.view, plan) if inspects else (),
            quota=plan.quota.for_cold() if is_cold else plan.quota,
            secrets=secrets,
            host=self._settings.host,
            grace_seconds=self.serve_until() - time.monotonic(),
            statement_hook=os.environ.get(HOOK_VARIABLE, ""),
        )
        shards = {attachment.shard_id for attachment in plan.attachments if not is_cold}
        with self._releases.using(plan.tenant, shards) as lost, self._starts:
            if lost is not None:
                self._wake.set()
                raise lost
            running = self._confined.launch(spec, _START_SECONDS, endpoint.listener)
        running.link_of = partial(self._sources.link, self._mirror.view, plan)
        return running

    def executor_ended(self, spec: ExecutorSpec) -> None:
        """Handle an executor's exit. The executor is restarted unless it was being shut down."""
        self._confined.ended(spec)
        keeper = self._keepers.get((spec.tenant, spec.generation))
        if keeper is not None:
            keeper.poke()

    def start_failed(self, plan: ExecutorPlan) -> None:
        if plan.kind is ExecutorKind.COLD:
            return
        for attachment in plan.attachments:
            self._files.recheck(attachment.shard_id)
        self._wake.set()

    def keeper_ended(self, keeper: ExecutorKeeper) -> None:
        with self._keepers_lock:
            self._keepers.pop(key_of(keeper), None)
        self._wake.set()

    # The `Tenants` interface, used by `Releases`

    def running_bytes(self) -> dict[TenantId, int]:
        return self._confined.running_bytes()

    def last_uses(self) -> dict[TenantId, float]:
        keepers = sorted(self._all_keepers(), key=lambda keeper: keeper.used_at)
        return {keeper.plan.tenant: keeper.used_at for keeper in keepers}

    def suspend(self, tenant: TenantId) -> None:
        for keeper in self._keepers_of(tenant):
            # An executor that has just resumed must first receive the query that resumed it.
            if time.monotonic() - keeper.claim(0.0).since >= TURN_SECONDS:
                keeper.suspend(FINISH_SECONDS)

    # Methods that run on the agent's thread

    def _run(self) -> None:
        settled: object = None  # The conditions of the last round, if it left nothing to do.
        due_at = 0.0
        while not self._stopping.is_set():
            is_woken = self._wake.wait(_TICK_SECONDS if settled is None else _IDLE_TICK_SECONDS)
            self._last_round_at = now = time.monotonic()
            conditions = (
                self._shard_dir.changed_at(),
                rough_space(self._shard_dir.path),
                rough_space(self.loads.spill_dir),
                self.is_metastore_reachable(),
            )
            if not is_woken and conditions == settled and now < due_at:
                continue
            self._wake.clear()
            settled, due_at = None, now + _IDLE_ROUND_SECONDS
            try:
                # Only a round that no event has caused confirms that the host is idle.
                if not self._reconcile() and not is_woken:
                    settled = conditions
            except (StoreError, ConfigError) as error:
                self._warn_once(str(error))
            except Exception:
                logger.exception(
                    "A reconciliation round failed on worker %s and will be retried", self.worker
                )
            else:
                self._last_warning = ""

    def _warn_once(self, warning: str) -> None:
        if warning != self._last_warning:
            logger.warning("worker %s: %s", self.worker, warning)
        self._last_warning = warning

    def _reconcile(self) -> bool:
        """Run one round, and return whether it found anything to do."""
        view = self._mirror.view
        self._confined.follow(view)
        self._follow_keepers(view)
        facts = self._facts(view)
        instructions = decide(view, self.worker, facts)
        for instruction in instructions:
            # Run these instructions first, because they work without the metastore.
            if isinstance(instruction, StartExecutor | VerifyShard):
                self._execute(instruction, view)
        if self.is_metastore_reachable():
            self._stay_registered(view)
            # The master must know about a full disk before it sees the loads that failed there.
            measured = with_storage(self._registration.record, self.loads.spill_dir)
            self._registration.report(
                shard_store_problem=self.uploads.problem,
                shard_dir_bytes=measured.shard_dir_bytes,
                storage_problem=measured.storage_problem,
            )
            self._direct_loads.follow(view)
        for instruction in instructions:
            if self._stopping.is_set():
                break
            if not isinstance(instruction, StartExecutor | VerifyShard):
                try:
                    self._execute(instruction, view)
                except CommitConflict as error:  # The next round decides on a newer view.
                    logger.debug("worker %s: %s", self.worker, error)
        # No event marks the timeout of a file that is kept only for its upload.
        return bool(instructions or facts.uploads) or self._direct_loads.is_pending

    def _follow_keepers(self, view: ClusterView) -> None:
        """Apply changes to the suspended executors, which have no thread that would notice them."""
        before, self._followed = self._followed, view
        if view.meta != before.meta:  # The ticket keys may have changed.
            for keeper in self._all_keepers():
                keeper.report()
        for _, _, tenant in view.changes_since(before, Tenant):
            if tenant is not None and tenant.record.quota.is_pinned:
                for keeper in self._keepers_of(tenant.record.tenant):
                    keeper.poke()
        self.room.shrink()

    def _facts(self, view: ClusterView) -> LocalFacts:
        executors = tuple(keeper.facts() for keeper in self._all_keepers())
        scanned = self._files.scan()
        verified = {shard for shard, state in scanned.files if state is ShardFileState.VERIFIED}
        return LocalFacts(
            incarnation=self.incarnation(),
            is_view_fresh=self.is_metastore_reachable(),
            files=scanned.files,
            loads=scanned.loads,
            executors=executors,
            uploads=self.uploads.follow(view, verified),
        )

    def _execute(self, instruction: Instruction, view: ClusterView) -> None:  # noqa: C901
        match instruction:
            case StartExecutor(plan):
                self._start_executor(plan)
            case DrainExecutor(tenant, generation):
                self._drain_executor(tenant, generation)
            case VerifyShard(shard_id):
                if self._files.begin_check(shard_id):
                    self._checkers.submit(self._check, shard_id)
            case RegisterReplica(shard_id):
                manifest = self._files.last_manifest(shard_id)
                if manifest is not None:
                    because = f"its shard file on {self.worker} matches its manifest"
                    because += manifest.origin and f", and was copied from {manifest.origin}"
                    self._replicas.register(manifest, because)
            case FailReplica(shard_id, error):
                # If a load is running, the shard is being retried and has not failed.
                if shard_id not in self._files.scan().loads:
                    self._replicas.fail(shard_id, self._files.failure(shard_id) or error)
            case RemoveShard(shard_id):
                self._remove(shard_id, view)
            case RemoveReplica(shard_id):
                self._replicas.remove(shard_id, view)
                self._files.forget(shard_id)
            case BuildMerge(merge, shards):
                self._merges.start(merge, shards, view)
            case BuildRollups():
                self._rollups.start(instruction, view)
            case _:
                assert_never(instruction)

    def _start_executor(self, plan: ExecutorPlan) -> None:
        # A publish is not a query, so a replacement is suspended when its predecessor would be.
        used_at = max((k.used_at for k in self._keepers_of(plan.tenant)), default=time.monotonic())
        keeper = ExecutorKeeper(plan, self, self._settings.drain_seconds, used_at)
        with self._keepers_lock:
            self._keepers[key_of(keeper)] = keeper
        keeper.poke()

    def _drain_executor(self, tenant: TenantId, generation: int) -> None:
        keeper = self._keepers.get((tenant, generation))
        if keeper is not None:
            logger.info("Draining the %s because its plan was removed", keeper)
            keeper.drain()

    def _check(self, shard_id: ShardId) -> None:
        """Verify a shard file. This runs on a checker thread."""
        try:
            self._files.check(shard_id)
        except ShardDamaged as error:
            logger.error("Worker %s removed the damaged shard %s: %s", self.worker, shard_id, error)
        except Exception:
            logger.exception("Worker %s could not verify shard %s", self.worker, shard_id)
            self._files.release(shard_id)
        self._wake.set()

    def _remove(self, shard_id: ShardId, view: ClusterView) -> None:
        if not self._files.begin_check(shard_id):
            return
        try:
            self._replicas.remove(shard_id, view)
        except BaseException:
            self._files.release(shard_id)
            raise
        self._files.forget(shard_id)
        if self._files.remove_claimed(shard_id):
            logger.info("Worker %s removed the unused shard file %s", self.worker, shard_id)

    # Registration

    def _register_first(self, view: ClusterView) -> None:
        stale = [e.path for e in view.records(Executor) if e.worker == self.worker]
        # If the previous process was killed while it was draining, its lease is still valid, so its
        # drain marks must be deleted here.
        drains = view.records(Drain, self.worker)
        stale += [drain.path for drain in drains if drain.cause is not DrainCause.OPERATOR]
        timeout = StartTimeout("The host agent", self._settings.lease_seconds + _FRESH_SECONDS)
        while True:
            self._last_round_at = time.monotonic()  # A slow start is not a stalled loop.
            try:
                timeout.run(partial(self._registration.ensure, stale))
            except (ConfigError, StoreError) as error:
                if timeout.has_expired():
                    raise
                self._warn_once(str(error))
                self._stopping.wait(_TICK_SECONDS)
                if self._stopping.is_set():
                    raise StoreUnavailable(
                        "The host was stopped before it could register."
                    ) from error
            else:
                return

    def _stay_registered(self, view: ClusterView) -> None:
        incarnation = self.incarnation()
        registered = view.workers.get(self.worker)
        is_gone = registered is None or registered.create_revision != incarnation
        if incarnation and view.revision >= incarnation and is_gone:
            logger.warning(
                "The record of worker %s has disappeared from the metastore", self.worker
            )
            self._registration.forget()
        if self._registration.ensure():
            self._registered_at = time.monotonic()
            self.records.write_all()
            self._wake.set()

    def _may_renew(self) -> bool:
        return time.monotonic() - self._last_round_at < _STALLED_SECONDS

    def _lease_lost(self) -> None:
        logger.warning("Worker %s lost its lease and is registering again", self.worker)
        self._wake.set()

    def _all_keepers(self) -> tuple[ExecutorKeeper, ...]:
        with self._keepers_lock:
            return tuple(self._keepers.values())

    def _keepers_of(self, tenant: TenantId) -> list[ExecutorKeeper]:
        return [keeper for keeper in self._all_keepers() if keeper.plan.tenant == tenant]


def _lock_directory(directory: Path, worker: WorkerId) -> int:
    """Lock the shard directory, and return the descriptor that holds the lock.

    Raises:
        ConfigError: If another host agent holds the lock.
    """
    descriptor = os.open(directory / "agent.lock", os.O_RDWR | os.O_CREAT, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(descriptor)
        raise ConfigError(
            f"Worker {worker} cannot use the shard directory {directory} because another host "
            "agent uses it. Give each worker its own [host] shard_dir."
        ) from error
    return descriptor
