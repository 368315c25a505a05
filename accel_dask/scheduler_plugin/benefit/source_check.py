"""Checks that a shard's source files still exist before the shard is loaded or evicted.

If the files are gone, the shard in memory is the only copy of its rows and must not be evicted.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import cache, partial

from accel_dask.connectors.source_stores import objects_of
from accel_dask.errors import SnapshotGone
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.blobs import get_blob
from accel_dask.model.codec import decode
from accel_dask.model.datasets.load_plan import LoadPlan
from accel_dask.model.ids import ShardId
from accel_dask.object_stores.options import is_remote
from accel_dask.scheduler_plugin.benefit.ledgers import Served


def check_source(store: StateStore, current: Served, shards: Collection[ShardId]) -> None:
    """Check that the source still has every file of `shards`. This check can be slow.

    Raises:
        AccelError: If a file is missing or was replaced, or the source does not respond.
    """
    # Imported late because it loads DuckDB, which a master that moves no shards does not need.
    from accel_dask.readers.source_files import check_files

    plan = decode(get_blob(store, current.epoch.plan_digest), LoadPlan)
    files = [file for task in plan.tasks if task.shard_id in shards for file in task.files]
    check_files(files)
    objects = cache(partial(objects_of, current.dataset))
    versions = {path: "" for file in files for path in file.paths}
    versions |= {file.path: file.version for file in files}
    for path in filter(is_remote, versions):
        found = objects().head(path)
        if found is None or versions[path] not in {"", found.version}:
            raise SnapshotGone(
                f"The source file {path} is missing or was replaced. Publish the newest snapshot."
            )
