"""Bring what a load needs of an object store to this host; used by the loader."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import duckdb

from accel_dask.connectors.source_stores import objects_of
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.load_plan import LoadOrder
from accel_dask.model.datasets.snapshot import DataFile
from accel_dask.object_stores.copies import Copies, ObjectRef, Part
from accel_dask.object_stores.objects import ProgressCallback
from accel_dask.object_stores.options import is_remote
from accel_dask.readers.source_files import (
    PathOf,
    columns_read,
    local_path,
    read_footers,
)

_CHUNKS_SQL: Final = (
    "SELECT file_name, path_in_schema, coalesce(nullif(dictionary_page_offset, 0), "
    "data_page_offset), data_page_offset, total_compressed_size FROM parquet_metadata($1)"
)


def fetch(order: LoadOrder, directory: Path, tell: ProgressCallback | None = None) -> PathOf:
    """Where the engine finds each file of the ordered shard. Objects are copied to `directory`, as
    far as the shard needs them. `tell` is told how that gets on.

    Raises:
        SnapshotGone: one is not there, or another one by now.
        ConfigError, SourceUnavailable: the store refuses, or does not answer.
        NotAcceleratable, SchemaUnsupported, ValidationFailed: a file that would not be read right.
    """
    files = [file for file in order.task.files if is_remote(file.path)]
    deletes = {delete.path: delete for file in files for delete in file.deletes}
    if not files or order.source is None:
        return local_path
    source = Dataset(tenant=order.tenant, name=order.dataset, source=order.source)
    copies = Copies(objects_of(source, tell), directory)
    fetched = copies.footers(
        [ObjectRef(location=f.path, size_bytes=f.size_bytes, version=f.version) for f in files]
    )
    paths = {copy.wanted.location: copy.path for copy in fetched}
    partial = [copy for copy in fetched if copy.filled_from]
    if partial:
        by_location = {file.path: file for file in files}
        partial_files = [by_location[copy.wanted.location] for copy in partial]
        copies.fill(_unneeded(order, partial_files, paths), partial)
    paths |= copies.whole(
        [ObjectRef(location=d.path, size_bytes=d.size_bytes) for d in deletes.values()]
    )
    vectors: dict[str, int] = {}
    for vector in filter(None, (file.deletion_vector for file in files)):
        if vector.path:
            vectors[vector.path] = max(vectors.get(vector.path, 0), vector.end)
    paths |= copies.whole(
        [ObjectRef(location=path, size_bytes=end) for path, end in vectors.items()]
    )
    return lambda location: paths.get(location) or local_path(location)


def _unneeded(
    order: LoadOrder, files: Sequence[DataFile], paths: Mapping[str, str]
) -> Mapping[str, Sequence[Part]]:
    """By location: the column chunks that the shard does not read."""
    with duckdb.connect(config={"threads": order.threads}) as engine:
        footers = read_footers(engine, files, paths.__getitem__)
        needed = {
            paths[file.path]: columns_read(order.task, file, footers[paths[file.path]])
            for file in files
        }
        unneeded: dict[str, list[Part]] = {path: [] for path in needed}
        for path, column, first, data, size in engine.execute(
            _CHUNKS_SQL, [list(needed)]
        ).fetchall():
            # Parts of nested columns have all names on their way, after a comma each.
            if not any(column == name or column.startswith(f"{name}, ") for name in needed[path]):
                start = min(first, data)
                unneeded[path].append((start, start + size))
    return {file.path: unneeded[paths[file.path]] for file in files}
