"""Reads a table or query from a SQLite file."""

from __future__ import annotations

import operator
import sqlite3
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from accel_dask.connectors.database.extract import ExtractOrder
from accel_dask.connectors.database.tables import OpenTable, base_of, identifier
from accel_dask.connectors.files.inference import SAMPLE_ROWS, typed_table
from accel_dask.connectors.files.source import DatabaseFileSource
from accel_dask.connectors.files.values import Form, Rows, Values

_BATCH_ROWS: Final = 20_000
_TABLES: Final = r"""
SELECT name FROM sqlite_master
WHERE type IN ('table', 'view') AND name NOT LIKE 'sqlite\_%' ESCAPE '\' ORDER BY name
"""
_HINTS: Final = {
    "INT": "BIGINT",
    **dict.fromkeys(["REAL", "FLOAT", "DOUBLE", "NUM", "DEC"], "DOUBLE"),
    **dict.fromkeys(["DATETIME", "TIMESTAMP"], "TIMESTAMP"),
    "DATE": "DATE",
    "BLOB": "BLOB",
}
"""Maps a substring of a column's declared SQLite type to the preferred DuckDB type.

For example, `INT` matches `SMALLINT`. The first match applies.
"""
_COLLATION_NOTICE: Final = (
    "The table declares a collation, which is ignored. Strings are compared by their bytes, so "
    "case is significant."
)


class SqliteSource(DatabaseFileSource):
    """A table or query in a SQLite file."""

    product = "SQLite"
    signature = (0, b"SQLite format 3\0")
    log_suffix = "-wal"

    def table_names(self, file: Path) -> Sequence[str]:
        with closing(_connect(file)) as database:
            return [name for (name,) in database.execute(_TABLES)]

    @contextmanager
    def open_table(self, order: ExtractOrder, scratch: Path) -> Iterator[OpenTable]:
        file = self._local_file(self.listing(), scratch)
        query = self._option("query")
        table = "" if query else self._chosen_table(self.table_names(file))
        base = base_of("", query, '"') if query else "main." + identifier(table, '"')
        deadline = time.monotonic() + order.seconds
        with closing(_connect(file)) as database:
            database.set_progress_handler(lambda: time.monotonic() > deadline, 100_000)
            names = _copy_rows(database, base, 2 * SAMPLE_ROWS if order.is_empty else -1)
            declared = database.execute("SELECT name, type FROM pragma_table_info(?)", [table])
            hints = {name: _hint(kind) for name, kind in declared}
            collated = database.execute(
                "SELECT 1 FROM sqlite_master WHERE name = ? AND sql LIKE '%COLLATE%'", [table]
            )
            notices = (_COLLATION_NOTICE,) if collated.fetchall() else ()
            batches = partial(_batches, database, names)
            # A second attempt would have to run the query again.
            with typed_table(replace(order, trusts_sample=False), batches, hints=hints) as opened:
                yield replace(opened, notices=(*opened.notices, *notices))


def _connect(file: Path) -> sqlite3.Connection:
    # The rows are fetched by another thread, while this thread waits.
    database = sqlite3.connect(
        f"{file.as_uri()}?mode=ro", uri=True, isolation_level=None, check_same_thread=False
    )
    database.execute("PRAGMA trusted_schema = OFF")
    return database


def _copy_rows(database: sqlite3.Connection, base: str, limit: int) -> list[str]:
    """Copy the rows of `base` to a temporary table, and return the column names.

    Both passes then see the same rows, and the file is locked only during the copy. The temporary
    table declares no types, so SQLite does not convert the values.
    """
    select = f"SELECT * FROM {base} LIMIT"  # noqa: S608 - the owner's SQL
    database.execute("BEGIN")
    names = [column[0] for column in database.execute(f"{select} 0").description]
    columns = ", ".join(f"c{number}" for number in range(len(names)))
    database.execute(f"CREATE TEMP TABLE accel_rows ({columns})")
    database.execute(f"INSERT INTO temp.accel_rows {select} {limit}")
    database.execute("COMMIT")
    return names


def _hint(declared: str) -> str:
    return next((kind for part, kind in _HINTS.items() if part in declared.upper()), "")


def _batches(database: sqlite3.Connection, names: Sequence[str]) -> Iterator[Rows]:
    cursor, start = database.execute("SELECT * FROM temp.accel_rows ORDER BY rowid"), 1
    while True:
        batch = cursor.fetchmany(_BATCH_ROWS)
        columns = {
            name: Values.of([_cell(row[index]) for row in batch])
            for index, name in enumerate(names)
        }
        yield Rows("row", len(batch), partial(operator.add, start), columns)
        if len(batch) < _BATCH_ROWS:
            return
        start += len(batch)


def _cell(value: str | bytes | float | None) -> tuple[str | None, Form]:
    if value is None or isinstance(value, str):
        return value, Form.STRING
    if isinstance(value, bytes):
        return value.hex(), Form.BYTES
    return repr(value), Form.LITERAL if isinstance(value, int) else Form.FLOAT
