"""A simulated cluster and the operations on it. Each seed gives a reproducible history."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial

from simulated_world import in_buckets, shard_task

from accel_dask.config import HostSettings
from accel_dask.errors import InvariantViolated
from accel_dask.metastore.heat import send_reports
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, path_of
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, PublishRequest
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.heat import HeatReport, Scanned
from accel_dask.model.ids import DatasetId
from accel_dask.model.member import Worker
from accel_dask.model.serving.executor import Executor
from accel_dask.model.serving.move import Drain, DrainCause, drain_path
from accel_dask.model.serving.placement import Placement
from simulator.checks import unfinished, violations
from simulator.heat import HeatStore
from simulator.network import Faults, Network
from simulator.population import SHARD_BYTES, Shape, shard_id, view_at_rest, worker_of
from simulator.processes import SETTINGS, Host, Master, RoutingGateway

_DEPOSED_SECONDS = 0.05
"""How long a deposed leader keeps running after its pause."""


class Simulation:
    """A cluster that starts idle. It raises `InvariantViolated` at the first invalid commit."""

    def __init__(
        self,
        shape: Shape,
        seed: int = 0,
        *,
        is_checked: bool = False,
        view: ClusterView | None = None,
        rebalance_seconds: float = 0,
    ) -> None:
        """Create the cluster, from `view` if the idle records of `shape` are already available.

        With `is_checked`, every round is also decided from scratch, and both results must match.
        """
        self.shape = shape
        self.network = network = Network(view or view_at_rest(shape), seed)
        self.clock, self.random = network.clock, network.random
        self.hosts = {host.worker: Host(network, host) for host in self.view.records(Worker)}
        self.gateways = [RoutingGateway(network, f"gateway-{number}") for number in (1, 2)]
        self.datasets = tuple(self.view.records(Dataset))
        self.snapshots: Counter[DatasetId] = Counter()
        """The newest snapshot at each dataset's source."""
        self.masters: list[Master] = []
        self._heat = HeatStore()
        self._is_checked = is_checked
        self._has_firewalls = False
        self._settings = replace(SETTINGS, rebalance_seconds=rebalance_seconds)
        self._elect()
        network.observers.append(self._committed)
        self._tick()

    @property
    def view(self) -> ClusterView:
        return self.network.view

    @property
    def leader(self) -> Master:
        return self.masters[-1]

    def declare(self, *datasets: Dataset) -> None:
        """Add datasets, and request their first publishes at the same time."""
        self.network.write(*datasets)
        self.datasets += datasets
        for dataset in datasets:
            self.publish(dataset)

    def publish(self, dataset: Dataset) -> None:
        """Publish a snapshot in which one new shard replaces the oldest."""
        self.snapshots[dataset.dataset_id] += 1
        notice = PublishRequest(
            tenant=dataset.tenant,
            name=dataset.name,
            nonce=str(self.view.revision),
            requested_by="the simulator",
            requested_at_ns=0,
        )
        waiting = self.view.publish_request(dataset.dataset_id)
        self.network.write(waiting.joined_by(notice) if waiting else notice)

    def read(self, dataset: Dataset) -> None:
        """Report many reads of one of the dataset's shards, as a gateway would."""
        shard = self.random.choice(self.view.serving_epoch(dataset.dataset_id).shards)
        reads = {shard.shard_id: 10 ** self.random.randint(1, 5)}
        report = HeatReport(
            dataset_id=dataset.dataset_id, reads=reads, cold=Scanned(10, SHARD_BYTES)
        )
        send_reports(self._heat, f"{self.random.getrandbits(64):016x}", [report], 0)

    def rack(self, number: int) -> list[str]:
        size = self.shape.rack_hosts
        return [self.shape.host(number * size + at) for at in range(size)]

    def lose(self, hosts: Iterable[str], *, keeps_files: bool = False) -> None:
        """Crash the hosts now. The metastore notices each one when its lease expires."""
        for host in map(self.hosts.__getitem__, hosts):
            host.crash(keeps_files=keeps_files)
            self.clock.after(
                HostSettings().lease_seconds * self.random.uniform(0.7, 1), host.expire
            )

    def bring_back(self, hosts: Iterable[str]) -> None:
        for host in map(self.hosts.__getitem__, hosts):
            if not host.incarnation:
                host.boot()

    def block(self, gateways: Iterable[RoutingGateway], rule: Callable[[Executor], bool]) -> None:
        """Replace the firewall of `gateways` by one that blocks the executors that match `rule`."""
        self._has_firewalls = True
        for gateway in gateways:
            gateway.is_blocked = rule

    def block_new_executors(self, gateways: Iterable[RoutingGateway]) -> None:
        """Let `gateways` reach only the executors that are planned now."""
        revision = self.view.revision
        self.block(gateways, lambda executor: executor.generation > revision)

    def add_host(self, name: str, **fields: object) -> None:
        record = replace(worker_of(self.shape, name), **fields)
        self.network.write(record)
        self.hosts[name] = Host(self.network, record)

    def drain(self, host: str) -> None:
        self.network.write(Drain(worker=host, cause=DrainCause.OPERATOR))

    def resume(self, host: str) -> None:
        self.network.write(delete=[drain_path(host, DrainCause.OPERATOR)])

    def pause_leader(self, seconds: float) -> None:
        """Pause the leader. If its lease expires, elect one whose clock is up to an hour off."""
        paused = self.leader
        if paused.paused_until > self.clock.now:
            return
        paused.paused_until = self.clock.now + seconds
        if seconds > SETTINGS.lease_seconds:
            self.clock.after(SETTINGS.lease_seconds, self._elect)
            self.clock.after(
                seconds + _DEPOSED_SECONDS, partial(setattr, paused, "paused_until", 1e18)
            )

    def step_clock(self) -> None:
        self.leader.ahead_seconds = self.random.uniform(-3600, 3600)

    def storm(
        self, seconds: float, faults: Faults, *, firewalls: bool = False, drains: bool = False
    ) -> None:
        """Trigger a random event about once a second, over a network with `faults`."""
        self.network.faults = faults
        random, end = self.random, self.clock.now + seconds
        cold = [dataset for dataset in self.datasets if dataset.cold is ColdPolicy.ALLOW]
        events = {
            lambda: self.read(random.choice(cold)): 10,
            lambda: self.publish(random.choice(self.datasets)): 30,
            lambda: self._lose_for_a_while([random.choice(list(self.hosts))]): 3,
            lambda: self._lose_for_a_while(self.rack(random.randrange(self.shape.hosts))): 1,
            lambda: self.pause_leader(random.uniform(1, 20)): 2,
            self.step_clock: 2,
        }
        if firewalls:
            events[self._block_for_a_while] = 5
        if drains:
            events[lambda: self._drain_for_a_while(random.choice(list(self.hosts)))] = 8
        while self.clock.now < end:
            random.choices(list(events), list(events.values()))[0]()
            self.clock.run(random.expovariate(1))
        self.network.faults = Faults()

    def settle(self, seconds: float = 300.0) -> None:
        """Run until there are no more writes and no work is left."""
        end, left = self.clock.now + seconds, "commits go on"
        while self.clock.now < end:
            before = self.view
            self.clock.run(HostSettings().lease_seconds + 1)
            if self.view is before and self.leader.is_at_rest:
                left = next(unfinished(self.view, [g.table for g in self.gateways]), "")
                if not left:
                    return
                for host in self.hosts.values():  # A real host also reconciles periodically.
                    host.wake()
        raise InvariantViolated(f"not at rest after {seconds:g} s: {left}")

    def _lose_for_a_while(self, hosts: list[str]) -> None:
        self.lose(hosts, keeps_files=self.random.random() < 0.5)
        self.clock.after(self.random.uniform(1, 40), partial(self.bring_back, hosts))

    def _block_for_a_while(self) -> None:
        gateways = self.random.sample(self.gateways, self.random.randint(1, len(self.gateways)))
        host = self.random.choice(list(self.hosts))
        if self.random.random() < 0.5:
            self.block_new_executors(gateways)
        else:
            self.block(gateways, lambda executor: executor.worker == host)
        self.clock.after(self.random.uniform(1, 40), partial(self.block, gateways, lambda _: False))

    def _drain_for_a_while(self, host: str) -> None:
        self.drain(host)
        self.clock.after(self.random.uniform(0.5, 20), partial(self.resume, host))

    def _elect(self) -> None:
        master = Master(
            self.network,
            self._source,
            lambda load: self.hosts[load.worker].load(load.shard_id),
            self._heat,
            is_checked=self._is_checked,
            settings=self._settings,
        )
        self.masters.append(master)
        self.step_clock()

    def _source(self, dataset: Dataset) -> tuple[list[LoadTask], int]:
        newest = self.snapshots[dataset.dataset_id]
        numbers = range(newest, newest + self.shape.shards)
        tasks = [shard_task(shard_id(dataset, number), SHARD_BYTES) for number in numbers]
        return [in_buckets(task, dataset) for task in tasks], newest

    def _tick(self) -> None:
        self.leader.wake()
        for gateway in self.gateways if self._has_firewalls else ():
            gateway.sample()
        self.clock.after(SETTINGS.tick_seconds, self._tick)

    def _committed(self, before: ClusterView, commit: Commit, after: ClusterView) -> None:
        broken = list(violations(before, after, [gateway.table for gateway in self.gateways]))
        if any(master.has_decided(commit) for master in self.masters[:-1]):
            broken.append("its master leads no longer")
        if broken:
            raise InvariantViolated(f"at {self.clock.now:.3f} s, '{commit.because}': {broken}")
        # Wake only the hosts that the commit names, since the others have nothing to do.
        named = {name for change in commit.changes for name in path_of(change)[1:2]}
        for _, *placements in after.changes_since(before, Placement):
            named.update(*(entry.record.by_host for entry in placements if entry))
        hosts = (self.hosts[name] for name in sorted(named) if name in self.hosts)
        for process in (self.leader, *self.gateways, *hosts):
            process.wake()
