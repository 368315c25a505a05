"""Plans snapshots of a Delta Lake table."""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from types import MappingProxyType
from typing import Final

import pyarrow as pa
from deltalake import DeltaTable
from deltalake.exceptions import DeltaError, TableNotFoundError
from deltalake.fs import DeltaStorageHandler
from pyarrow.fs import FileSystem, FileType, PyFileSystem

from accel_dask.connectors.base import SnapshotInfo, SnapshotSource, errors_prefixed
from accel_dask.connectors.delta.log import DeltaLog
from accel_dask.connectors.delta.plan import Planned, file_paths, plan_version
from accel_dask.errors import (
    AccelError,
    ConfigError,
    NotAcceleratable,
    SnapshotGone,
    SourceUnavailable,
)
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.snapshot import SourceSnapshot
from accel_dask.object_stores.errors import store_error
from accel_dask.object_stores.options import (
    connection,
    is_remote,
    profile_credentials,
    scheme_of,
)

_PATIENCE: Final = MappingProxyType(
    {"connect_timeout": "5s", "timeout": "30s", "max_retries": "8", "retry_timeout": "30s"}
)
"""With an object store; by itself the library waits for three minutes."""
_CAUSE: Final = re.compile(r"\s*\x1b\[31m↳\x1b\[0m\s*")
"""Stands in the library's errors before what caused them."""
_CORRECTABLE: Final = re.compile(
    r"Unsupported Delta table type|_last_checkpoint|Invalid Checkpoint|Feature '"
)
"""Errors of the library that a corrected copy of the log may avoid."""
_CATALOG_MANAGED: Final = re.compile(
    r"catalog[-_ ]?(managed|owned)|max_catalog_version", re.IGNORECASE
)
_THROUGH_CATALOG: Final = (
    "Read it through the catalog's Iceberg REST endpoint instead (--catalog-uri and --table; in "
    "Unity Catalog, enable Iceberg reads on the table), or copy it to an external Delta Lake table"
)


class DeltaSource(SnapshotSource):
    """One Delta Lake table; see `SnapshotSource`. Nothing keeps a version's files from being
    vacuumed, so there are no pins."""

    def __init__(self, dataset: Dataset) -> None:
        """Check the options and find the table.

        Raises:
            ConfigError: options that do not fit, or a table that does not exist.
            NotAcceleratable: the table has a feature that is not known.
            SourceUnavailable: the table's log cannot be read.
        """
        path = dataset.source.option("path")
        if not path:
            raise ConfigError(f"{dataset.dataset_id}: the delta connector needs 'path'")
        self._dataset = dataset
        self._path = path.removeprefix("file://").rstrip("/") or "/"
        if scheme_of(self._path) == "uc":
            raise ConfigError(
                f"{self._where}: Unity Catalog names are not supported as paths. Give the storage "
                f"location of an external table. If the table is managed: {_THROUGH_CATALOG}"
            )
        self._copies = ExitStack()
        with self._operation():
            self._open()

    def current_version(self) -> str:
        with self._operation():
            table = self._open()  # opened again, to notice a table that was dropped and created
            return f"{table.metadata().id}/{table.version()}"

    def plan(self, snapshot: str | None) -> SourceSnapshot:
        with self._operation():
            table = newest = self._open()
            if snapshot not in {None, str(newest.version())}:
                table = self._open_version(newest, str(snapshot))
                gone = _first_missing(self._files(), table, newest)
                if gone:
                    raise SnapshotGone(
                        f"{self._where}: {gone} of version {snapshot} is gone, as after VACUUM; "
                        f"the newest version is {newest.version()}"
                    )
            planned = Planned(
                dataset=self._dataset,
                table=table,
                root=self._path,
                files=self._files(),
                where=self._where,
            )
            found = plan_version(planned)
            if _may_be_misread(found):
                return plan_version(replace(planned, table=self._open_copy(table.version())))
            return found

    def history(self) -> tuple[SnapshotInfo, ...]:
        """Versions whose log and files are there. VACUUM takes the oldest, so that from the first
        one that is whole all later ones are taken to be."""
        with self._operation():
            newest, log = self._open(), DeltaLog(self._files())
            versions = [version for version in log.versions() if version <= newest.version()]
            first_gone = len(versions)
            low = 1  # the newest is there
            while low < first_gone:
                middle = (low + first_gone) // 2
                if self._is_whole(newest, str(versions[middle])):
                    low = middle + 1
                else:
                    first_gone = middle
            kept = versions[:first_gone]
            return tuple(
                SnapshotInfo(snapshot=str(version), committed_at_ms=time)
                for version, time in zip(kept, log.commit_times(kept), strict=True)
            )

    @property
    def _where(self) -> str:
        return f"{self._dataset.dataset_id} ({self._path})"

    @contextmanager
    def _operation(self) -> Iterator[None]:
        """Renew the credentials, translate errors, and remove copies of the log afterwards."""
        with errors_prefixed(self._dataset):
            self._storage = _storage(self._path, dict(self._dataset.source.options))
        with self._copies, self._reading():
            yield

    def _files(self) -> FileSystem:
        return PyFileSystem(DeltaStorageHandler(self._path, self._storage))

    def _open(self, version: int | None = None) -> DeltaTable:
        """Open a version (None: the newest). It is valid until the `_operation` ends."""
        try:
            return DeltaTable(self._path, version=version, storage_options=self._storage)
        except DeltaError as error:
            if not _CORRECTABLE.search(str(error)):
                raise
        return self._open_copy(version)

    def _open_copy(self, version: int | None) -> DeltaTable:
        """Open a version from a corrected copy of the log."""
        copy = self._copies.enter_context(tempfile.TemporaryDirectory(prefix="accel-delta-log-"))
        DeltaLog(self._files()).copy(Path(copy), version)
        return DeltaTable(copy, version=version)

    def _open_version(self, newest: DeltaTable, wanted: str) -> DeltaTable:
        if not wanted.isdecimal() or int(wanted) > newest.version():
            raise SnapshotGone(
                f"{self._where}: there is no version {wanted}; the newest is {newest.version()}"
            )
        try:
            with self._reading():
                return self._open(int(wanted))
        except SourceUnavailable as error:
            raise SnapshotGone(
                f"{self._where}: version {wanted} is not in the table's log any more; the newest "
                f"is {newest.version()}"
            ) from error

    def _is_whole(self, newest: DeltaTable, version: str) -> bool:
        try:
            return not _first_missing(self._files(), self._open_version(newest, version), newest)
        except SnapshotGone:
            return False

    @contextmanager
    def _reading(self) -> Iterator[None]:
        """The library's errors as ours."""
        try:
            yield
        except AccelError:
            raise
        except TableNotFoundError as error:
            raise ConfigError(
                f"{self._dataset.dataset_id}: there is no Delta Lake table at {self._path}: it has "
                "no _delta_log with a version in it"
            ) from error
        except (DeltaError, pa.ArrowException, OSError) as error:
            told = _CAUSE.sub(": ", str(error)).partition("\n")[0][:500] or type(error).__name__
            if _CATALOG_MANAGED.search(told.replace(self._path, "")):
                raise NotAcceleratable(
                    f"{self._where} is managed by a catalog such as Unity Catalog (table feature "
                    "catalogManaged): only the catalog knows its latest commits, so its directory "
                    f"cannot be read. {_THROUGH_CATALOG}"
                ) from error
            if "Unsupported" in told:
                raise NotAcceleratable(
                    f"{self._where} cannot be read: {told}; drop the feature from the table"
                ) from error
            if "Failed to parse value" in told:  # as 12.5 for a decimal(4, 2), which Trino writes
                raise NotAcceleratable(
                    f"{self._where}: deltalake does not understand a value in its log: {told}; "
                    "write the table with other partition columns"
                ) from error
            if is_remote(self._path):
                with errors_prefixed(self._dataset):
                    raise store_error(self._path, _CAUSE.sub(": ", str(error))) from error
            raise SourceUnavailable(f"{self._where}: its log cannot be read: {told}") from error


def _storage(path: str, options: Mapping[str, str]) -> dict[str, str] | None:
    """How the library reaches an object store: it has the names of the one that reads the data."""
    if not is_remote(path):
        return None
    reached = connection(path, options)
    told = {name: str(value) for name, value in reached.config.items()}
    if reached.needs_profile:  # the library does not look there
        profile = profile_credentials()
        try:
            known = profile()
        except Exception as error:  # of botocore, such as for an expired SSO session
            raise ConfigError(f"the AWS profile gives no credentials: {error}") from error
        told |= {name: known[name] for name in ("access_key_id", "secret_access_key")}
        if known["token"] or "AWS_SESSION_TOKEN" in os.environ:  # which belongs to other keys
            told["session_token"] = known["token"] or ""
        told = profile.config | told
    return told | {"allow_http": str(reached.allows_http).lower()} | _PATIENCE


def _may_be_misread(snapshot: SourceSnapshot) -> bool:
    """Return whether a column name or a partition value has a character above U+FFFF.

    deltalake 1.7 reads some of these as others if the log escapes them as surrogate pairs.
    """
    values = {value for file in snapshot.files for _, value in file.constants if value}
    names = (f"{column.name} {column.type}" for column in snapshot.columns)
    return any(max(text) > "\uffff" for text in (*values, *names))


def _first_missing(files: FileSystem, table: DeltaTable, newest: DeltaTable) -> str | None:
    """The first file of `table` that is gone. Those that `newest` has, too, are taken to be there,
    and so are those that lie outside of the table."""
    found = files.get_file_info(sorted(file_paths(table) - file_paths(newest)))
    return next((info.path for info in found if info.type == FileType.NotFound), None)
