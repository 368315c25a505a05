"""Plans snapshots of a DuckLake table."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from accel_dask.connectors.base import PlanMonitor, SnapshotInfo, SnapshotSource
from accel_dask.connectors.connector import EXTRACT_DIR
from accel_dask.connectors.database.errors import translated
from accel_dask.connectors.database.file_store import FileStore, file_store
from accel_dask.connectors.database.retained_files import Pin, RetainedFiles
from accel_dask.connectors.ducklake import metadata
from accel_dask.connectors.ducklake.catalog import Catalog, is_duckdb_file, open_catalog
from accel_dask.connectors.ducklake.columns import column_of, refusals, reliable_stats
from accel_dask.connectors.ducklake.deletes import deletion_vector
from accel_dask.connectors.ducklake.inlined import write_inlined
from accel_dask.connectors.ducklake.location import catalog_location
from accel_dask.connectors.ducklake.metadata import InlinedRows, LakeFile, MappedName, TableMetadata
from accel_dask.connectors.partitions import key_values, ordered_text
from accel_dask.connectors.projection import left_out_notices, select_columns
from accel_dask.errors import ConfigError, LoadError, NotAcceleratable, SnapshotGone
from accel_dask.model.codec import digest
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.snapshot import (
    Column,
    DataFile,
    DeletionVector,
    Matching,
    SnapshotId,
    SourceSnapshot,
)
from accel_dask.object_stores.objects import Objects
from accel_dask.object_stores.options import is_remote, storage_options

_INTEGER: Final = re.compile(r"-?[0-9]{1,18}")
_INLINED: Final = "~inlined"
"""The partition name for the files that contain copies of inlined rows.

The name sorts last, so that these files do not come between the table's other files.
"""


class DuckLakeSource(SnapshotSource):
    """A DuckLake table. See `SnapshotSource`.

    A pin protects only the copies of inlined rows. DuckLake has no way to protect a snapshot from
    expiration.
    """

    def __init__(self, dataset: Dataset) -> None:
        self._dataset = dataset
        self._location = catalog_location(dataset)
        self._where = f"{dataset.dataset_id} ({self._location})"
        self._storage = dict(storage_options(dataset.source.options))
        extract_dir = self._option(EXTRACT_DIR).rstrip("/")
        if extract_dir and not is_remote(extract_dir):
            extract_dir = str(Path(extract_dir).absolute())
        self._copies = extract_dir and f"{extract_dir}/{dataset.dataset_id}"
        self._monitor = PlanMonitor()

    def table_names(self) -> Sequence[str]:
        with self._catalog() as (catalog, root):
            return sorted(table.name for table in metadata.tables(catalog, root))

    def current_version(self) -> str:
        with translated(self._where):
            if isinstance(self._location, Path) and is_duckdb_file(self._location):
                # Opening the file would lock out writers, or fail while a writer has it open.
                return _file_version(self._location)
        with self._table() as lake:
            return f"{lake.table.uuid}/{lake.changes(limit=1)[0][0]}"

    def set_monitor(self, monitor: PlanMonitor) -> None:
        self._monitor = monitor

    def plan(self, snapshot: str | None) -> SourceSnapshot:
        return self._plan(snapshot, self._copy)

    def preview(self, snapshot: str | None) -> SourceSnapshot:
        """Describe a snapshot without copying its inlined rows to files.

        The files that would contain these rows are listed with an empty path.
        """
        return self._plan(snapshot, lambda inlined: _inlined_file(inlined, "", 0))

    def history(self) -> tuple[SnapshotInfo, ...]:
        with self._table() as lake:
            changes = lake.changes()
        return tuple(SnapshotInfo(snapshot=str(one), committed_at_ms=time) for one, time in changes)

    def pin(self, planned: SourceSnapshot, label: str) -> None:
        if not self._copies:
            return
        store = self._store()
        retained = RetainedFiles(store)
        names = {store.name_of(file.path) for file in planned.files if file.partition == _INLINED}
        # A flush moves inlined rows to data files, but an earlier epoch might still need our copies
        # of those rows.
        if earlier := retained.pinned(planned.snapshot_id.snapshot):
            names.update(earlier.files)
        retained.pin(label, Pin(files=tuple(sorted(names)), read_ns=planned.committed_ns))

    def unpin(self, label: str) -> None:
        if self._copies:
            RetainedFiles(self._store()).unpin([label])

    def pinned_labels(self, prefix: str) -> tuple[str, ...]:
        labels = RetainedFiles(self._store()).labels() if self._copies else ()
        return tuple(label for label in labels if label.startswith(prefix))

    def renew_pins(self, labels: Collection[str]) -> None:
        if self._copies:
            RetainedFiles(self._store()).renew(labels)

    def _option(self, name: str) -> str:
        return self._dataset.source.option(name) or ""

    def _store(self) -> FileStore:
        return file_store(self._copies, self._storage)

    @contextmanager
    def _catalog(self) -> Iterator[tuple[Catalog, str]]:
        """Open the catalog, and yield it together with the location of the data files."""
        with (
            translated(self._where),
            open_catalog(self._location, self._option("metadata_schema")) as catalog,
        ):
            recorded = metadata.data_path(catalog)
            yield catalog, (self._option("data_path") or recorded).rstrip("/") + "/"

    @contextmanager
    def _table(self) -> Iterator[TableMetadata]:
        with self._catalog() as (catalog, root):
            table = metadata.table_named(metadata.tables(catalog, root), self._option("table"))
            yield TableMetadata(catalog, table)

    def _plan(self, wanted: str | None, copy: Callable[[InlinedRows], DataFile]) -> SourceSnapshot:
        with self._table() as lake:
            snapshot, time_ms = _chosen_snapshot(lake, wanted)
            fields = lake.fields(snapshot)
            refused = refusals(fields)
            supported = {field.name: field for field in fields if field.name not in refused}
            names = select_columns(self._dataset, tuple(supported), refused, lake.table.name)
            columns = tuple(column_of(supported[name]) for name in names)
            by_id = {column.field_id: column.name for column in columns}
            sort_by = tuple(by_id[one] for one in lake.partition_fields(snapshot) if one in by_id)
            stored, inlined = lake.files(snapshot), lake.inlined(snapshot, by_id)
            descriptions = lake.descriptions(snapshot, by_id)
        # Files are read after the transaction has ended, because it can block writers.
        with translated(self._where):
            files = [*self._data_files(stored, columns, snapshot), *map(copy, inlined)]
        return SourceSnapshot(
            snapshot_id=SnapshotId(
                table_uuid=lake.table.uuid, snapshot=str(snapshot), schema_id=digest(fields)[:8]
            ),
            sequence=snapshot,
            committed_ns=time_ms * 10**6,
            columns=columns,
            files=tuple(sorted(files, key=lambda file: file.path)),
            sort_by=sort_by,
            notices=left_out_notices(self._dataset, refused),
            descriptions=descriptions,
        )

    def _data_files(
        self, stored: Sequence[LakeFile], columns: Sequence[Column], snapshot: int
    ) -> Iterator[DataFile]:
        objects = Objects(self._storage)
        for listed in stored:
            if not self._monitor.is_wanted():
                raise LoadError("Planning was canceled, because this load is no longer needed.")
            deletes = [(self._absolute(path), size) for path, size in listed.delete_files]
            file = replace(listed, path=self._absolute(listed.path), delete_files=deletes)
            yield _data_file(file, columns, deletion_vector(file, snapshot, objects))

    def _absolute(self, path: str) -> str:
        """Resolve a path that is relative to the working directory of the writer.

        That directory is not recorded, but it usually contains the catalog file.
        """
        if path.startswith("/") or "://" in path:
            return path
        if isinstance(self._location, Path):
            return str(self._location.absolute().parent / path)
        raise ConfigError(
            f"The catalog records the relative path {path}. Set the 'data_path' option to the "
            "absolute path of the DuckLake's data directory."
        )

    def _copy(self, inlined: InlinedRows) -> DataFile:
        if not self._copies:
            raise ConfigError(
                "The table has rows that are inlined in the catalog database, and they must be "
                "copied to files before they can be loaded. Set extract_dir in the [master] "
                "settings to a location that all hosts can read, or write the rows to files with "
                "ducklake_flush_inlined_data()."
            )
        store = self._store()
        with tempfile.TemporaryDirectory(dir=store.workspace) as directory:
            file = write_inlined(inlined, Path(directory))
            size = file.stat().st_size
            store.adopt(file.parent, [file.name])
        return _inlined_file(inlined, f"{self._copies}/{file.name}", size)


def _file_version(file: Path) -> str:
    """Return a string that changes whenever a DuckDB file or its write-ahead log changes."""
    versions = []
    for path in (file, Path(f"{file}.wal")):
        with suppress(FileNotFoundError):
            status = path.stat()
            versions.append(f"{status.st_ino}-{status.st_size}-{status.st_mtime_ns}")
    return "/".join(versions)


def _chosen_snapshot(lake: TableMetadata, wanted: str | None) -> tuple[int, int]:
    """Return the ID of the snapshot to plan, and its Unix time in milliseconds."""
    latest = lake.changes(limit=1)[0]
    if wanted is None:
        return latest
    time_ms = lake.commit_time(int(wanted)) if _INTEGER.fullmatch(wanted) else None
    if time_ms is None:
        raise SnapshotGone(
            f"Snapshot {wanted} of {lake.table.name} does not exist or has expired. The latest "
            f"snapshot is {latest[0]}."
        )
    return int(wanted), time_ms


def _inlined_file(inlined: InlinedRows, path: str, size_bytes: int) -> DataFile:
    return DataFile(
        path=path,
        size_bytes=size_bytes,
        record_count=len(inlined.rows),
        partition=_INLINED,
        matching=Matching.FIELD_ID,
    )


def _data_file(
    file: LakeFile, columns: Sequence[Column], vector: DeletionVector | None
) -> DataFile:
    values = (int(one) if one and _INTEGER.fullmatch(one) else one for one in file.partition)
    planned = DataFile(
        path=file.path,
        size_bytes=file.size_bytes,
        record_count=file.rows,
        origin=file.origin,
        partition="/".join(f"key{ordered_text(value)}" for value in values),
        matching=Matching.FIELD_ID,
        stats=tuple(
            reliable_stats(column, file.stats[column.field_id], file.rows, vector is None)
            for column in columns
            if column.field_id is not None and column.field_id in file.stats
        ),
        deletion_vector=vector,
    )
    return planned if file.mapping is None else _mapped(planned, columns, file.mapping)


def _mapped(file: DataFile, columns: Sequence[Column], mapping: Sequence[MappedName]) -> DataFile:
    """Return `file` with the names that its columns had when the file was added to the table."""
    by_id: dict[int | None, MappedName] = {one.field_id: one for one in mapping}
    found = [
        (column.name, by_id[column.field_id]) for column in columns if column.field_id in by_id
    ]
    return replace(
        file,
        matching=Matching.NAME,
        names=tuple((name, one.name) for name, one in found if not one.is_partition),
        part_names=tuple(sorted((one.field_id, one.name) for one in mapping)),
        constants=tuple(
            (name, _path_value(file.path, one.name)) for name, one in found if one.is_partition
        ),
    )


def _path_value(path: str, key: str) -> str | None:
    """Return the value of the directory `key=value` in `path`."""
    values = {value for name, value in key_values(path.lstrip("/"), Path()) if name == key}
    # Whether the empty string and the word NULL stand for NULL depends on the version of DuckDB.
    if len(values) != 1 or any(one is not None and one.upper() in {"", "NULL"} for one in values):
        raise NotAcceleratable(
            f"The path {path} has no unambiguous value for the partition column {key!r}: the "
            "value is missing, empty or the word NULL, or there are several values. Write the "
            "rows to the table with INSERT, instead of adding the file with "
            "ducklake_add_data_files()."
        )
    return values.pop()
