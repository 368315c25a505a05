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
from accel_dask.connectors.delta.plan import PlanInputs, file_paths, plan_version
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

_TIMEOUTS: Final = MappingProxyType(
    {"connect_timeout": "5s", "timeout": "30s", "max_retries": "8", "retry_timeout": "30s"}
)
"""Timeouts for object stores. By default, `deltalake` waits for three minutes."""
_CAUSE: Final = re.compile(r"\s*\x1b\[31m↳\x1b\[0m\s*")
"""The separator that precedes the cause in an error message from `deltalake`."""
_CORRECTABLE: Final = re.compile(
    r"Unsupported Delta table type|DataType .* is not supported|(?i:collations)"
    r"|_last_checkpoint|Invalid Checkpoint|Feature '"
)
"""Matches the `deltalake` errors that can be avoided by opening a corrected copy of the log."""
_UNPARSABLE: Final = re.compile(r"Failed to (parse|cast partition) value")
_NO_BUCKET: Final = re.compile(r"File not found: .*_delta_log/$")
"""Matches a failed listing of the log. In an existing bucket, the listing would be empty."""
_CATALOG_MANAGED: Final = re.compile(
    r"catalog[-_ ]?(managed|owned)|max_catalog_version", re.IGNORECASE
)
_THROUGH_CATALOG: Final = (
    "Read it through the catalog's Iceberg REST endpoint instead (--catalog-uri and --table; "
    "in Unity Catalog, enable Iceberg reads on the table), or copy it to an external Delta "
    "Lake table."
)


class DeltaSource(SnapshotSource):
    """A Delta Lake table. See `SnapshotSource`.

    Pins are not supported, because Delta Lake cannot protect a version's files from VACUUM.
    """

    def __init__(self, dataset: Dataset) -> None:
        """Validate the options and open the table.

        Raises:
            ConfigError: If an option is invalid or the table does not exist.
            NotAcceleratable: If the table uses an unsupported feature.
            SourceUnavailable: If the table's log cannot be read.
        """
        path = dataset.source.option("path")
        if not path:
            raise ConfigError(
                f"{dataset.dataset_id}: The delta connector requires the option 'path'."
            )
        self._dataset = dataset
        self._path = path.removeprefix("file://").rstrip("/") or "/"
        if scheme_of(self._path) == "uc":
            raise ConfigError(
                f"{self._where}: Unity Catalog names are not supported as paths. For an external "
                "table, specify its storage location. A managed table cannot be read by path. "
                f"{_THROUGH_CATALOG}"
            )
        self._copies = ExitStack()
        with self._operation():
            self._open()

    def current_version(self) -> str:
        with self._operation():
            table = self._open()  # reopen, to detect a table that was dropped and recreated
            return f"{table.metadata().id}/{table.version()}"

    def plan(self, snapshot: str | None) -> SourceSnapshot:
        with self._operation():
            table = newest = self._open()
            if snapshot not in {None, str(newest.version())}:
                table = self._open_version(newest, str(snapshot))
                missing = _first_missing(self._files(), table, newest)
                if missing:
                    raise SnapshotGone(
                        f"{self._where}: File {missing} of version {snapshot} no longer exists, "
                        f"possibly because of VACUUM. The latest version is {newest.version()}."
                    )
            planned = PlanInputs(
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
        """Return the table versions that still have their log files and data files.

        VACUUM removes the oldest files first. So if one version still has all of its files, the
        later versions are assumed to have theirs too.
        """
        with self._operation():
            newest, log = self._open(), DeltaLog(self._files())
            versions = [version for version in log.versions() if version <= newest.version()]
            first_missing = len(versions)
            low = 1  # the latest version is always intact
            while low < first_missing:
                middle = (low + first_missing) // 2
                if self._is_intact(newest, str(versions[middle])):
                    low = middle + 1
                else:
                    first_missing = middle
            intact = versions[:first_missing]
            return tuple(
                SnapshotInfo(snapshot=str(version), committed_at_ms=time)
                for version, time in zip(intact, log.commit_times(intact), strict=True)
            )

    @property
    def _where(self) -> str:
        return f"{self._dataset.dataset_id} ({self._path})"

    @contextmanager
    def _operation(self) -> Iterator[None]:
        """Wrap one operation on the table.

        Credentials are renewed first, and errors from `deltalake` are converted to `AccelError`.
        Temporary copies of the log are removed at the end.
        """
        with errors_prefixed(self._dataset):
            self._storage = _storage(self._path, dict(self._dataset.source.options))
        with self._copies, self._reading():
            yield

    def _files(self) -> FileSystem:
        return PyFileSystem(DeltaStorageHandler(self._path, self._storage))

    def _open(self, version: int | None = None) -> DeltaTable:
        """Open the given version of the table, or the latest version if `version` is None.

        The result can be used only inside the current `_operation` block.
        """
        try:
            return DeltaTable(self._path, version=version, storage_options=self._storage)
        except DeltaError as error:
            if not _CORRECTABLE.search(str(error)):
                raise
        return self._open_copy(version)

    def _open_copy(self, version: int | None) -> DeltaTable:
        """Open a table version from a corrected local copy of the log."""
        copy = self._copies.enter_context(tempfile.TemporaryDirectory(prefix="accel-delta-log-"))
        DeltaLog(self._files()).copy(Path(copy), version)
        return DeltaTable(copy, version=version)

    def _open_version(self, newest: DeltaTable, wanted: str) -> DeltaTable:
        if not wanted.isdecimal() or int(wanted) > newest.version():
            raise SnapshotGone(
                f"{self._where}: Version {wanted} does not exist. The latest version is "
                f"{newest.version()}."
            )
        try:
            with self._reading():
                return self._open(int(wanted))
        except SourceUnavailable as error:
            raise SnapshotGone(
                f"{self._where}: Version {wanted} is no longer in the table's log. The latest "
                f"version is {newest.version()}."
            ) from error

    def _is_intact(self, newest: DeltaTable, version: str) -> bool:
        try:
            return not _first_missing(self._files(), self._open_version(newest, version), newest)
        except SnapshotGone:
            return False

    @contextmanager
    def _reading(self) -> Iterator[None]:
        """Translate the library's exceptions into `AccelError` subclasses."""
        try:
            yield
        except AccelError:
            raise
        except TableNotFoundError as error:
            raise ConfigError(
                f"{self._dataset.dataset_id}: There is no Delta Lake table at {self._path}. The "
                "_delta_log directory is missing or empty. Check the path."
            ) from error
        except (DeltaError, pa.ArrowException, OSError) as error:
            message = _CAUSE.sub(": ", str(error)).partition("\n")[0][:500] or type(error).__name__
            if _CATALOG_MANAGED.search(message.replace(self._path, "")):
                raise NotAcceleratable(
                    f"{self._where} is managed by a catalog such as Unity Catalog (table "
                    "feature catalogManaged). The table cannot be read from its directory, "
                    f"because only the catalog knows the latest commits. {_THROUGH_CATALOG}"
                ) from error
            if "Unsupported" in message:
                raise NotAcceleratable(
                    f"{self._where} cannot be read: {message}. Drop the unsupported feature "
                    "from the table."
                ) from error
            if _UNPARSABLE.search(message):  # e.g. Trino's 12.5 for a decimal(4, 2)
                raise NotAcceleratable(
                    f"{self._where}: The deltalake library cannot parse a value in the table's "
                    f"log: {message}. The value probably belongs to a partition column. If so, "
                    "rewrite the table without partitioning by that column."
                ) from error
            if is_remote(self._path) and _NO_BUCKET.search(message):
                bucket = "/".join(self._path.split("/", 3)[:3])
                raise ConfigError(
                    f"{self._dataset.dataset_id}: Bucket {bucket} does not exist. Check the path "
                    "and the endpoint."
                ) from error
            if is_remote(self._path):
                with errors_prefixed(self._dataset):
                    raise store_error(self._path, _CAUSE.sub(": ", str(error))) from error
            raise SourceUnavailable(
                f"{self._where}: Cannot read the table's log: {message}"
            ) from error


def _storage(path: str, options: Mapping[str, str]) -> dict[str, str] | None:
    """Return the storage options to pass to `deltalake`, or None if `path` is local.

    `deltalake` uses the same option names as `obstore`.
    """
    if not is_remote(path):
        return None
    settings = connection(path, options)
    storage = {name: str(value) for name, value in settings.config.items()}
    if settings.needs_profile:  # deltalake does not read AWS profiles
        profile = profile_credentials()
        try:
            known = profile()
        except Exception as error:  # from botocore, e.g. for an expired SSO session
            raise ConfigError(f"Cannot get credentials from the AWS profile: {error}") from error
        storage |= {name: known[name] for name in ("access_key_id", "secret_access_key")}
        # The session token in the environment belongs to different access keys.
        if known["token"] or "AWS_SESSION_TOKEN" in os.environ:
            storage["session_token"] = known["token"] or ""
        storage = profile.config | storage
    return storage | {"allow_http": str(settings.allows_http).lower()} | _TIMEOUTS


def _may_be_misread(snapshot: SourceSnapshot) -> bool:
    """Return whether a column name or a partition value has a character above U+FFFF.

    The log can encode such a character as a surrogate pair. deltalake 1.7 misreads some of these
    pairs.
    """
    values = {value for file in snapshot.files for _, value in file.constants if value}
    names = (f"{column.name} {column.type}" for column in snapshot.columns)
    return any(max(text) > "\uffff" for text in (*values, *names))


def _first_missing(files: FileSystem, table: DeltaTable, newest: DeltaTable) -> str | None:
    """Return the first data file of `table` that no longer exists, or None if all files exist.

    A file is not checked if it also belongs to `newest`, or if it is outside the table's directory.
    """
    found = files.get_file_info(sorted(file_paths(table) - file_paths(newest)))
    return next((info.path for info in found if info.type == FileType.NotFound), None)
