"""Reads and caches the footers of Parquet files."""

from __future__ import annotations

import glob
import struct
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import duckdb
from cachetools import LRUCache

from accel_dask.connectors.parquet.categories import Categories, read_categories
from accel_dask.connectors.parquet.listing import ListedFile
from accel_dask.connectors.parquet.locations import Place
from accel_dask.errors import SnapshotGone
from accel_dask.model.datasets.bounds import merge_stats
from accel_dask.model.datasets.descriptions import description_in
from accel_dask.model.datasets.pandas_index import StoredIndex, stored_index
from accel_dask.model.datasets.pandas_metadata import ordered_categories
from accel_dask.model.datasets.parquet_columns import (
    SCHEMA_SQL,
    WRITERS_SQL,
    FileColumn,
    top_level_columns,
)
from accel_dask.model.datasets.parquet_types import dataset_type
from accel_dask.model.datasets.snapshot import ColumnStats
from accel_dask.sql.types import FLOATS

_FEW_FILES: Final = 32
"""The maximum number of footers to read with the shared DuckDB instance.

The shared instance has no metadata cache, so it parses each footer several times. For more files,
it is cheaper to start a new instance with a cache, which costs 12 ms of CPU time.
"""
_BATCH: Final = 250
_READERS: Final = 8
_MAX_CACHED_COLUMNS: Final = 300_000
"""The capacity of the footer cache, as a total number of columns. A full cache uses about 100 MiB.
"""
_SETTLED_NS: Final = 1_000_000_000
"""A footer is cached only if its file is at least this old.

A newer file could be modified again without a change in its timestamp. The cache would not detect
that modification.
"""
# The statistics of these types do not round-trip through strings.
_NO_BOUNDS: Final = ("BLOB", "UUID", "INT96")
_NO_INDEX: Final = StoredIndex()


@dataclass(frozen=True, slots=True)
class FileFacts:
    """The information from one file's footer."""

    rows: int
    columns: tuple[FileColumn, ...]
    stats: Mapping[str, ColumnStats]
    """The statistics of the supported scalar columns, in the file's own types."""
    has_iceberg_schema: bool = False
    """Whether the footer has the metadata key `iceberg.schema`, which Iceberg writers add."""
    index: StoredIndex = _NO_INDEX
    categories: Mapping[str, frozenset[Categories]] = field(default_factory=dict)
    """The category lists of each ordered categorical column.

    Parquet files store the categories of string columns only. A column of any other type maps to an
    empty set. So does a partition column that exists only in directory names.
    """
    description: str = ""
    """The description of the table in the footer's key-value metadata."""


def read_facts(files: Sequence[ListedFile], place: Place, source: str) -> Mapping[str, FileFacts]:
    """Return the footer information of `files` by path, using the cache where possible.

    `files` must include all current files of `source`. If the cache has a footer for a file of
    `source` that is not in `files`, that footer is evicted.

    Raises:
        duckdb.Error: If a file is missing or is not a Parquet file.
        LoadError, ConfigError: If `place` cannot read a file.
    """
    known = _KNOWN.find(files)
    _KNOWN.evict_others(source, known.keys())
    missing = [file for file in files if file.path not in known]
    if missing:
        started_ns = time.time_ns()
        with _engine_for(len(missing)) as engine:
            groups = [missing[at : at + _BATCH] for at in range(0, len(missing), _BATCH)]
            with ThreadPoolExecutor(min(len(groups), _READERS)) as readers:
                for facts in readers.map(lambda group: _read(engine, group, place), groups):
                    known |= facts
        settled = [
            f for f in missing if max(f.changed_ns, f.modified_ns) < started_ns - _SETTLED_NS
        ]
        _KNOWN.store(source, settled, known)
    return known


class _CachedFooter(NamedTuple):
    source: str
    file: ListedFile
    facts: FileFacts


class _Entries(LRUCache[str, _CachedFooter]):
    """An LRU cache of footers by file path. It also tracks which paths belong to each source."""

    def __init__(self) -> None:
        super().__init__(_MAX_CACHED_COLUMNS, getsizeof=lambda entry: 1 + len(entry.facts.stats))
        self.paths_by_source: dict[str, set[str]] = {}

    def add(self, entry: _CachedFooter) -> None:
        self.pop(entry.file.path, None)
        self[entry.file.path] = entry
        self.paths_by_source.setdefault(entry.source, set()).add(entry.file.path)

    def __delitem__(self, path: str) -> None:
        source = self[path].source
        super().__delitem__(path)
        self.paths_by_source[source].remove(path)
        if not self.paths_by_source[source]:
            del self.paths_by_source[source]


class _FooterCache:
    """A thread-safe LRU cache of footers. An entry is valid only while its file is unchanged."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._entries = _Entries()

    def find(self, files: Iterable[ListedFile]) -> dict[str, FileFacts]:
        with self._lock:
            entries = [(file, self._entries.get(file.path)) for file in files]
        return {file.path: entry.facts for file, entry in entries if entry and entry.file == file}

    def store(
        self, source: str, files: Iterable[ListedFile], facts: Mapping[str, FileFacts]
    ) -> None:
        with self._lock:
            for file in files:
                self._entries.add(_CachedFooter(source, file, facts[file.path]))

    def evict_others(self, source: str, paths: Iterable[str]) -> None:
        with self._lock:
            for path in self._entries.paths_by_source.get(source, set()).difference(paths):
                del self._entries[path]


_KNOWN: Final = _FooterCache()


@contextmanager
def _engine_for(files: int) -> Iterator[duckdb.DuckDBPyConnection]:
    """Provide a DuckDB connection for reading footers. `files` is the number of files to read.

    For a few files, the shared DuckDB instance is used. For many files, a new instance is started.
    """
    if files <= _FEW_FILES:
        with _shared_engine().cursor() as cursor:
            yield cursor
        return
    with _new_engine() as engine:
        engine.execute("SET GLOBAL parquet_metadata_cache = true")  # freed on close
        yield engine


def _new_engine() -> duckdb.DuckDBPyConnection:
    engine = duckdb.connect(config={"threads": 2, "python_enable_replacements": False})
    engine.execute("SET GLOBAL TimeZone = 'UTC'")
    return engine


@cache
def _shared_engine() -> duckdb.DuckDBPyConnection:
    """Return the process-wide DuckDB instance, which caches nothing."""
    engine = _new_engine()
    engine.execute("SET GLOBAL enable_external_file_cache = false")
    return engine


def _read(
    engine: duckdb.DuckDBPyConnection, files: Sequence[ListedFile], place: Place
) -> dict[str, FileFacts]:
    with place.opened(files) as places, engine.cursor() as cursor:
        paths = [[glob.escape(path) for path in places]]

        def query(sql: str) -> list[tuple[Any, ...]]:
            return cursor.execute(sql, paths).fetchall()

        writers = query(WRITERS_SQL)
        columns = top_level_columns(query(SCHEMA_SQL), writers)
        groups = query(
            "SELECT file_name, path_in_schema, column_id, row_group_num_rows, num_values, "
            "stats_null_count, stats_nan_count, stats_min_value, stats_max_value "
            "FROM parquet_metadata($1)"
        )
    footers: dict[str, dict[bytes, bytes]] = {path: {} for path in columns}
    for path, key, value in writers:
        footers[path][key] = value
    indexes = {path: stored_index(value) for path, key, value in writers if key == b"pandas"}
    listed = {file.path: file for file in files}
    rows = dict.fromkeys(columns, 0)
    by_column: dict[tuple[str, str], list[tuple[Any, ...]]] = {}
    for path, name, number, group_rows, *group in groups:
        by_column.setdefault((path, name), []).append(tuple(group))
        if number == 0:  # every file has at least one column
            rows[path] += group_rows
    schemas: dict[tuple[FileColumn, ...], tuple[FileColumn, ...]] = {}
    return {
        places[path]: FileFacts(
            rows[path],
            schemas.setdefault(columns[path], columns[path]),
            MappingProxyType(
                {
                    column.name: _statistics(
                        column, column_type, by_column.get((path, column.name), ())
                    )
                    for column in columns[path]
                    if not column.parts and (column_type := dataset_type(column)) is not None
                }
            ),
            has_iceberg_schema=b"iceberg.schema" in footers[path],
            index=indexes.get(path, _NO_INDEX),
            categories=_categories(
                place, listed[places[path]], columns[path], footers[path].get(b"pandas")
            ),
            description=description_in(footers[path]),
        )
        for path in rows
    }


def _categories(
    place: Place, file: ListedFile, columns: Sequence[FileColumn], pandas: bytes | None
) -> Mapping[str, frozenset[Categories]]:
    """Return the category lists of each ordered column in a file. See `FileFacts.categories`."""
    ordered = {column.name for column in columns if column.is_ordered}
    if pandas is not None:
        ordered |= ordered_categories(pandas) - {column.name for column in columns}
    found = dict.fromkeys(ordered, frozenset[Categories]())
    if strings := [c.name for c in columns if c.is_ordered and c.type == "VARCHAR"]:
        try:
            with place.open(file) as content:
                found |= read_categories(content, strings)
        except OSError as error:
            raise SnapshotGone(f"Cannot read {file.path}: {error}") from error
    return found


def _statistics(
    column: FileColumn, column_type: str, groups: Iterable[tuple[Any, ...]]
) -> ColumnStats:
    parts: list[tuple[ColumnStats | None, int]] = []
    for rows, nulls, nans, lower, upper in groups:
        if column_type in FLOATS:  # NaN is served as NULL, and min and max ignore it
            known_nulls = None if nulls is None or nans is None else nulls + nans
        else:
            known_nulls = nulls
        # A backslash may be DuckDB's escape for bytes that are not valid UTF-8.
        known = not column.type.startswith(_NO_BOUNDS) and "\\" not in f"{lower}{upper}"
        if (
            column_type in FLOATS and "nan" in f"{lower}{upper}"
        ):  # NaN also corrupts the other bound
            known = False
        stats = ColumnStats(
            name=column.name,
            null_count=known_nulls,
            lower=lower if known else None,
            upper=upper if known else None,
        )
        parts.append((stats, rows))
    return merge_stats(column.name, column_type, parts)


def single_as_double(text: str) -> str:
    """Convert the minimum or maximum of a FLOAT column to its exact value as a DOUBLE.

    For example, 0.1 becomes 0.10000000149011612.
    """
    return repr(struct.unpack("<f", struct.pack("<f", float(text)))[0])
