"""Protobuf classes for the Flight SQL messages, built at import time.

The field numbers come from Apache Arrow's format/FlightSql.proto and format/Flight.proto. The field
`accel_lists` is an extension; see `list_parameters`.
"""

from __future__ import annotations

from typing import Any, Final

from google.protobuf.message import DecodeError

from accel_dask.errors import InvalidQuery
from accel_dask.wire.protobuf import message_classes

TYPE_PREFIX: Final = "type.googleapis.com/arrow.flight.protocol.sql."

_SQL: Final = """
CommandStatementQuery: string query=1, bytes transaction_id=2, bytes accel_lists=1000
CommandStatementUpdate: string query=1, bytes transaction_id=2
CommandStatementSubstraitPlan: bytes transaction_id=2
TableDefinitionOptions: int32 if_not_exist=1, int32 if_exists=2
IngestOption: string key=1, string value=2
CommandStatementIngest: TableDefinitionOptions table_definition_options=1, string table=2,
    string schema=3, string catalog=4, bool temporary=5, bytes transaction_id=6,
    IngestOption* options=1000
CommandPreparedStatementQuery: bytes prepared_statement_handle=1
CommandPreparedStatementUpdate: bytes prepared_statement_handle=1
TicketStatementQuery: bytes statement_handle=1
ActionCreatePreparedStatementRequest: string query=1, bytes transaction_id=2
ActionCreatePreparedStatementResult: bytes prepared_statement_handle=1, bytes dataset_schema=2,
    bytes parameter_schema=3, bool is_update=4
ActionClosePreparedStatementRequest: bytes prepared_statement_handle=1
DoPutPreparedStatementResult: bytes prepared_statement_handle=1
DoPutUpdateResult: int64 record_count=1
CommandGetSqlInfo: uint32* info=1
CommandGetCatalogs:
CommandGetDbSchemas: string catalog=1, string db_schema_filter_pattern=2
CommandGetTables: string catalog=1, string db_schema_filter_pattern=2,
    string table_name_filter_pattern=3, string* table_types=4, bool include_schema=5
CommandGetTableTypes:
CommandGetXdbcTypeInfo: int32 data_type=1
CommandGetPrimaryKeys: string catalog=1, string db_schema=2, string table=3
CommandGetExportedKeys: string catalog=1, string db_schema=2, string table=3
CommandGetImportedKeys: string catalog=1, string db_schema=2, string table=3
CommandGetCrossReference: string pk_table=3, string fk_table=6
"""
_FLIGHT: Final = """
Any: string type_url=1, bytes value=2
Status: int32 code=1, string message=2
StringList: string* values=1
SessionOptionValue: string string_value=1, bool bool_value=2, sfixed64 int64_value=3,
    double double_value=4, StringList string_list_value=5
SessionOption: string key=1, SessionOptionValue value=2
SetSessionOptionsRequest: SessionOption* session_options=1
SessionError: int32 value=1
SessionErrorEntry: string key=1, SessionError value=2
SetSessionOptionsResult: SessionErrorEntry* errors=1
GetSessionOptionsRequest:
GetSessionOptionsResult: SessionOption* session_options=1
CloseSessionRequest:
CloseSessionResult: int32 status=1
CancelFlightInfoResult: int32 status=1
"""
_COMMANDS: Final = message_classes("arrow.flight.protocol.sql", _SQL, "proto2")
_CLASSES: Final = _COMMANDS | message_classes("accel.flight", _FLIGHT, "proto2")


def new(name: str, **fields: Any) -> Any:
    """Create a message of type `name`."""
    return _CLASSES[name](**fields)


def decode(name: str, data: bytes) -> Any:
    """Parse `data` as a message of type `name`, with no `google.protobuf.Any` wrapper.

    Raises:
        InvalidQuery: If `data` is not a valid message of that type.
    """
    try:
        return _CLASSES[name].FromString(data)
    except (DecodeError, UnicodeDecodeError) as error:
        raise InvalidQuery(f"The request is not a valid {name} message.") from error


def wrap(message: Any) -> bytes:
    """Wrap `message` in a `google.protobuf.Any` and serialize it."""
    name = type(message).DESCRIPTOR.name
    wrapped = new("Any", type_url=TYPE_PREFIX + name, value=message.SerializeToString())
    data: bytes = wrapped.SerializeToString()
    return data


def unwrap(data: bytes) -> tuple[str, Any]:
    """Unpack a serialized `google.protobuf.Any`, and return its type name and its message.

    Raises:
        InvalidQuery: If `data` does not contain a known Flight SQL message.
    """
    wrapped = decode("Any", data)
    name = wrapped.type_url.rpartition(".")[2]
    if not wrapped.type_url.startswith(TYPE_PREFIX) or name not in _COMMANDS:
        raise InvalidQuery(f"The request type {name[:60]!r} is not a known Flight SQL command.")
    return name, decode(name, wrapped.value)
