"""Health checks that are based on probes and on the gateways' own reports.

The metastore's records show which processes can reach the metastore, but not whether queries
succeed. Only the gateways know that. The functions here have no side effects; `probes.py` performs
the I/O.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from accel_dask.metastore.base import MemberHealth
from accel_dask.model.cluster import ClusterView
from accel_dask.model.gateway_reports import GatewayReport, KnownGateway, longest_serving_seconds
from accel_dask.model.ids import DatasetId, GatewayId, ShardId, WorkerId
from accel_dask.model.member import Gateway
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.servable import MAX_UNSERVABLE
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica, ReplicaState, replica_path
from accel_dask.scheduler_plugin.status.conditions import EVERYTHING, Condition
from accel_dask.scheduler_plugin.status.tables import age
from accel_dask.scheduler_plugin.status_records import Problem

FORGET_MINUTES: Final = 10
"""The leader forgets an unregistered gateway after this many minutes without a response."""
_CHECK_PATH: Final = (
    "check that the hosts are running, and that the network allows connections from the gateways "
    "to the hosts' executor ports"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Probes:
    """The results of contacting the metastore's members and the gateways directly."""

    members: tuple[MemberHealth, ...] = ()
    gateways: Mapping[GatewayId, GatewayReport | None] = field(default_factory=dict)
    """The response of each gateway that was probed, or None if the gateway did not respond."""

    @property
    def has_quorum(self) -> bool:
        """Whether the metastore is working. If it is not, its records are out of date."""
        return not self.members or any(not member.failure for member in self.members)


NO_PROBES: Final = Probes()


def gateways_to_probe(view: ClusterView, *, has_quorum: bool) -> tuple[KnownGateway, ...]:
    """Return the gateways whose state can be learned only by probing.

    These are the gateways with expired registrations, or all gateways if etcd has no quorum. A
    gateway is omitted if a newer gateway has taken over its ports.
    """
    known = sorted(view.records(KnownGateway), key=lambda k: view.entries[k.path].create_revision)
    registered = {gateway.gateway for gateway in view.records(Gateway)} if has_quorum else set()
    return tuple(
        one
        for index, one in enumerate(known)
        if one.gateway not in registered and not one.is_replaced_by(known[index + 1 :])
    )


def serving_gateways(view: ClusterView, probes: Probes) -> tuple[Gateway, ...]:
    """Return the most recent record of each gateway that is serving clients."""
    gateways = {gateway.gateway: gateway for gateway in view.records(Gateway)}
    for known, report in _probed(view, probes):
        stored = gateways.pop(known.gateway, None)
        if report is not None and not report.why_not_ready:
            bare = Gateway(
                gateway=known.gateway, address=known.address, applied_revision=view.revision
            )
            gateways[known.gateway] = report.record or stored or bare
    return tuple(gateways.values())


def is_in_grace_period(view: ClusterView, route: DatasetRoute, gateways: Sequence[Gateway]) -> bool:
    """Return whether all gateways still serve a dataset although its executors are unregistered.

    When hosts lose contact with the metastore, the registrations of their executors expire.
    Gateways keep using those executors for up to `frozen_serving_seconds`.
    """
    reports = [gateway.unservable for gateway in gateways if gateway.unservable is not None]
    placement = view.placement(route.dataset_id, route.epoch)
    if not route.missing_because or not reports or placement is None:
        return False
    if any(route.dataset_id in report or len(report) >= MAX_UNSERVABLE for report in reports):
        return False
    # A gateway's report can be two seconds old. If a host reports that it has lost a shard, trust
    # the host.
    return all(
        any(_may_have(view, host, shard) for host in hosts)
        for shard, hosts in placement.hosts
        if hosts
    )


def _may_have(view: ClusterView, host: WorkerId, shard: ShardId) -> bool:
    replica = view.find(Replica, replica_path(host, shard))
    return host not in view.workers or (replica is not None and replica.state is ReplicaState.READY)


def check_metastore(view: ClusterView, probes: Probes) -> Iterator[Problem]:
    """Yield warnings about the metastore.

    If etcd has no quorum, there is a single warning. Otherwise each failed member gets a warning.
    """
    failed = [member for member in probes.members if member.failure]
    silent = ", ".join(member.address for member in failed if not member.revision)
    if probes.has_quorum:
        for member in failed:
            state = "is cut off from the other members" if member.revision else "does not respond"
            yield Condition.ETCD_MEMBER_DOWN.problem(
                f"etcd member {member.address}",
                f"{state}: {member.failure}",
                "restart the member, repair its network, or replace it if its data is lost, before "
                "another failure ends the quorum",
            )
    elif any(member.revision for member in failed):
        yield Condition.ETCD_NO_QUORUM.problem(
            "etcd",
            f"has no quorum: {_outlook(view, probes)}, and nothing can be published or repaired",
            f"restart {silent}" if silent else "repair the network between the etcd members",
            [EVERYTHING],
        )
    else:
        yield Condition.ETCD_UNREACHABLE.problem(
            "etcd",
            "does not respond to this master, so this status might be out of date: "
            + _outlook(view, probes),
            f"check {silent}, and the network between this master and etcd",
            [EVERYTHING],
        )


def _outlook(view: ClusterView, probes: Probes) -> str:
    """Return a clause that states for how much longer queries run without the metastore."""
    if not serving_gateways(view, probes):
        return "queries have stopped"
    serving = (one for one in probes.gateways.values() if one and not one.why_not_ready)
    if left := [one.seconds_left for one in serving if one.seconds_left is not None]:
        return f"queries stop in {age(max(left))}"
    limit = longest_serving_seconds(view.records(KnownGateway))
    return f"queries stop {age(limit)} after the outage began"


def check_clocks(gateways: Sequence[Gateway]) -> Iterator[Problem]:
    """Yield a warning for each host whose clock differs significantly from that of a gateway."""
    skews = {host: (ahead, one.address) for one in gateways for host, ahead in one.skewed_clocks}
    for host, (ahead, address) in sorted(skews.items()):
        yield Condition.CLOCK_SKEW.problem(
            f"host {host}",
            f"has a clock that is {age(abs(ahead))} {'ahead of' if ahead > 0 else 'behind'} that "
            f"of gateway {address}: queries run, but times in logs and receipts disagree",
            "synchronize the clocks of both machines, for example with NTP",
        )


def check_gateways(view: ClusterView, probes: Probes) -> Iterator[Problem]:
    """Yield a warning for each gateway that has stopped responding or is not registered."""
    for known, report in _probed(view, probes):
        subject = f"gateway {known.address}"
        if report is None:
            yield Condition.GATEWAY_LOST.problem(
                subject,
                "does not respond, and did not shut down in an orderly way",
                "restart it; if it was removed on purpose, this warning ends after "
                f"{FORGET_MINUTES} minutes",
            )
        elif report.is_frozen:
            yield Condition.GATEWAY_FROZEN.problem(
                subject,
                "is frozen: it accepts connections but does not respond, so its clients hang",
                "`accel-dask serve` restarts a stopped process after serve.frozen_seconds; if this "
                "warning lasts, check the machine's load and memory, and kill the process",
                [EVERYTHING],
            )
        elif report.why_not_ready or probes.has_quorum:
            limit = f" for at most {age(report.seconds_left)}" if report.seconds_left else ""
            yield Condition.GATEWAY_UNREGISTERED.problem(
                subject,
                "has lost contact with the metastore, and "
                + (
                    f"is not ready: {report.why_not_ready}"
                    if report.why_not_ready
                    else "is serving with its last routing table" + limit
                ),
                "check the gateway's log, and the network between the gateway and etcd",
            )


def check_paths(
    view: ClusterView, gateways: Sequence[Gateway], routes: Mapping[DatasetId, DatasetRoute]
) -> Iterator[Problem]:
    """Yield a problem for each host that a gateway cannot reach, and for each affected dataset."""
    hosts: dict[WorkerId, set[str]] = {}
    datasets: dict[DatasetId, set[str]] = {}
    for gateway in gateways:
        for host in gateway.unreachable:
            if host in view.workers:  # A host that has stopped is reported through its datasets.
                hosts.setdefault(host, set()).add(gateway.address)
        for key in (gateway.unservable or ()) if gateway.unreachable or gateway.unreached else ():
            # A dataset with missing shards is reported as DATASET_LOST instead.
            if key in routes and not routes[key].missing_because:
                datasets.setdefault(key, set()).add(gateway.address)
    for key, addresses in sorted(datasets.items()):
        yield Condition.DATASET_UNREACHABLE.problem(
            key,
            f"cannot be queried through {', '.join(sorted(addresses))}: some of its shards are "
            "only on unreachable executors",
            _CHECK_PATH,
        )
    for host, addresses in sorted(hosts.items()):
        yield Condition.HOST_UNREACHABLE.problem(
            f"host {host}",
            f"cannot be reached from {', '.join(sorted(addresses))}",
            _CHECK_PATH,
            datasets_on(view, host),
        )


def datasets_on(view: ClusterView, host: WorkerId) -> set[DatasetId]:
    """Return the datasets that have shards placed on a host."""
    return {
        placement.dataset_id
        for placement in view.records(Placement)
        if any(host in hosts for hosts in placement.groups)
    }


def _probed(
    view: ClusterView, probes: Probes
) -> Iterator[tuple[KnownGateway, GatewayReport | None]]:
    """Yield the probe results, skipping gateways that have registered again since the probe."""
    for known in gateways_to_probe(view, has_quorum=probes.has_quorum):
        if known.gateway in probes.gateways:
            yield known, probes.gateways[known.gateway]
