"""Resolves the epochs that a query pins with `AS OF` or a header. Performs no I/O."""

from __future__ import annotations

import sys
from collections.abc import Mapping

from accel_dask.errors import EpochRetired, InvalidQuery, UnknownTable
from accel_dask.model.ids import DatasetId, EpochNumber, TenantId
from accel_dask.model.names import did_you_mean, folded
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.sql.frontends.as_of import Pins
from flightsql_gateway.routing.transactions import Transaction

Wanted = Mapping[DatasetId, EpochNumber | str]
"""The epoch to read for each dataset. For an unavailable epoch, the value is an error message."""


def check_names(table: RoutingTable, tenant: TenantId, pins: Pins) -> None:
    """Raise `UnknownTable` if one of `pins` names an unknown dataset.

    Without this check, a misspelled name would be ignored, and the query would read the latest
    epoch.
    """
    known = {folded(key.name) for key in (*table.declared.of(tenant), *table.datasets.of(tenant))}
    views = {folded(key.name) for key, route in table.datasets.of(tenant).items() if route.is_view}
    for name, _ in pins:
        if folded(name) in views:
            raise UnknownTable(
                f"Invalid AS OF clause: {name} is a view and has no epochs. Name the datasets that "
                "it reads instead."
            )
        if folded(name) not in known:
            hint = did_you_mean(name, known)
            raise UnknownTable(
                f"Invalid AS OF clause: tenant {tenant} has no table {name[:64]!r}{hint or '.'}"
            )


def seen_by(
    table: RoutingTable, tenant: TenantId, pins: Pins, transaction: Transaction | None
) -> tuple[RoutingTable, Wanted]:
    """Return a routing table that routes a query to its pinned epochs.

    Epochs are pinned by `pins` and by the query's transaction. In the returned table, each pinned
    epoch replaces the dataset's serving epoch. The function also returns the epoch that `pins`
    selects for each dataset, unless the transaction has pinned the same epoch.

    Raises:
        InvalidQuery: If a dataset is pinned to two epochs.
    """
    if not pins:
        return table.at(transaction.epochs) if transaction else table, {}
    held = transaction.epochs if transaction else {}
    wanted = _wanted(table, tenant, pins, held)
    named = {key: epoch for key, epoch in wanted.items() if not isinstance(epoch, str)}
    return table.at(held | named), wanted


def _wanted(
    table: RoutingTable, tenant: TenantId, pins: Pins, held: Mapping[DatasetId, EpochNumber]
) -> Wanted:
    """Return the epoch that `pins` selects for each dataset, if it differs from that in `held`.

    If a pinned dataset belongs to an epoch set, the other datasets of the set are pinned too. They
    are pinned to the epochs that were served at the same time. There can be several such epochs, so
    a pin of an epoch that the transaction holds selects the transaction's other epochs.

    Raises:
        InvalidQuery: If a dataset is pinned to two epochs.
    """
    serving = table.datasets.of(tenant)
    by_name = {folded(key.name): key for key in serving} | {key.name: key for key in serving}
    named: dict[DatasetId, EpochNumber | str] = {}
    implied: dict[DatasetId, EpochNumber | str] = {}
    for name, number in pins:
        key = by_name.get(name) or by_name.get(folded(name))
        if key is None:
            continue
        routes = (*table.retained(key), serving[key])
        own = table.retiring.get((key, held[key]), serving[key]) if key in held else None
        is_held = own is not None and own.has_rows_of(held[key]) and own.has_rows_of(number)
        route = own if is_held else next((one for one in routes if one.has_rows_of(number)), None)
        found = route.epoch if route else _unavailable_message(routes, number)
        if named.setdefault(key, found) != found:
            raise InvalidQuery(f"Dataset {key} is pinned to two epochs. Specify only one.")
        for other in table.set_of(key):
            companion = (
                table.served_before(other, route.served_until or sys.maxsize) if route else None
            )
            message = (
                f"The epoch of {other} that was served together with {key.name}@{number} is no "
                "longer in memory."
            )
            epoch = companion.epoch if companion else message
            epoch = held.get(other, epoch) if is_held else epoch
            if implied.setdefault(other, epoch) != epoch:
                implied[other] = (
                    f"Cannot determine which epoch of {other} to read, because the pinned "
                    "epochs were served with different epochs of that dataset. Pin that "
                    "dataset too."
                )
    return {key: epoch for key, epoch in (implied | named).items() if epoch != held.get(key)}


def _unavailable_message(routes: tuple[DatasetRoute, ...], number: int) -> str:
    *retained, serving = routes
    tenant, name = serving.dataset_id
    others = ", ".join(str(route.epoch) for route in retained) or "none; see retain_epochs"
    return (
        f"Epoch {number} of dataset {name} of tenant {tenant} is not in memory. The dataset now "
        f"serves epoch {serving.epoch} (retained: {others}). Take a new snapshot and retry the "
        "query."
    )


def check_wanted(plan: QueryPlan, wanted: Wanted) -> None:
    """Raise `EpochRetired` if `plan` reads a dataset whose pinned epoch is unavailable."""
    for used in plan.datasets:
        if isinstance(target := wanted.get(used.dataset_id), str):
            raise EpochRetired(target)


def check_named(pins: Pins, wanted: Wanted) -> None:
    """Raise `EpochRetired` if any epoch in `pins` is unavailable.

    Catalog queries describe all datasets, so they use this check instead of `check_wanted`.
    """
    names = {folded(name) for name, _ in pins}
    for dataset, target in wanted.items():
        if isinstance(target, str) and folded(dataset.name) in names:
            raise EpochRetired(target)
