"""CommandGetCatalogs, CommandGetDbSchemas and CommandGetTableTypes.

There is one catalog. Each tenant sees one schema, which has the tenant's name.
"""

from __future__ import annotations

from typing import Any, Final

import pyarrow as pa

from accel_dask.sql.tree import CATALOG
from flightsql_gateway.protocols.flight_sql.call import FlightCall
from flightsql_gateway.protocols.flight_sql.metadata.get_tables import TABLE_TYPES
from flightsql_gateway.protocols.flight_sql.metadata.patterns import matches, optional

_SCHEMAS: Final = {
    "CommandGetCatalogs": pa.schema([pa.field("catalog_name", pa.string(), nullable=False)]),
    "CommandGetDbSchemas": pa.schema(
        [
            pa.field("catalog_name", pa.string()),
            pa.field("db_schema_name", pa.string(), nullable=False),
        ]
    ),
    "CommandGetTableTypes": pa.schema([pa.field("table_type", pa.string(), nullable=False)]),
}


def schema(command: Any) -> pa.Schema:
    return _SCHEMAS[type(command).DESCRIPTOR.name]


def result(command: Any, call: FlightCall) -> pa.Table:
    if type(command).DESCRIPTOR.name == "CommandGetTableTypes":
        return pa.table([TABLE_TYPES], schema=schema(command))
    tenant = call.principal.tenant
    row = {"catalog_name": CATALOG, "db_schema_name": tenant}
    is_match = type(command).DESCRIPTOR.name != "CommandGetDbSchemas" or (
        optional(command, "catalog") in (None, CATALOG)
        and matches(optional(command, "db_schema_filter_pattern"), tenant)
    )
    return pa.Table.from_pylist([row] if is_match else [], schema=schema(command))
