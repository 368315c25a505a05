"""Flight SQL's bulk ingestion, which uploads a dataset, and the action that drops one."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import pyarrow as pa
from pyarrow import flight

from accel_dask.errors import InvalidQuery, QueryCancelled, UnsupportedQuery
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import folded
from accel_dask.wire.uploads import CONFIRM_OPTION, END_MARK
from flightsql_gateway.protocols.flight_sql.accel_actions import read_body
from flightsql_gateway.protocols.flight_sql.call import FlightCall
from flightsql_gateway.uploads.rules import Target

_CREATE: Final = 1
"""TABLE_NOT_EXIST_OPTION_CREATE in Arrow's FlightSql.proto."""
_REPLACE: Final = 3
"""TABLE_EXISTS_OPTION_REPLACE in Arrow's FlightSql.proto."""
_INVALID: Final = "The upload is not a valid Arrow stream. Nothing was published."


def ingest(command: Any, call: FlightCall, reader: flight.MetadataRecordBatchReader) -> int:
    """Publish the rows of a CommandStatementIngest, and return their number."""
    call.uploads.check_allowed(call.caller)
    tenant = call.principal.tenant
    options = {option.key for option in command.options}
    if command.temporary or command.transaction_id or options - {CONFIRM_OPTION}:
        raise UnsupportedQuery(
            "An upload cannot create a temporary table, be part of a transaction or have "
            "driver-specific ingestion options."
        )
    if folded(command.catalog) not in {"", "accel"} or command.schema not in {"", tenant}:
        raise InvalidQuery(
            f"Datasets can be uploaded only to the schema {tenant} of the catalog accel. Omit the "
            "catalog and the schema."
        )
    if not isinstance(command.table, str):  # Protobuf returns invalid UTF-8 as bytes.
        raise InvalidQuery("The dataset name is not valid UTF-8.")
    target = Target(
        dataset=DatasetId(tenant, command.table),
        may_create=command.table_definition_options.if_not_exist == _CREATE,
        may_replace=command.table_definition_options.if_exists == _REPLACE,
    )
    try:
        schema = reader.schema
    except (pa.ArrowException, OSError) as error:
        raise InvalidQuery(_INVALID) from error
    batches = _batches(reader, needs_mark=CONFIRM_OPTION in options)
    return call.uploads.publish(call.caller, target, schema, batches)


def _batches(
    reader: flight.MetadataRecordBatchReader, *, needs_mark: bool
) -> Iterator[pa.RecordBatch]:
    is_marked = False
    while True:
        try:
            batch, metadata = reader.read_chunk()
            if batch is not None:
                batch.validate(full=True)  # Arrow does not check a stream's offsets.
        except StopIteration:
            break
        except (pa.ArrowException, OSError) as error:
            raise InvalidQuery(_INVALID) from error
        is_marked = metadata is not None and metadata.to_pybytes() == END_MARK
        if batch is not None:
            yield batch
    if needs_mark and not is_marked:
        raise QueryCancelled("The upload ended before its last row. Nothing was published.")


def drop(body: bytes, call: FlightCall) -> None:
    """Delete an uploaded dataset. The body is `{"dataset": "..."}`."""
    name = read_body(body).get("dataset")
    if not isinstance(name, str):
        raise InvalidQuery("The field 'dataset' of the action body must be a string.")
    call.uploads.drop(call.caller, DatasetId(call.principal.tenant, name))
