"""Detects Parquet files that belong to a table format such as Delta Lake or Iceberg.

Such files can contain deleted, replaced and uncommitted rows. Only the table's metadata shows which
rows are current. A table is recognized by a metadata directory in one of a file's parent
directories. It can also be recognized by the names and footers of its data files.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from enum import StrEnum
from functools import cache
from typing import Final

from accel_dask.connectors.parquet.files import FileFacts
from accel_dask.connectors.parquet.listing import Listing, parents_of
from accel_dask.connectors.parquet.locations import Place
from accel_dask.errors import AccessRefused


class Format(StrEnum):
    """A table format, whose metadata determines which data files belong to the table."""

    DELTA = "Delta Lake"
    ICEBERG = "Iceberg"
    HUDI = "Hudi"
    PAIMON = "Paimon"
    DUCKLAKE = "DuckLake"
    LANCE = "Lance"
    HIVE_ACID = "Hive ACID"
    SPARK_SINK = "Spark Structured Streaming"
    """The output of a Spark streaming job. Unlike the other formats, it can be read as plain
    Parquet files. See the module `commits`.
    """


_UUID: Final = r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"
_ICEBERG_VERSION: Final = rf"(?:v\d+(?:-[^/]*)?|\d{{5,}}-[^/]*|[^/]*{_UUID})"
_METADATA: Final = (
    (Format.DELTA, "_delta_log", r"(?:/|$)"),
    (Format.ICEBERG, "metadata", rf"/{_ICEBERG_VERSION}(?:\.gz)?\.metadata\.json(?:\.gz)?$"),
    (Format.ICEBERG, "metadata", r"/(?:[^/]*-m\d+|snap-\d+-[^/]*)\.avro$"),
    (Format.HUDI, ".hoodie", r"(?:/|$)"),
    (Format.PAIMON, "snapshot", r"/snapshot-\d+$"),
    (Format.PAIMON, "schema", r"/schema-\d+$"),
    (Format.LANCE, "_versions", r"/\d+\.manifest$"),
    (Format.SPARK_SINK, "_spark_metadata", r"(?:/|$)"),
)
"""For each format, the name of its metadata directory and a pattern for the paths in that
directory.
"""
_DATA: Final = (
    (Format.DELTA, rf"deletion_vector_{_UUID}\.bin$"),
    (Format.HUDI, r"\.hoodie_partition_metadata[^/]*$"),
    (Format.HUDI, rf"{_UUID}-\d+_\d+-\d+-\d+_\d{{14,17}}\.parquet$"),
    (Format.PAIMON, rf"bucket-\w+/(?:data|changelog)-{_UUID}-\d+\.[^/]+$"),
    (Format.DUCKLAKE, rf"ducklake-{_UUID}[^/]*$"),
    (Format.HIVE_ACID, r"(?:base|(?:delete_)?delta_\d{7})_\d{7}(?:_\d{4})?(?:_v\d+)?(?:/|$)"),
    (Format.HIVE_ACID, r"_orc_acid_version$"),
)
"""Patterns for file names that are specific to a table format. They identify a table even if its
metadata is stored elsewhere, such as in a database.
"""
_MARKERS: Final = (*((kind, re.escape(name) + rest) for kind, name, rest in _METADATA), *_DATA)
_MARKER: Final = re.compile(f"/(?:{'|'.join(f'({pattern})' for _, pattern in _MARKERS)})")
_METADATA_DIRECTORIES: Final = frozenset(name for _, name, _ in _METADATA)
_ICEBERG_FILE: Final = re.compile(rf"/(?:\d{{5}}-\d+-|\d{{8}}_\d{{6}}_\w+-)?{_UUID}[^/]*$")
"""Matches the data file names used by Iceberg libraries, Trino and DuckDB.

A matching file counts as an Iceberg file only if it also has field IDs.
"""
_REQUESTS: Final = 8


@dataclass(frozen=True, slots=True, order=True)
class Table:
    """A table that some of the listed files belong to."""

    directory: str
    format: Format
    has_metadata: bool = True
    """Whether the table's metadata was found.

    If not, the table's root directory is unknown, and `directory` may be one of its subdirectories.
    """

    @property
    def refusal(self) -> str:
        """A message that explains why the files cannot be read as plain Parquet, and what to do."""
        directory = self.directory if self.has_metadata else "DIRECTORY"
        remedy = {
            Format.DELTA: f"Declare it with --delta {directory}",
            Format.ICEBERG: "Declare it with --table and --catalog-uri, or with --option "
            f"metadata_location={directory}",
            Format.DUCKLAKE: "Declare it with --connector ducklake, --location CATALOG and --table",
        }.get(
            self.format,
            f"{self.format} tables are not supported: export the table to Parquet, Iceberg or "
            "Delta Lake, or load it through a query engine with --engine",
        )
        return (
            f"{self.directory} belongs to a table in {self.format} format, whose files can "
            f"contain deleted, replaced or uncommitted rows. {remedy}"
        )


def find_tables(place: Place, listing: Listing) -> Mapping[str, Table]:
    """Find the listed files that belong to a table in a format such as Delta Lake.

    Return a map from each such file to its table. If the listing is empty but `place` is inside a
    table, map the directory of `place` to that table.
    """
    above = (place.real_directory, *parents_of(place.real_directory))
    probes = [f"{path}/{name}" for path in above for name in _METADATA_DIRECTORIES]
    # A local listing omits the content of hidden and unmatched directories.
    others = (path.removesuffix("/") for path in listing.others)
    probes += [path for path in others if path.rpartition("/")[2] in _METADATA_DIRECTORIES]

    def probe(directory: str) -> tuple[str, ...]:
        try:
            return place.sample(directory)
        except AccessRefused:  # the credentials may be limited to the dataset's directory
            return ()

    with ThreadPoolExecutor(_REQUESTS) as pool:
        probed = [path for paths in pool.map(probe, probes) for path in paths]
    paths = [file.path for file in listing.files]
    tables: dict[str, Table] = {}
    for table in sorted(set(_tables_in((*probed, *listing.others, *paths))), key=_precedence):
        tables.setdefault(table.directory, table)

    def best(directories: Iterable[str]) -> Table | None:
        found = (tables[directory] for directory in directories if directory in tables)
        return min(found, key=_precedence, default=None)

    @cache
    def table_at(directory: str) -> Table | None:
        return best((directory, *parents_of(directory), *above))

    directories = {path: path.rpartition("/")[0] for path in paths}
    return {
        path: owner
        for path, directory in (directories or {place.real_directory: place.real_directory}).items()
        if (owner := table_at(directory))
    }


def table_by_footer(path: str, facts: FileFacts) -> Table | None:
    """Detect whether a file belongs to an Iceberg table, using the file's footer and name.

    This finds tables whose metadata is stored elsewhere. Return the table, or None if the file is
    not an Iceberg data or delete file.
    """
    has_ids = all(column.field_id is not None for column in facts.columns)
    if has_ids and (facts.has_iceberg_schema or _ICEBERG_FILE.search(path)):
        return Table(path.rpartition("/")[0], Format.ICEBERG, has_metadata=False)
    return None


def _tables_in(paths: Iterable[str]) -> Iterator[Table]:
    for path in paths:
        for match in _MARKER.finditer(path):
            index = (match.lastindex or 1) - 1
            yield Table(path[: match.start()], _MARKERS[index][0], index < len(_METADATA))


def _precedence(table: Table) -> tuple[bool, int, int]:
    """Return a sort key for choosing among the tables that a file might belong to.

    Tables that were detected by metadata are preferred to tables that were detected by file names.
    Next, the table with the deepest directory is preferred. Any remaining tie is decided by the
    order of the members of `Format`.
    """
    return not table.has_metadata, -len(table.directory), list(Format).index(table.format)
