"""Chooses the shards that a query must read."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from accel_dask.errors import EpochRetired, InvalidQuery
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.serving.shard_ref import ShardRef
from accel_dask.query_planner.plan import Notes
from accel_dask.query_planner.prune.shards import Conditions, RemainingShards, remaining_shards
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.tree import TableReference


def prune(
    conditions: Conditions,
    references: Sequence[TableReference],
    routes: Sequence[DatasetRoute],
    only: ShardRef | None = None,
) -> tuple[list[Scan], Sequence[str]]:
    """Return a scan for each of a statement's table `references`, and notes for EXPLAIN.

    A shard is chosen if any of its rows may satisfy the query's conditions. If the caller requested
    `only` one shard of a dataset, that shard is chosen.

    Raises:
        EpochRetired: If the requested shard's epoch is no longer served.
        InvalidQuery: If the requested shard does not exist, or the query does not read its dataset.
    """
    if only is not None:
        return _narrowed(references, routes, only), [f"narrowed to the shard {only}"]
    remaining = remaining_shards(conditions, routes)
    scans = [
        Scan(reference, route, kept.shards or route.derive(_fencing_shard), implied=kept.implied)
        for reference, route, kept in zip(references, routes, remaining, strict=True)
    ]
    return scans, Notes(
        lambda: dict.fromkeys(filter(None, map(_note, scans, remaining, strict=True)))
    )


def _note(scan: Scan, kept: RemainingShards) -> str:
    route = scan.route
    if len(kept.shards) == len(route.shards):
        return ""
    note = f"pruned {scan.reference.table} to {len(kept.shards)} of {len(route.shards)} shards"
    names = ", ".join(sorted([route.columns[n].name for n in kept.columns]))
    return f"{note} by {names}" if names else note


def _narrowed(
    references: Sequence[TableReference], routes: Sequence[DatasetRoute], only: ShardRef
) -> list[Scan]:
    if not any(route.dataset_id.name == only.dataset for route in routes):
        raise InvalidQuery(
            f"A shard of {only.dataset} was requested, but the query does not read that dataset."
        )
    return [
        Scan(reference=reference, route=route, shards=(_index_of(route, only),))
        if route.dataset_id.name == only.dataset
        else Scan(reference=reference, route=route, shards=tuple(range(len(route.shards))))
        for reference, route in zip(references, routes, strict=True)
    ]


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
