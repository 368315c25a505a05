"""Builds the switch, a single commit that starts serving one or more validated epochs.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from accel_dask.model.checking import check_report, declared_checks
from accel_dask.model.codec import encode
from accel_dask.model.commit import Change, Commit, Put, Requirement, path_of
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import dataset_path
from accel_dask.model.datasets.epoch import Epoch, EpochState, advance
from accel_dask.model.datasets.measurements import contradiction_notices
from accel_dask.model.ids import Path, ShardId, WorkerId
from accel_dask.model.serving.executor import executor_path
from accel_dask.model.serving.placement import Placement, Serving
from accel_dask.model.tenant import tenant_path
from accel_dask.scheduler_plugin.epochs.residency import describe_placement
from accel_dask.scheduler_plugin.epochs.retention import replaced
from accel_dask.scheduler_plugin.epochs.stored import stored_changes
from accel_dask.scheduler_plugin.epochs.watermarks import watermark_of
from accel_dask.scheduler_plugin.reach import Reach, reach_of_epoch
from accel_dask.scheduler_plugin.round import (
    Round,
    executors_of,
    is_loaded,
    live_pairs,
    replicas_unchanged,
)
from accel_dask.scheduler_plugin.shard_stats import with_measurements

_MAX_BYTES: Final = 1_400_000
_MAX_REQUIREMENTS: Final = 500
"""The maximum number of preconditions in a commit that switches epochs.

`_MAX_BYTES` is the maximum size of such a commit. Both values are slightly below the metastore's
limits for one transaction.
"""


def switch_commit(round_: Round, epochs: Sequence[Epoch]) -> Commit | None:
    """Return the commit that switches queries to all of `epochs` at once.

    Return None if any of the epochs is not ready yet, or if gateways have not yet reached the
    executors of an epoch.
    """
    view = round_.view
    changes: list[Change] = []
    requires: list[Requirement | Path] = [tenant_path(epochs[0].tenant)]
    pairs: list[tuple[WorkerId, ShardId]] = []
    descriptions = []
    for epoch in epochs:
        plans, placement = executors_of(view, epoch), view.placement(epoch.dataset_id, epoch.number)
        if plans is None or placement is None or not is_loaded(view, epoch):
            return None
        if reach_of_epoch(round_, epoch, plans) is not Reach.REACHED:
            return None
        because = (
            f"{counted(len(epoch.shards), 'shard')} attached by {counted(len(plans), 'executor')}"
        )
        if placement.cold_shards:
            because += f"; {describe_placement(placement)}"
        changes += _changes(round_, epoch, placement, because)
        requires += [placement.path, dataset_path(epoch.dataset_id)]
        for plan in plans:
            requires += [plan.path, executor_path(plan.worker, plan.tenant, plan.generation)]
        pairs += live_pairs(view, placement)
        descriptions.append(f"{epoch} serves now, {because}")
    requires += [*map(path_of, changes), *replicas_unchanged(view, pairs)]
    return round_.commit("; ".join(descriptions), requires, *changes)


def _changes(round_: Round, epoch: Epoch, placement: Placement, because: str) -> Iterator[Change]:
    view, now_ns = round_.view, round_.now_ns
    old = view.serving_epoch(epoch.dataset_id)
    is_derived = epoch.same_rows_as is not None or epoch.restored_from is not None
    since = epoch.served_from if is_derived else view.revision
    dataset = view.dataset(epoch.dataset_id)
    watermark = watermark_of(view, epoch, dataset.watermark) if dataset else None
    complete = with_measurements(view, epoch, placement)
    complete = replace(complete, served_from=since, watermark=watermark, checks=None)
    if declared_checks(epoch) and (report := check_report(view, epoch)):
        complete = replace(complete, check_values=report.values)
    because = "; ".join((because, *contradiction_notices(complete.contradictions)))
    yield Put(advance(complete, EpochState.READY, because=because, at_ns=now_ns))
    yield Put(
        Serving(tenant=epoch.tenant, dataset=epoch.dataset, epoch=epoch.number, since_ns=now_ns)
    )
    if old is not None:
        yield Put(replaced(round_, old, epoch))
        yield from stored_changes(round_, old, epoch)


def why_too_large(commit: Commit) -> str:
    """Return an error message if the commit that switches an epoch set is too large for etcd.

    Return an empty string if the commit fits in one transaction.
    """
    size = sum(len(encode(change.record)) for change in commit.changes if isinstance(change, Put))
    count = len(commit.requirements)
    if size <= _MAX_BYTES and count <= _MAX_REQUIREMENTS:
        return ""
    return (
        f"the switch of its epoch set needs {size:,} bytes and {count} conditions, but one "
        f"transaction allows {_MAX_BYTES:,} and {_MAX_REQUIREMENTS}; raise shard_target_bytes, "
        "or remove a dataset from the set"
    )
