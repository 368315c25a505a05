"""Lists the copies in the shard store that the latest backup needs, so that they are not deleted.

The lists have their own key prefix, so they are not part of any `ClusterView`.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from accel_dask.metastore.base import PutOp, StateStore
from accel_dask.metastore.keys import kept_copies_key
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.epoch import HOLDING_STATES
from accel_dask.model.ids import DatasetId, ShardId
from accel_dask.model.serving.placement import Serving
from accel_dask.model.serving.rollups import EpochRollups, rollup_shard_id

KEEP_MS: Final = 30 * 24 * 3600 * 1000
"""How long a backup's copies are kept if no further backup is made."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _KeptCopies:
    until_ms: int
    shards: frozenset[ShardId]
    rollup_keys: frozenset[str]


def kept_copies_ops(backup: ClusterView, now_ms: int) -> Iterator[PutOp]:
    """Yield the writes that keep the copies of each dataset that is served in `backup`."""
    for key in (serving.dataset_id for serving in backup.records(Serving)):
        epochs = (epoch for epoch in backup.epochs_of(key) if epoch.state in HOLDING_STATES)
        rollups = (one for record in backup.records(EpochRollups, *key) for one in record.rollups)
        kept = _KeptCopies(
            until_ms=now_ms + KEEP_MS,
            shards=frozenset(shard.shard_id for epoch in epochs for shard in epoch.shards),
            rollup_keys=frozenset(rollup.key for rollup in rollups),
        )
        yield PutOp(kept_copies_key(key), encode(kept))


def kept_copies(store: StateStore, dataset: DatasetId, created: int, now_ms: int) -> set[ShardId]:
    """Return the dataset's shard and rollup files that the latest backup needs.

    `created` is the revision at which the dataset was created. An older list is ignored, because it
    belongs to a deleted dataset of the same name.
    """
    item = store.get(kept_copies_key(dataset))
    if item is None or item.mod_revision < created:
        return set()
    if (kept := decode(item.value, _KeptCopies)).until_ms <= now_ms:
        return set()
    rollups = (rollup_shard_id(base, key) for base in kept.shards for key in kept.rollup_keys)
    return {*kept.shards, *rollups}
