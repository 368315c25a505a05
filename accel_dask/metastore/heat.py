"""Stores query statistics. Gateways write reports, and the master adds them up per dataset.

A dataset's totals are called its ledger. There are two kinds of statistics. "Heat" counts the reads
of each shard. The "workload" describes the rollups that would make queries faster. Each kind uses
at most one key per live gateway and one per dataset. These keys are outside the prefix of the
cluster's records, so a `Mirror` does not receive them.
"""

from __future__ import annotations

import logging
import zlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

import msgspec

from accel_dask.errors import CommitConflict, MalformedData
from accel_dask.metastore.base import (
    MAX_TRANSACTION_OPS,
    CreateRevisionIs,
    DeleteOp,
    KeyValue,
    Op,
    PutOp,
    StateStore,
    Transaction,
)
from accel_dask.metastore.keys import (
    HEAT,
    LEDGERS,
    ROLLUP_LEDGERS,
    WORKLOAD,
    heat_key,
    ledger_key,
    rollup_ledger_key,
    workload_key,
)
from accel_dask.metastore.leadership import is_leader
from accel_dask.model.codec import decode, encode
from accel_dask.model.heat import DatasetLedger, HeatReport
from accel_dask.model.ids import DatasetId, GatewayId
from accel_dask.model.member import FencingToken
from accel_dask.model.rollup_workload import RollupLedger, WorkloadReport

logger = logging.getLogger(__name__)


_UNSORTED: Final = msgspec.json.Encoder()
"""A JSON encoder that does not sort the elements of sets.

`codec.encode` sorts them, and therefore fails if the elements have no order.
"""


def send_reports(
    store: StateStore, gateway: GatewayId, reports: Sequence[HeatReport], lease_id: int
) -> None:
    """Store a gateway's statistics on shard reads, for the master to collect.

    Raises:
        CommitConflict: If the master has not yet collected the gateway's previous reports.
    """
    _send(store, heat_key(gateway), reports, lease_id)


def take_reports(store: StateStore, token: FencingToken) -> list[HeatReport]:
    """Return the stored reports and delete them, so that no report is counted twice."""
    return [report for one in _take(store, token, HEAT, list[HeatReport]) for report in one]


def read_ledgers(store: StateStore) -> list[DatasetLedger]:
    """Return the ledgers (per-shard read statistics) of all datasets, as last stored."""
    return list(_decoded(store.read(LEDGERS).items, DatasetLedger))


def write_ledger(store: StateStore, token: FencingToken, ledger: DatasetLedger) -> int:
    """Store a dataset's ledger of shard statistics, and return its size in bytes.

    Operators read the stored ledger, and the next leading master continues from it.
    """
    brief = replace(
        ledger,
        entries=tuple(replace(e, formerly=()) if e.formerly else e for e in ledger.entries),
        heat=tuple(tuple(round(reads, 2) for reads in heat) for heat in ledger.heat),
    )
    put = PutOp(ledger_key(ledger.dataset_id), zlib.compress(encode(brief)))
    _as_leader(store, token, [put])
    return len(put.value)


def delete_ledger(store: StateStore, token: FencingToken, dataset: DatasetId) -> None:
    _as_leader(store, token, [DeleteOp(ledger_key(dataset))])


def send_workload(
    store: StateStore, gateway: GatewayId, reports: Sequence[WorkloadReport], lease_id: int
) -> None:
    """Store a gateway's reports on which rollups would make its queries faster.

    This function raises the same errors as `send_reports`.
    """
    _send(store, workload_key(gateway), reports, lease_id)


def take_workload(store: StateStore, token: FencingToken) -> list[WorkloadReport]:
    """Return the rollup statistics that gateways have stored, and delete them."""
    return [report for one in _take(store, token, WORKLOAD, list[WorkloadReport]) for report in one]


def read_rollup_ledgers(store: StateStore) -> list[RollupLedger]:
    """Return the stored ledger of automatic rollups for every dataset that has one."""
    return list(_decoded(store.read(ROLLUP_LEDGERS).items, RollupLedger))


def read_rollup_ledger(store: StateStore, dataset: DatasetId) -> RollupLedger | None:
    """Return the stored ledger of a dataset's automatic rollups, or None if it has none."""
    item = store.get(rollup_ledger_key(dataset))
    return next(_decoded([item] if item else [], RollupLedger), None)


def write_rollup_ledger(store: StateStore, token: FencingToken, ledger: RollupLedger) -> None:
    """Store a dataset's ledger of automatic rollups. Operators and the next leader read it."""
    put = PutOp(rollup_ledger_key(ledger.dataset_id), zlib.compress(_UNSORTED.encode(ledger)))
    _as_leader(store, token, [put])


def delete_rollup_ledger(store: StateStore, token: FencingToken, dataset: DatasetId) -> None:
    _as_leader(store, token, [DeleteOp(rollup_ledger_key(dataset))])


def _send(store: StateStore, key: str, reports: Sequence[object], lease_id: int) -> None:
    # Check first, because even a rejected transaction is written to etcd's log.
    if store.read(key, keys_only=True).items:
        raise CommitConflict(f"The master has not yet collected the previous report at {key}.")
    put = PutOp(key, zlib.compress(_UNSORTED.encode(reports), 1), lease_id)
    store.commit(Transaction(compares=(CreateRevisionIs(key, 0),), ops=(put,)))


def _take[T](store: StateStore, token: FencingToken, prefix: str, kind: type[T]) -> Iterator[T]:
    items = store.read(prefix).items
    _as_leader(store, token, [DeleteOp(item.key) for item in items])
    return _decoded(items, kind)


def _as_leader(store: StateStore, token: FencingToken, ops: Sequence[Op]) -> None:
    leads = is_leader(token)
    for at in range(0, len(ops), MAX_TRANSACTION_OPS):
        store.commit(Transaction(compares=(leads,), ops=tuple(ops[at : at + MAX_TRANSACTION_OPS])))


def _decoded[T](items: Iterable[KeyValue], kind: type[T]) -> Iterator[T]:
    for item in items:
        try:
            yield decode(zlib.decompress(item.value), kind)
        except (zlib.error, MalformedData) as error:
            logger.error("Skipping %s, which cannot be decoded: %s", item.key, error)
