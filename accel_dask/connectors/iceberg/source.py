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
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.snapshot import SourceSnapshot
from accel_dask.object_stores.options import storage_options

logger = logging.getLogger(__name__)

work_around()

_TAG_ATTEMPTS = 4
_PIN_MS = 7 * 24 * 3600 * 1000
"""A tag of ours that nobody prolongs is over then, for whoever expires snapshots."""


class IcebergSource(SnapshotSource):
    """One table of an Iceberg catalog; see `SnapshotSource`."""

    def __init__(self, dataset: Dataset) -> None:
        """Open the catalog and find the table.

        Raises:
            ConfigError: options that do not fit, or a catalog or table that does not exist.
            SourceUnavailable: the catalog did not answer.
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
        """Table, snapshot and schema: unlike the metadata file's name, our own tags leave it."""
        table = self._load_table()
        newest = newest_snapshot(self._dataset, table)
        snapshot = newest.snapshot.snapshot_id if newest.snapshot else 0
        return f"{table.metadata.table_uuid}/{snapshot}/{newest.schema.schema_id}"

    def plan(self, snapshot: str | None) -> SourceSnapshot:
        table = self._load_table()
        planned = choose_snapshot(self._dataset, table, snapshot)
        with self._reading(planned.where):
            return plan_snapshot(planned, trusts_statistics=self._trusts_statistics)

    def history(self) -> tuple[SnapshotInfo, ...]:
        """The current one and those that it was made from: not those that were withdrawn."""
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
        except Exception as error:  # noqa: BLE001 - any refusal of the catalog means: not pinned
            logger.warning(
                "%s: snapshot %s is not pinned, its files may expire while it is held: %s",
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
        except Exception as error:  # noqa: BLE001 - any refusal of the catalog leaves the tag
            logger.warning(
                "%s: tag %s stays on its table: %s", self._dataset.dataset_id, name, error
            )

    def pinned_labels(self, prefix: str) -> tuple[str, ...]:
        if self._catalog is None:
            return ()
        return tuple(
            name for name in self._load_table().metadata.refs if name.startswith(_tag_name(prefix))
        )

    def renew_pins(self, held: Collection[str]) -> None:
        if self._catalog is None:
            return
        ours = frozenset(map(_tag_name, held))
        where = self._dataset.dataset_id
        table = self._load_table()
        for name, tag in tuple(table.metadata.refs.items()):
            try:
                if name in ours:
                    self._set_tag(name, tag.snapshot_id)
                elif name.startswith(TAG_PREFIX) and _left_ms(table, tag) < 0:
                    logger.info("%s: tag %s is of a cluster that is gone", where, name)
                    self._set_tag(name, None, is_over=True)
            except Exception as error:  # noqa: BLE001 - any refusal of the catalog: as it was
                logger.warning("%s: tag %s stays as it is: %s", where, name, error)

    def _set_tag(self, name: str, wanted: int | None, *, is_over: bool = False) -> None:
        """Make the tag point at the snapshot `wanted`, for as long as a pin lasts, or remove it;
        with `is_over` only if its time is over."""
        for attempt in range(_TAG_ATTEMPTS):
            table = self._load_table()
            there = table.metadata.refs.get(name)
            left_ms = _left_ms(table, there) if there is not None else 0.0
            if (there is None and wanted is None) or (is_over and left_ms >= 0):
                return  # it is gone, or whose it is has prolonged it
            is_right = there is not None and there.snapshot_id == wanted
            if is_right and _PIN_MS / 2 < left_ms < float("inf"):
                return
            change = table.manage_snapshots()
            if there is not None:
                change = change.remove_tag(name)
            if wanted is not None:
                age_ms = max(0, _now_ms() - _written_ms(table, wanted))
                change = change.create_tag(wanted, name, max_ref_age_ms=age_ms + _PIN_MS)
            try:
                change.commit()
            except CommitFailedException:  # someone else wrote to the table meanwhile
                if attempt == _TAG_ATTEMPTS - 1:
                    raise

    def close(self) -> None:
        if self._catalog is not None:
            self._catalog.close()

    def _load_table(self) -> Table:
        """The table as it is now."""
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
        """Errors while manifests and footers are read."""
        try:
            with errors_prefixed(self._dataset):
                yield
        except AccelError:
            raise
        except FileNotFoundError as error:
            raise SnapshotGone(
                f"{where}: a file of the snapshot is gone ({error}); publish the newest snapshot"
            ) from error
        except pa.ArrowInvalid as error:
            raise NotAcceleratable(f"{where}: a data file is not Parquet: {error}") from error
        except ValueError as error:
            raise NotAcceleratable(f"{where}: cannot be planned: {error}") from error
        except Exception as error:  # file systems and drivers raise anything
            raise SourceUnavailable(
                f"{where}: planning failed: {type(error).__name__}: {str(error)[:500]}"
            ) from error


def _rows_of(snapshot: Snapshot) -> int | None:
    """Rows of a snapshot, as its writer summed them up. None with delete files: the sum has the
    rows that these remove."""
    summary = snapshot.summary
    if summary is None or summary["total-delete-files"] not in {None, "0"}:
        return None
    told = summary["total-records"]
    return int(told) if told and told.isdecimal() else None


def _check_catalog_options(dataset: Dataset) -> None:
    for name in ("catalog_uri", "table"):
        if not dataset.source.option(name):
            raise ConfigError(
                f"{dataset.dataset_id}: the iceberg connector needs {name!r} "
                "(or metadata_location alone)"
            )
    if "." not in (dataset.source.option("table") or ""):
        raise ConfigError(
            f"{dataset.dataset_id}: table must be 'namespace.name', "
            f"not {dataset.source.option('table')!r}"
        )


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _written_ms(table: Table, snapshot_id: int) -> int:
    """When the snapshot was written: the age of a tag counts from there."""
    snapshot = table.snapshot_by_id(snapshot_id)
    return snapshot.timestamp_ms if snapshot else _now_ms()


def _left_ms(table: Table, tag: SnapshotRef) -> float:
    """For how long the tag still keeps its snapshot; infinite: for ever."""
    if tag.max_ref_age_ms is None:
        return float("inf")
    return _written_ms(table, tag.snapshot_id) + tag.max_ref_age_ms - _now_ms()


def _tag_name(label: str) -> str:
    return label if label.startswith(TAG_PREFIX) else TAG_PREFIX + label
