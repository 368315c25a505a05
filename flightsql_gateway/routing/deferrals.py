"""Decides whether a tenant can keep its old routes while the gateway prepares for new ones.

During such a *deferral*, the tenant's queries see its datasets exactly as they were at one earlier
revision of the metastore. This is safe, because the master keeps a replaced epoch until every
gateway has reported its switch. Changes to users and quotas are never deferred.
"""

from __future__ import annotations

import threading
from dataclasses import dataclass, field, replace
from typing import Protocol

from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.routing import DatasetRoute, FallbackRoute, RoutingTable


@dataclass(frozen=True, slots=True, eq=False)
class Deferral:
    """A postponed change to one tenant's routes. Queries do not see the change yet."""

    tenant: TenantId
    table: RoutingTable
    """The last table before the change. It supplies the tenant's routes until the deferral ends."""
    watched: frozenset[DatasetId]
    """The datasets whose route changes should be deferred."""
    ended: threading.Event = field(default_factory=threading.Event)


class Preparation(Protocol):
    """Work, such as cache warming, that runs before a tenant switches to new routes.

    The methods must not block, and must not update the routes.
    """

    def watched(self, tenant: TenantId) -> frozenset[DatasetId]:
        """Return the tenant's datasets for which the next change should be deferred."""

    def begin(self, deferral: Deferral) -> None:
        """Start the work. The work must call `RoutingCache.end_deferral` in a limited time."""


def may_defer(deferral: Deferral, latest: RoutingTable) -> bool:
    """Return whether the tenant can keep using the deferral's old table instead of `latest`.

    Only two kinds of change can be deferred. One is a new epoch of a watched dataset, or of another
    dataset in the same epoch set. The other is a move to different executors. The old epochs and
    executors must still be available.
    """
    tenant, old = deferral.tenant, deferral.table
    before, after = old.datasets.of(tenant), latest.datasets.of(tenant)
    if (
        before.keys() != after.keys()
        or old.declared.of(tenant) != latest.declared.of(tenant)
        or not executors_of(old, tenant) <= executors_of(latest, tenant)
    ):
        return False
    deferrable = deferral.watched.union(*map(old.set_of, deferral.watched))
    for dataset, route in before.items():
        is_replaced = after[dataset].epoch > route.epoch and dataset in deferrable
        same = latest.retiring.get((dataset, route.epoch)) if is_replaced else after[dataset]
        if same is None or route.missing_because or _contents(same) != _contents(route):
            return False
        if _policy(old.fallbacks.get(dataset)) != _policy(latest.fallbacks.get(dataset)):
            return False
    return all(
        old.fallbacks.get(key) == latest.fallbacks.get(key) for key in _unserved(old, tenant)
    )


def affects_watched(deferral: Deferral, latest: RoutingTable) -> bool:
    """Return whether `latest` has a new route for any dataset in `deferral.watched`."""
    old = deferral.table
    return any(old.datasets.get(key) != latest.datasets.get(key) for key in deferral.watched)


def executors_of(table: RoutingTable, tenant: TenantId) -> set[tuple[str, str]]:
    """Return the tenant's reachable executors, as pairs of an address and an incarnation."""
    replaced = (route for routes in table.replaced.of(tenant).values() for route in routes.values())
    routes = (*table.datasets.of(tenant).values(), *replaced)
    executors = (one for route in routes for one in route.executors)
    return {(one.address, one.incarnation) for one in executors if not one.is_unreachable}


def _contents(route: DatasetRoute) -> DatasetRoute:
    return replace(route, executors=(), served_until=0)


def _policy(route: FallbackRoute | None) -> object:
    return route and route.spec


def _unserved(table: RoutingTable, tenant: TenantId) -> set[DatasetId]:
    return table.declared.of(tenant).keys() - table.datasets.of(tenant).keys()
