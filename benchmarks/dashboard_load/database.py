"""Load Parquet files into DuckDB and ClickHouse once, and keep both databases for later runs."""

from __future__ import annotations

import multiprocessing
from collections.abc import Callable, Mapping
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import duckdb

_CLICKHOUSE_TYPES: Final = {"TIMESTAMP WITH TIME ZONE": "DateTime('UTC')"}
"""The types for which ClickHouse does not accept DuckDB's name."""
_MAX_LOW_CARDINALITY: Final = 10_000
"""The number of distinct strings up to which ClickHouse's manual recommends `LowCardinality`."""


def create_once(path: Path, write: Callable[[Path], object]) -> Path:
    """Return `path`. If it is missing, first let `write` create it under a temporary name."""
    if not path.exists():
        print(f"{'':10}Creating {path}", flush=True)
        path.parent.mkdir(parents=True, exist_ok=True)
        with TemporaryDirectory(dir=path.parent) as temporary:
            write(draft := Path(temporary, path.name))
            draft.rename(path)
    return path


def open_duckdb(file: Path | str, *, read_only: bool = False) -> duckdb.DuckDBPyConnection:
    connection = duckdb.connect(file, read_only=read_only)
    connection.execute("SET GLOBAL TimeZone = 'UTC'; SET enable_progress_bar = false")
    return connection


def preload(connection: duckdb.DuckDBPyConnection) -> None:
    """Read all tables into DuckDB's memory, so that no measured query reads the file."""
    for (table,) in connection.execute("SHOW TABLES").fetchall():
        connection.execute(f"SELECT bit_xor(hash(COLUMNS(*))) FROM {table}").fetchall()


@dataclass(frozen=True)
class Database:
    """Tables whose rows are in `directory/TABLE/**/*.parquet`, in the order of the files' names."""

    directory: Path
    sort_keys: Mapping[str, str]
    """The tables, each with the column by which its rows are sorted."""
    clickhouse_statistics: str = ""
    """The column statistics that ClickHouse stores. They let its optimizer order several joins, but
    add some milliseconds to every query.
    """

    def duckdb_file(self) -> Path:
        return create_once(self.directory / "plain.duckdb", self._write_duckdb)

    def open(self) -> duckdb.DuckDBPyConnection:
        """Return a read-only connection to the tables in plain DuckDB. The caller must close it."""
        return open_duckdb(self.duckdb_file(), read_only=True)

    def clickhouse_directory(self) -> Path:
        def write(draft: Path) -> None:
            # chdb keeps its threads and its directory until the process exits.
            with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
                process.submit(self._write_clickhouse, draft).result()

        self.duckdb_file()
        return create_once(self.directory / "clickhouse", write)

    def _files(self, table: str) -> str:
        return f"{self.directory.absolute()}/{table}/**/*.parquet"

    def _write_duckdb(self, file: Path) -> None:
        with open_duckdb(file) as plain:
            for table in self.sort_keys:
                rows = f"read_parquet('{self._files(table)}', hive_partitioning = false)"
                plain.execute(f"CREATE TABLE {table} AS FROM {rows}")

    def _write_clickhouse(self, directory: Path) -> None:
        """Create sorted, fully merged tables without nullable columns."""
        import chdb

        session = chdb.connect(str(directory))
        for table, key in self.sort_keys.items():
            session.query(
                f"CREATE TABLE {table} ({self._clickhouse_columns(table)}) ENGINE = MergeTree "
                f"ORDER BY {key} SETTINGS auto_statistics_types = '{self.clickhouse_statistics}', "
                "old_parts_lifetime = 0"
            )
            session.query(f"INSERT INTO {table} SELECT * FROM file('{self._files(table)}')")
            # OPTIMIZE can return without an error before the table is merged.
            parts = f"SELECT count() FROM system.parts WHERE active AND table = '{table}'"
            while True:
                session.query(f"OPTIMIZE TABLE {table} FINAL")
                if int(session.query(parts, "TSV").bytes()) <= 1:
                    break
        session.close()

    def _clickhouse_columns(self, table: str) -> str:
        columns = []
        with self.open() as plain:
            rows = plain.table(table).limit(1_000_000)
            for name, kind in zip(rows.columns, map(str, rows.types), strict=True):
                [(distinct,)] = rows.aggregate(f"approx_count_distinct({name})").fetchall()
                if kind == "VARCHAR" and distinct <= _MAX_LOW_CARDINALITY:
                    columns.append(f"{name} LowCardinality(String)")
                else:
                    columns.append(f"{name} {_CLICKHOUSE_TYPES.get(kind, kind)}")
        return ", ".join(columns)
