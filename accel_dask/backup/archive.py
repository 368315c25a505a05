"""The backup file, which is a ZIP archive.

`metastore.json` contains the keys and values of the metastore, `uploads/` contains the files of
uploaded datasets, and `manifest.json` has the format version and the digest of every other member.
Members are never extracted under their own names.
"""

from __future__ import annotations

import hashlib
import re
import zipfile
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import IO, Final

from accel_dask.errors import BackupInvalid, MalformedData
from accel_dask.metastore.base import MAX_REQUEST_BYTES, KeyValue, Listing
from accel_dask.metastore.keys import AUDIT_EVENTS, BLOBS, path_of
from accel_dask.metastore.records import FORMAT_VERSION, view_of
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.uploads import UploadId
from accel_dask.model.gateway_reports import KnownGateway
from accel_dask.model.history import LongHistory
from accel_dask.model.member import Worker
from accel_dask.model.serving.direct_loads import DirectLoads
from accel_dask.model.serving.executor import Executor, ExecutorPlan
from accel_dask.model.serving.replica import Replica

ARCHIVE_VERSION: Final = 1
_MANIFEST: Final = "manifest.json"
_METASTORE: Final = "metastore.json"
_UPLOADS: Final = "uploads/"
_PART: Final = re.compile(r"\d+\.parquet", re.ASCII)
_PROCESS_KINDS: Final = frozenset(
    one.KIND
    for one in (DirectLoads, Executor, ExecutorPlan, KnownGateway, LongHistory, Replica, Worker)
)
"""The records that describe running processes or etcd itself, even if they have no lease."""
_READ_ERRORS: Final = (
    zipfile.BadZipFile,
    zlib.error,
    EOFError,
    KeyError,  # A member is missing.
    OSError,
    RuntimeError,  # A member appears to be encrypted, or to use an unknown compression.
    ValueError,
    MalformedData,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class UploadedFile:
    """One Parquet file of an uploaded dataset."""

    name: str
    """The path below `gateway.upload_dir`."""
    sha256: str
    modified_ns: int = 0
    """The modification time, which load plans use as the file's version. 0 in an object store."""

    @property
    def upload(self) -> UploadId | None:
        """The upload that the file belongs to, or None if `name` is not the name of such a file."""
        directory, _, part = self.name.rpartition("/")
        return UploadId.parse(directory) if _PART.fullmatch(part) else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Contents:
    """Everything in a backup except the bytes of the uploaded files."""

    created_ms: int
    """The Unix time at which the metastore was read."""
    metastore: Listing
    files: tuple[UploadedFile, ...] = ()
    saved_tokens: dict[str, str] = field(default_factory=dict, repr=False)
    """The tokens that a local cluster has saved for its commands, by user."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Version:
    archive_version: int
    written_by: str
    """The version of accel-dask that wrote the file."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Manifest(_Version):
    sha256: dict[str, str]


def is_backed_up(item: KeyValue) -> bool:
    """Return whether a backup includes `item`.

    It omits what running processes report, and the statistics on which shards and rollups are read.
    """
    if item.lease_id:
        return False
    if path := path_of(item.key):
        return path[0] not in _PROCESS_KINDS
    return item.key.startswith((BLOBS, AUDIT_EVENTS))


class ArchiveWriter:
    """Writes a backup to a stream, which need not be seekable."""

    def __init__(self, archive: zipfile.ZipFile, written_by: str) -> None:
        self._archive = archive
        self._written_by = written_by
        self._digests: dict[str, str] = {}

    def add_upload(self, name: str, content: bytes, modified_ns: int) -> UploadedFile:
        digest = self._add(_UPLOADS + name, content, zipfile.ZIP_STORED)
        return UploadedFile(name=name, sha256=digest, modified_ns=modified_ns)

    def finish(self, contents: Contents) -> None:
        """Write the remaining members. A file without them is not a valid backup."""
        self._add(_METASTORE, encode(contents), zipfile.ZIP_DEFLATED)
        manifest = _Manifest(
            archive_version=ARCHIVE_VERSION, written_by=self._written_by, sha256=self._digests
        )
        self._add(_MANIFEST, encode(manifest), zipfile.ZIP_DEFLATED)

    def _add(self, name: str, content: bytes, compression: int) -> str:
        member = zipfile.ZipInfo(name)
        member.external_attr = 0o600 << 16
        self._archive.writestr(member, content, compression)
        self._digests[name] = hashlib.sha256(content).hexdigest()
        return self._digests[name]


class Archive:
    """A backup file that has been validated completely."""

    def __init__(self, file: IO[bytes], name: str) -> None:
        """Validate the seekable `file`, which error messages call `name`.

        Raises:
            BackupInvalid: If the file is truncated, altered, of another version or not a backup.
        """
        self._name = name
        try:
            self._archive = zipfile.ZipFile(file)
            self._digests = self._checked_digests()
            self.contents: Final = decode(self._read(_METASTORE), Contents)
            self._check_files()
        except _READ_ERRORS as error:
            raise self._invalid(
                f"it is truncated, damaged or not a backup ({str(error).strip('.')})"
            ) from error
        self.view: Final = view_of(self.contents.metastore)
        """The records of the backup."""
        self._check_records()

    def read_upload(self, file: UploadedFile) -> bytes:
        """Return the content of `file`.

        Raises:
            BackupInvalid: If the backup has changed since it was validated.
        """
        try:
            return self._read(_UPLOADS + file.name)
        except _READ_ERRORS as error:
            raise self._invalid(f"it changed while it was being restored ({error})") from error

    def _checked_digests(self) -> Mapping[str, str]:
        manifest = self._archive.read(_MANIFEST)
        version = decode(manifest, _Version)
        if version.archive_version != ARCHIVE_VERSION:
            raise BackupInvalid(
                f"Cannot restore {self._name}: it has format {version.archive_version}, and this "
                f"version reads format {ARCHIVE_VERSION}. Restore it with accel-dask "
                f"{version.written_by}, which wrote it."
            )
        digests = decode(manifest, _Manifest).sha256
        if sorted(self._archive.namelist()) != sorted((*digests, _MANIFEST)):
            raise self._invalid("its members differ from those that its manifest lists")
        return digests

    def _read(self, member: str) -> bytes:
        content = self._archive.read(member)
        if hashlib.sha256(content).hexdigest() != self._digests[member]:
            raise self._invalid(f"its member {member!r} does not match its checksum")
        return content

    def _check_files(self) -> None:
        for member in self._digests.keys() - {_METASTORE}:
            self._read(member)
        for file in self.contents.files:
            if file.upload is None:
                raise self._invalid(f"{file.name!r} is not the name of an uploaded file")
            if self._digests[_UPLOADS + file.name] != file.sha256:
                raise self._invalid(f"the uploaded file {file.name} does not match its checksum")

    def _check_records(self) -> None:
        if (meta := self.view.meta) is None:
            raise self._invalid("it contains no cluster")
        if meta.format_version != FORMAT_VERSION:
            raise BackupInvalid(
                f"Cannot restore {self._name}: its records have format {meta.format_version}, and "
                f"this version reads format {FORMAT_VERSION}. Restore it with the version of "
                "accel-dask that wrote it."
            )
        seen: set[str] = set()
        for item in self.contents.metastore.items:
            is_too_large = len(item.key) + len(item.value) > MAX_REQUEST_BYTES
            if not is_backed_up(item) or item.key in seen or is_too_large:
                raise self._invalid(f"it contains the invalid metastore key {item.key!r}")
            seen.add(item.key)

    def _invalid(self, problem: str) -> BackupInvalid:
        return BackupInvalid(
            f"Cannot restore {self._name}: {problem}. Use another copy, or an earlier backup."
        )
