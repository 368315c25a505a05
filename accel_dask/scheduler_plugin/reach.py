"""Decides whether gateways can reach new executors, before queries come to depend on them.

Gateways probe each new executor and report the result in their records. At least half of the
gateways must succeed. A single broken gateway among several therefore blocks nothing; that gateway
is taken out of its load balancer instead. Without gateways, every executor counts as reachable.

One more rule applies when replicas move off a host: no gateway may lose access to data that it can
currently reach.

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
from accel_dask.scheduler_plugin.round import Round, attachments_of, executor_of, is_up

_REPORT_SECONDS: Final = 4.0
"""How long the master waits for a gateway to report whether it can reach a new executor.

A gateway that takes longer is ignored. A working gateway reports within milliseconds, and at least
every two seconds.
"""
_SHOWN: Final = 3
_ADVICE: Final = (
    "check that host.host is an address that gateways can reach, and that firewalls allow the "
    "executors' ports"
)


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
    """Return whether gateways can reach at least one replica of every shard of `epoch`.

    Only the executors in `plans` are considered.
    """
    return _verdict(round_, plans, lambda gateway: _covers(round_.view, gateway, epoch, plans))


def why_unreachable(round_: Round, epoch: Epoch, plans: Sequence[ExecutorPlan]) -> str:
    """Return an error message if a VALIDATING epoch must fail because it is unreachable.

    Otherwise return an empty string. `plans` describes the epoch's READY executors.
    """
    if reach_of_epoch(round_, epoch, plans) is not Reach.UNREACHED:
        return ""
    if not is_overdue(round_, epoch.path, plans):
        return ""
    return f"{describe_unreached(round_.view, epoch, plans)}; {_ADVICE}"


def why_irreplaceable(
    round_: Round, old: Sequence[ExecutorPlan], new: Sequence[ExecutorPlan]
) -> str:
    """Return why queries cannot switch from the `old` executors to a `new` executor yet.

    Return an empty string if they can switch. The executors of `new` must be running. Two
    conditions apply. Every gateway that reaches an old executor must have reached a new executor.
    In addition, at least half of all gateways must have reached a new executor.
    """
    view = round_.view
    gateways = _probing(view) if round_.settings.reach_seconds else ()
    failing = [g for g in gateways if not any(_has_reached(view, g, plan) for plan in new)]
    if not failing:
        return ""
    running = [plan.executor_id for plan in old if is_up(view, plan)]
    is_needed = any(gateway.reaches(key) for gateway in failing for key in running)
    if not is_needed and _verdict(round_, new, lambda g: g not in failing) is Reach.REACHED:
        return ""
    return f"{_cannot_reach(view, failing, new)}; {_ADVICE}"


def is_overdue(round_: Round, waiting: Path, plans: Sequence[ExecutorPlan]) -> bool:
    """Return whether gateways have taken too long to reach the executors in `plans`.

    The time is measured from the last change to the metastore record at the path `waiting`.
    """
    ages, settings = round_.ages, round_.settings
    if ages.exceeds(waiting, settings.reach_seconds) and is_settled(round_, plans):
        return True
    return ages.exceeds(waiting, settings.validate_seconds)


def is_settled(round_: Round, plans: Sequence[ExecutorPlan]) -> bool:
    """Return whether the executors of `plans` have been unchanged for `reach_seconds`."""
    seconds = round_.settings.reach_seconds
    return all(round_.ages.exceeds(_executor_path(plan), seconds) for plan in plans)


def describe_unreached(view: ClusterView, epoch: Epoch, plans: Sequence[ExecutorPlan]) -> str:
    """Return a message that says which gateways cannot reach which executors of `epoch`.

    Return an empty string if every gateway reaches every shard of the epoch.
    """
    gateways = [g for g in _probing(view) if not _covers(view, g, epoch, plans)]
    unreached = [plan for plan in plans if not all(g.reaches(plan.executor_id) for g in gateways)]
    return _cannot_reach(view, gateways, unreached) if gateways else ""


def _cannot_reach(
    view: ClusterView, gateways: Sequence[Gateway], plans: Sequence[ExecutorPlan]
) -> str:
    executors = [f"{p.worker} ({one.address})" for p in plans if (one := executor_of(view, p))]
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


def _has_reached(view: ClusterView, gateway: Gateway, plan: ExecutorPlan) -> bool:
    entry = view.get(_executor_path(plan))
    is_probed = entry is not None and gateway.probed_revision >= entry.mod_revision
    return is_probed and gateway.reaches(plan.executor_id)


def _covers(
    view: ClusterView, gateway: Gateway, epoch: Epoch, plans: Sequence[ExecutorPlan]
) -> bool:
    """Return whether `gateway` can reach every shard of `epoch`.

    Only the executors in `plans` are considered. A hot shard must be on a hot executor, and a cold
    shard on a cold executor.
    """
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
