"""Computes the `EpochRollups` records of a dataset, and the commits that write them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import lru_cache
from operator import attrgetter
from typing import Final

from accel_dask.errors import ConfigError, SchemaUnsupported
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import digest
from accel_dask.model.commit import Commit, Delete, Put
from accel_dask.model.datasets.dataset import Dataset, Rollup
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.datasets.measures.bitmaps import MAX_DICTIONARY_SHARDS, with_dictionary
from accel_dask.model.datasets.rollup import resolve_rollups, rollup_key, rollup_table
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.dimension_tables import with_tables
from accel_dask.model.ids import DatasetId, WorkerId
from accel_dask.model.names import folded
from accel_dask.model.rollup_files import awaited_shards, rollup_room
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.rollups import (
    EpochRollups,
    MissingCause,
    RollupFailure,
    StoredRollup,
)
from accel_dask.scheduler_plugin.rollup_files.files import RollupFiles, retry_seconds
from accel_dask.scheduler_plugin.rollup_files.limits import excess_rollups
from accel_dask.scheduler_plugin.round import Round, is_declared, is_loaded

_BATCH_SECONDS: Final = 30.0
"""The interval at which a serving epoch's newly built rollup files are attached.

Each batch of files requires new executors, so batching reduces the number of restarts.
"""
_NEEDED: Final = "its memory is needed for shards; raise memory_bytes_per_host"
_TOO_MANY_SHARDS: Final = (
    f"a bitmap without bounds needs a dataset with at most {MAX_DICTIONARY_SHARDS} shards; "
    "raise shard_target_bytes"
)
_definition = attrgetter("declared", "is_automatic", "rollup")
_UNFIT: Final = "it does not fit the dataset's columns"


def rollup_commits(round_: Round, key: DatasetId) -> Iterator[Commit]:
    """Yield the commits that update the rollup records of the dataset's epochs."""
    view = round_.view
    dataset = view.dataset(key) if is_declared(view, key) else None
    records = {record.epoch: record for record in view.records(EpochRollups, *key)}
    epochs = view.epochs_of(key) if dataset and dataset.all_rollups else ()
    unaffordable = _unaffordable(view, key) if records else ""
    for epoch in epochs:
        placement = view.placement(key, epoch.number)
        if dataset is None or placement is None:
            continue
        before = records.get(epoch.number)
        record = _next_record(round_, dataset, epoch, placement, unaffordable)
        if record.rollups:
            records.pop(epoch.number, None)
            if record != before:
                states = ", ".join(map(_describe, record.rollups))
                because = f"the rollups of {epoch} are now: {states}"
                yield round_.commit(because, (record.path, placement.path), Put(record))
    for record in records.values():
        because = f"{key}@{record.epoch} no longer needs rollups"
        yield round_.commit(because, (record.path,), Delete(record.path))


def _describe(stored: StoredRollup) -> str:
    return f"{stored.rollup.name} {stored.state}" + (f" ({stored.cause})" if stored.cause else "")


def _next_record(
    round_: Round, dataset: Dataset, epoch: Epoch, placement: Placement, unaffordable: str
) -> EpochRollups:
    """Return an up-to-date `EpochRollups` record for the epoch.

    `unaffordable` names a rollup to drop for lack of memory.
    """
    view = round_.view
    before = view.rollups(epoch.dataset_id, epoch.number)
    is_replaced = epoch.state in {EpochState.RETAINED, EpochState.RETIRING}
    # A new epoch takes over the files and failures of the epoch that it will replace.
    serving = view.serving(epoch.dataset_id)
    earlier = before
    if before is None and serving is not None and not is_replaced:
        earlier = view.rollups(epoch.dataset_id, serving.epoch)
    known = {stored.key: stored for stored in earlier.rollups if stored.key} if earlier else {}
    files = RollupFiles(round_, epoch, placement)
    rollups: list[StoredRollup] = []
    for wanted in _wanted(view, dataset, epoch):
        stored = known.get(wanted.key, wanted)
        if is_replaced and wanted.key not in known:
            continue
        if not wanted.key:
            rollups.append(wanted)
            continue
        if _definition(stored) != _definition(wanted):  # A merge changes the shards of a table.
            stored = replace(
                stored,
                rollup=wanted.rollup,
                declared=wanted.declared,
                is_automatic=wanted.is_automatic,
            )
        if stored.files and stored.rollup.name == unaffordable:
            stored = files.left_out(stored, MissingCause.MEMORY, _NEEDED)
        elif not is_replaced and _is_retry_due(round_, stored, before):
            stored = files.retried(stored)
        rollups.append(files.built_only(stored) if is_replaced else files.placed(stored))
    has_loaded = bool(before and before.is_loaded) or is_loaded(view, epoch)
    if before is None or _should_attach(files, before, rollups, has_loaded=has_loaded):
        rollups = [files.attached(stored) for stored in rollups]
    return EpochRollups(
        tenant=epoch.tenant,
        dataset=epoch.dataset,
        epoch=epoch.number,
        rollups=tuple(rollups),
        is_loaded=has_loaded,
    )


def _wanted(view: ClusterView, dataset: Dataset, epoch: Epoch) -> Iterator[StoredRollup]:
    """Yield the dataset's rollups, with their columns resolved for `epoch`.

    The rollups have no files yet.
    """
    names: set[str] = set()
    excess, serving = excess_rollups(view, dataset.tenant), view.serving_epoch(epoch.dataset_id)
    # During a merge, the dictionary is built from the shards of the serving epoch.
    most_shards = max(len(epoch.shards), len((serving or epoch).shards))
    for number, rollup in enumerate(dataset.all_rollups):
        if folded(rollup.name) in names:
            continue
        names.add(folded(rollup.name))
        stored = StoredRollup(
            rollup=rollup, declared=digest(rollup), is_automatic=number >= len(dataset.rollups)
        )
        has_dictionary = with_dictionary(rollup.measures)
        if reason := excess.get((dataset.name, number)):
            yield _excluded(stored, MissingCause.TOO_MANY_FILES, reason)
        elif has_dictionary and (serving is None or serving.rows_digest != epoch.rows_digest):
            continue  # All of its files must be rebuilt, which would delay the publish.
        elif has_dictionary and most_shards > MAX_DICTIONARY_SHARDS:
            yield _excluded(stored, MissingCause.INVALID, _TOO_MANY_SHARDS)
        else:
            joined = with_tables(view, epoch.dataset_id, rollup)
            yield _resolved(epoch.dataset_id, stored, joined, epoch.columns)


@lru_cache(maxsize=4096)
def _resolved(
    dataset: DatasetId, stored: StoredRollup, rollup: Rollup, columns: tuple[Column, ...]
) -> StoredRollup:
    try:
        (resolved,) = resolve_rollups(dataset, [rollup], columns)
        key = rollup_key(rollup_table(dataset, resolved, columns))
    except (ConfigError, SchemaUnsupported) as error:
        # The message quotes the definition, which may contain constants from users' queries.
        return _excluded(
            stored, MissingCause.INVALID, _UNFIT if stored.is_automatic else str(error)
        )
    return replace(stored, rollup=resolved, key=key)


def _excluded(stored: StoredRollup, cause: MissingCause, reason: str) -> StoredRollup:
    return replace(stored, failure=RollupFailure(cause=cause, reason=reason))


def _is_retry_due(round_: Round, stored: StoredRollup, before: EpochRollups | None) -> bool:
    if stored.failure is None or stored.failure.is_retried:
        return False
    seconds = retry_seconds(stored.failure)
    # Use the failure's timestamp, because frequent publishes keep the record's own age low.
    if before is None:
        return abs(round_.now_ns - stored.failure.at_ns) >= seconds * 1e9
    return round_.ages.exceeds(before.path, seconds)


def _should_attach(
    files: RollupFiles, before: EpochRollups, rollups: Sequence[StoredRollup], *, has_loaded: bool
) -> bool:
    """Return whether it is time for executors to attach the newly built rollup files."""
    round_, epoch, placement = files.round, files.epoch, files.placement
    finished = {base for stored in rollups for base in files.finished(stored)}
    pending = {base for stored in rollups for base in files.pending(stored)}
    if not finished:
        return False
    if epoch.state is EpochState.LOADING:
        return has_loaded and pending.isdisjoint(awaited_shards(round_.view, epoch, placement))
    if epoch.state is not EpochState.READY:
        return False
    cold = placement.cold_shards
    is_hot_complete = pending <= cold and not finished <= cold
    return not pending or is_hot_complete or round_.ages.exceeds(before.path, _BATCH_SECONDS)


def _unaffordable(view: ClusterView, dataset: DatasetId) -> str:
    """Return the name of a rollup that must be dropped to free memory, or an empty string.

    Only one rollup of a tenant is dropped at a time. Automatic rollups are dropped before declared
    ones, starting from the end of a dataset's list.
    """
    short = {worker for worker, room in rollup_room(view, dataset.tenant).items() if room < 0}
    if not short:
        return ""
    ranked = (
        (stored.is_automatic, number, record.dataset, stored.rollup.name)
        for record in view.records(EpochRollups, dataset.tenant)
        for number, stored in enumerate(record.rollups)
        if _uses_any(view, stored, short)
    )
    _, _, owner, name = max(ranked, default=(False, 0, "", ""))
    return name if owner == dataset.name else ""


def _uses_any(view: ClusterView, stored: StoredRollup, workers: set[WorkerId]) -> bool:
    return any(not view.ready_shards(worker).isdisjoint(stored.by_id) for worker in workers)
