"""A client for MariaDB, MySQL and StarRocks, over the MySQL protocol.

This client is suitable only for small results. It converts about 20,000 rows per second, using
Python objects.
"""

from __future__ import annotations

import contextlib
import logging
import socket
import ssl
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import pyarrow as pa

from accel_dask.connectors.olap.conform import conform_rows
from accel_dask.connectors.olap.dbapi import (
    CONNECT_SECONDS,
    PROBE_SECONDS,
    PROBES,
    SILENT_SECONDS,
    OlapEngine,
    describe_error,
)
from accel_dask.connectors.olap.settings import EngineSettings
from accel_dask.errors import ConfigError

log = logging.getLogger(__name__)

_KILL_SECONDS: Final = 1
_BATCH_ROWS: Final = 1000
_DISCONNECT_CODES: Final = frozenset(
    {1040, 1045, 1053, 1158, 1159, 1160, 1161, 1927, 2002, 2003, 2006, 2013}
)
_ALL_ROWS: Final = 2**64 - 1
_COMMON_SESSION: Final = (
    (
        f"SET SESSION sql_select_limit = {_ALL_ROWS}, max_join_size = {_ALL_ROWS}, "
        "sql_big_selects = 1, sql_safe_updates = 0, sql_auto_is_null = 0, "
        "group_concat_max_len = 1073741824, div_precision_increment = 4, "
        "max_sort_length = 8192, sort_buffer_size = 2097152, max_error_count = 64, "
        "time_zone = '+00:00', timestamp = DEFAULT, lc_time_names = 'en_US', "
        "default_week_format = 0"
    ),
    "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY",
)
"""Statements that reset session settings to known values.

These settings affect query results. Their defaults may have been changed with `SET GLOBAL` or
`init_connect`.
"""
_SESSION: Final[dict[str, tuple[str, ...]]] = {
    "mariadb": (
        (
            "SET SESSION sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION', "
            "default_regex_flags = '', max_recursive_iterations = 4294967295, "
            "system_versioning_asof = DEFAULT"
        ),
        "SET NAMES utf8mb4 COLLATE utf8mb4_nopad_bin",
        *_COMMON_SESSION,
    ),
    "mysql": (
        # MySQL's semijoins can lose a condition that compares two expressions.
        "SET SESSION sql_mode = 'STRICT_ALL_TABLES', optimizer_switch = 'semijoin=off'",
        "SET NAMES utf8mb4 COLLATE utf8mb4_0900_bin",
        *_COMMON_SESSION,
    ),
    "starrocks": ("SET time_zone = 'UTC'", f"SET sql_select_limit = {2**63 - 1}"),
    "plain": (),
}
"""The session settings for each dialect. The generated SQL relies on them."""
_TIMEOUTS: Final[dict[str, Callable[[float], str]]] = {
    "mariadb": lambda seconds: f"SET SESSION max_statement_time = {seconds:.3f}",
    "mysql": lambda seconds: f"SET SESSION max_execution_time = {max(int(seconds * 1000), 1)}",
    "starrocks": lambda seconds: f"SET query_timeout = {max(round(seconds), 1)}",
}


class MySqlEngine(OlapEngine):
    """A client for one server that uses the MySQL protocol."""

    def __init__(self, settings: EngineSettings, dialect: str) -> None:
        if dialect not in _SESSION:
            raise ConfigError(
                f"Unknown dialect {dialect!r} for the {settings}. Supported dialects: "
                f"{', '.join(_SESSION)}."
            )
        super().__init__(settings, _SESSION[dialect])
        self._dialect = dialect

    def _connect(self, seconds: float = CONNECT_SECONDS) -> Any:
        import pymysql

        settings = self._settings
        context = None
        if settings.is_tls:
            context = ssl.create_default_context(cafile=settings.tls_ca_file or None)
        connection = pymysql.connect(
            host=settings.host,
            port=settings.port,
            user=settings.user,
            password=settings.password(),
            database=settings.database or None,
            charset="utf8mb4",
            connect_timeout=seconds,
            read_timeout=seconds,  # also covers the handshake with a hung server
            write_timeout=seconds,
            autocommit=True,
            ssl=context,
            ssl_disabled=context is None,
            local_infile=False,
        )
        for option, value in (
            (socket.TCP_KEEPIDLE, SILENT_SECONDS),
            (socket.TCP_KEEPINTVL, PROBE_SECONDS),
            (socket.TCP_KEEPCNT, PROBES),
        ):
            connection._sock.setsockopt(socket.IPPROTO_TCP, option, value)  # noqa: SLF001
        return connection

    def columns(self, table: Sequence[str], quoted: str) -> tuple[tuple[str, str], ...]:  # noqa: ARG002
        *schema, name = table
        where = "table_schema = %s" if schema else "table_schema = database()"
        sql = (
            "SELECT column_name, column_type FROM information_schema.columns "  # noqa: S608
            f"WHERE {where} AND table_name = %s"
        )
        with self.cursor() as cursor:
            cursor.execute(sql, (*schema[-1:], name))
            return tuple((str(column), str(kind)) for column, kind in cursor.fetchall())

    def prepare(self, connection: Any, cursor: Any, seconds: float) -> None:  # noqa: ARG002
        # The socket timeout is the last resort if the server stops responding.
        connection._read_timeout = seconds + 1  # noqa: SLF001 - no public per-statement timeout
        with connection.cursor() as plain:
            plain.execute(_TIMEOUTS[self._dialect](seconds))

    def _stream(self, connection: Any) -> Any:
        from pymysql.cursors import SSCursor

        return connection.cursor(SSCursor)

    def _batches(self, cursor: Any, schema: pa.Schema) -> Iterator[pa.RecordBatch]:
        while rows := cursor.fetchmany(_BATCH_ROWS):
            yield conform_rows(rows, schema)

    def release_cursor(self, cursor: Any, *, is_good: bool) -> None:
        if is_good:
            cursor.close()
        elif cursor._result is not None:  # noqa: SLF001 - stop it from draining the result
            cursor._result.unbuffered_active = False  # noqa: SLF001
            cursor._result = None  # noqa: SLF001

    def _drop(self, connection: Any) -> None:
        with contextlib.suppress(Exception):
            connection._force_close()  # noqa: SLF001 - close() may block on the server

    def _cancel(self, connection: Any, cursor: Any) -> None:  # noqa: ARG002
        """Kill the statement on the server, then close the socket to unblock any reader."""
        try:
            other = self._connect(_KILL_SECONDS)
            with other, other.cursor() as killer:
                killer.execute(f"KILL QUERY {int(connection.thread_id())}")
        except Exception as error:  # noqa: BLE001 - closing the socket also ends the query
            log.info("Could not kill a query on the %s: %s", self._settings, describe_error(error))
        _force_close(connection)

    def _is_disconnect(self, error: BaseException) -> bool:
        return isinstance(error, OSError) or (
            bool(error.args) and error.args[0] in _DISCONNECT_CODES
        )


def dialect_at(settings: EngineSettings) -> str:
    """Return `mariadb` or `mysql`, according to the server's version string.

    Raises:
        EngineUnavailable: If the server does not respond.
    """
    with MySqlEngine(settings, "plain").session() as connection:
        return "mariadb" if "MariaDB" in connection.get_server_info() else "mysql"


def _force_close(connection: Any) -> None:
    sock = getattr(connection, "_sock", None)
    if sock is not None:
        with contextlib.suppress(OSError):
            sock.shutdown(2)
