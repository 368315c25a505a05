"""Reads a snapshot's manifests to find the data files and each file's deletes.

PyIceberg's own planner is not used because it rejects tables with equality deletes.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final

from pyiceberg.manifest import (
    DataFile,
    DataFileContent,
    FileFormat,
    ManifestContent,
    ManifestEntry,
    ManifestFile,
)
from pyiceberg.partitioning import PartitionSpec
from pyiceberg.table import Table
from pyiceberg.table.delete_file_index import DeleteFileIndex
from pyiceberg.table.snapshots import Snapshot
from pyiceberg.transforms import VoidTransform
from pyiceberg.utils.concurrent import ExecutorFactory

from accel_dask.connectors.iceberg.vectors import deletion_vector, read_deletes
from accel_dask.model.datasets.snapshot import DeletionVector

_PATH_IDS: Final = (2147483546, 2147483646)
"""The possible field IDs of the path column in a position delete file.

The path column contains the paths of data files. The IDs are used to look up the column's minimum
and maximum. The first ID is the standard one. DuckDB mistakenly writes the second, which is the ID
of the `_file` column.
"""
EVERYWHERE = ""
"""The partition key of deletes that apply to all partitions."""


@dataclass(frozen=True, slots=True)
class SequencedFile:
    """A data or delete file with its sequence number."""

    file: DataFile
    sequence: int
    partition: str
    """A key that uniquely identifies the file's partition and partition spec."""
    added_in: int | None
    """The ID of the snapshot that added the file."""


@dataclass(frozen=True, slots=True)
class LiveFile:
    """A data file and the deletes that apply to it."""

    data: SequencedFile
    position_deletes: tuple[DataFile, ...]
    """The position delete files that apply to the data file.

    The tuple is empty if the data file has a deletion vector, because the vector replaces them.
    """
    vector: DeletionVector | None
    equality_deletes: tuple[SequencedFile, ...]


def live_files(table: Table, snapshot: Snapshot) -> tuple[LiveFile, ...]:
    """Return the data files of `snapshot`.

    Raises:
        ValueError: If a manifest is inconsistent, or lists a file type that is unknown to
            PyIceberg.
    """
    data: list[SequencedFile] = []
    positions = DeleteFileIndex()
    by_path: defaultdict[str, list[SequencedFile]] = defaultdict(list)
    vectors: dict[str, DeletionVector] = {}
    by_partition: defaultdict[str, list[SequencedFile]] = defaultdict(list)
    specs = table.specs()
    for entry in _entries(table, snapshot):
        file = entry.data_file
        partition = _partition(specs[file.spec_id], file)
        sequenced = SequencedFile(file, entry.sequence_number or 0, partition, entry.snapshot_id)
        # Spark's v1 manifests omit the content type, and PyIceberg then returns a plain 0.
        if file.content == DataFileContent.DATA:
            data.append(sequenced)
        elif file.file_format == FileFormat.PUFFIN:
            data_file, vector = deletion_vector(file)
            if vectors.setdefault(data_file, vector) != vector:
                raise ValueError(f"{data_file} has two deletion vectors")
        elif file.content == DataFileContent.POSITION_DELETES:
            path = _only_path(file)
            if path is None:
                positions.add_delete_file(entry, partition_key=file.partition)
            else:
                by_path[path].append(sequenced)
        else:
            by_partition[sequenced.partition].append(sequenced)
    _match_truncated_paths(by_path, sorted(one.file.file_path for one in data))
    return tuple(
        LiveFile(
            one,
            ()
            if one.file.file_path in vectors
            else (
                *positions.for_data_file(one.sequence, one.file, one.file.partition),
                *(
                    deletes.file
                    for deletes in by_path.get(one.file.file_path, ())
                    if deletes.sequence >= one.sequence
                ),
            ),
            vectors.get(one.file.file_path),
            _later_deletes(one, by_partition),
        )
        for one in data
    )


def _entries(table: Table, snapshot: Snapshot) -> Iterator[ManifestEntry]:
    def read(manifest: ManifestFile) -> list[ManifestEntry]:
        if table.format_version >= 3 and manifest.content is ManifestContent.DELETES:
            return read_deletes(manifest, table.io)
        return manifest.fetch_manifest_entry(table.io)

    manifests = snapshot.manifests(table.io)
    return chain.from_iterable(ExecutorFactory.get_or_create().map(read, manifests))


def _only_path(deletes: DataFile) -> str | None:
    """Return the path of the only data file that a position delete file applies to.

    Return None if the deletes might apply to several data files. Partitions are ignored, because
    DuckDB can write a delete file and its data file to different partitions.
    """
    lower, upper = deletes.lower_bounds or {}, deletes.upper_bounds or {}
    for field_id in _PATH_IDS:
        if field_id in lower and lower[field_id] == upper.get(field_id):
            return lower[field_id].decode()
    return None


def _match_truncated_paths(
    by_path: defaultdict[str, list[SequencedFile]], paths: Sequence[str]
) -> None:
    """Match delete files to data files if the manifest has truncated the data file paths.

    `paths` lists all data files in sorted order. `by_path` maps a data file's path to its delete
    files, and is updated in place. If a key of `by_path` is not in `paths`, the key is treated as a
    prefix. Its delete files are then assigned to every path with that prefix.
    """
    for prefix in sorted(by_path.keys() - paths):
        for index in range(bisect_left(paths, prefix), len(paths)):
            if not paths[index].startswith(prefix):
                break
            by_path[paths[index]] += by_path[prefix]


def _partition(spec: PartitionSpec, file: DataFile) -> str:
    if all(isinstance(field.transform, VoidTransform) for field in spec.fields):
        return EVERYWHERE
    values = [file.partition[index] for index in range(len(spec.fields))]
    return f"{spec.spec_id} {values!r}"


def _later_deletes(
    data: SequencedFile, by_partition: defaultdict[str, list[SequencedFile]]
) -> tuple[SequencedFile, ...]:
    """Return the equality deletes that apply to the data file `data`.

    A delete applies only if it was committed after the data file.
    """
    candidates: Sequence[SequencedFile] = by_partition.get(EVERYWHERE, ())
    if data.partition != EVERYWHERE:
        candidates = [*candidates, *by_partition.get(data.partition, ())]
    return tuple(delete for delete in candidates if delete.sequence > data.sequence)
