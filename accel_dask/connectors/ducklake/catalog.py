"""Read-only transactions on the databases that can store a DuckLake catalog."""

# ruff: noqa: S608 - SQL is built from quoted names and literals
from __future__ import annotations

import sqlite3
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Literal

import duckdb

from accel_dask.connectors.olap.registry import open_engine
from accel_dask.connectors.olap.settings import EngineSettings
from accel_dask.errors import ConfigError, SourceUnavailable
from accel_dask.model.names import quoted, quoted_text

_SECONDS: Final = 60
"""The timeout for reading the catalog.

This connector needs its own timeout, because the master sets none for connectors that extract rows.
"""
_BUSY_SECONDS: Final = 10
_SQLITE_HEADER: Final = b"SQLite format 3\0"
_FILE_LOCKS: Final[dict[Path, threading.Lock]] = {}


@dataclass(frozen=True, slots=True)
class Catalog:
    """An open transaction. All of its queries see the same state of the catalog."""

    kind: Literal["duckdb", "sqlite", "postgresql"]
    cursor: Any

    def rows(self, sql: str) -> list[Any]:
        self.cursor.execute(sql)
        return list(self.cursor.fetchall())

    def has_table(self, name: str) -> bool:
        text = quoted_text(name)
        sql = {
            "duckdb": "SELECT 1 FROM duckdb_tables() "
            f"WHERE table_name = {text} AND schema_name = current_schema()",
            "sqlite": f"SELECT 1 FROM sqlite_master WHERE name = {text}",
            "postgresql": f"SELECT 1 WHERE to_regclass({text}) IS NOT NULL",
        }
        return bool(self.rows(sql[self.kind]))

    def column_count(self, table: str) -> int:
        self.rows(f"SELECT * FROM {quoted(table)} LIMIT 0")
        return len(self.cursor.description)

    def inlined_value(self, column: str, kind: str) -> str:
        """Return SQL that reads a column of the rows that are stored in the catalog itself.

        `kind` is the column's type. The SQL returns the values as strings or as bytes.
        """
        # PostgreSQL stores strings as bytea, because its text type cannot contain NUL.
        is_bytes = kind == "BLOB" or (self.kind == "postgresql" and kind in {"VARCHAR", "JSON"})
        # Without the table's alias, SQLite would take an unknown name for a string literal.
        return f"t.{quoted(column)}" if is_bytes else f"CAST(t.{quoted(column)} AS VARCHAR)"


@contextmanager
def open_catalog(location: Path | EngineSettings, schema: str) -> Iterator[Catalog]:
    """Open the catalog and begin a transaction.

    `schema` names the database schema that contains the catalog's tables. An empty string means the
    default schema.
    """
    if isinstance(location, EngineSettings):
        with _postgres(location, schema) as catalog:
            yield catalog
        return
    with (
        _exclusive(location),
        _duckdb(location, schema) if _has_duckdb_header(location) else _sqlite(location) as catalog,
    ):
        yield catalog


def is_duckdb_file(file: Path) -> bool:
    """Return True for a DuckDB file and False for a SQLite file.

    Raises:
        ConfigError: If the file cannot be read or has another format.
    """
    with _exclusive(file):
        return _has_duckdb_header(file)


@contextmanager
def _exclusive(file: Path) -> Iterator[None]:
    """Keep other threads from opening `file`.

    Closing any descriptor of a file releases all of the process's POSIX locks on the file. A writer
    could then change the catalog in the middle of another thread's transaction.
    """
    lock = _FILE_LOCKS.setdefault(file.resolve(), threading.Lock())
    if not lock.acquire(timeout=_SECONDS):
        raise SourceUnavailable(
            "Other datasets that use the same catalog file kept the catalog busy "
            f"for {_SECONDS} s. Retry later."
        )
    try:
        yield
    finally:
        lock.release()


def _has_duckdb_header(file: Path) -> bool:
    if not file.is_file():
        raise ConfigError(f"The catalog file {file} does not exist. Check the path.")
    with file.open("rb") as opened:
        header = opened.read(len(_SQLITE_HEADER))
    if header != _SQLITE_HEADER and header[8:12] != b"DUCK":
        raise ConfigError(f"{file} is neither a DuckDB file nor a SQLite file. Check the path.")
    return header != _SQLITE_HEADER


@contextmanager
def _duckdb(file: Path, schema: str) -> Iterator[Catalog]:
    config: dict[str, str | bool | int | float | list[str]] = {
        # A view in the file must not be able to read the master's other files.
        "enable_external_access": False,
        "autoinstall_known_extensions": False,
        "autoload_known_extensions": False,
        "python_enable_replacements": False,
        "threads": 1,
    }
    try:
        connection = duckdb.connect(file, read_only=True, config=config)
    except duckdb.IOException as error:
        if "lock" not in str(error).split():
            raise
        raise SourceUnavailable(
            "The catalog is locked, because another process has it open for writing. Detach the "
            "DuckLake in that process, or move the catalog to SQLite or PostgreSQL."
        ) from error
    with connection, _time_limit(connection):
        connection.execute("SET TimeZone = 'UTC'")
        connection.execute(f"SET schema = {quoted_text(quoted(schema or 'main'))}")
        yield Catalog("duckdb", connection)


@contextmanager
def _sqlite(file: Path) -> Iterator[Catalog]:
    uri = f"{file.absolute().as_uri()}?mode=ro"
    connection = sqlite3.connect(uri, uri=True, timeout=_BUSY_SECONDS, isolation_level=None)
    with closing(connection), _time_limit(connection):
        yield Catalog("sqlite", connection.execute("BEGIN"))


@contextmanager
def _postgres(settings: EngineSettings, schema: str) -> Iterator[Catalog]:
    with (
        closing(open_engine(settings, "")) as engine,
        engine.session() as connection,
        connection.cursor() as cursor,
    ):
        engine.prepare(connection, cursor, _SECONDS)
        if schema:
            cursor.execute(f"SET search_path = {quoted(schema)}")
        # Inlined values are read as strings, so a role's settings must not change their format.
        for setting in ("extra_float_digits = 3", "DateStyle = ISO"):
            cursor.execute(f"SET {setting}")
        cursor.execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
        yield Catalog("postgresql", cursor)


@contextmanager
def _time_limit(connection: duckdb.DuckDBPyConnection | sqlite3.Connection) -> Iterator[None]:
    timer = threading.Timer(_SECONDS, connection.interrupt)
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
