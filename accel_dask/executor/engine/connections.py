"""A pool of DuckDB connections. Each connection exposes a query's inputs as views.

A query's *inputs* are the tables that it has fetched from other executors. Opening and closing a
connection takes about 0.14 ms, and creating a view takes 0.4 ms. Together, these steps take about
half the time of a small query, so connections are reused.

A query can reuse a connection whose views have the right names, columns and types. Only the tables
behind the views are replaced. Most queries have no inputs, so they can all share connections.
"""

from __future__ import annotations

import contextlib
import threading
from collections import OrderedDict
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

import duckdb
import pyarrow as pa

from accel_dask.errors import InvariantViolated
from accel_dask.executor.parts.part_types import typed_columns, types_to_cast

SMALL_ROWS: Final = 10_000
"""The maximum number of input rows for a query that uses a pooled connection.

Input rows are those fetched from other executors. A query with more rows gets a new connection,
because DuckDB needs row counts to plan it well. The views of a pooled connection do not provide row
counts.
"""
_MAX_IDLE: Final = 32

_Key = tuple[tuple[str, bytes], ...]
"""The key of a pooled connection: a (name, serialized schema) pair for each registered table."""


class _TableSlot:
    """A replaceable Arrow table that DuckDB reads through a view. Its schema never changes."""

    def __init__(self, schema: pa.Schema) -> None:
        self.table: pa.Table | None = None
        self._schema = schema

    def __arrow_c_schema__(self) -> object:
        return self._schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        if self.table is None:  # A missing input must never look like an empty one.
            raise InvariantViolated(
                "A statement read a table of partial results that was not fetched for its "
                "query. This is a bug."
            )
        return self.table.__arrow_c_stream__(requested_schema)


@dataclass(frozen=True, slots=True, eq=False)
class PooledConnection:
    """A DuckDB connection with views of the tables that were fetched from other executors."""

    cursor: duckdb.DuckDBPyConnection
    key: _Key | None
    """The connection's key in the pool. None if the connection cannot be reused."""
    slots: Mapping[str, _TableSlot]

    def close(self) -> None:
        """Cancel any unread result and close the connection."""
        close_cursor(self.cursor)


def close_cursor(cursor: duckdb.DuckDBPyConnection) -> None:
    """Cancel any unread result of `cursor`, and close it."""
    with contextlib.suppress(duckdb.Error):
        cursor.abort()
    with contextlib.suppress(duckdb.Error):
        cursor.close()


class ConnectionPool:
    """The idle connections of one DuckDB instance. Thread-safe."""

    def __init__(self, new_cursor: Callable[[], duckdb.DuckDBPyConnection]) -> None:
        self._new_cursor = new_cursor
        self._lock = threading.Lock()
        self._idle: OrderedDict[_Key, list[PooledConnection]] = OrderedDict()
        """The idle connections by key, with the least recently used key first."""
        self._count = 0

    def acquire(self, tables: Mapping[str, pa.Table]) -> PooledConnection:
        """Return a connection in which `tables` are visible by name.

        The caller must either release or close the connection.

        Raises:
            duckdb.Error: If DuckDB cannot read the tables.
        """
        if tables and sum(table.num_rows for table in tables.values()) > SMALL_ROWS:
            cursor = self._new_cursor()
            for name, table in tables.items():
                _create_view(cursor, name, table, table.schema)
            return PooledConnection(cursor, None, {})
        key = tuple((name, bytes(table.schema.serialize())) for name, table in tables.items())
        with self._lock:
            connection = self._pop(key) if key in self._idle else None
        connection = connection or self._open(key, tables)
        for name, table in tables.items():
            connection.slots[name].table = table
        return connection

    def release(self, connection: PooledConnection) -> None:
        """Return a connection to the pool.

        The last query must have succeeded without changing the connection's state. The caller must
        also ensure that no other thread will interrupt the connection.
        """
        if connection.key is None:
            connection.close()
            return
        for slot in connection.slots.values():
            slot.table = None
        with self._lock:
            self._idle.setdefault(connection.key, []).append(connection)
            self._idle.move_to_end(connection.key)
            self._count += 1
            if self._count <= _MAX_IDLE:
                return
            evicted = self._pop(next(iter(self._idle)))
        evicted.close()

    def close(self) -> None:
        with self._lock:
            idle, self._idle = self._idle, OrderedDict()
            self._count = 0
        for connections in idle.values():
            for connection in connections:
                connection.close()

    def _pop(self, key: _Key) -> PooledConnection:
        """Remove and return an idle connection. The caller must hold the lock."""
        connections = self._idle[key]
        connection = connections.pop()
        self._count -= 1
        if not connections:
            del self._idle[key]
        return connection

    def _open(self, key: _Key, tables: Mapping[str, pa.Table]) -> PooledConnection:
        slots = {name: _TableSlot(table.schema) for name, table in tables.items()}
        connection = PooledConnection(self._new_cursor(), key, slots)
        try:
            for name, table in tables.items():
                _create_view(connection.cursor, name, slots[name], table.schema)
        except BaseException:
            connection.close()
            raise
        return connection


def _create_view(
    cursor: duckdb.DuckDBPyConnection, name: str, rows: Any, schema: pa.Schema
) -> None:
    types = types_to_cast(schema)
    if types is None:
        cursor.register(name, rows)
        return
    cursor.register(f"{name}_raw", rows)
    columns = typed_columns(schema, types)
    cursor.execute(f'CREATE TEMP VIEW "{name}" AS SELECT {columns} FROM "{name}_raw"')  # noqa: S608
