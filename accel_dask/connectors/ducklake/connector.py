"""The entry point of the DuckLake connector."""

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
from accel_dask.connectors.ducklake.location import catalog_location
from accel_dask.connectors.probe import Probe, SourceFile
from accel_dask.connectors.secret_options import with_secrets
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset


class DuckLakeConnector(Connector):
    """Reads a table of a DuckLake whose catalog is in DuckDB, SQLite or PostgreSQL.

    A snapshot is a snapshot of the catalog, identified by its number. Hosts read the table's own
    Parquet files. Only the rows that are inlined in the catalog are copied.
    """

    requirement = "accel-dask[olap]"
    capabilities = Capabilities(extracts=True)
    location_option = "catalog"
    options = (
        Option(
            "catalog",
            "The catalog: a local DuckDB or SQLite file, or `postgresql://host/database`. Use "
            "`postgresql+tls://` to verify the server's certificate.",
            is_required=True,
            is_path=True,
        ),
        Option("table", "The table's name, as SCHEMA.NAME or NAME.", is_required=True),
        Option(
            "data_path",
            "The directory or object store location of the data files. It overrides the location "
            "that the catalog records.",
            is_path=True,
        ),
        Option(
            "metadata_schema",
            "The schema that contains the catalog's own tables, if it is not the default schema.",
        ),
        Option("user", "The PostgreSQL user name."),
        Option("password", "The PostgreSQL user's password.", is_secret=True),
        Option("tls_ca_file", "A file with the CA certificates to trust for PostgreSQL."),
        Option(
            EXTRACT_DIR,
            "The directory or object store location for the copies of inlined rows. It overrides "
            "the master's setting of the same name.",
        ),
    )

    def open(self, dataset: Dataset) -> SnapshotSource:
        from accel_dask.connectors.ducklake.source import DuckLakeSource

        return DuckLakeSource(dataset)

    def detects(self, location: str, options: Mapping[str, str]) -> bool:  # noqa: ARG002
        return location.endswith(".ducklake")

    def check_declaration(self, dataset: Dataset) -> None:
        if dataset.source.option("catalog"):
            catalog_location(dataset)

    def discover(self, dataset: Dataset, on_skip: Callable[[str], None]) -> Iterable[SourceTable]:  # noqa: ARG002
        return [
            SourceTable(label=name, source=dataset.source.with_options(table=name))
            for name in self._table_names(with_secrets(dataset))
        ]

    def check_connectivity(self, probe: Probe) -> SourceFile | None:
        probe.connect("database", probe.dataset.source.option("catalog") or "")
        if not probe.dataset.source.option("table"):
            probe.select_first_table(self._table_names)
        files = probe.step(
            "files", lambda: self.list_files(probe.dataset), lambda all_: counted(len(all_), "file")
        )
        return files[0] if files else None

    def list_files(self, dataset: Dataset) -> Sequence[SourceFile]:
        with closing(self.open_source(dataset)) as source:
            return [file for file in source.preview(None).files if file.path]

    def _table_names(self, dataset: Dataset) -> Sequence[str]:
        from accel_dask.connectors.ducklake.source import DuckLakeSource

        with self.reporting_missing_packages(dataset):
            return DuckLakeSource(dataset).table_names()
