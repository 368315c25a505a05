"""The data files of a snapshot, each with the deletes that count for it, out of its manifests.

pyiceberg has a planner too, which refuses tables that have equality deletes.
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
"""Under which field ids files of position deletes note the least and greatest path of a data file
that they name. The second is DuckDB's mistake, and is only right for a column `_file`."""
EVERYWHERE = ""
"""The partition of deletes that count for all partitions."""


@dataclass(frozen=True, slots=True)
class SequencedFile:
    """A file of data or deletes, with its place in the table's history."""

    file: DataFile
    sequence: int
    partition: str
    """Tells its partition, with the spec that made it, from all others."""


@dataclass(frozen=True, slots=True)
class LiveFile:
    """A data file and the deletes that count for it."""

    data: SequencedFile
    position_deletes: tuple[DataFile, ...]
    """None beside a vector, which has them all."""
    vector: DeletionVector | None
    equality_deletes: tuple[SequencedFile, ...]


def live_files(table: Table, snapshot: Snapshot) -> tuple[LiveFile, ...]:
    """The data files of `snapshot`.

    Raises:
        ValueError: a manifest has a kind of files that pyiceberg does not know, or contradicts
            itself.
    """
    data: list[SequencedFile] = []
    positions = DeleteFileIndex()
    by_path: defaultdict[str, list[SequencedFile]] = defaultdict(list)
    vectors: dict[str, DeletionVector] = {}
    by_partition: defaultdict[str, list[SequencedFile]] = defaultdict(list)
    specs = table.specs()
    for entry in _entries(table, snapshot):
        file = entry.data_file
        sequenced = SequencedFile(
            file, entry.sequence_number or 0, _partition(specs[file.spec_id], file)
        )
        # Spark's manifests of format v1 do not say; the library then gives a plain 0.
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
            _later(one, by_partition),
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
    """The data file that all of `deletes` are for, whatever partition these lie in: DuckDB puts
    them into one of the table's newest partitions. None: they may be for several."""
    lower, upper = deletes.lower_bounds or {}, deletes.upper_bounds or {}
    for field_id in _PATH_IDS:
        if field_id in lower and lower[field_id] == upper.get(field_id):
            return lower[field_id].decode()
    return None


def _match_truncated_paths(
    by_path: defaultdict[str, list[SequencedFile]], paths: Sequence[str]
) -> None:
    """Attach deletes whose path bounds are only a prefix to all of the sorted `paths` with it."""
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


def _later(
    data: SequencedFile, by_partition: defaultdict[str, list[SequencedFile]]
) -> tuple[SequencedFile, ...]:
    """Equality deletes never count for what was written with them or after them."""
    there: Sequence[SequencedFile] = by_partition.get(EVERYWHERE, ())
    if data.partition != EVERYWHERE:
        there = [*there, *by_partition.get(data.partition, ())]
    return tuple(delete for delete in there if delete.sequence > data.sequence)
