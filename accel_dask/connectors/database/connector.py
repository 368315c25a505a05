"""The entry point of the database connector, which users select with `--connector engine`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing

from accel_dask.connectors.base import SnapshotSource
from accel_dask.connectors.connector import (
    EXTRACT_DIR,
    Capabilities,
    Connector,
    Option,
    SourceTable,
)
from accel_dask.connectors.database.drivers import driver_of
from accel_dask.connectors.olap.settings import ALL_SCHEMES, kind_at
from accel_dask.connectors.probe import Probe
from accel_dask.connectors.secret_options import DRIVER_PREFIX, with_secrets
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset


class DatabaseConnector(Connector):
    """Reads a table or query from PostgreSQL, MySQL, Trino, Flight SQL or any ADBC driver.

    A snapshot is the content of the table at one point in time. The rows are extracted to Parquet
    files. The cluster retains these files while it serves the snapshot.
    """

    requirement = "accel-dask[olap]"
    capabilities = Capabilities(extracts=True)
    location_option = "uri"
    schemes = ALL_SCHEMES
    option_prefixes = (DRIVER_PREFIX,)
    options = (
        Option(
            "uri",
            "The database's address: `postgresql://host/database`, `mysql://host/database`, "
            "`trino://host:port/catalog`, or `grpc://host:port` for Arrow Flight SQL. Append "
            "`+tls` to the scheme to use TLS. With `driver`, this is the driver's own URI, "
            "and is optional.",
            is_required=True,
        ),
        Option("table", "The table's name, as SCHEMA.NAME."),
        Option("query", "A SELECT statement in the database's own dialect, instead of `table`."),
        Option(
            "partition_by",
            "The column by which rows are partitioned. Choose one, such as a date, that puts new "
            "rows in different partitions from existing rows. Timestamps are "
            "truncated to days. When rows change, only their partitions are reloaded.",
        ),
        Option("user", "The user name."),
        Option("password", "The user's password.", is_secret=True),
        Option("tls_ca_file", "A file with the CA certificates to trust."),
        Option(
            "dialect",
            "The kind of server, if the scheme does not imply it: `starrocks`.",
        ),
        Option(
            "driver",
            "The name of an installed ADBC driver, such as `snowflake` or `bigquery`. An option "
            "`driver.NAME` sets the driver's own option NAME.",
        ),
        Option(
            "quote",
            "With `driver`, the character that quotes identifiers. The default is a backtick for "
            "bigquery, databricks, mysql and spark, and otherwise a double quote.",
        ),
        Option("seconds", "The timeout for reading the table, in seconds. The default is 3600."),
        Option(
            "recheck_seconds",
            "The maximum time between reads of a polled table, even if the database reports no "
            "change. The default is 600.",
        ),
        Option(
            EXTRACT_DIR,
            "The directory or object store location for the extracted files. It overrides the "
            "master's setting of the same name.",
        ),
    )

    def open(self, dataset: Dataset) -> SnapshotSource:
        from accel_dask.connectors.database.source import DatabaseSource, DriverSource

        return DriverSource(dataset) if driver_of(dataset) else DatabaseSource(dataset)

    def missing_options(self, options: Mapping[str, str]) -> Sequence[str]:
        return () if options.get("driver") else super().missing_options(options)

    def check_declaration(self, dataset: Dataset) -> None:
        if not driver_of(dataset) and (uri := dataset.source.option("uri")):
            kind_at(uri, str(dataset.dataset_id))

    def discover(self, dataset: Dataset, on_skip: Callable[[str], None]) -> Iterable[SourceTable]:  # noqa: ARG002
        from accel_dask.connectors.database.list_tables import list_tables

        return [
            SourceTable(label=name, source=dataset.source.with_options(table=name))
            for name in list_tables(with_secrets(dataset))
        ]

    def check_connectivity(self, probe: Probe) -> None:
        from accel_dask.connectors.database.list_tables import list_tables

        option = probe.dataset.source.option
        # This also runs in the master, which loads an ADBC driver only in a child process.
        if not any(map(option, ("driver", "driver_env", "driver_file"))):
            probe.connect("database", option("uri") or "")
            if not any(map(option, ("table", "query"))):
                probe.select_first_table(list_tables)

        def count_columns() -> int:
            with closing(self.open_source(probe.dataset)) as source:
                return len(source.preview(None).columns)

        probe.step("table", count_columns, lambda count: f"{counted(count, 'column')} can be read")
