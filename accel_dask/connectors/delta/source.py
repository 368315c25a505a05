"""The connector of Delta Lake tables; see the package for its options."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from types import MappingProxyType
from typing import Final

import pyarrow as pa
from deltalake import DeltaTable
from deltalake.exceptions import DeltaError, TableNotFoundError
from pyarrow.fs import FileType

from accel_dask.connectors.base import KeptSnapshot, SnapshotSource, naming
from accel_dask.connectors.delta.plan import Planned, file_paths, file_system, plan_version
from accel_dask.connectors.projection import check_options
from accel_dask.errors import (
    AccelError,
    ConfigError,
    NotAcceleratable,
    SnapshotGone,
    SourceUnavailable,
)
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.snapshot import SourceSnapshot
from accel_dask.storage.faults import store_error
from accel_dask.storage.options import (
    STORAGE_OPTIONS,
    connection,
    is_remote,
    profile_credentials,
)

_OPTIONS: Final = frozenset({"path"}) | STORAGE_OPTIONS
_PATIENCE: Final = MappingProxyType(
    {"connect_timeout": "5s", "timeout": "30s", "max_retries": "8", "retry_timeout": "30s"}
)
"""With an object store; by itself the library waits for three minutes."""
_CAUSE: Final = re.compile(r"\s*\x1b\[31m↳\x1b\[0m\s*")
"""Stands in the library's errors before what caused them."""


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
        check_options(dataset, _OPTIONS)
        path = dataset.source.option("path")
        if not path:
            raise ConfigError(f"{dataset.dataset_id}: the delta connector needs 'path'")
        self._dataset = dataset
        self._path = path.removeprefix("file://").rstrip("/") or "/"
        self._storage = _storage(self._path, dict(dataset.source.options))
        self._open()

    def current_version(self) -> str:
        table = self._open()  # a table that was created anew in its place would go unnoticed else
        return f"{table.metadata().id}/{table.version()}"

    def plan(self, snapshot: str | None) -> SourceSnapshot:
        newest = self._open()
        table = newest
        if snapshot not in {None, str(newest.version())}:
            table = self._open_version(newest, str(snapshot))
            gone = _first_missing(table, newest)
            if gone:
                raise SnapshotGone(
                    f"{self._where}: {gone} of version {snapshot} is gone, as after VACUUM; the "
                    f"newest version is {newest.version()}"
                )
        with self._reading():
            return plan_version(
                Planned(dataset=self._dataset, table=table, root=self._path, where=self._where)
            )

    def history(self) -> tuple[KeptSnapshot, ...]:
        """Versions whose log and files are there. VACUUM takes the oldest, so that from the first
        one that is whole all later ones are taken to be."""
        newest = self._open()
        with self._reading():
            commits = tuple(newest.history())
        first_gone = len(commits)
        low = 1  # the newest is there
        while low < first_gone:
            middle = (low + first_gone) // 2
            if self._is_whole(newest, str(commits[middle]["version"])):
                low = middle + 1
            else:
                first_gone = middle
        return tuple(
            KeptSnapshot(
                snapshot=str(commit["version"]), committed_at_ms=int(commit.get("timestamp", 0))
            )
            for commit in commits[:first_gone]
        )

    @property
    def _where(self) -> str:
        return f"{self._dataset.dataset_id} ({self._path})"

    def _open(self) -> DeltaTable:
        """The table as it is now."""
        with self._reading():
            return DeltaTable(self._path, storage_options=self._storage)

    def _open_version(self, newest: DeltaTable, wanted: str) -> DeltaTable:
        if not wanted.isdecimal() or int(wanted) > newest.version():
            raise SnapshotGone(
                f"{self._where}: there is no version {wanted}; the newest is {newest.version()}"
            )
        try:
            with self._reading():
                return DeltaTable(self._path, version=int(wanted), storage_options=self._storage)
        except SourceUnavailable as error:
            raise SnapshotGone(
                f"{self._where}: version {wanted} is not in the table's log any more; the newest "
                f"is {newest.version()}"
            ) from error

    def _is_whole(self, newest: DeltaTable, version: str) -> bool:
        try:
            return not _first_missing(self._open_version(newest, version), newest)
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
                with naming(self._dataset):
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
        known = profile()
        told |= {name: known[name] for name in ("access_key_id", "secret_access_key")}
        told |= {"session_token": known["token"]} if known["token"] else {}
        told = profile.config | told
    return told | {"allow_http": str(reached.allows_http).lower()} | _PATIENCE


def _first_missing(table: DeltaTable, newest: DeltaTable) -> str | None:
    """The first file of `table` that is gone. Those that `newest` has, too, are taken to be there,
    and so are those that lie outside of the table."""
    found = file_system(table).get_file_info(sorted(file_paths(table) - file_paths(newest)))
    return next((info.path for info in found if info.type == FileType.NotFound), None)
