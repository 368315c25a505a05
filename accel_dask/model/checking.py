"""Lookups that the master and the gateways share to run an epoch's declared checks."""

from __future__ import annotations

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.checks import CheckReport
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.ids import GatewayId
from accel_dask.model.member import Gateway


def declared_checks(epoch: Epoch) -> tuple[str, ...]:
    """Return the checks that a gateway must evaluate on `epoch` in its current state."""
    is_due = epoch.state is EpochState.VALIDATING
    return epoch.checks.declared if epoch.checks and is_due else ()


def checking_gateway(view: ClusterView) -> GatewayId | None:
    """Return the gateway that evaluates declared checks, or None if no gateway is registered.

    It is the oldest of the gateways that reach the most hosts, so a new gateway does not take over
    running checks.
    """
    ranks = (
        (len(gateway.unreachable), view.entries[gateway.path].create_revision, gateway.gateway)
        for gateway in view.records(Gateway)
    )
    return min(ranks, default=(0, 0, None))[2]


def check_report(view: ClusterView, epoch: Epoch) -> CheckReport | None:
    """Return the outcome of the epoch's declared checks, or None if no gateway has reported it."""
    reports = (report for gateway in view.records(Gateway) for report in gateway.check_reports)
    key = (epoch.dataset_id, epoch.number)
    return next((report for report in reports if (report.dataset, report.epoch) == key), None)
