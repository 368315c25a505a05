"""The entry points of the connectors `csv`, `jsonl`, `sqlite` and `duckdb`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Final, cast

from accel_dask.connectors.base import SnapshotSource
from accel_dask.connectors.connector import (
    EXTRACT_DIR,
    Capabilities,
    Connector,
    Option,
    SourceTable,
)
from accel_dask.connectors.file_formats import SUFFIXES
from accel_dask.connectors.probe import Probe, Step
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.object_stores.options import is_remote

if TYPE_CHECKING:
    from accel_dask.connectors.files.source import FileSource

_STORES: Final = "It can be local or in an object store: `s3://`, `gs://` or `abfss://`."
_TEXT: Final = (
    Option(
        "path",
        f"A file, a directory (searched recursively) or a glob pattern. {_STORES}",
        is_required=True,
        is_path=True,
    ),
    Option(
        "encoding",
        "The character encoding, such as `cp1252`, `latin-1` or `utf-16`. The default is `utf-8`, "
        "or `utf-16` if the file starts with its byte order mark.",
    ),
    Option(
        "row_number",
        "The name of an additional column that numbers the rows from 0, in the order of the files.",
    ),
)
_DATABASE: Final = (
    Option("path", f"The database file. {_STORES}", is_required=True, is_path=True),
    Option("table", "The name of a table or view. It is optional if the file has only one."),
    Option("query", "A SELECT statement in the database's own dialect, instead of `table`."),
)
_TYPES: Final = (
    Option(
        "schema",
        "The types of some or all columns, for example `zip VARCHAR, price DECIMAL(12,2)`. The "
        "types of the other columns are inferred by the first publish.",
    ),
    Option(
        "date_format",
        "The format of dates, as for DuckDB's `strptime`, such as `%d/%m/%Y`. By default, ISO "
        "8601 and other unambiguous formats are detected.",
    ),
    Option(
        "timestamp_format",
        "The format of timestamps, such as `%m/%d/%Y %H:%M`. By default, ISO 8601 and other "
        "unambiguous formats are detected.",
    ),
)
_EXTRACTION: Final = (
    Option(
        "partition_by",
        "The column by which rows are partitioned. Choose one, such as a date, that puts new rows "
        "in different partitions from existing rows. Timestamps are truncated "
        "to days. When rows change, the hosts reload only their partitions.",
    ),
    Option("seconds", "The timeout for reading the source, in seconds. The default is 3600."),
    Option(
        EXTRACT_DIR,
        "The directory or object store location for the extracted files. It overrides the "
        "master's setting of the same name.",
    ),
)


class _FileConnector(Connector):
    requirement = "accel-dask[server]"
    capabilities = Capabilities(extracts=True)

    def detects(self, location: str, options: Mapping[str, str]) -> bool:  # noqa: ARG002
        is_file = "://" not in location.removeprefix("file://") or is_remote(location)
        return is_file and location.endswith(SUFFIXES[self.name])

    def discover(self, dataset: Dataset, on_skip: Callable[[str], None]) -> Iterable[SourceTable]:  # noqa: ARG002
        return [
            SourceTable(
                label=table.label,
                source=dataset.source.with_options(**table.options),
                files=table.files,
                size_bytes=table.size_bytes,
            )
            for table in self._source(dataset).tables()
        ]

    def check_connectivity(self, probe: Probe) -> None:
        """Check that the files and their columns can be read.

        Hosts read only the extracted copies, so this method returns no file for them to test.
        """
        option = probe.dataset.source.option
        probe.step(
            "files",
            lambda: self._source(probe.dataset).listing().files,
            lambda files: counted(len(files), "file"),
            probe.connect_store(option("path") or ""),
        )
        if _DATABASE[0] in self.options and not (option("table") or option("query")):
            probe.select_first_table(
                lambda _: [table.label for table in self._source(probe.dataset).tables()]
            )
        preview = probe.step(
            "table",
            lambda: self._source(probe.dataset).preview(None),
            lambda preview: f"{counted(len(preview.columns), 'column')} can be read",
        )
        probe.steps += (Step(what="notice", told=notice) for notice in preview.notices)

    def _source(self, dataset: Dataset) -> FileSource:
        return cast("FileSource", self.open_source(dataset))


class CsvConnector(_FileConnector):
    """Reads CSV files, which can be compressed with gzip.

    In a directory, the files that end in `.csv` or `.tsv`, with or without `.gz`, are read. All
    files must have the same columns, in any order. The options `delimiter`, `quote`, `escape`,
    `comment`, `skip` and `header` are detected from the first lines of each file unless they are
    set.
    """

    options = (
        *_TEXT,
        Option(
            "delimiter",
            "The character between fields, or `tab` or `space`. A comma, a tab, a semicolon and "
            "`|` are detected. The default in `.tsv` files is a tab.",
        ),
        Option("quote", "The character that quotes fields, or `none`. `\"` and `'` are detected."),
        Option(
            "escape",
            "The character that precedes a literal quote, or `backslash` or `none`. A quote that "
            "is written twice is always accepted.",
        ),
        Option("comment", "The character that starts a comment line, or `none`. `#` is detected."),
        Option("skip", "The number of lines above the header, or above the first row."),
        Option("header", "Whether the table starts with its column names: `true` or `false`."),
        Option(
            "names",
            "The column names, separated by commas. By default they come from the header, or are "
            "`column1`, `column2` and so on.",
        ),
        Option(
            "null_values",
            "The strings that mean NULL, separated by commas, such as `NA,n/a`. An empty field is "
            "always NULL.",
        ),
        Option(
            "decimal",
            "The decimal separator, `.` or `,`. By default, it is detected for each column whose "
            "type is inferred.",
        ),
        Option(
            "thousands",
            "The character between groups of three digits, or `space`. The default is `.` with a "
            "decimal comma, and `,` with a decimal point.",
        ),
        *_TYPES,
        *_EXTRACTION,
    )

    def open(self, dataset: Dataset) -> SnapshotSource:
        from accel_dask.connectors.files.csv_files import CsvSource

        return CsvSource(dataset)


class JsonLinesConnector(_FileConnector):
    """Reads files with one JSON object per line, which can be compressed with gzip.

    In a directory, the files that end in `.jsonl`, `.ndjson` or `.json`, with or without `.gz`, are
    read. Each key becomes a column. Nested objects and arrays have the type JSON.
    """

    options = (*_TEXT, *_TYPES, *_EXTRACTION)

    def open(self, dataset: Dataset) -> SnapshotSource:
        from accel_dask.connectors.files.json_files import JsonLinesSource

        return JsonLinesSource(dataset)


class SqliteConnector(_FileConnector):
    """Reads a table, view or query from a SQLite database file.

    SQLite does not enforce column types, so the types are inferred from the values.
    """

    options = (*_DATABASE, *_TYPES, *_EXTRACTION)

    def open(self, dataset: Dataset) -> SnapshotSource:
        from accel_dask.connectors.files.sqlite_file import SqliteSource

        return SqliteSource(dataset)


class DuckDbConnector(_FileConnector):
    """Reads a table, view or query from a DuckDB database file.

    The file cannot be read while another process has it open for writing.
    """

    options = (*_DATABASE, *_EXTRACTION)

    def open(self, dataset: Dataset) -> SnapshotSource:
        from accel_dask.connectors.files.duckdb_file import DuckDbSource

        return DuckDbSource(dataset)
