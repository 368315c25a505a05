"""Decides which checks a new epoch must pass, and evaluates the default checks.

The default checks compare statistics that the master already has, so they run no query. A gateway
evaluates the declared checks while the epoch is VALIDATING; see `model/checking.py`.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from accel_dask.model.access.roles import Role, SqlView
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import digest
from accel_dask.model.counted import counted
from accel_dask.model.datasets.checks import REJECTION_REMEDY, EpochChecks
from accel_dask.model.datasets.dataset import Dataset, PublishRequest, snapshot_to_publish
from accel_dask.model.datasets.epoch import Epoch, ShardSummary
from accel_dask.model.datasets.snapshot import SourceSnapshot
from accel_dask.model.sets import members_of

MIN_ROWS: Final = 1000
"""A served epoch with fewer rows can lose any number of them."""
MIN_VALUES: Final = 10
MIN_FILLED_SHARE: Final = 0.1
"""A column is filled if it has `MIN_VALUES` values, and a value in this share of its rows."""
_SHOWN: Final = 5


def selection_digest(dataset: Dataset) -> str:
    """Return a hash of the settings that determine which rows the dataset has."""
    return digest((dataset.source, dataset.row_filter))


def checks_for(
    view: ClusterView,
    dataset: Dataset,
    request: PublishRequest,
    snapshot: SourceSnapshot,
    delays_permissions: Callable[[ClusterView, Dataset], bool],
) -> EpochChecks | None:
    """Return the checks that `snapshot` must pass, or None if it needs none.

    `delays_permissions` is the function of that name in `access/changes.py`. It compiles the
    tenant's views and grants, so it is called only if the snapshot has checks.
    """
    serving, new = view.serving_epoch(dataset.dataset_id), snapshot.snapshot_id
    has_defaults = False
    if serving is not None and serving.selection == selection_digest(dataset):
        is_chosen = snapshot_to_publish(dataset, request) is not None
        was_served = any(one.snapshot_id.snapshot == new.snapshot for one in serving.served_before)
        if new == serving.snapshot_id or (is_chosen and was_served):
            return None  # These rows have been accepted before.
        is_rollback = is_chosen and snapshot.sequence < serving.sequence
        has_defaults = dataset.has_default_checks and not is_rollback
    declared = () if request.force else dataset.checks
    if not declared and not has_defaults:
        return None
    # A permissions table that shrinks revokes access, and rejecting it would keep the access open.
    is_urgent = delays_permissions(view, dataset)
    return EpochChecks(
        declared=declared,
        has_defaults=has_defaults and not is_urgent,
        is_forced=request.force,
        delays_permissions=is_urgent,
        settings=_settings_digest(view, dataset),
    )


def _settings_digest(view: ClusterView, dataset: Dataset) -> str:
    members = [member.name for member in members_of(view, dataset.dataset_id)]
    access = [*view.records(Role, dataset.tenant), *view.records(SqlView, dataset.tenant)]
    own = (dataset.checks, dataset.has_default_checks, dataset.columns, selection_digest(dataset))
    return digest((own, members, access))


def standing_rejection(view: ClusterView, dataset: Dataset) -> Epoch | None:
    """Return the dataset's latest epoch if it was rejected under the current settings.

    Loading the snapshot of that epoch again would have the same outcome.
    """
    failed = view.last_failure(dataset.dataset_id)
    if failed is None or not failed.is_rejected or failed.checks is None:
        return None
    return failed if failed.checks.settings == _settings_digest(view, dataset) else None


def default_failures(view: ClusterView, epoch: Epoch) -> list[str]:
    """Describe each default check that the loaded `epoch` fails.

    The statistics of a cold shard can be unknown. A check fails only if the known statistics prove
    that it does.
    """
    if epoch.checks is None or not epoch.checks.has_defaults:
        return []
    served = view.serving_epoch(epoch.dataset_id)
    counts = [view.rows_of(shard) for shard in epoch.shards]
    if served is None or None in counts:
        return []
    rows, before = sum(filter(None, counts)), sum(view.rows_of(s) or 0 for s in served.shards)
    failures = []
    if before >= MIN_ROWS and 2 * rows < before:
        failures.append(
            f"it has {counted(rows, 'row')}, less than half of the {before:,} rows of epoch "
            f"{served.number}"
        )
    if emptied := _empty_columns(view, epoch) if rows else []:
        known = [_value_counts(view, shard) for shard in served.shards]
        for name in emptied:
            values = sum(one.get(name, 0) for one in known)
            if values >= max(MIN_VALUES, MIN_FILLED_SHARE * before):
                failures.append(
                    f"column {name!r} is NULL in all {counted(rows, 'row')}, but has {values:,} "
                    f"values in epoch {served.number}"
                )
    return failures


def _empty_columns(view: ClusterView, epoch: Epoch) -> list[str]:
    """Return the columns of `epoch` that are known to have only NULLs."""
    names = [column.name for column in epoch.columns]
    for shard in epoch.shards:
        if names and view.rows_of(shard):
            values = _value_counts(view, shard)
            names = [name for name in names if values.get(name) == 0]
    return names


def _value_counts(view: ClusterView, shard: ShardSummary) -> dict[str, int]:
    """Return the number of values other than NULL in each column for which it is known."""
    measured = (one.stats for one in view.ready_replicas(shard.shard_id) if one.stats)
    stats, rows = next(measured, shard.stats), view.rows_of(shard)
    if rows is None:
        return {}
    return {one.name: rows - one.null_count for one in stats if one.null_count is not None}


def describe_failures(failures: Sequence[str]) -> str:
    """Join the first few of `failures`, and count the others."""
    more = f"; and {len(failures) - _SHOWN} more" if len(failures) > _SHOWN else ""
    return "; ".join(failures[:_SHOWN]) + more


def describe_rejection(view: ClusterView, epoch: Epoch, failures: Sequence[str]) -> str:
    """Return the reason of an epoch that has failed its checks, with the remedy."""
    return " ".join(_rejection_sentences(view, epoch, failures))


def _rejection_sentences(view: ClusterView, epoch: Epoch, failures: Sequence[str]) -> Iterator[str]:
    snapshot = epoch.snapshot_id.snapshot if epoch.snapshot_id else ""
    yield f"snapshot {snapshot} was rejected: {describe_failures(failures)}."
    if epoch.checks and epoch.checks.delays_permissions:
        yield "Until a snapshot is accepted, access that has been revoked since stays open."
    dataset = view.dataset(epoch.dataset_id)
    option = f" --snapshot {snapshot}" if dataset and dataset.hold else ""
    yield (
        f"{REJECTION_REMEDY}, or accept the snapshot with `accel-dask publish "
        f"{epoch.dataset_id}{option} --force`"
    )
