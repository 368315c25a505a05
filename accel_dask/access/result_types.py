"""Determines the result columns of SQL that an operator wrote, such as a view.

DuckDB infers the columns from stand-ins for the datasets, so no data is read.
"""

from __future__ import annotations

from collections.abc import Iterator, Set
from contextlib import contextmanager
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Final

from accel_dask.errors import InvalidQuery
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import quoted

if TYPE_CHECKING:
    import duckdb

_CONFIG: Final[dict[str, str | bool | int | float | list[str]]] = {
    "threads": 1,
    "memory_limit": "128MB",
    "enable_external_access": False,
    "autoinstall_known_extensions": False,
    "autoload_known_extensions": False,
}
Datasets = tuple[tuple[str, tuple[Column, ...]], ...]
"""The name and the columns of each dataset that a statement reads."""


@lru_cache(maxsize=1024)
def result_types(sql: str, tenant: str, datasets: Datasets) -> tuple[tuple[str, str], ...]:
    """Return the name and type of each result column of `sql`, without running it.

    The caller must already have checked `sql` with the SQL gate. The `datasets` are in the schema
    `tenant`.

    Raises:
        InvalidQuery: If DuckDB rejects the statement.
    """
    with _stand_ins(tenant, datasets) as database:
        return tuple((row[0], row[1]) for row in database.execute(f"DESCRIBE {sql}").fetchall())


@lru_cache(maxsize=1024)
def outer_names(
    sql: str, tenant: str, datasets: Datasets, names: frozenset[str], tables: frozenset[str]
) -> frozenset[str]:
    """Return those `names` in `sql` that would refer to a column of an enclosing query.

    The enclosing query can call its tables `tables`. See `result_types`, which must accept `sql`.
    """
    with _stand_ins(tenant, datasets) as database:
        reads_outer = partial(_reads_outer, database, sql, tables)
        if not (names and reads_outer(names)):
            return frozenset()
        return frozenset(name for name in names if reads_outer({name})) or names


@contextmanager
def _stand_ins(tenant: str, datasets: Datasets) -> Iterator[duckdb.DuckDBPyConnection]:
    # Only the gateways of tenants that have views pay for loading DuckDB.
    import duckdb

    from accel_dask.executor.engine.errors import clean_text, kind_of

    try:
        with duckdb.connect(config=_CONFIG) as database:
            database.execute("ATTACH ':memory:' AS \"accel definitions\"")
            database.execute('USE "accel definitions"; DETACH memory')
            database.execute(f"CREATE SCHEMA IF NOT EXISTS {quoted(tenant)}")
            for name, columns in datasets:
                # Like a union of shards, a view has no rowid.
                items = ", ".join(f"CAST(NULL AS {c.type}) AS {quoted(c.name)}" for c in columns)
                database.execute(f"CREATE VIEW {quoted(tenant)}.{quoted(name)} AS SELECT {items}")
            yield database
    except duckdb.Error as error:
        raise InvalidQuery(clean_text(kind_of(error)[1] or str(error))) from error


def _reads_outer(
    database: duckdb.DuckDBPyConnection, sql: str, tables: Set[str], columns: Set[str]
) -> bool:
    """Return whether DuckDB binds a name in the subquery `sql` to one of some outer `columns`."""
    import duckdb

    row = f"(SELECT {', '.join(f'NULL AS {quoted(name)}' for name in columns)})"
    outer = " CROSS JOIN ".join(f"{row} AS {quoted(name)}" for name in {"accel outer", *tables})
    try:  # The right side of a full join cannot be correlated.
        database.execute(f"DESCRIBE FROM {outer} FULL JOIN ({sql}\n) ON true")
    except duckdb.BinderException:
        return True
    return False
