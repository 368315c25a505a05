"""Planner pass 3: chooses the shards that a query must read."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from accel_dask.errors import EpochRetired, InvalidQuery
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.serving.shard_ref import ShardRef
from accel_dask.query_planner.plan import PlanContext, QueryDraft
from accel_dask.query_planner.prune.shards import RemainingShards, prune_shards
from accel_dask.sql.bind.scans import Scan


def prune(draft: QueryDraft, context: PlanContext) -> QueryDraft:
    """Choose the shards that each scan must read.

    A shard is chosen if any of its rows may satisfy the query's conditions. If the caller requested
    a single shard of a dataset, only that shard is chosen.

    Raises:
        EpochRetired: If the requested shard's epoch is no longer served.
        InvalidQuery: If the requested shard does not exist, or the query does not read its dataset.
    """
    assert draft.parsed is not None
    if context.only is not None:
        return _narrowed(draft, context.only)
    tables = [(scan.reference.node, scan.route) for scan in draft.scans]
    filtered = prune_shards(draft.parsed.tree, tables, facts=draft.parsed.facts)
    scans = tuple(
        replace(scan, shards=remaining.shards or _fencing_shard(scan.route))
        for scan, remaining in zip(draft.scans, filtered, strict=True)
    )
    notes = (_reason(scan, remaining) for scan, remaining in zip(scans, filtered, strict=True))
    reasons = dict.fromkeys(reason for reason in notes if reason)
    return replace(draft, scans=scans, reasons=(*draft.reasons, *reasons))


def _narrowed(draft: QueryDraft, only: ShardRef) -> QueryDraft:
    if not any(scan.route.dataset_id.name == only.dataset for scan in draft.scans):
        raise InvalidQuery(
            f"A shard of {only.dataset} was requested, but the query does not read that dataset."
        )
    scans = tuple(
        replace(scan, shards=(_index_of(scan.route, only),))
        if scan.route.dataset_id.name == only.dataset
        else replace(scan, shards=tuple(range(len(scan.route.shards))))
        for scan in draft.scans
    )
    return replace(draft, scans=scans, reasons=(*draft.reasons, f"narrowed to the shard {only}"))


def _index_of(route: DatasetRoute, only: ShardRef) -> int:
    if route.epoch != only.epoch:
        raise EpochRetired(
            f"A shard of epoch {only.epoch} was requested, but dataset {only.dataset} of tenant "
            f"{route.dataset_id.tenant} now serves epoch {route.epoch}. Restart the read on the "
            "new epoch."
        )
    for index, shard in enumerate(route.shards):
        if shard.shard_id == only.shard_id:
            return index
    raise InvalidQuery(f"Epoch {only.epoch} of {only.dataset} has no shard {only.shard_id!r}.")


def _fencing_shard(route: DatasetRoute) -> tuple[int, ...]:
    """Return the index of one shard to read even though pruning has ruled out all shards.

    The gateway's statistics could be from an outdated epoch, and an empty result could then be
    wrong. Reading one shard detects this case, because executors reject requests for a retired
    epoch.

    Prefer the shard with the most replicas, and then the smallest shard.
    """
    holders = Counter(
        attachment.shard_id
        for executor in route.executors
        if not executor.is_cold
        for attachment in executor.attachments
        if (attachment.dataset, attachment.epoch) == (route.dataset_id.name, route.epoch)
    )
    ranked = (
        (-holders[shard.shard_id], shard.source_bytes, index)
        for index, shard in enumerate(route.shards)
    )
    best = min(ranked, default=None)
    return () if best is None else (best[2],)


def _reason(scan: Scan, remaining: RemainingShards) -> str:
    total = len(scan.route.shards)
    if len(remaining.shards) == total:
        return ""
    by = f" by {', '.join(remaining.columns)}" if remaining.columns else ""
    return f"pruned {scan.reference.table} to {len(remaining.shards)} of {total} shards{by}"
