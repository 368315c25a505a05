"""Creates the client for a database or fallback engine."""

from __future__ import annotations

from accel_dask.connectors.olap.dbapi import OlapEngine
from accel_dask.connectors.olap.settings import EngineSettings
from accel_dask.errors import MissingPart, install_advice


def open_engine(settings: EngineSettings, dialect: str) -> OlapEngine:
    """Return a client that connects on first use. The caller must close it.

    Raises:
        ConfigError: If the dialect does not match the protocol.
        MissingPart: If the driver is not installed.
    """
    try:
        if settings.kind == "trino":
            from accel_dask.connectors.olap.trino import TrinoEngine

            return TrinoEngine(settings)
        if settings.kind == "mysql":
            import pymysql  # noqa: F401 - fail now, not at the first query

            from accel_dask.connectors.olap.mysql import MySqlEngine

            return MySqlEngine(settings, dialect)
        from accel_dask.connectors.olap.adbc import FlightSqlEngine, PostgresEngine

        if settings.kind == "postgresql":
            import adbc_driver_postgresql  # noqa: F401

            return PostgresEngine(settings)
    except ImportError as error:
        extra = "trino" if settings.kind == "trino" else "olap"
        raise MissingPart(
            f"The {settings} requires {error.name}. " + install_advice(f"accel-dask[{extra}]")
        ) from error
    return FlightSqlEngine(settings)
