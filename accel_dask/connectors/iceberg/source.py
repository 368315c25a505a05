"""Plans and pins snapshots of an Iceberg table."""

from __future__ import annotations

import logging
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager

import pyarrow as pa
from pyiceberg.catalog import Catalog
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.exceptions import (
    CommitFailedException,
)
from pyiceberg.table import StaticTable, Table
from pyiceberg.table.refs import SnapshotRef
from pyiceberg.table.snapshots import Snapshot, ancestors_of

from accel_dask.connectors.base import SnapshotInfo, SnapshotSource, errors_prefixed
from accel_dask.connectors.iceberg.catalog import (
    open_catalog,
    opening,
    row_in_database,
)
from accel_dask.connectors.iceberg.file_io import FILE_IO
from accel_dask.connectors.iceberg.metadata import load_or_read, newest_metadata
from accel_dask.connectors.iceberg.plan import plan_snapshot
from accel_dask.connectors.iceberg.snapshots import TAG_PREFIX, choose_snapshot, newest_snapshot
from accel_dask.connectors.iceberg.workarounds import work_around
from accel_dask.errors import (
    AccelError,
    ConfigError,
    NotAcceleratable,
    SnapshotGone,
    SourceUnavailable,
)
from accel_dask.model.codec import digest
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.snapshot import SourceSnapshot
from accel_dask.object_stores.options import storage_options

logger = logging.getLogger(__name__)

work_around()

_TAG_ATTEMPTS = 4
_PIN_MS = 7 * 24 * 3600 * 1000
"""The lifetime of a tag that pins a snapshot.

If the tag is not renewed within this time, Iceberg removes it during the next snapshot expiration.
"""


class IcebergSource(SnapshotSource):
    """An Iceberg table. See `SnapshotSource`."""

    def __init__(self, dataset: Dataset) -> None:
        """Open the catalog and load the table.

        Raises:
            ConfigError: If an option is invalid, or the catalog or table does not exist.
            SourceUnavailable: If the catalog does not respond.
        """
        self._dataset = dataset
        self._metadata_location = dataset.source.option("metadata_location")
        self._catalog: Catalog | None = None
        self._trusts_statistics = True
        if not self._metadata_location:
            _check_catalog_options(dataset)
            with opening(self._dataset):
                self._catalog = open_catalog(dataset)
        try:
            self._load_table()
        except BaseException:
            self.close()
            raise

    def distrust_statistics(self) -> None:
        self._trusts_statistics = False

    def current_version(self) -> str:
        """Return a version that consists of the table, snapshot and schema IDs, and the comment.

        The version does not change when accel-dask adds or removes its own tags.
        """
        table = self._load_table()
        newest = newest_snapshot(self._dataset, table)
        snapshot = newest.snapshot.snapshot_id if newest.snapshot else 0
        version = f"{table.metadata.table_uuid}/{snapshot}/{newest.schema.schema_id}"
        comment = table.properties.get("comment")
        return f"{version}/{digest(comment)[:8]}" if comment else version

    def plan(self, snapshot: str | None) -> SourceSnapshot:
        table = self._load_table()
        planned = choose_snapshot(self._dataset, table, snapshot)
        with self._reading(planned.where):
            return plan_snapshot(planned, trusts_statistics=self._trusts_statistics)

    def history(self) -> tuple[SnapshotInfo, ...]:
        """Return the current snapshot and its ancestors. Rolled-back snapshots are not included."""
        table = self._load_table()
        newest = newest_snapshot(self._dataset, table)
        return tuple(
            SnapshotInfo(
                snapshot=str(ancestor.snapshot_id),
                committed_at_ms=ancestor.timestamp_ms,
                rows=_rows_of(ancestor),
            )
            for ancestor in ancestors_of(newest.snapshot, table.metadata)
        )

    def pin(self, planned: SourceSnapshot, label: str) -> None:
        if self._catalog is None or not planned.snapshot_id.snapshot.isdecimal():
            return
        name, snapshot_id = _tag_name(label), int(planned.snapshot_id.snapshot)
        try:
            self._set_tag(name, snapshot_id)
        except Exception as error:  # noqa: BLE001 - pinning is best effort
            logger.warning(
                "%s: Could not pin snapshot %s, so its files might expire while it is served: %s",
                self._dataset.dataset_id,
                snapshot_id,
                error,
            )

    def unpin(self, label: str) -> None:
        if self._catalog is None:
            return
        name = _tag_name(label)
        try:
            self._set_tag(name, None)
        except Exception as error:  # noqa: BLE001 - unpinning is best effort
            logger.warning(
                "%s: Could not remove tag %s from the table: %s",
                self._dataset.dataset_id,
                name,
                error,
            )

    def pinned_labels(self, prefix: str) -> tuple[str, ...]:
        if self._catalog is None:
            return ()
        return tuple(
            name for name in self._load_table().metadata.refs if name.startswith(_tag_name(prefix))
        )

    def renew_pins(self, labels: Collection[str]) -> None:
        if self._catalog is None:
            return
        ours = frozenset(map(_tag_name, labels))
        where = self._dataset.dataset_id
        table = self._load_table()
        for name, tag in tuple(table.metadata.refs.items()):
            try:
                if name in ours:
                    self._set_tag(name, tag.snapshot_id)
                elif name.startswith(TAG_PREFIX) and _remaining_ms(table, tag) < 0:
                    logger.info(
                        "%s: Removing expired tag %s, which no cluster has renewed.", where, name
                    )
                    self._set_tag(name, None, only_if_expired=True)
            except Exception as error:  # noqa: BLE001 - renewal is best effort
                logger.warning("%s: Could not update tag %s: %s", where, name, error)

    def _set_tag(self, name: str, wanted: int | None, *, only_if_expired: bool = False) -> None:
        """Create, renew or remove the tag `name`.

        Args:
            wanted: The ID of the snapshot to tag, or None to remove the tag.
            only_if_expired: If True, change the tag only if it has expired.
        """
        for attempt in range(_TAG_ATTEMPTS):
            table = self._load_table()
            existing = table.metadata.refs.get(name)
            remaining_ms = _remaining_ms(table, existing) if existing is not None else 0.0
            if (existing is None and wanted is None) or (only_if_expired and remaining_ms >= 0):
                return  # already removed, or renewed by its owner
            is_current = existing is not None and existing.snapshot_id == wanted
            if is_current and _PIN_MS / 2 < remaining_ms < float("inf"):
                return
            change = table.manage_snapshots()
            if existing is not None:
                change = change.remove_tag(name)
            if wanted is not None:
                age_ms = max(0, _now_ms() - _written_ms(table, wanted))
                change = change.create_tag(wanted, name, max_ref_age_ms=age_ms + _PIN_MS)
            try:
                change.commit()
            except CommitFailedException:  # a concurrent commit changed the table
                if attempt == _TAG_ATTEMPTS - 1:
                    raise

    def close(self) -> None:
        if self._catalog is not None:
            self._catalog.close()

    def _load_table(self) -> Table:
        """Load the table's current metadata."""
        with opening(self._dataset):
            catalog, name = self._catalog, self._dataset.source.option("table") or ""
            if catalog is None:
                assert self._metadata_location
                files = dict(storage_options(self._dataset.source.options)) | FILE_IO
                file = newest_metadata(self._metadata_location, files)
                return load_or_read(
                    lambda: StaticTable.from_metadata(file, files), file, name, files
                )
            location = None
            if isinstance(catalog, SqlCatalog):
                location = row_in_database(self._dataset, catalog, name)[1]
            return load_or_read(
                lambda: catalog.load_table(name), location, name, catalog.properties
            )

    @contextmanager
    def _reading(self, where: str) -> Iterator[None]:
        """Convert errors from reading manifests and file footers to `AccelError` subclasses."""
        try:
            with errors_prefixed(self._dataset):
                yield
        except AccelError:
            raise
        except FileNotFoundError as error:
            raise SnapshotGone(
                f"{where}: A file of the snapshot no longer exists ({error}). Publish the "
                "latest snapshot."
            ) from error
        except pa.ArrowInvalid as error:
            raise NotAcceleratable(
                f"{where}: A data file is not a valid Parquet file: {error}"
            ) from error
        except ValueError as error:
            raise NotAcceleratable(f"{where}: Cannot plan the snapshot: {error}") from error
        except Exception as error:  # file systems and drivers can raise any exception
            raise SourceUnavailable(
                f"{where}: Planning failed: {type(error).__name__}: {str(error)[:500]}"
            ) from error


def _rows_of(snapshot: Snapshot) -> int | None:
    """Return the row count from the snapshot's summary, or None if it is unknown.

    The summary also counts deleted rows, so it cannot be used if the snapshot has delete files.
    """
    summary = snapshot.summary
    if summary is None or summary["total-delete-files"] not in {None, "0"}:
        return None
    total = summary["total-records"]
    return int(total) if total and total.isdecimal() else None


def _check_catalog_options(dataset: Dataset) -> None:
    for name in ("catalog_uri", "table"):
        if not dataset.source.option(name):
            raise ConfigError(
                f"{dataset.dataset_id}: The iceberg connector requires the option {name!r}, "
                "unless metadata_location is set."
            )
    if "." not in (dataset.source.option("table") or ""):
        raise ConfigError(
            f"{dataset.dataset_id}: The table must be given as 'namespace.name', not "
            f"{dataset.source.option('table')!r}."
        )


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _written_ms(table: Table, snapshot_id: int) -> int:
    """Return the snapshot's commit time in Unix milliseconds.

    Iceberg measures the age of a tag from this time, not from the creation of the tag.
    """
    snapshot = table.snapshot_by_id(snapshot_id)
    return snapshot.timestamp_ms if snapshot else _now_ms()


def _remaining_ms(table: Table, tag: SnapshotRef) -> float:
    """Return the milliseconds until the tag expires, or infinity if it never expires."""
    if tag.max_ref_age_ms is None:
        return float("inf")
    return _written_ms(table, tag.snapshot_id) + tag.max_ref_age_ms - _now_ms()


def _tag_name(label: str) -> str:
    return label if label.startswith(TAG_PREFIX) else TAG_PREFIX + label
