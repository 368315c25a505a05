"""Download the needed parts of a shard's source files from an object store."""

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


def fetch(order: LoadOrder, directory: Path, on_progress: ProgressCallback | None = None) -> PathOf:
    """Download the shard's remote files to `directory`. Unused columns are skipped.

    Return a function that maps each file's location to its local path. `on_progress` receives
    updates.

    Raises:
        SnapshotGone: If a file is missing or was replaced.
        ConfigError: If the object store denies access.
        SourceUnavailable: If the object store does not respond.
        NotAcceleratable: If the columns of a file cannot be identified.
        SchemaUnsupported: If a column cannot be read without loss.
        ValidationFailed: If a file is not valid Parquet.
    """
    files = [file for file in order.task.files if is_remote(file.path)]
    deletes = {delete.path: delete for file in files for delete in file.deletes}
    if not files or order.source is None:
        return local_path
    source = Dataset(tenant=order.tenant, name=order.dataset, source=order.source)
    copies = Copies(objects_of(source, on_progress), directory)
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
    """Return the byte ranges to skip when downloading each file.

    A range is skipped if it contains only unused columns.
    """
    with duckdb.connect(config={"threads": order.threads}) as connection:
        footers = read_footers(connection, files, paths.__getitem__)
        needed = {
            paths[file.path]: columns_read(order.task, file, footers[paths[file.path]])
            for file in files
        }
        unneeded: dict[str, list[Part]] = {path: [] for path in needed}
        for path, column, first, data, size in connection.execute(
            _CHUNKS_SQL, [list(needed)]
        ).fetchall():
            # The path of a nested field lists the names of its ancestors, separated by commas.
            if not any(column == name or column.startswith(f"{name}, ") for name in needed[path]):
                start = min(first, data)
                unneeded[path].append((start, start + size))
    return {file.path: unneeded[paths[file.path]] for file in files}
