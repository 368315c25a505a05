"""Locates the deletion vectors of Iceberg format v3 within Puffin files.

PyIceberg reads manifests with the v2 schema, which has no fields for a vector's position. PyIceberg
therefore cannot distinguish two vectors in the same Puffin file.
"""

from __future__ import annotations

from typing import Final

from pyiceberg.avro.file import AvroFile
from pyiceberg.io import FileIO
from pyiceberg.manifest import (
    DATA_FILE_TYPE,
    MANIFEST_ENTRY_SCHEMAS,
    DataFile,
    DataFileContent,
    FileFormat,
    ManifestEntry,
    ManifestEntryStatus,
    ManifestFile,
    _inherit_from_manifest,
)

from accel_dask.model.datasets.snapshot import DeletionVector

_FIELD_INDEXES: Final = {field.name: index for index, field in enumerate(DATA_FILE_TYPE[3].fields)}


def read_deletes(manifest: ManifestFile, io: FileIO) -> list[ManifestEntry]:
    """Return the live entries of a delete manifest, with all fields of format v3."""
    with AvroFile[ManifestEntry](
        io.new_input(manifest.manifest_path),
        MANIFEST_ENTRY_SCHEMAS[3],
        read_types={-1: ManifestEntry, 2: DataFile},
        read_enums={0: ManifestEntryStatus, 101: FileFormat, 134: DataFileContent},
    ) as entries:
        return [
            _inherit_from_manifest(entry, manifest)
            for entry in entries
            if entry.status != ManifestEntryStatus.DELETED
        ]


def deletion_vector(file: DataFile) -> tuple[str, DeletionVector]:
    """Read the manifest entry of a deletion vector.

    Return a pair: the path of the affected data file, and the deletion vector.

    Raises:
        ValueError: If the entry lacks the vector's position or its data file.
    """
    wanted = ("referenced_data_file", "content_offset", "content_size_in_bytes")
    data_file, offset, size = (
        file[_FIELD_INDEXES[name]] if _FIELD_INDEXES[name] < len(file) else None for name in wanted
    )
    if data_file is None or offset is None or size is None:
        raise ValueError(
            f"{file.file_path} has a deletion vector, but the manifest does not give the vector's "
            "position or the data file that it applies to"
        )
    vector = DeletionVector(
        record_count=file.record_count, path=file.file_path, offset=offset, size_bytes=size - 8
    )
    return data_file, vector
