"""Which epochs a query reads that names some, by `AS OF` or by a header. Pure."""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping
from typing import Final

from accel_dask.errors import EpochRetired, InvalidQuery, UnknownTable
from accel_dask.model.ids import DatasetId, EpochNumber, TenantId
from accel_dask.model.names import did_you_mean, folded
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.sql_text.tokens import tokens
from flightsql_gateway.routing.transactions import Transaction

Pins = tuple[tuple[str, int], ...]
"""Dataset and epoch."""
Wanted = Mapping[DatasetId, EpochNumber | str]
"""The epoch to read, or why there is none."""

_HAS_PIN: Final = re.compile(r"\w@\d")
_CLAUSE: Final = re.compile(r"as of ((?:\w+ @ [0-9]{1,18} , )*\w+ @ [0-9]{1,18})(?: ;)*")
_LONGEST: Final = 256 * 1024
"""Characters; longer texts are refused further on."""


def split_as_of(sql: str) -> tuple[str, Pins]:
    """`sql` without the `AS OF orders@12, lines@7` at its end, and what that names.

    Raises:
        InvalidQuery: the clause stands elsewhere, or is written wrongly.
    """
    if "@" not in sql or len(sql) > _LONGEST or not _HAS_PIN.search(sql):  # as of most
        return sql, ()
    words, starts, at = [], [], 0
    for kind, text in tokens(sql):
        if kind != "space":
            words.append(folded(text))
            starts.append(at)
        at += len(text)
    for index in range(1, len(words)):
        if words[index : index + 2] == ["as", "of"] and "@" in words[index + 3 : index + 6]:
            clause = _CLAUSE.fullmatch(" ".join(words[index:]))
            if clause is None:
                raise InvalidQuery(
                    "AS OF stands at the very end of a statement and names datasets without "
                    "their tenant: SELECT ... LIMIT 10 AS OF orders@12, lines@7"
                )
            pairs = (pin.split(" @ ") for pin in clause[1].split(" , "))
            return sql[: starts[index]], tuple((name, int(number)) for name, number in pairs)
    return sql, ()


def check_names(table: RoutingTable, tenant: TenantId, pins: Pins) -> None:
    """Raise `UnknownTable` for a slip of the pen, with which the newest epoch would be read."""
    known = {folded(key.name) for key in (*table.declared.of(tenant), *table.datasets.of(tenant))}
    for name, _ in pins:
        if folded(name) not in known:
            hint = did_you_mean(name, known)
            raise UnknownTable(f"AS OF: tenant {tenant} has no table {name[:64]!r}{hint}")


def seen_by(
    table: RoutingTable, tenant: TenantId, pins: Pins, transaction: Transaction | None
) -> tuple[RoutingTable, Wanted]:
    """`table` as a query with `pins` finds it, and what they ask for. Raises as `_wanted`."""
    if not pins:
        return table.at(transaction.epochs) if transaction else table, {}
    wanted = _wanted(table, tenant, pins)
    named = {key: epoch for key, epoch in wanted.items() if not isinstance(epoch, str)}
    return table.at((transaction.epochs if transaction else {}) | named), wanted


def _wanted(table: RoutingTable, tenant: TenantId, pins: Pins) -> Wanted:
    """For the datasets of `pins`, and for the others of their sets as they served beside them.

    Raises:
        InvalidQuery: a dataset is pinned to two epochs.
    """
    serving = table.datasets.of(tenant)
    by_name = {folded(key.name): key for key in serving} | {key.name: key for key in serving}
    named: dict[DatasetId, EpochNumber | str] = {}
    implied: dict[DatasetId, EpochNumber | str] = {}
    for name, number in pins:
        key = by_name.get(name) or by_name.get(folded(name))
        if key is None:
            continue
        kept = (*table.retained(key), serving[key])
        route = next((one for one in kept if one.has_rows_of(number)), None)
        found = route.epoch if route else _gone(kept, number)
        if named.setdefault(key, found) != found:
            raise InvalidQuery(f"{key} is pinned to two epochs")
        for other in table.set_of(key):
            beside = (
                table.served_before(other, route.served_until or sys.maxsize) if route else None
            )
            gone = f"{other} is not in memory as it served beside {key.name}@{number}"
            epoch = beside.epoch if beside else gone
            if implied.setdefault(other, epoch) != epoch:
                implied[other] = f"{other} served two epochs beside the pinned ones; pin it too"
    return implied | named


def _gone(kept: tuple[DatasetRoute, ...], number: int) -> str:
    *retained, serving = kept
    tenant, name = serving.dataset_id
    others = ", ".join(str(route.epoch) for route in retained) or "none; see retain_epochs"
    return (
        f"{tenant}: the dataset {name} serves epoch {serving.epoch} by now; the query is pinned "
        f"to {number} (retained: {others}). Take a new snapshot and ask again"
    )


def check_wanted(plan: QueryPlan, wanted: Wanted) -> None:
    """Raise `EpochRetired` if `plan` reads a dataset whose wanted epoch is gone."""
    for used in plan.datasets:
        if isinstance(why := wanted.get(used.dataset_id), str):
            raise EpochRetired(why)


def check_named(pins: Pins, wanted: Wanted) -> None:
    """Raise `EpochRetired` if an epoch of `pins` is gone: a catalog tells of all datasets."""
    names = {folded(name) for name, _ in pins}
    for dataset, why in wanted.items():
        if isinstance(why, str) and folded(dataset.name) in names:
            raise EpochRetired(why)
