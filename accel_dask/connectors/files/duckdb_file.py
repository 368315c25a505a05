"""Reads a table or query from a DuckDB file."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

import duckdb
import pyarrow as pa

from accel_dask.connectors.database.extract import ExtractOrder
from accel_dask.connectors.database.tables import OpenTable, ReadColumn, base_of, batch_of, select
from accel_dask.connectors.files.source import DatabaseFileSource
from accel_dask.errors import SourceUnavailable
from accel_dask.model.datasets.descriptions import Descriptions
from accel_dask.model.datasets.text_values import known_type
from accel_dask.model.names import quoted
from accel_dask.sql.types import FLOATS, INTEGERS, Kind, Type

_BATCH_ROWS: Final = 65_536
_TABLES: Final = """
SELECT schema_name, table_name, sql FROM duckdb_tables() WHERE NOT internal
UNION ALL SELECT schema_name, view_name, sql FROM duckdb_views() WHERE NOT internal
"""
_COMMENTS: Final = """
SELECT column_name, comment FROM (
    SELECT schema_name, table_name, column_name, comment FROM duckdb_columns()
    UNION ALL SELECT schema_name, table_name, NULL, comment FROM duckdb_tables()
    UNION ALL SELECT schema_name, view_name, NULL, comment FROM duckdb_views()
) WHERE schema_name = $1 AND table_name = $2 AND comment IS NOT NULL
"""
_EXACT: Final = frozenset(
    {*INTEGERS, *FLOATS, "BOOLEAN", "VARCHAR", "BLOB", "DATE", "TIME"}
    | {"TIMESTAMP", "TIMESTAMP_NS", "TIMESTAMP WITH TIME ZONE"}
)
"""The types, apart from decimals, that Arrow and Parquet represent without loss."""
_CASTS: Final[Mapping[str, str]] = {
    **dict.fromkeys(["HUGEINT", "UHUGEINT"], "DECIMAL(38,0)"),
    **dict.fromkeys(["TIMESTAMP_S", "TIMESTAMP_MS"], "TIMESTAMP"),
}
"""The types that are served as another type. The cast fails if a value is out of range."""
_INTERVAL: Final = (
    "(12 * year({0}) + month({0})) || ' months ' || day({0}) || ' days ' || "
    "(60000000 * (60 * hour({0}) + minute({0})) + microsecond({0})) || ' microseconds'"
)
_COLLATION_NOTICE: Final = (
    "The table declares a collation, which is ignored. Strings are compared by their bytes, so "
    "case and accents are significant."
)


class DuckDbSource(DatabaseFileSource):
    """A table or query in a DuckDB file."""

    product = "DuckDB"
    signature = (8, b"DUCK")
    log_suffix = ".wal"

    def table_names(self, file: Path) -> Sequence[str]:
        with _connect(file) as database:
            return sorted(_tables(database))

    @contextmanager
    def open_table(self, order: ExtractOrder, scratch: Path) -> Iterator[OpenTable]:
        listing = self.listing()
        file = self._local_file(listing, scratch)
        with self._unchanged(listing, is_preview=order.is_empty), _connect(file) as database:
            if query := self._option("query"):
                base, definition, comments = base_of("", query, '"'), "", {}
            else:
                tables = _tables(database)
                path, definition = tables[self._chosen_table(sorted(tables))]
                base = ".".join(map(quoted, path))
                comments = dict(database.execute(_COMMENTS, path).fetchall())
            timeout = threading.Timer(order.seconds, database.interrupt)
            timeout.start()
            try:
                relation = database.sql(f"SELECT * FROM {base}")  # noqa: S608 - the owner's SQL
                kinds = zip(relation.columns, map(str, relation.types), strict=True)
                columns = tuple(_column(database, name, kind) for name, kind in kinds)
                notices = (_COLLATION_NOTICE,) if " COLLATE " in definition else ()
                yield OpenTable(
                    columns,
                    partial(_read, database, base),
                    notices,
                    has_row_order=True,
                    descriptions=Descriptions.of(comments.pop(None, ""), comments.items()),
                )
            finally:
                timeout.cancel()

    def _chosen_table(self, names: Sequence[str]) -> str:
        name = self._option("table").removeprefix("main.")
        return name if name in names else super()._chosen_table(names)


def _connect(file: Path) -> duckdb.DuckDBPyConnection:
    config: dict[str, str | bool | int | float | list[str]] = {
        # A view in the file must not be able to read the master's other files.
        "enable_external_access": False,
        "autoinstall_known_extensions": False,
        "autoload_known_extensions": False,
        "python_enable_replacements": False,
        "temp_directory": "",
        "memory_limit": "1GB",
        "threads": 2,
    }
    try:
        database = duckdb.connect(file, read_only=True, config=config)
    except duckdb.IOException as error:
        if "lock" not in str(error).split():
            raise
        raise SourceUnavailable(
            f"Another process has {file} open for writing. Close that connection, and publish "
            "again."
        ) from error
    database.execute("SET TimeZone = 'UTC'")
    return database


def _tables(database: duckdb.DuckDBPyConnection) -> dict[str, tuple[tuple[str, str], str]]:
    """Map the name of each table and view to its (schema, name) pair and its SQL definition."""
    return {
        name if schema == "main" else f"{schema}.{name}": ((schema, name), sql)
        for schema, name, sql in database.execute(_TABLES).fetchall()
    }


def _is_exact(kind: str) -> bool:
    return all(
        part.name in _EXACT
        or part.kind is Kind.DECIMAL
        or (part.parts and part.name.endswith(("[]", ")")))
        for part in Type.of(kind).walk()
    )


def _column(database: duckdb.DuckDBPyConnection, name: str, kind: str) -> ReadColumn:
    column = quoted(name)
    if kind == "JSON":
        return ReadColumn(name, pa.json_(), f"CAST({column} AS VARCHAR)")
    if kind == "INTERVAL":
        return ReadColumn(name, pa.string(), _INTERVAL.format(column), served_type=kind)
    if kind == "UUID" or (kind.startswith("ENUM(") and known_type(kind)):
        return ReadColumn(name, pa.string(), f"CAST({column} AS VARCHAR)", served_type=kind)
    target = _CASTS.get(kind, kind)
    if not _is_exact(target):
        why = f"has the unsupported type {kind}; cast it in a --query"
        return ReadColumn(name, pa.null(), "", why)
    empty = database.sql(f"SELECT CAST(NULL AS {target})").to_arrow_table()
    return ReadColumn(name, empty.schema.types[0], f"CAST({column} AS {target})")


def _read(
    database: duckdb.DuckDBPyConnection, base: str, columns: Sequence[ReadColumn], is_empty: bool
) -> Iterator[pa.RecordBatch]:
    sql = select(columns, base, is_empty=is_empty)
    for batch in database.sql(sql).to_arrow_reader(_BATCH_ROWS):
        pairs = zip(columns, batch.columns, strict=True)
        yield batch_of(columns, [values.cast(column.type) for column, values in pairs])
