"""ADBC clients for Arrow Flight SQL servers and PostgreSQL."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from typing import Any, Final

import pyarrow as pa

from accel_dask.config import read_file_text
from accel_dask.connectors.olap.conform import conform_batch
from accel_dask.connectors.olap.dbapi import (
    CONNECT_SECONDS,
    PROBE_SECONDS,
    PROBES,
    SILENT_SECONDS,
    OlapEngine,
    describe_error,
)
from accel_dask.connectors.olap.settings import EngineSettings
from accel_dask.model.names import quoted_text

log = logging.getLogger(__name__)

_POSTGRES_SETTINGS: Final = {
    "array_nulls": "on",
    "bytea_output": "hex",
    "client_encoding": "UTF8",
    "DateStyle": "ISO",  # the output format; the order of day and month in input is unchanged
    "default_transaction_isolation": "read committed",
    "default_transaction_read_only": "on",
    "extra_float_digits": "3",
    "gin_fuzzy_search_limit": "0",  # any other value drops random rows
    "idle_in_transaction_session_timeout": "0",
    "IntervalStyle": "postgres",
    "lc_numeric": "C",
    "lc_time": "C",
    "quote_all_identifiers": "off",
    "standard_conforming_strings": "on",
    "TimeZone": "UTC",
    "timezone_abbreviations": "Default",
    "transform_null_equals": "off",
    "xmlbinary": "base64",
}
"""The session settings that affect query results.

A server, database or role can override their defaults, so every connection sets them explicitly.
`lc_monetary` is deliberately not set, because it defines the meaning of stored `money` values.
"""
_POSTGRES_SESSION: Final = (
    # Keep the role's search path for finding tables. Built-in functions must still take precedence
    # over user-defined ones.
    (
        "SELECT pg_catalog.set_config('search_path', pg_catalog.concat('pg_catalog, ', "
        "pg_catalog.current_setting('search_path')), false) "
        "WHERE (pg_catalog.current_schemas(true))[1] OPERATOR(pg_catalog.<>) 'pg_catalog'"
    ),
    "SELECT "
    + ", ".join(
        f"set_config('{name}', '{value}', false)" for name, value in _POSTGRES_SETTINGS.items()
    ),
)
_DISCONNECT_MESSAGES: Final = (
    "unavailable", "connection refused", "connection reset", "could not connect", "no connection",
    "server closed the connection", "terminating connection", "broken pipe", "eof", "shutting down",
    "the database system is", "io:", "connection", "unauthenticated",
)  # fmt: skip


class AdbcEngine(OlapEngine):
    """The base class for ADBC drivers, which return results as Arrow batches."""

    def _batches(self, cursor: Any, schema: pa.Schema) -> Iterator[pa.RecordBatch]:
        for batch in cursor.fetch_record_batch():
            yield conform_batch(batch, schema)

    def _is_disconnect(self, error: BaseException) -> bool:
        text = describe_error(error).lower()
        return any(word in text for word in _DISCONNECT_MESSAGES)

    def _cancel(self, connection: Any, cursor: Any) -> None:  # noqa: ARG002
        try:
            cursor.adbc_cancel()
        except Exception as error:  # noqa: BLE001 - the query may already have finished
            log.info("Could not cancel a query: %s", describe_error(error))


class FlightSqlEngine(AdbcEngine):
    """A client for an Arrow Flight SQL server, such as Sail or StarRocks 3.5+."""

    describes_by_arrow = True

    def columns(self, table: Sequence[str], quoted: str) -> tuple[tuple[str, str], ...]:  # noqa: ARG002
        with self.cursor() as cursor:
            cursor.execute(f"SELECT * FROM {quoted} LIMIT 0")  # noqa: S608 - quoted
            schema = cursor.fetch_arrow_table().schema
        return tuple((field.name, str(field.type)) for field in schema)

    def _connect(self) -> Any:
        from adbc_driver_flightsql import DatabaseOptions, dbapi

        settings = self._settings
        options = {
            "adbc.flight.sql.rpc.timeout_seconds.connect": str(CONNECT_SECONDS),
            DatabaseOptions.WITH_MAX_MSG_SIZE.value: str(64 * 1024 * 1024),
        }
        if settings.user:
            options |= {"username": settings.user, "password": settings.password()}
        if settings.tls_ca_file:
            ca = read_file_text(settings.tls_ca_file, f"tls_ca_file for {settings}")
            options[DatabaseOptions.TLS_ROOT_CERTS.value] = ca
        scheme = "grpc+tls" if settings.is_tls else "grpc"
        uri = f"{scheme}://{settings.host}:{settings.port}"
        return dbapi.connect(uri, db_kwargs=options, autocommit=True)

    def prepare(self, connection: Any, cursor: Any, seconds: float) -> None:  # noqa: ARG002
        from adbc_driver_flightsql import StatementOptions

        cursor.adbc_statement.set_options(
            **{
                StatementOptions.TIMEOUT_QUERY.value: f"{seconds:.3f}",
                StatementOptions.TIMEOUT_FETCH.value: f"{seconds:.3f}",
                StatementOptions.TIMEOUT_UPDATE.value: f"{seconds:.3f}",  # also covers preparing
            }
        )


class PostgresEngine(AdbcEngine):
    """A PostgreSQL client. Every connection is read-only and uses UTC."""

    def __init__(self, settings: EngineSettings) -> None:
        super().__init__(settings, _POSTGRES_SESSION)

    def _connect(self) -> Any:
        from adbc_driver_postgresql import dbapi

        return dbapi.connect(_conninfo(self._settings), autocommit=True)

    def prepare(self, connection: Any, cursor: Any, seconds: float) -> None:  # noqa: ARG002
        cursor.execute(f"SET statement_timeout = {max(int(seconds * 1000), 1)}")

    def columns(self, table: Sequence[str], quoted: str) -> tuple[tuple[str, str], ...]:  # noqa: ARG002
        sql = (
            "SELECT a.attname::text, format_type(a.atttypid, a.atttypmod)::text "  # noqa: S608
            f"FROM pg_attribute a WHERE a.attrelid = to_regclass({quoted_text(quoted)}) "
            "AND a.attnum > 0 AND NOT a.attisdropped"
        )
        with self.cursor() as cursor:
            cursor.execute(sql)
            return tuple((str(name), str(kind)) for name, kind in cursor.fetchall())


def _conninfo(settings: EngineSettings) -> str:
    """Return a libpq connection string with every value quoted."""
    values = {
        "host": settings.host,
        "port": str(settings.port),
        "dbname": settings.database or "postgres",
        "user": settings.user,
        "password": settings.password(),
        "connect_timeout": str(int(CONNECT_SECONDS)),
        "keepalives_idle": str(SILENT_SECONDS),
        "keepalives_interval": str(PROBE_SECONDS),
        "keepalives_count": str(PROBES),
        "application_name": "accel-dask",
        "sslmode": "verify-full" if settings.is_tls else "prefer",
        "sslrootcert": settings.tls_ca_file,
    }
    return " ".join(f"{name}='{_escaped(value)}'" for name, value in values.items() if value)


def _escaped(value: str) -> str:
    return value.replace("\\", "\\\\").replace("'", "\\'")
