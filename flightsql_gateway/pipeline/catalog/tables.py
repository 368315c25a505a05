"""Lists a tenant's tables, and builds the SQL that declares them in the catalog process."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from accel_dask.executor.catalog.messages import VIEW_SOURCE
from accel_dask.model.datasets.fallback import FallbackPolicy, FallbackReason
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import TenantId
from accel_dask.model.names import quoted, quoted_text
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.sql.tree import CATALOG
from accel_dask.sql.types import FLOATS


def visible_routes(table: RoutingTable, tenant: TenantId) -> list[DatasetRoute]:
    """Return the datasets that the tenant can query, sorted by name.

    A dataset can be queried if it has a READY epoch or can use a fallback engine.
    """
    routes = list(table.datasets_of(tenant))
    routes += [
        DatasetRoute(
            dataset_id=dataset, epoch=route.epoch, snapshot_id=route.snapshot_id,
            columns=route.columns, shards=(), executors=(), descriptions=route.descriptions,
        )
        for dataset, route in table.fallbacks.items()
        if dataset.tenant == tenant and dataset not in table.datasets
        and (route.spec.allows(FallbackReason.MISS) or route.spec.policy is FallbackPolicy.ALWAYS)
    ]  # fmt: skip
    return sorted(routes, key=lambda route: route.dataset_id)


def declarations(tenant: TenantId, routes: Sequence[DatasetRoute]) -> Iterator[str]:
    """Yield SQL statements that create an empty table or view for each of `routes`.

    The tables are created in the schema `accel.<tenant>`, which becomes the current schema.
    """
    schema = f"{CATALOG}.{quoted(tenant)}"
    yield f"ATTACH ':memory:' AS {CATALOG}"
    yield f"CREATE SCHEMA IF NOT EXISTS {schema}"
    yield f"USE {schema}"
    yield "DETACH memory"
    for function in ("current_user", "current_role", "session_user"):
        yield f"CREATE TEMP MACRO {quoted(function)}() AS {quoted_text(tenant)}"
    # Hide the row estimates, which would be 0 for these empty tables.
    yield (
        "CREATE TEMP MACRO duckdb_tables() AS TABLE "
        "SELECT * REPLACE (NULL::BIGINT AS estimated_size) FROM system.main.duckdb_tables()"
    )
    for route in routes:
        name = quoted(route.dataset_id.name)
        if route.is_view:
            items = ", ".join(f"NULL::{one.type} AS {quoted(one.name)}" for one in route.columns)
            yield f"CREATE VIEW {name} AS SELECT {items} FROM {VIEW_SOURCE}(0, num_rows := 0)"  # noqa: S608 - quoted names
        else:
            yield f"CREATE TABLE {name} ({', '.join(map(_definition, route.columns))})"


def comments(_: TenantId, routes: Sequence[DatasetRoute]) -> Iterator[str]:
    """Yield SQL statements that add the descriptions to the tables of `declarations`."""
    for route in routes:
        table = quoted(route.dataset_id.name)
        if route.descriptions.table:
            yield f"COMMENT ON TABLE {table} IS {quoted_text(route.descriptions.table)}"
        for column, text in route.descriptions.columns:
            yield f"COMMENT ON COLUMN {table}.{quoted(column)} IS {quoted_text(text)}"


def is_nullable(column: Column) -> bool:
    """Return whether a query can find NULL in `column`."""
    return column.nullable or column.type in FLOATS  # NaN is loaded as NULL


def _definition(column: Column) -> str:
    return f"{quoted(column.name)} {column.type}{'' if is_nullable(column) else ' NOT NULL'}"
