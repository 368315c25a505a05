"""Determines the result columns of SQL that an operator wrote, such as a view.

DuckDB infers the columns from empty copies of the datasets, so no data is read.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from accel_dask.errors import InvalidQuery
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import quoted

_CONFIG: Final[dict[str, str | bool | int | float | list[str]]] = {
    "threads": 1,
    "memory_limit": "128MB",
    "enable_external_access": False,
    "autoinstall_known_extensions": False,
    "autoload_known_extensions": False,
}


@lru_cache(maxsize=1024)
def result_types(
    sql: str, tenant: str, datasets: tuple[tuple[str, tuple[Column, ...]], ...]
) -> tuple[tuple[str, str], ...]:
    """Return the name and type of each result column of `sql`, without running it.

    `sql` must have passed the gate, and must never come from a client. `datasets` has the name and
    the columns of each dataset that `sql` reads. These datasets are in the schema `tenant`.

    Raises:
        InvalidQuery: If DuckDB rejects the statement.
    """
    # Only the gateways of tenants that have views pay for loading DuckDB.
    import duckdb

    from accel_dask.executor.engine.errors import clean_text, kind_of

    try:
        with duckdb.connect(config=_CONFIG) as database:
            database.execute("ATTACH ':memory:' AS \"accel definitions\"")
            database.execute('USE "accel definitions"; DETACH memory')
            database.execute(f"CREATE SCHEMA IF NOT EXISTS {quoted(tenant)}")
            for name, columns in datasets:
                listed = ", ".join(f"{quoted(column.name)} {column.type}" for column in columns)
                database.execute(f"CREATE TABLE {quoted(tenant)}.{quoted(name)} ({listed})")
            return tuple((row[0], row[1]) for row in database.execute(f"DESCRIBE {sql}").fetchall())
    except duckdb.Error as error:
        raise InvalidQuery(clean_text(kind_of(error)[1] or str(error))) from error
