"""CommandGetTables: the tenant's datasets that can be asked: those that have a READY epoch, or
an engine that answers for them until they have one."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import pyarrow as pa

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.type_names import FLOATS, enum_labels
from accel_dask.query_planner.bind.lineage import Lineage
from accel_dask.query_planner.plan import CATALOG
from accel_dask.wire.arrow_types import schema_of
from flightsql_gateway.pipeline.catalog.tables import visible_routes
from flightsql_gateway.protocols.flight_sql.call import FlightCall
from flightsql_gateway.protocols.flight_sql.metadata.patterns import matches, optional

TABLE_TYPE = "table"
"""In lower case: SQLAlchemy's dialect over ADBC asks for it so."""

SORT_BY = "accel:sort_by"
"""Metadata of a table's schema: the columns of its declared order, apart by U+001F."""

NAN = "accel:nan"
"""Metadata of a column of floats: `0`, as NaN is loaded as NULL."""

NULLS = "accel:nulls"
"""Metadata of a column: `never`, the source requires values; `0`, none is NULL in the serving
epoch; `some`. Without it nothing is known."""

ZONE = "accel:zone"
"""Metadata of a column of instants: the IANA name of the zone that its writer had them in; without
it UTC. Answers are in UTC whatever it says."""

NA = "accel:na"
"""Metadata of a column: `1`, its writer had one of pandas' nullable types, such as `Int64`."""

TYPE_NAME = "ARROW:FLIGHT:SQL:TYPE_NAME"
"""Metadata of a column: its SQL type, which lists the labels of an enum."""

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


def answer(command: Any, request: FlightCall) -> pa.Table:
    routes = [
        route for route in visible_routes(request.pinned_table, request.principal.tenant)
        if _is_wanted(command, route)
    ]  # fmt: skip
    columns: dict[str, list[Any]] = {
        "catalog_name": [CATALOG] * len(routes),
        "db_schema_name": [route.dataset_id.tenant for route in routes],
        "table_name": [route.dataset_id.name for route in routes],
        "table_type": [TABLE_TYPE] * len(routes),
    }
    if command.include_schema:
        columns["table_schema"] = [_serialized(route) for route in routes]
    return pa.table(columns, schema=schema(command))


def _is_wanted(command: Any, route: DatasetRoute) -> bool:
    types = [name.lower() for name in command.table_types]
    return (
        optional(command, "catalog") in (None, CATALOG)
        and (not types or TABLE_TYPE in types)
        and matches(optional(command, "db_schema_filter_pattern"), route.dataset_id.tenant)
        and matches(optional(command, "table_name_filter_pattern"), route.dataset_id.name)
    )


def _serialized(route: DatasetRoute) -> bytes:
    dataset = route.dataset_id
    nulls = null_counts(route)
    fields = [
        field.with_metadata(
            {**(field.metadata or {}), **missing_metadata(nulls, column), **_meaning(column)}
        )
        for field, column in zip(
            schema_of(route.columns, CATALOG, dataset.tenant, dataset.name),
            route.columns,
            strict=True,
        )
    ]
    data: bytes = (
        pa.schema(fields)
        .with_metadata({SORT_BY: "\x1f".join(route.sort_by)} if route.sort_by else None)
        .serialize()
        .to_pybytes()
    )
    return data


def _meaning(column: Column) -> dict[str, str]:
    """Return the metadata that holds for the values of `column` wherever they are copied to."""
    return {
        **({ZONE: column.zone} if column.zone else {}),
        **({NA: "1"} if column.has_na else {}),
        **({TYPE_NAME: column.type} if enum_labels(column.type) else {}),
    }


def annotated(result: pa.Schema, lineage: Lineage) -> pa.Schema:
    """Return the schema of a result with the metadata that its columns have in their datasets.

    Missing values and the declared order are only described for the rows of a single dataset.
    """
    route, fields = lineage.rows_of, list(result)
    nulls = null_counts(route) if route is not None else []
    renamed: dict[str, str] = {}
    for place, (field, sources) in enumerate(zip(result, lineage.columns, strict=False)):
        if not sources:
            continue
        common = set.intersection(*(set(_meaning(column).items()) for column in sources))
        missing = missing_metadata(nulls, sources[0]) if route is not None else {}
        fields[place] = field.with_metadata({**(field.metadata or {}), **missing, **dict(common)})
        if result.names.count(field.name) == 1:
            renamed.setdefault(sources[0].name, field.name)
    metadata = dict(result.metadata or {})
    if route is not None and route.sort_by and renamed.keys() >= set(route.sort_by):
        metadata[SORT_BY] = "\x1f".join(renamed[name] for name in route.sort_by)
    return pa.schema(fields, metadata or None)


def null_counts(route: DatasetRoute) -> list[dict[str, int | None]]:
    """Missing values of each shard, by column, as far as statistics say."""
    return [{column.name: column.null_count for column in shard.stats} for shard in route.shards]


def missing_metadata(nulls: Sequence[Mapping[str, int | None]], column: Column) -> dict[str, str]:
    """What is known of missing values in `column`, from the source's schema and `null_counts`."""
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
