"""Determines the result columns of SQL that an operator wrote, such as a view.

DuckDB infers the columns from stand-ins for the datasets, so no data is read.
"""

from __future__ import annotations

from collections.abc import Set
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


@lru_cache(maxsize=1024)
def result_types(
    sql: str,
    tenant: str,
    datasets: tuple[tuple[str, tuple[Column, ...]], ...],
    names: frozenset[str] = frozenset(),
    qualifiers: frozenset[str] = frozenset(),
) -> tuple[tuple[str, str], ...]:
    """Return the name and type of each result column of `sql`, without running it.

    `sql` must have passed the gate, and must never come from a client. `datasets` has the name and
    the columns of each dataset that `sql` reads. These datasets are in the schema `tenant`.

    Raises:
        InvalidQuery: If DuckDB rejects the statement, or if one of its `names` would refer to a
            column of an enclosing query, whose tables have the names `qualifiers`.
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
                # Like a union of shards, a view has no rowid.
                items = ", ".join(f"CAST(NULL AS {c.type}) AS {quoted(c.name)}" for c in columns)
                database.execute(f"CREATE VIEW {quoted(tenant)}.{quoted(name)} AS SELECT {items}")
            described = database.execute(f"DESCRIBE {sql}").fetchall()
            reads_outer = partial(_reads_outer, database, sql, qualifiers)
            if names and reads_outer(names):
                name = next((one for one in sorted(names) if reads_outer({one})), "")
                raise InvalidQuery(
                    f"The name {name} could refer to a column of the query that reads the view. "
                    "If it is an alias in QUALIFY, write its expression instead."
                )
            return tuple((row[0], row[1]) for row in described)
    except duckdb.Error as error:
        raise InvalidQuery(clean_text(kind_of(error)[1] or str(error))) from error


def _reads_outer(
    database: duckdb.DuckDBPyConnection, sql: str, tables: Set[str], columns: Set[str]
) -> bool:
    """Return whether DuckDB binds a name in the subquery `sql` to one of some outer `columns`."""
    import duckdb

    row = f"(SELECT {', '.join(f'NULL AS {quoted(name)}' for name in columns)})"
    outer = " CROSS JOIN ".join([row, *(f"{row} AS {quoted(name)}" for name in tables)])
    try:  # The right side of a full join cannot be correlated.
        database.execute(f"DESCRIBE FROM {outer} FULL JOIN ({sql}\n) ON true")
    except duckdb.BinderException:
        return True
    return False
