"""The entry point of the Parquet connector."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from accel_dask.connectors.base import SnapshotSource
from accel_dask.connectors.connector import Connector, Option, SourceTable
from accel_dask.connectors.file_formats import format_hint
from accel_dask.connectors.probe import SourceFile
from accel_dask.connectors.secret_options import with_secrets
from accel_dask.errors import ConfigError
from accel_dask.model.datasets.dataset import Dataset


class ParquetConnector(Connector):
    """Reads a directory or glob pattern of Parquet files.

    A snapshot is the current list of files. Each file is identified by its path, size, and
    modification time or ETag.
    """

    requirement = "accel-dask[server]"
    options = (
        Option(
            "path",
            "A directory (searched recursively), a file or a glob pattern. It can be local or in "
            "an object store: `s3://`, `gs://` or `abfss://`.",
            is_required=True,
            is_path=True,
        ),
        Option(
            "hive",
            "Whether directory names such as `year=2025` become columns. By default they do if all "
            "files have the same partition keys. `true` rejects a directory whose files have "
            "different keys, and `false` ignores directory names.",
        ),
        Option(
            "hive_conflict",
            "Which value to use when a file has a column with the same name as a partition key. By "
            "default the two must be equal in every row. `file` uses the column, and the directory "
            "name only for files without that column. `directory` always uses the directory name, "
            "as Spark and DuckDB do.",
        ),
        Option(
            "ignore_table_format",
            "If `true`, files are read even if they are uncommitted or belong to a table format "
            "such as Delta Lake or DuckLake. The dataset then includes deleted and replaced rows.",
        ),
        Option(
            "schema",
            "Column types that cannot be inferred from the files or directory names, for example "
            "`zip VARCHAR, seen TIMESTAMP`. The load fails unless strings convert to the declared "
            "type one to one. By default, partition keys are BIGINT for integers, DATE for ISO "
            "dates, and VARCHAR otherwise.",
        ),
    )

    def open(self, dataset: Dataset) -> SnapshotSource:
        from accel_dask.connectors.parquet.source import ParquetSource

        return ParquetSource(dataset)

    def discover(self, dataset: Dataset, on_skip: Callable[[str], None]) -> Iterable[SourceTable]:
        from accel_dask.connectors.parquet.discovery import tables_below

        return tables_below(dataset, on_skip)

    def list_files(self, dataset: Dataset) -> Sequence[SourceFile]:
        """List the Parquet files without reading their schemas.

        The listing therefore succeeds even if the location contains several different tables.
        """
        from accel_dask.connectors.parquet.locations import place_of

        self.open_source(dataset).close()  # validates the options
        options = dict(with_secrets(dataset).source.options)
        listing = place_of(options["path"], options).list()
        if not listing.files:
            raise ConfigError(
                f"No Parquet files were found at {options['path']}. Check the path."
                f"{format_hint(listing.others)}"
            )
        return listing.files
