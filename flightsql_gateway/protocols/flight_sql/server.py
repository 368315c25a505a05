"""The Flight server: dispatches calls to the command files, and nothing else.

Whatever a handler raises leaves as a typed Flight error with nothing of the inside in it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from types import ModuleType
from typing import Any, Final, NamedTuple, NoReturn, TypeVar

import pyarrow as pa
from pyarrow import flight

from accel_dask.config import read_file_bytes
from accel_dask.errors import ConfigError, InvalidQuery, UnsupportedQuery
from accel_dask.model.serving.ticket import purpose_key
from flightsql_gateway.authentication.authenticator import Authenticator
from flightsql_gateway.observability.receipts import Receipts
from flightsql_gateway.pipeline.pipeline import Pipeline
from flightsql_gateway.pipeline.requests.options import read_options
from flightsql_gateway.protocols.base import GatewayParts
from flightsql_gateway.protocols.flight_sql import (
    accel_actions,
    handshake,
    messages,
    prepared_statement,
    session_actions,
    shard_actions,
    statement_query,
    updates,
)
from flightsql_gateway.protocols.flight_sql.bindings import Bindings
from flightsql_gateway.protocols.flight_sql.call import FlightCall
from flightsql_gateway.protocols.flight_sql.handles import StatementHandle, redeem
from flightsql_gateway.protocols.flight_sql.metadata import (
    get_keys,
    get_names,
    get_sql_info,
    get_tables,
    get_xdbc_type_info,
)
from flightsql_gateway.protocols.flight_sql.open_sessions import OpenSessions
from flightsql_gateway.protocols.flight_sql.responses import logged_refusal, stream_of
from flightsql_gateway.routing.cache import RoutingCache

T = TypeVar("T")

_METADATA: Final[dict[str, ModuleType]] = {
    "CommandGetCatalogs": get_names,
    "CommandGetDbSchemas": get_names,
    "CommandGetTables": get_tables,
    "CommandGetTableTypes": get_names,
    "CommandGetSqlInfo": get_sql_info,
    "CommandGetXdbcTypeInfo": get_xdbc_type_info,
    "CommandGetPrimaryKeys": get_keys,
    "CommandGetExportedKeys": get_keys,
    "CommandGetImportedKeys": get_keys,
    "CommandGetCrossReference": get_keys,
}
_QUERIES: Final[dict[str, ModuleType]] = {
    "CommandStatementQuery": statement_query,
    "CommandPreparedStatementQuery": prepared_statement,
}


class _Action(NamedTuple):
    description: str
    run: Callable[[bytes, FlightCall], bytes | None]


ACTIONS: Final[dict[str, _Action]] = {
    "CreatePreparedStatement": _Action("prepare a statement", prepared_statement.create),
    "ClosePreparedStatement": _Action("forget a statement's values", prepared_statement.close),
    "GetSessionOptions": _Action("catalog and schema", session_actions.get_options),
    "SetSessionOptions": _Action("accepts the current values only", session_actions.set_options),
    "CloseSession": _Action("ends its transaction", session_actions.close),
    "CancelFlightInfo": _Action("end the query's stream instead", session_actions.cancel),
    "accel.receipts": _Action(
        'receipts of queries: {"last": 10}, {"last": 1, "mine": true}, {"query_id": "..."} or '
        '{"request": "..."}',
        accel_actions.receipts,
    ),
    "accel.history": _Action("queries by shape, with their totals", accel_actions.history),
    "accel.datasets": _Action("datasets and the epochs they serve", accel_actions.datasets),
    "accel.shards": _Action(
        'the shards that {"sql": ...} reads of a dataset', shard_actions.shards
    ),
    "accel.ticket": _Action(
        'a ticket to read {"sql": ..., "shard": ...} from an executor', shard_actions.ticket
    ),
    "accel.temporary_token": _Action(
        "a bearer token of the caller that expires", accel_actions.temporary_token
    ),
    "accel.cancel": _Action('end the call {"request": "..."}', accel_actions.cancel),
    "accel.explain": _Action('the plan of {"sql": "..."} as text', accel_actions.explain),
}
_ADBC: Final = "ADBC"
"""Part of the user agent of its Flight SQL driver."""
_DONE: Final = b"done"
"""The ticket of a command that was carried out."""
_NO_ROWS: Final = pa.schema([("Success", pa.bool_())])
"""The answer to a command, as DuckDB gives it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerAddress:
    """Where to listen, and with which certificate."""

    host: str
    port: int
    certificate: bytes = b""
    private_key: bytes = b""

    @property
    def location(self) -> str:
        scheme = "grpc+tls" if self.certificate else "grpc"
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{scheme}://{host}:{self.port}"


def serve(parts: GatewayParts) -> FlightSqlServer:
    """Listen for Flight SQL.

    Raises:
        ConfigError: the address cannot be listened on, or a certificate not read.
    """
    settings = parts.settings
    address = ServerAddress(host=settings.host, port=settings.port)
    if settings.tls_cert_file:
        address = replace(
            address,
            certificate=read_file_bytes(settings.tls_cert_file, "tls_cert_file"),
            private_key=read_file_bytes(settings.tls_key_file, "tls_key_file"),
        )
    try:
        return FlightSqlServer(
            address, parts.pipeline, parts.routing, parts.authenticator, parts.receipts
        )
    except (OSError, pa.ArrowException) as error:
        raise ConfigError(
            f"Cannot listen on {address.location}: {error}. Check that the port is free and that "
            "the certificate, if any, is valid."
        ) from error


class FlightSqlServer(flight.FlightServerBase):  # type: ignore[misc]
    """Listens from its construction on."""

    def __init__(
        self,
        address: ServerAddress,
        pipeline: Pipeline,
        routing: RoutingCache,
        authenticator: Authenticator,
        receipts: Receipts,
    ) -> None:
        # Before the base class: it takes calls as soon as it is constructed.
        self._pipeline = pipeline
        self._routing = routing
        self._authenticator = authenticator
        self._receipts = receipts
        self._sessions = OpenSessions(pipeline)
        self._bindings = Bindings(pipeline.tenants)
        certificates = [(address.certificate, address.private_key)] if address.certificate else None
        super().__init__(
            address.location,
            auth_handler=handshake.NoHandshake(),
            tls_certificates=certificates,
            middleware={handshake.MIDDLEWARE: handshake.SessionMiddlewareFactory(authenticator)},
        )
        self.url: Final = replace(address, port=self.port).location

    # Flight's calls

    def get_flight_info(
        self, context: flight.ServerCallContext, descriptor: flight.FlightDescriptor
    ) -> flight.FlightInfo:
        return self._guard(context, lambda request: self._flight_info(descriptor, request))

    def get_schema(
        self, context: flight.ServerCallContext, descriptor: flight.FlightDescriptor
    ) -> flight.SchemaResult:
        return self._guard(
            context,
            lambda request: flight.SchemaResult(self._schema(descriptor, request)),
            describes=True,
        )

    def do_get(
        self, context: flight.ServerCallContext, ticket: flight.Ticket
    ) -> flight.FlightDataStream:
        return self._guard(context, lambda request: self._get(context, ticket.ticket, request))

    def do_put(
        self,
        context: flight.ServerCallContext,
        descriptor: flight.FlightDescriptor,
        reader: flight.MetadataRecordBatchReader,
        writer: flight.FlightMetadataWriter,
    ) -> None:
        self._guard(context, lambda request: self._put(descriptor, reader, writer, request))

    def do_action(
        self, context: flight.ServerCallContext, action: flight.Action
    ) -> Iterator[flight.Result]:
        results = self._guard(
            context,
            lambda request: self._act(action, request),
            prepares=action.type == "CreatePreparedStatement",
        )
        return iter([flight.Result(pa.py_buffer(result)) for result in results])

    def list_actions(self, context: flight.ServerCallContext) -> list[tuple[str, str]]:
        return self._guard(
            context, lambda _: [(name, action.description) for name, action in ACTIONS.items()]
        )

    def list_flights(
        self,
        context: flight.ServerCallContext,
        criteria: bytes,  # noqa: ARG002
    ) -> Iterator[flight.FlightInfo]:
        flights: list[flight.FlightInfo] = self._guard(context, lambda _: [])
        return iter(flights)

    def do_exchange(
        self,
        context: flight.ServerCallContext,
        descriptor: flight.FlightDescriptor,  # noqa: ARG002
        reader: flight.MetadataRecordBatchReader,  # noqa: ARG002
        writer: flight.MetadataRecordBatchWriter,  # noqa: ARG002
    ) -> None:
        self._guard(context, lambda _: _refuse("DoExchange is not served here"))

    # What they do

    def _flight_info(
        self, descriptor: flight.FlightDescriptor, request: FlightCall
    ) -> flight.FlightInfo:
        name, command = _command(descriptor)
        if name in _METADATA:
            return _info(descriptor, descriptor.command, _METADATA[name].schema(command))
        if name in _QUERIES:
            return _query_info(descriptor, _QUERIES[name].handle_of(command, request), request)
        return _refuse(f"{name} has no result to fetch")

    def _schema(self, descriptor: flight.FlightDescriptor, request: FlightCall) -> pa.Schema:
        name, command = _command(descriptor)
        if name in _METADATA:
            return _METADATA[name].schema(command)
        if name in _QUERIES:
            handle = _QUERIES[name].handle_of(command, request)
            is_command = request.is_command(handle.sql)
            return _NO_ROWS if is_command else statement_query.annotated_schema(handle, request)
        return _refuse(f"{name} has no result to describe")

    def _get(
        self, context: flight.ServerCallContext, ticket: bytes, request: FlightCall
    ) -> flight.FlightDataStream:
        if ticket == _DONE:
            return _no_rows()
        name, command = messages.unwrap(ticket)
        if name in _METADATA:
            return flight.RecordBatchStream(_METADATA[name].answer(command, request))
        if name == "TicketStatementQuery":
            handle = redeem(command.statement_handle, request.principal.tenant, request.handle_key)
        elif name == "CommandStatementQuery":  # one round trip, for clients that know of it
            handle = statement_query.handle_of(command, request)
            if request.apply_command(handle.sql):
                return _no_rows()
        else:
            return _refuse(f"{name} is not a ticket")
        answer = statement_query.run(handle, request)
        # Not when the generator is dropped: an exception's frames can keep it beyond the call.
        context.get_middleware(handshake.MIDDLEWARE).on_end = answer.close
        return stream_of(answer, context)

    def _put(
        self,
        descriptor: flight.FlightDescriptor,
        reader: flight.MetadataRecordBatchReader,
        writer: flight.FlightMetadataWriter,
        request: FlightCall,
    ) -> None:
        # Updates come without a schema: the reader must not be touched before this is decided.
        name, command = _command(descriptor)
        if name == "CommandPreparedStatementQuery":
            writer.write(pa.py_buffer(prepared_statement.bind(command, request, reader)))
            return
        if name == "CommandStatementUpdate":
            sql = command.query
        elif name == "CommandPreparedStatementUpdate":
            sql = prepared_statement.handle_of(command, request).sql
        elif name == "CommandStatementIngest":
            updates.refuse_ingest()
        else:
            _refuse(f"{name} cannot be put")
        if not request.apply_command(sql):
            with request.recording_errors(sql):
                updates.refuse_update(sql)
        result = messages.new("DoPutUpdateResult", record_count=0)
        writer.write(pa.py_buffer(result.SerializeToString()))

    def _act(self, action: flight.Action, request: FlightCall) -> list[bytes]:
        handler = ACTIONS.get(action.type)
        if handler is None:
            return _refuse(f"the action {action.type[:60]!r} is not served here")
        result = handler.run(action.body.to_pybytes() if action.body else b"", request)
        return [] if result is None else [result]

    def _guard(
        self,
        context: flight.ServerCallContext,
        work: Callable[[FlightCall], T],
        **call: bool,
    ) -> T:
        """`work`'s result for the caller of `context`; its errors made fit to send. `call`: see
        `refusal`."""
        try:
            return work(self._request(context))
        except Exception as error:  # noqa: BLE001 - a traceback must never reach a client
            raised = logged_refusal(error, context, **call)
        raise raised

    def _request(self, context: flight.ServerCallContext) -> FlightCall:
        session = context.get_middleware(handshake.MIDDLEWARE)
        table = self._routing.current()
        tenant, peer = session.principal.tenant, context.peer()
        self._authenticator.admit_connection(tenant, peer)
        return FlightCall(
            principal=session.principal,
            table=table,
            pipeline=self._pipeline,
            sessions=self._sessions,
            session_id=session.session_id or peer,
            receipts=self._receipts,
            bindings=self._bindings,
            handle_key=purpose_key(self._routing.ticket_key(), "handle"),
            is_cancelled=context.is_cancelled,
            temporary_token=lambda: self._authenticator.temporary_token(session.login),
            user_agent=session.user_agent,
            options=read_options(session.headers, tenant),
        )


def _command(descriptor: flight.FlightDescriptor) -> tuple[str, Any]:
    if descriptor.descriptor_type != flight.DescriptorType.CMD or not descriptor.command:
        raise InvalidQuery("the request has no command")
    return messages.unwrap(descriptor.command)


def _query_info(
    descriptor: flight.FlightDescriptor, handle: StatementHandle, request: FlightCall
) -> flight.FlightInfo:
    if request.apply_command(handle.sql):  # now: clients do not fetch what has no rows
        return _info(descriptor, _DONE, _NO_ROWS)
    ticket = statement_query.ticket(handle, request)
    if _ADBC in request.user_agent:
        # Without a schema this driver waits for the stream's: `execute` raises the query's errors,
        # and a refresh that changes a column between the two calls fails no query.
        return _info(descriptor, ticket, None)
    return _info(descriptor, ticket, statement_query.describe(handle, request)[1])


def _no_rows() -> flight.FlightDataStream:
    return flight.RecordBatchStream(pa.Table.from_batches([], _NO_ROWS))


def _info(
    descriptor: flight.FlightDescriptor, ticket: bytes, schema: pa.Schema | None
) -> flight.FlightInfo:
    # Without a location: the same connection redeems the ticket.
    endpoint = flight.FlightEndpoint(flight.Ticket(ticket), [])
    return flight.FlightInfo(schema, descriptor, [endpoint], -1, -1)


def _refuse(message: str) -> NoReturn:
    raise UnsupportedQuery(message)
