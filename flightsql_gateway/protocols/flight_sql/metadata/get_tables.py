"""CommandGetTables: the datasets and views that the user can query.

A dataset is listed if it has a READY epoch, or if a fallback engine can run its queries.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import pyarrow as pa

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.routing import DatasetRoute
from accel_dask.sql.bind.lineage import Lineage
from accel_dask.sql.tree import CATALOG
from accel_dask.sql.types import FLOATS, Type
from accel_dask.wire.arrow_types import schema_of
from flightsql_gateway.pipeline.catalog.tables import visible_routes
from flightsql_gateway.protocols.flight_sql.call import FlightCall
from flightsql_gateway.protocols.flight_sql.metadata.patterns import matches, optional

TABLE, VIEW = TABLE_TYPES = "table", "view"
"""The types of tables. They are lowercase, because SQLAlchemy's ADBC dialect expects that."""

SORT_BY = "accel:sort_by"
"""The schema metadata key for a dataset's sort columns. The column names are separated by the
character U+001F.
"""

NAN = "accel:nan"
"""The column metadata key that says whether a float column contains NaN.

Its value is always `0`, because NaN is loaded as NULL.
"""

NULLS = "accel:nulls"
"""The column metadata key that says whether a column contains NULLs.

Its value is `never` if the source declares the column NOT NULL. Otherwise it is `0` if the served
epoch has no NULLs in the column, and `some` if it has any. The key is absent if this is unknown.
"""

ZONE = "accel:zone"
"""The column metadata key for the original IANA time zone of a timestamp column.

The default is UTC. Query results are always in UTC.
"""

NA = "accel:na"
"""The column metadata key that marks a nullable pandas type, such as `Int64`.

Its value is `1` if the column had such a type when pandas wrote it.
"""

TYPE_NAME = "ARROW:FLIGHT:SQL:TYPE_NAME"
"""Column metadata key: the SQL type, which includes the labels of an enum."""

REMARKS = "ARROW:FLIGHT:SQL:REMARKS"
"""The metadata key for the description of a column. In a schema's metadata, it describes the table.
"""

_SCHEMA = pa.schema(
    [
        pa.field("catalog_name", pa.string()),
        pa.field("db_schema_name", pa.string()),
        pa.field("table_name", pa.string(), nullable=False),
        pa.field("table_type", pa.string(), nullable=False),
    ]
)
_SCHEMA_WITH_COLUMNS = _SCHEMA.append(pa.field("table_schema", pa.binary(), nullable=False))


def schema(command: Any) -> pa.Schema:
    return _SCHEMA_WITH_COLUMNS if command.include_schema else _SCHEMA


def result(command: Any, call: FlightCall) -> pa.Table:
    routes = [
        route for route in visible_routes(call.visible_table, call.principal.tenant)
        if _matches_filters(command, route)
    ]  # fmt: skip
    columns: dict[str, list[Any]] = {
        "catalog_name": [CATALOG] * len(routes),
        "db_schema_name": [route.dataset_id.tenant for route in routes],
        "table_name": [route.dataset_id.name for route in routes],
        "table_type": [_type_of(route) for route in routes],
    }
    if command.include_schema:
        columns["table_schema"] = [_serialized(route) for route in routes]
    return pa.table(columns, schema=schema(command))


def _type_of(route: DatasetRoute) -> str:
    return VIEW if route.is_view else TABLE


def _matches_filters(command: Any, route: DatasetRoute) -> bool:
    types = [name.lower() for name in command.table_types]
    return (
        optional(command, "catalog") in (None, CATALOG)
        and (not types or _type_of(route) in types)
        and matches(optional(command, "db_schema_filter_pattern"), route.dataset_id.tenant)
        and matches(optional(command, "table_name_filter_pattern"), route.dataset_id.name)
    )


def _serialized(route: DatasetRoute) -> bytes:
    dataset = route.dataset_id
    nulls = null_counts(route)
    remarks = {name: {REMARKS: text} for name, text in route.descriptions.columns}
    fields = [
        field.with_metadata(
            {
                **(field.metadata or {}),
                **missing_metadata(nulls, column),
                **_type_metadata(column),
                **remarks.get(column.name, {}),
            }
        )
        for field, column in zip(
            schema_of(route.columns, CATALOG, dataset.tenant, dataset.name),
            route.columns,
            strict=True,
        )
    ]
    known = {SORT_BY: "\x1f".join(route.sort_by), REMARKS: route.descriptions.table}
    metadata = {key: value for key, value in known.items() if value}
    data: bytes = pa.schema(fields, metadata or None).serialize().to_pybytes()
    return data


def _type_metadata(column: Column) -> dict[str, str]:
    """Return the metadata that describes the type of `column`, such as its time zone.

    This metadata also applies to a result column that is a copy of `column`. Metadata about NULLs
    is omitted, because an outer join can add NULLs.
    """
    return {
        **({ZONE: column.zone} if column.zone else {}),
        **({NA: "1"} if column.has_na else {}),
        **({TYPE_NAME: column.type} if Type.of(column.type).labels else {}),
    }


def annotated(result: pa.Schema, lineage: Lineage) -> pa.Schema:
    """Add the datasets' column metadata to the schema of a query's result.

    Metadata about missing values and sort order is added only if the rows come from a single
    dataset.
    """
    route, fields = lineage.rows_of, list(result)
    nulls = null_counts(route) if route is not None else []
    renamed: dict[str, str] = {}
    for position, (field, sources) in enumerate(zip(result, lineage.columns, strict=False)):
        if not sources:
            continue
        common = set.intersection(*(set(_type_metadata(column).items()) for column in sources))
        missing = missing_metadata(nulls, sources[0]) if route is not None else {}
        fields[position] = field.with_metadata(
            {**(field.metadata or {}), **missing, **dict(common)}
        )
        if result.names.count(field.name) == 1:
            renamed.setdefault(sources[0].name, field.name)
    metadata = dict(result.metadata or {})
    if route is not None and route.sort_by and renamed.keys() >= set(route.sort_by):
        metadata[SORT_BY] = "\x1f".join(renamed[name] for name in route.sort_by)
    return pa.schema(fields, metadata or None)


def null_counts(route: DatasetRoute) -> list[dict[str, int | None]]:
    """Return each shard's NULL counts by column name. A count is None if it is unknown."""
    return [{column.name: column.null_count for column in shard.stats} for shard in route.shards]


def missing_metadata(nulls: Sequence[Mapping[str, int | None]], column: Column) -> dict[str, str]:
    """Return the metadata that says whether `column` contains NULL or NaN values.

    `nulls` is the result of `null_counts`.
    """
    is_float = column.type in FLOATS
    metadata = {NAN: "0"} if is_float else {}
    if not column.nullable and not is_float:
        return {**metadata, NULLS: "never"}
    if not nulls:
        return metadata
    counts = [shard.get(column.name) for shard in nulls]
    if any(counts):
        return {**metadata, NULLS: "some"}
    return metadata if None in counts else {**metadata, NULLS: "0"}
