"""Decides whether gateways can reach new executors, before queries come to depend on them.

Gateways probe each new executor and report the result in their records. At least half of the
gateways must succeed. One broken gateway among several therefore blocks nothing; it leaves its load
balancer instead. Without gateways, every executor counts as reachable.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import Enum, auto
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.ids import Path
from accel_dask.model.member import Gateway
from accel_dask.model.serving.executor import ExecutorKind, ExecutorPlan, executor_path
from accel_dask.scheduler_plugin.round import Round, attachments_of, executor_of

_REPORT_SECONDS: Final = 4.0
"""How long the master waits for a gateway's report on a new executor. After that, the gateway is
ignored. A working gateway reports within milliseconds, and at least every two seconds.
"""
_SHOWN: Final = 3


class Reach(Enum):
    """The gateways' verdict on a group of executors."""

    REACHED = auto()
    UNKNOWN = auto()
    """Too few gateways have reported yet."""
    UNREACHED = auto()


def reach_of_executor(round_: Round, plan: ExecutorPlan) -> Reach:
    """Return whether gateways can reach the running executor of `plan`."""
    return _verdict(round_, (plan,), lambda gateway: gateway.reaches(plan.executor_id))


def reach_of_epoch(round_: Round, epoch: Epoch, plans: Sequence[ExecutorPlan]) -> Reach:
    """Return whether gateways can reach every shard of `epoch` on the executors of `plans`.

    One reachable replica of each shard is enough.
    """
    return _verdict(round_, plans, lambda gateway: _covers(round_.view, gateway, epoch, plans))


def why_unreachable(round_: Round, epoch: Epoch, plans: Sequence[ExecutorPlan]) -> str:
    """Return the reason to fail a VALIDATING epoch that gateways cannot reach, or an empty string.

    `plans` are the plans of the epoch's READY executors.
    """
    ages, settings = round_.ages, round_.settings
    if reach_of_epoch(round_, epoch, plans) is not Reach.UNREACHED:
        return ""
    paths = (epoch.path, *map(_executor_path, plans))
    is_overdue = all(ages.exceeds(path, settings.reach_seconds) for path in paths)
    if not is_overdue and not ages.exceeds(epoch.path, settings.validate_seconds):
        return ""
    return (
        f"{describe_unreached(round_.view, epoch, plans)}; check that host.host is an address that "
        "gateways can reach, and that firewalls allow the executors' ports"
    )


def describe_unreached(view: ClusterView, epoch: Epoch, plans: Sequence[ExecutorPlan]) -> str:
    """Name the gateways that have not reached the shards of `epoch`, and the executors concerned.

    Return an empty string if there are none.
    """
    gateways = [g for g in _probing(view) if not _covers(view, g, epoch, plans)]
    if not gateways:
        return ""
    executors = [
        f"{plan.worker} ({executor.address})"
        for plan in plans
        if (executor := executor_of(view, plan))
        and not all(gateway.reaches(plan.executor_id) for gateway in gateways)
    ]
    names = [gateway.gateway for gateway in gateways]
    return f"{_listed(names)} cannot reach its executors on {_listed(executors)}"


def _verdict(
    round_: Round, plans: Sequence[ExecutorPlan], is_able: Callable[[Gateway], bool]
) -> Reach:
    view = round_.view
    if not round_.settings.reach_seconds or not (gateways := _probing(view)):
        return Reach.REACHED
    records = [entry for plan in plans if (entry := view.get(_executor_path(plan)))]
    revision = max((entry.mod_revision for entry in records), default=0)
    informed = [gateway for gateway in gateways if gateway.probed_revision >= revision]
    able = sum(map(is_able, informed))
    if 2 * able >= len(gateways):
        return Reach.REACHED
    if 2 * (len(informed) - able) > len(gateways):
        return Reach.UNREACHED
    if not all(round_.ages.exceeds(entry.record.path, _REPORT_SECONDS) for entry in records):
        return Reach.UNKNOWN
    return Reach.REACHED if 2 * able >= len(informed) else Reach.UNREACHED


def _probing(view: ClusterView) -> list[Gateway]:
    return [gateway for gateway in view.records(Gateway) if gateway.probed_revision]


def _covers(
    view: ClusterView, gateway: Gateway, epoch: Epoch, plans: Sequence[ExecutorPlan]
) -> bool:
    """Return whether `gateway` reaches each shard of `epoch` on an executor of the right kind."""
    reached = [plan for plan in plans if gateway.reaches(plan.executor_id)]
    placement = view.placement(epoch.dataset_id, epoch.number)
    if len(reached) == len(plans) or placement is None:
        return True
    cold = attachments_of(epoch, placement.cold_shards)
    hot = attachments_of(epoch, (shard.shard_id for shard in epoch.shards)) - cold
    for plan in reached:
        if plan.kind is ExecutorKind.COLD:
            cold -= plan.attached
        else:
            hot -= plan.attached
    return not hot and not cold


def _executor_path(plan: ExecutorPlan) -> Path:
    return executor_path(plan.worker, plan.tenant, plan.generation)


def _listed(names: Sequence[str]) -> str:
    more = f" and {len(names) - _SHOWN} more" if len(names) > _SHOWN else ""
    return ", ".join(names[:_SHOWN]) + more
