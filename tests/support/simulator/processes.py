"""Simulated masters, hosts and gateways, which make the product's real decisions."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace

from from_scratch import Followers
from simulated_world import SECOND, World

from accel_dask.config import MasterSettings
from accel_dask.errors import QuotaExceeded
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import (
    Change,
    Commit,
    Delete,
    Incarnation,
    Put,
    Requirement,
    UnchangedUnder,
    fencing_token,
    path_of,
    unchanged,
)
from accel_dask.model.datasets.dataset import Dataset, PublishRequest
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.member import LEADER_PATH, Gateway, Leader, Worker
from accel_dask.model.reachability import ProbeReply
from accel_dask.model.routing import Router
from accel_dask.model.serving.executor import Executor, ExecutorPlan
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica, ReplicaState
from accel_dask.scheduler_plugin.ages import ChangeTimes
from accel_dask.scheduler_plugin.epochs.opening import can_start, open_epoch, refuse
from accel_dask.scheduler_plugin.moves.mover import Rebalancer
from accel_dask.scheduler_plugin.placement.wanted import WantedLoad, WantedLoads
from accel_dask.scheduler_plugin.round import Round
from accel_dask.worker_plugin import desired
from flightsql_gateway.membership.registration import _awaited_revision
from flightsql_gateway.routing.paths import Paths
from simulator.heat import HeatStore, VirtualBalancer
from simulator.network import Network, Process
from simulator.population import executor_for, replica_of

SETTINGS = MasterSettings(residency_seconds=5, turnover_per_hour=100, rebalance_seconds=0)
_BATCH = 200
"""The number of records that a host writes in one commit."""


class Master(Process):
    """A master that leads from its creation and never checks again, so fencing must stop it."""

    def __init__(
        self,
        network: Network,
        source: Callable[[Dataset], tuple[list[LoadTask], int]],
        load: Callable[[WantedLoad], None],
        heat: HeatStore,
        *,
        is_checked: bool,
        settings: MasterSettings,
    ) -> None:
        super().__init__(network)
        network.write(delete=[LEADER_PATH])
        network.write(Leader(master="master", address="", elected_at_ns=0))
        self.token = fencing_token(network.view)
        self.ahead_seconds = 0.0
        self.reconcile_seconds: list[float] = []
        """The CPU time of each round."""
        self.opening_seconds: list[float] = []
        self.is_at_rest = False
        followers = Followers()
        self._commits = followers.checked_commits if is_checked else followers.commits
        self._source, self._load = source, load
        self._change_times = ChangeTimes()
        self._balancer = VirtualBalancer(heat)
        self._settings, self._rebalancer = settings, Rebalancer()
        self._wanted = WantedLoads()
        self._decided: dict[int, Commit] = {}

    def has_decided(self, commit: Commit) -> bool:
        return id(commit) in self._decided

    def decide(self, view: ClusterView) -> Iterable[Commit]:
        now, started = self.network.clock.now, time.process_time()
        now_ns = int((1e9 + now + self.ahead_seconds) * SECOND)
        round_ = Round(
            view, now_ns, self._settings, self.token, self._change_times.observe(view, now)
        )
        commits = self._commits(round_)
        self.reconcile_seconds.append(time.process_time() - started)
        commits = commits or self._rebalancer.commits(round_) or self._answer(round_)
        loads = () if commits else self._wanted.of(view)
        for load in loads:
            self._load(load)
        if not commits:
            commits = self._balancer.next_move(round_)
            self.network.counts["moves by benefit"] += len(commits)
        self.is_at_rest = not commits and not loads
        self._decided.update((id(commit), commit) for commit in commits)
        return commits

    def _answer(self, round_: Round) -> tuple[Commit, ...]:
        view = round_.view
        request = next((r for r in view.records(PublishRequest) if can_start(view, r)), None)
        if request is None:
            return ()
        dataset = view.dataset(request.dataset_id)
        planned = World(view).planned(dataset, *self._source(dataset))
        started = time.process_time()
        try:
            return (open_epoch(round_, planned),)
        except QuotaExceeded as error:
            return (refuse(round_, request, error, planned),)
        finally:
            self.opening_seconds.append(time.process_time() - started)


class Host(Process):
    """Carries out the instructions of `desired.decide` on simulated files and executors."""

    def __init__(self, network: Network, record: Worker) -> None:
        super().__init__(network)
        self.record, self.name = record, record.worker
        self.incarnation = network.view.workers[self.name].create_revision
        """The host's incarnation, or 0 while it is down."""
        self.files = set(network.view.names(Replica, self.name))
        self._loads: set[str] = set()
        self._plans = {
            (plan.tenant, plan.generation): plan
            for plan in network.view.records(ExecutorPlan, self.name)
        }

    def crash(self, *, keeps_files: bool) -> None:
        self.incarnation, self._plans, self._loads = 0, {}, set()
        if not keeps_files:
            self.files.clear()

    def expire(self) -> None:
        """Expire the leases of a host that is down."""
        if not self.incarnation:
            executors = self.network.view.records(Executor, self.name)
            self.network.write(delete=[self.record.path, *(e.path for e in executors)])

    def boot(self) -> None:
        self.expire()
        self.network.write(self.record)
        self.incarnation = self.network.view.workers[self.name].create_revision

    def load(self, shard: str) -> None:
        if not self.incarnation or shard in self._loads or shard in self.files:
            return
        if not self._loads:
            self.network.clock.after(self.network.random.uniform(0.5, 3), self._loaded)
        self._loads.add(shard)

    def _loaded(self) -> None:
        self.network.counts["loads"] += len(self._loads)
        self.files |= self._loads
        self._loads = set()
        self.wake()

    def decide(self, view: ClusterView) -> Iterator[Commit]:
        if not self.incarnation:
            return
        changes = [
            change
            for instruction in desired.decide(view, self.name, self._facts())
            for change in self._obey(view, instruction)
        ]
        running = [executor_for(plan, self.incarnation) for plan in self._plans.values()]
        known = list(view.records(Executor, self.name))
        changes += [Delete(executor.path) for executor in known if executor not in running]
        changes += [Put(executor) for executor in running if executor not in known]
        for first in range(0, len(changes), _BATCH):
            batch = tuple(changes[first : first + _BATCH])
            requirements = tuple(dict.fromkeys(self._requirements(view, batch)))
            yield Commit(requirements=requirements, changes=batch, because=self.name)

    def _requirements(self, view: ClusterView, changes: Iterable[Change]) -> Iterator[Requirement]:
        yield Incarnation(self.record.path, self.incarnation)
        for change in changes:
            yield unchanged(view, path_of(change))
            if isinstance(change, Delete) and change.path[0] == Replica.KIND:
                yield UnchangedUnder((Placement.KIND,), view.revision)
                yield UnchangedUnder((ExecutorPlan.KIND, self.name), view.revision)

    def _facts(self) -> desired.LocalFacts:
        return desired.LocalFacts(
            incarnation=self.incarnation,
            is_view_fresh=True,
            files=tuple((shard, desired.ShardFileState.VERIFIED) for shard in sorted(self.files)),
            loads=frozenset(self._loads),
            executors=tuple(
                desired.LocalExecutor(
                    tenant=p.tenant, generation=p.generation, attachments=p.attached, kind=p.kind
                )
                for p in self._plans.values()
            ),
        )

    def _obey(self, view: ClusterView, instruction: desired.Instruction) -> Iterator[Change]:
        match instruction:
            case desired.StartExecutor(plan):
                self._plans[plan.tenant, plan.generation] = plan
            case desired.DrainExecutor(tenant, generation):
                del self._plans[tenant, generation]
            case desired.RegisterReplica(shard):
                yield Put(replica_of(self.name, shard, self.incarnation))
            case desired.FailReplica(shard, _):
                replica = replica_of(self.name, shard, self.incarnation)
                yield Put(
                    replace(
                        replica, state=ReplicaState.FAILED, retryable=True, attempt=0, file_bytes=0
                    )
                )
            case desired.RemoveShard(shard) | desired.RemoveReplica(shard):
                if view.get(path := (Replica.KIND, self.name, shard)):
                    yield Delete(path)
                else:
                    self.files.discard(shard)
            case _:
                raise NotImplementedError(instruction)


class RoutingGateway(Process):
    """Maintains a routing table, probes executors, and reports both to the master."""

    def __init__(self, network: Network, name: str) -> None:
        super().__init__(network)
        self.is_blocked: Callable[[Executor], bool] = lambda _: False
        """Returns whether a firewall drops this gateway's packets to an executor."""
        self._record = Gateway(gateway=name, address="grpc://", applied_revision=0)
        self._router = Router()
        self._paths = Paths()
        self._view = network.view
        self._awaited = self._probed = 0
        self._probe(network.view)
        self.table = self._router.table(network.view)
        network.write(replace(self._record, **self._paths.report()._asdict()))

    def sample(self) -> None:
        """Run the probes that a gateway sends once per second."""
        self._paths.schedule_samples()
        self.wake()

    def _probe(self, view: ClusterView) -> None:
        if self._paths.follow(view):
            self._probed = view.revision
        while due := self._paths.take_due():
            for target in due:
                is_blocked = self.is_blocked(target.executor)
                self._paths.record(target, None if is_blocked else ProbeReply())

    def decide(self, view: ClusterView) -> Iterator[Commit]:
        self._probe(view)
        self.table = self._router.table(view, unreachable=self._paths.unreachable())
        self._awaited = max(self._awaited, _awaited_revision(self._view, view))
        self._view = view
        stored, report = view.find(Gateway, self._record.path), self._paths.report()
        if (
            stored.applied_revision < self._awaited
            or stored.probed_revision < self._probed
            or (stored.unreachable, stored.unreached) != (report.unreachable, report.unreached)
        ):
            record = replace(self._record, applied_revision=view.revision, **report._asdict())
            yield Commit(requirements=(), changes=(Put(record),), because=record.gateway)
