"""Builds the system tables that describe a tenant's current state, from the cluster view.

The functions have no side effects. The caller must check that the user is an administrator.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import asdict
from typing import Any, Final

import pyarrow as pa

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.epoch import Epoch, EpochState, StoredEpoch
from accel_dask.model.freshness import stale_seconds
from accel_dask.model.ids import TenantId
from accel_dask.model.member import Gateway
from accel_dask.model.rollup_files import tenant_file_bytes
from accel_dask.model.system_tables import DATASETS, EPOCHS, QUOTA, ROLLUPS, SystemTable
from accel_dask.query_log.tables import schema_of

_Rows = Iterator[dict[str, Any]]
"""Rows by column name. A missing column is NULL, and times are in Unix milliseconds."""


def state_rows(table: SystemTable, view: ClusterView, tenant: TenantId, now_ns: int) -> pa.Table:
    """Return the tenant's rows of `table`, which must be one of `STATE_TABLES`."""
    rows = list(_BUILDERS[table.name](view, tenant, now_ns))
    return pa.Table.from_pylist(rows, schema_of(table.columns))


def _datasets(view: ClusterView, tenant: TenantId, now_ns: int) -> _Rows:
    for dataset in view.records(Dataset, tenant):
        key = dataset.dataset_id
        row: dict[str, Any] = {"dataset": dataset.name}
        if epoch := view.serving_epoch(key):
            row["epoch"], row["data_as_of"] = epoch.number, _ms(epoch.data_as_of_ns)
            row["stale_seconds"] = round(stale_seconds(view, key, now_ns), 1)
        if failed := view.last_failure(key):
            row["failed_epoch"] = failed.number
        if hold := dataset.hold:
            row["held_snapshot"], row["held_since"] = hold.snapshot, _ms(hold.since_ns)
            row["hold_reason"] = hold.because
        yield row


def _epochs(view: ClusterView, tenant: TenantId, _: int) -> _Rows:
    for epoch in view.records(Epoch, tenant):
        has_failed = epoch.state is EpochState.FAILED
        counts = [view.rows_of(shard) for shard in epoch.shards]
        yield {
            "dataset": epoch.dataset,
            "epoch": epoch.number,
            "state": "REJECTED" if epoch.is_rejected else epoch.state.value,
            "changed_at": _ms(epoch.since_ns),
            "snapshot": epoch.snapshot_id.snapshot if epoch.snapshot_id else None,
            "row_count": None if has_failed or None in counts else sum(filter(None, counts)),
            "load_ms": _load_ms(epoch),
            "error_message": epoch.reason if has_failed else None,
        }
    for stored in view.records(StoredEpoch, tenant):
        if view.epoch(stored.dataset_id, stored.number) is None:
            yield {
                "dataset": stored.dataset,
                "epoch": stored.number,
                "state": "STORED",
                "changed_at": _ms(stored.replaced_ns),
                "snapshot": stored.snapshot_id.snapshot,
                "row_count": stored.rows,
            }


def _load_ms(epoch: Epoch) -> float | None:
    """Return the time from the start of the load until the epoch was first served or failed."""
    if not epoch.story or epoch.story[0].state is not EpochState.LOADING:
        return None
    ends = (one for one in epoch.story if one.state in {EpochState.READY, EpochState.FAILED})
    return next(((one.at_ns - epoch.story[0].at_ns) / 1e6 for one in ends), None)


def _rollups(view: ClusterView, tenant: TenantId, _: int) -> _Rows:
    mismatches = (one for gateway in view.records(Gateway) for one in gateway.mismatches)
    disabled = {(one.dataset, one.rollup) for one in mismatches if one.tenant == tenant}
    for dataset in view.records(Dataset, tenant):
        serving = view.serving(dataset.dataset_id)
        record = view.rollups(dataset.dataset_id, serving.epoch) if serving else None
        for stored in record.rollups if record else ():
            rollup = stored.rollup
            yield {
                "dataset": dataset.name,
                "name": rollup.name,
                "origin": "automatic" if stored.is_automatic else "declared",
                "state": "DISABLED"
                if (dataset.name, rollup.name) in disabled
                else stored.state.value,
                "dimensions": ", ".join(rollup.dimensions),
                "measures": ", ".join(rollup.measures),
                "row_count": stored.rows,
                "file_bytes": stored.file_bytes,
                "missing_reason": stored.missing_because or None,
            }


def _quota(view: ClusterView, tenant: TenantId, _: int) -> _Rows:
    if (record := view.tenant(tenant)) is None:
        return
    quota, files = record.quota, tenant_file_bytes(view, tenant).values()
    gateways = list(view.records(Gateway))
    slots = [one.in_use for g in gateways for one in g.admission if one.tenant == tenant]
    caches = [one.cache_bytes for g in gateways for one in g.reuse if one.tenant == tenant]
    used = {
        "memory_bytes_per_host": max(files) + quota.executor_memory_bytes if files else 0,
        "memory_bytes_on_all_hosts": sum(files),
        "concurrency": sum(slots),
        "result_cache_bytes": max(caches, default=None),
    }
    for name, value in asdict(quota).items():
        yield {"name": name, "value": value, "used": used.get(name)}


def _ms(at_ns: int) -> int | None:
    return at_ns // 1_000_000 or None


_BUILDERS: Final[Mapping[str, Callable[[ClusterView, TenantId, int], _Rows]]] = {
    DATASETS.name: _datasets,
    EPOCHS.name: _epochs,
    ROLLUPS.name: _rollups,
    QUOTA.name: _quota,
}
