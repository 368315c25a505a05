"""Describes which data a result is based on, and how it was produced."""

from __future__ import annotations

import datetime as dt

from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import DatasetId, EpochNumber
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.pipeline.record import QueryRecord
from flightsql_gateway.protocols.http.messages import DatasetVersion, Provenance, ResultSource


def provenance_of(record: QueryRecord, view: ClusterView) -> Provenance:
    """Return the provenance of a query that has started, as its user may see it."""
    principal, receipt = record.query.principal, record.receipt()
    if principal.is_restricted:
        receipt = receipt.redacted()
    datasets = tuple(
        DatasetVersion(
            used.dataset,
            used.epoch,
            None
            if receipt.is_pinned is False
            else data_as_of(view, DatasetId(principal.tenant, used.dataset), used.epoch),
        )
        for used in receipt.datasets
    )
    return Provenance(datasets, None if principal.is_restricted else _source(receipt, record))


def data_as_of(view: ClusterView, dataset: DatasetId, number: int) -> dt.datetime | None:
    """Return the time as of which an epoch's data is current, or None if that is unknown."""
    epoch = view.epoch(dataset, EpochNumber(number))
    at_ns = epoch.data_as_of_ns if epoch else 0
    return dt.datetime.fromtimestamp(at_ns // 10**9, dt.UTC) if at_ns else None


def _source(receipt: Receipt, record: QueryRecord) -> ResultSource:
    if receipt.reuse == "hit":
        return ResultSource("cache", "the same query has already run on the same data")
    if record.fallback is not None:
        reason = record.fallback.because or "the dataset's policy always uses the fallback engine"
        return ResultSource("fallback", reason)
    if not receipt.route:
        return ResultSource("gateway", "the statement reads no rows of a dataset")
    if "cold" in receipt.route:
        cold = sum(used.cold_shards for used in receipt.datasets)
        total = sum(used.shards for used in receipt.datasets)
        return ResultSource("cold", f"{cold} of the {total} shards that it read are not in memory")
    return ResultSource("rollup" if receipt.reuse == "rollup" else "scan", receipt.not_reused)


def headers_of(provenance: Provenance) -> dict[str, str]:
    """Return the response headers that carry `provenance`, for formats other than JSON."""
    headers, datasets = {}, provenance.datasets
    if datasets:
        headers["x-accel-epochs"] = ",".join(f"{one.dataset}@{one.epoch}" for one in datasets)
    times = [one.data_as_of for one in datasets if one.data_as_of is not None]
    if times and len(times) == len(datasets):
        headers["x-accel-data-as-of"] = min(times).strftime("%Y-%m-%dT%H:%M:%SZ")
    if provenance.source is not None:
        headers["x-accel-source"] = provenance.source.kind
    return headers
