"""Plans snapshots of a database table or query by extracting it to Parquet files."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Collection
from contextlib import closing
from dataclasses import replace
from typing import Final
from urllib.parse import urlsplit

from accel_dask.connectors.base import PlanMonitor, SnapshotSource
from accel_dask.connectors.database.errors import translated
from accel_dask.connectors.database.extract import (
    DatabaseTable,
    ExtractOrder,
    extract,
    run_extract,
    store_of,
)
from accel_dask.connectors.database.retained_files import Pin, RetainedFiles
from accel_dask.connectors.database.versions import (
    VERSIONED,
    no_version,
    partition_versions,
    postgres_version,
    recheck_period,
)
from accel_dask.connectors.olap.registry import open_engine
from accel_dask.connectors.olap.settings import EngineSettings, kind_at
from accel_dask.connectors.parquet.source import ParquetSource
from accel_dask.errors import ConfigError, SnapshotGone
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.snapshot import SourceSnapshot

_SECONDS: Final = 3600.0
_RECHECK_SECONDS: Final = 600.0
_PREVIEW_SECONDS: Final = 30.0
"""The timeout for a preview. Without it, a locked table would keep the user waiting."""


class DatabaseSource(SnapshotSource):
    """A database table or query. See `SnapshotSource`."""

    def __init__(self, dataset: Dataset) -> None:
        """Validate the options.

        Raises:
            ConfigError: If an option is invalid.
        """
        self.dataset = dataset
        self._table = database_table(dataset)
        self._seconds = _seconds(dataset, "seconds", _SECONDS)
        self._recheck_seconds = _seconds(dataset, "recheck_seconds", _RECHECK_SECONDS)
        self._monitor = PlanMonitor()

    def current_version(self) -> str:
        period = recheck_period(str(self.dataset.dataset_id), self._recheck_seconds, time.time())
        return f"{self._reported_version()}/{period}"

    def _reported_version(self) -> str:
        table = self._table
        kind = table.settings.kind
        if kind != "postgresql" and not (table.dialect in VERSIONED and table.table):
            return no_version()
        with (
            translated(self._where),
            closing(open_engine(table.settings, table.dialect)) as engine,
        ):
            if kind == "postgresql":
                return postgres_version(engine, table.table)
            with engine.cursor() as cursor:
                return partition_versions(cursor, table.table)

    def set_monitor(self, monitor: PlanMonitor) -> None:
        self._monitor = monitor

    def plan(self, snapshot: str | None) -> SourceSnapshot:
        order = self._order(self._location())
        if snapshot is not None:
            pin = self._retained().pinned(snapshot)
            if pin is None:
                raise SnapshotGone(
                    f"{self._where}: Snapshot {snapshot} is no longer retained, and the "
                    "database cannot return earlier versions of a table. Publish the latest "
                    "snapshot instead."
                )
            return self._planned(order, pin)
        read_ns = time.time_ns()
        done = run_extract(order, self._monitor)
        pin = Pin(files=done.files, read_ns=read_ns, types=done.types)
        return self._planned(order, pin, done.notices)

    def preview(self, snapshot: str | None) -> SourceSnapshot:  # noqa: ARG002 - only the master can read pinned files
        with tempfile.TemporaryDirectory(prefix="accel-preview-") as directory:
            seconds = min(self._seconds, _PREVIEW_SECONDS)
            order = replace(self._order(directory), is_empty=True, seconds=seconds)
            done = extract(order)
            pin = Pin(files=done.files, read_ns=0, types=done.types)
            planned = self._planned(order, pin, done.notices)
        return replace(planned, files=())

    def pin(self, planned: SourceSnapshot, label: str) -> None:
        store = store_of(self._order(self._location()))
        files = tuple(store.name_of(file.path) for file in planned.files)
        types = tuple(
            (column.name, column.type)
            for column in planned.columns
            if column.type.startswith(("ENUM(", "INTERVAL"))
        )
        self._retained().pin(label, Pin(files=files, read_ns=planned.sequence * 1000, types=types))

    def unpin(self, label: str) -> None:
        self._retained().unpin([label])

    def pinned_labels(self, prefix: str) -> tuple[str, ...]:
        return tuple(label for label in self._retained().labels() if label.startswith(prefix))

    def renew_pins(self, labels: Collection[str]) -> None:
        self._retained().renew(labels)
        root = self._location().rpartition("/")[0]
        for dataset in self._retained(root).abandoned():
            self._retained(f"{root}/{dataset}").renew(())

    @property
    def _where(self) -> str:
        return f"{self.dataset.dataset_id} ({self._table})"

    def _retained(self, location: str = "") -> RetainedFiles:
        return RetainedFiles(store_of(self._order(location or self._location())))

    def _location(self) -> str:
        root = self.dataset.source.option("extract_dir")
        if not root:
            raise ConfigError(
                f"{self.dataset.dataset_id}: A database source requires extract_dir in the "
                "[master] settings. Set it to a directory that the master can write and all "
                "hosts can read, or to a location in an object store."
            )
        return f"{root.rstrip('/')}/{self.dataset.dataset_id}"

    def _order(self, location: str) -> ExtractOrder:
        return ExtractOrder(
            dataset=self.dataset,
            table=self._table,
            location=location,
            seconds=self._seconds,
        )

    def _planned(
        self, order: ExtractOrder, pin: Pin, notices: tuple[str, ...] = ()
    ) -> SourceSnapshot:
        """Build a snapshot from the extracted files that `pin` lists."""
        options = (("hive", "false"), ("path", order.location))
        source = ParquetSource(
            replace(self.dataset, source=SourceSpec(connector="parquet", options=options)),
            store_of(order).place(pin.files, pin.read_ns),
            str(self._table),
            dict(pin.types),
        )
        planned = source.plan(None)
        by, is_mysql = self._table.partition_by, self._table.settings.kind == "mysql"
        return replace(
            planned,
            columns=tuple(
                replace(column, is_ordered=column.is_ordered and not is_mysql)
                for column in planned.columns
            ),
            sort_by=tuple(column.name for column in planned.columns if column.name == by),
            notices=(*notices, *(_without_files(text, planned) for text in planned.notices)),
        )


def _without_files(notice: str, planned: SourceSnapshot) -> str:
    """Remove the names of extracted files from a notice. These names mean nothing to users."""
    for file in planned.files:
        notice = notice.replace(f" ({file.path})", "")
    return notice


def database_table(dataset: Dataset) -> DatabaseTable:
    """Return the table or query that is specified in the dataset's options.

    Raises:
        ConfigError: If the options are invalid.
    """
    option, where = dataset.source.option, str(dataset.dataset_id)
    table, query = option("table") or "", option("query") or ""
    if bool(table) == bool(query):
        raise ConfigError(
            f"{where}: Set either the 'table' option or the 'query' option, but not both."
        )
    return DatabaseTable(
        settings=engine_settings(dataset),
        dialect=option("dialect") or "",
        table=table,
        query=query,
        partition_by=option("partition_by") or "",
    )


def engine_settings(dataset: Dataset) -> EngineSettings:
    """Return the database's connection settings, or raise `ConfigError` if they are invalid."""
    option = dataset.source.option
    uri = option("uri") or ""
    return EngineSettings(
        kind=kind_at(uri, str(dataset.dataset_id)),
        uri=uri,
        user=option("user") or urlsplit(uri).username or "",
        secret=option("password") or "",
        tls_ca_file=option("tls_ca_file") or "",
    )


def _seconds(dataset: Dataset, option: str, default: float) -> float:
    text = dataset.source.option(option)
    try:
        seconds = float(text) if text else default
    except ValueError:
        seconds = 0.0
    if not seconds > 0:
        raise ConfigError(
            f"{dataset.dataset_id}: The {option!r} option must be a number greater than 0, not "
            f"{text!r}."
        )
    return seconds
