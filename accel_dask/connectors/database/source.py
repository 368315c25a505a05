"""Plans snapshots of a table by extracting it to Parquet files."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Collection, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import ClassVar, Final
from urllib.parse import urlsplit

from accel_dask.connectors.base import PlanMonitor, SnapshotSource
from accel_dask.connectors.database.adbc import open_flight_sql, open_result
from accel_dask.connectors.database.drivers import TESTED, driver_of
from accel_dask.connectors.database.errors import translated
from accel_dask.connectors.database.extract import (
    ExtractOrder,
    extract,
    run_extract,
    store_of,
)
from accel_dask.connectors.database.retained_files import Pin, RetainedFiles
from accel_dask.connectors.database.tables import OpenTable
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
_UNVERIFIED: Final = frozenset({"starrocks"})
_UNVERIFIED_NOTICE: Final = (
    "Support for the {} is based on its documentation and has never been tested against a "
    "server. Compare the rows before you rely on them."
)


class ExtractedSource(SnapshotSource):
    """A table whose rows are copied to Parquet files. See `SnapshotSource`.

    A subclass implements `current_version` and `open_table`. Its constructor must take only the
    dataset, because the extraction process creates an instance of its own.
    """

    is_isolated: ClassVar[bool] = False
    """Whether previews also need a child process, because the driver might crash or hang."""

    def __init__(self, dataset: Dataset, name: str, options_hash: str = "") -> None:
        """Validate the options.

        Args:
            name: The table's name, for messages.
            options_hash: A hash of the options that inferred types depend on. Empty if the source
                does not infer types.

        Raises:
            ConfigError: If an option is invalid.
        """
        self.dataset = dataset
        self._name = name
        self._options_hash = options_hash
        self._seconds = _seconds(dataset, "seconds", _SECONDS)
        self._monitor = PlanMonitor()
        self._inferred: tuple[tuple[str, str], ...] = ()
        """The inferred types of the snapshot that was planned last."""

    def open_table(self, order: ExtractOrder, scratch: Path) -> AbstractContextManager[OpenTable]:
        """Open the table. `scratch` is a directory that is deleted after the extraction."""
        raise NotImplementedError

    def set_monitor(self, monitor: PlanMonitor) -> None:
        self._monitor = monitor

    def plan(self, snapshot: str | None) -> SourceSnapshot:
        order = self._order(self._location())
        if snapshot is not None:
            pin = self._retained().pinned(snapshot)
            if pin is None:
                raise SnapshotGone(
                    f"{self._where}: Snapshot {snapshot} is no longer retained. It cannot be read "
                    "again, because the source has only the table's current rows. Publish the "
                    "latest snapshot instead."
                )
            self._inferred = pin.inferred
            return self._planned(order, pin)
        if self._options_hash:
            order = replace(order, inferred=self._retained().inferred(self._options_hash))
        read_ns = time.time_ns()
        done = run_extract(order, self._monitor)
        self._inferred = done.inferred
        pin = Pin(
            files=done.files, read_ns=read_ns, types=done.types, descriptions=done.descriptions
        )
        return self._planned(order, pin, done.notices)

    def preview(self, snapshot: str | None) -> SourceSnapshot:  # noqa: ARG002 - only the master can read pinned files
        with tempfile.TemporaryDirectory(prefix="accel-preview-") as directory:
            seconds = min(self._seconds, _PREVIEW_SECONDS)
            order = replace(self._order(directory), is_empty=True, seconds=seconds)
            done = run_extract(order, self._monitor) if self.is_isolated else extract(order)
            pin = Pin(files=done.files, read_ns=0, types=done.types, descriptions=done.descriptions)
            planned = self._planned(order, pin, done.notices)
        return replace(planned, files=())

    def pin(self, planned: SourceSnapshot, label: str) -> None:
        store = store_of(self._order(self._location()))
        files = tuple(store.name_of(file.path) for file in planned.files)
        types = tuple(
            (column.name, column.type)
            for column in planned.columns
            if column.type.startswith(("ENUM(", "INTERVAL", "UUID"))
        )
        pin = Pin(
            files=files,
            read_ns=planned.sequence * 1000,
            types=types,
            inferred=self._inferred,
            inferred_with=self._options_hash,
            descriptions=planned.descriptions,
        )
        self._retained().pin(label, pin)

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
        return f"{self.dataset.dataset_id} ({self._name})"

    def _retained(self, location: str = "") -> RetainedFiles:
        return RetainedFiles(store_of(self._order(location or self._location())))

    def _location(self) -> str:
        root = self.dataset.source.option("extract_dir")
        if not root:
            raise ConfigError(
                f"{self.dataset.dataset_id}: This source requires extract_dir in the "
                "[master] settings. Set it to a directory that the master can write and all "
                "hosts can read, or to a location in an object store."
            )
        return f"{root.rstrip('/')}/{self.dataset.dataset_id}"

    def _order(self, location: str) -> ExtractOrder:
        return ExtractOrder(
            dataset=self.dataset,
            source_class=f"{type(self).__module__}:{type(self).__qualname__}",
            table=self._name,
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
            self._name,
            dict(pin.types),
        )
        planned = source.plan(None)
        by = self.dataset.source.option("partition_by")
        return replace(
            planned,
            sort_by=tuple(column.name for column in planned.columns if column.name == by),
            notices=(*notices, *(_without_files(text, planned) for text in planned.notices)),
            descriptions=pin.descriptions,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseTable:
    """A table or query, together with its database."""

    settings: EngineSettings
    dialect: str
    table: str = ""
    query: str = ""

    def __str__(self) -> str:
        return f"{self.table or 'the query'} at {self.settings}"


class DatabaseSource(ExtractedSource):
    """A table or query on a database server."""

    def __init__(self, dataset: Dataset) -> None:
        self._table = database_table(dataset)
        super().__init__(dataset, str(self._table))
        self._recheck_seconds = _seconds(dataset, "recheck_seconds", _RECHECK_SECONDS)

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

    @contextmanager
    def open_table(self, order: ExtractOrder, scratch: Path) -> Iterator[OpenTable]:  # noqa: ARG002
        table = _with_dialect(self._table)
        is_unverified = table.dialect in _UNVERIFIED
        notices = (_UNVERIFIED_NOTICE.format(f"{table.dialect} dialect"),) if is_unverified else ()
        with _opened(table, order) as opened:
            yield replace(opened, notices=notices)

    def _planned(
        self, order: ExtractOrder, pin: Pin, notices: tuple[str, ...] = ()
    ) -> SourceSnapshot:
        planned = super()._planned(order, pin, notices)
        if self._table.settings.kind != "mysql":
            return planned
        columns = tuple(replace(column, is_ordered=False) for column in planned.columns)
        return replace(planned, columns=columns)


class DriverSource(ExtractedSource):
    """A table or query that is read through an ADBC driver of the operator's choice."""

    is_isolated = True

    def __init__(self, dataset: Dataset) -> None:
        driver, (table, _) = driver_of(dataset), _table_and_query(dataset)
        assert driver is not None
        self._driver = driver
        super().__init__(dataset, f"{table or 'the query'} via the {driver}")

    def current_version(self) -> str:
        return no_version()

    @contextmanager
    def open_table(self, order: ExtractOrder, scratch: Path) -> Iterator[OpenTable]:  # noqa: ARG002
        driver = self._driver
        notices = () if driver.name in TESTED else (_UNVERIFIED_NOTICE.format(driver),)
        with driver.connection() as connection, connection.cursor() as cursor:
            opened = open_result(cursor, order, driver.quote, infers_types=driver.name == "sqlite")
            yield replace(opened, notices=notices)


def _with_dialect(table: DatabaseTable) -> DatabaseTable:
    """Return `table` with its SQL dialect filled in.

    For the MySQL protocol, a missing dialect is detected by querying the server.
    """
    if table.settings.kind != "mysql" or table.dialect:
        return table
    from accel_dask.connectors.olap.mysql import dialect_at

    return replace(table, dialect=dialect_at(table.settings))


def _opened(table: DatabaseTable, order: ExtractOrder) -> AbstractContextManager[OpenTable]:
    from accel_dask.connectors.olap.adbc import FlightSqlEngine, PostgresEngine
    from accel_dask.connectors.olap.mysql import MySqlEngine

    engine, seconds = open_engine(table.settings, table.dialect), order.seconds
    if table.settings.kind == "trino":
        from accel_dask.connectors.database.trino import open_trino

        return open_trino(engine, table.table, table.query, seconds)
    if isinstance(engine, PostgresEngine):
        from accel_dask.connectors.database.postgres import open_postgres

        return open_postgres(engine, table.table, table.query, seconds)
    if isinstance(engine, MySqlEngine):
        from accel_dask.connectors.database.mysql import open_mysql

        return open_mysql(
            engine, table.dialect, table.table, table.query, seconds, is_empty=order.is_empty
        )
    assert isinstance(engine, FlightSqlEngine)
    return open_flight_sql(engine, order)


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
    table, query = _table_and_query(dataset)
    return DatabaseTable(
        settings=engine_settings(dataset),
        dialect=dataset.source.option("dialect") or "",
        table=table,
        query=query,
    )


def _table_and_query(dataset: Dataset) -> tuple[str, str]:
    table, query = dataset.source.option("table") or "", dataset.source.option("query") or ""
    if bool(table) == bool(query):
        raise ConfigError(
            f"{dataset.dataset_id}: Set either the 'table' option or the 'query' option, but not "
            "both."
        )
    return table, query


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
