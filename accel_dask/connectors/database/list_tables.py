"""Lists the tables and views of a database."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Any, Final

from accel_dask.connectors.database.drivers import driver_of
from accel_dask.connectors.database.errors import translated
from accel_dask.connectors.database.source import engine_settings
from accel_dask.connectors.olap.registry import open_engine
from accel_dask.errors import ConfigError
from accel_dask.model.datasets.dataset import Dataset

_SQL: Final = """
SELECT table_schema, table_name FROM information_schema.tables
WHERE table_schema NOT IN
    ('information_schema', 'pg_catalog', 'mysql', 'sys', 'performance_schema', '_statistics_')
ORDER BY table_schema, table_name LIMIT 1000000
"""
"""The query that lists the tables. Its explicit LIMIT overrides MySQL's `sql_select_limit`."""


def list_tables(dataset: Dataset) -> tuple[str, ...]:
    """Return the tables and views that are visible to the user, as SCHEMA.NAME.

    Raises:
        ConfigError, SourceUnavailable: If the database cannot be queried.
    """
    if driver := driver_of(dataset):
        with translated(f"{dataset.dataset_id} ({driver})"), driver.connection() as connection:
            return tuple(sorted(_driver_tables(connection)))
    settings = engine_settings(dataset)
    if settings.kind == "flightsql":
        raise ConfigError(
            f"Listing tables is not supported for the {settings}. Specify a table with --table."
        )
    dialect = "plain" if settings.kind == "mysql" else ""
    with (
        translated(f"{dataset.dataset_id} ({settings})"),
        closing(open_engine(settings, dialect)) as engine,
        engine.session() as connection,
        connection.cursor() as cursor,
    ):
        cursor.execute(_SQL)
        return tuple(f"{schema}.{name}" for schema, name in cursor.fetchall())


def _driver_tables(connection: Any) -> Iterator[str]:
    """Yield the tables of the current catalog, or of all catalogs if there is no current one."""
    from adbc_driver_manager import Error

    try:
        current = connection.adbc_current_catalog or None
    except Error:
        current = None
    objects = connection.adbc_get_objects(depth="tables", catalog_filter=current)
    for catalog in objects.read_all().to_pylist():
        if current not in {None, catalog["catalog_name"]}:  # The filter is a LIKE pattern.
            continue
        for schema in catalog["catalog_db_schemas"] or ():
            path = (None if current else catalog["catalog_name"], schema["db_schema_name"])
            if (path[1] or "").lower() not in {"information_schema", "pg_catalog"}:
                for table in schema["db_schema_tables"] or ():
                    yield ".".join(filter(None, (*path, table["table_name"])))
