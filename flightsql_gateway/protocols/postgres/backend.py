"""Handles a client's messages after login, in the simple and extended query protocols."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Final

from msgspec import structs

from accel_dask.errors import (
    AccelError,
    InvariantViolated,
    QueryCancelled,
    TextLimit,
    UnsupportedQuery,
)
from accel_dask.model.routing import RoutingTable
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.settings import REPORTED, Settings
from accel_dask.sql.frontends.postgres.sqlstate import State, not_supported
from accel_dask.sql.frontends.postgres.syntax.tree import Copy, Fetch, QueryText, Statement
from accel_dask.sql.frontends.postgres.translate.context import Parameters
from accel_dask.sql.frontends.postgres.types import Field, PgType
from flightsql_gateway.protocols.postgres import messages
from flightsql_gateway.protocols.postgres.cancel import BackendKey
from flightsql_gateway.protocols.postgres.messages import Body, Message
from flightsql_gateway.protocols.postgres.portals import Batches, Portal, Prepared, Rows
from flightsql_gateway.protocols.postgres.request_keys import request_key
from flightsql_gateway.protocols.postgres.runner import Runner
from flightsql_gateway.protocols.postgres.values.copy_data import CopyEncoder
from flightsql_gateway.protocols.postgres.values.data_rows import data_rows
from flightsql_gateway.protocols.postgres.values.parameters import text_of_binary
from flightsql_gateway.protocols.sessions.shortcuts import RequestKey, Shortcuts

log = logging.getLogger(__name__)

_FLUSH_BYTES: Final = 64 * 1024


class Backend:
    """The protocol state of a connection. Its methods block and are not thread-safe."""

    def __init__(self, runner: Runner, key: BackendKey) -> None:
        self._runner = runner
        self._transaction = runner.transaction
        self._key = key
        self._output = bytearray()
        self._reported: Settings = {}
        self._awaits_sync = False
        self._sql = ""
        """The SQL text that the current message refers to."""
        self.shortcuts: Final = Shortcuts(runner.session, "postgres")
        self._is_at_rest = True
        """Whether the session is between queries and has no open transaction."""
        self._is_repeatable = False
        """Whether the response to the current messages can be stored for repeated requests."""
        self._has_waited = False
        """Whether the current messages have run a query or written output. Both can take long."""
        self._described: tuple[Prepared, Portal] | None = None
        """The query without parameters that the previous message prepared, and its portal."""

    def repeat(self, received: Sequence[Message], table: RoutingTable) -> bytes | None:
        """Return the stored response to the messages in `received`, or None if there is none.

        A response is stored only after its query has been served from the result cache.
        """
        return self._repeat(received, self._key_of(received), table)

    def _key_of(self, received: Sequence[Message]) -> RequestKey | None:
        return request_key(received, self._runner.statements) if self._is_at_rest else None

    def _repeat(
        self, received: Sequence[Message], request: RequestKey | None, table: RoutingTable
    ) -> bytes | None:
        stored = self.shortcuts.find(request, self._transaction.settings, table)
        if stored is None:
            return None
        kind, data = received[0]
        if kind != b"B":  # Query and Parse messages replace the unnamed statement.
            self._runner.statements.discard("")
        if isinstance(shared := stored.prepared, Prepared):
            sql = Body(data[1:]).text()  # It can have another comment than the stored statement.
            self._prepare("", Prepared(sql, shared.parameters, shared.columns))
        return stored.response

    def handle(self, received: Sequence[Message], table: RoutingTable) -> bytes | bytearray:
        """Handle the messages in `received`, and return the output that remains to be sent.

        Large results are written to the client as they are produced. `table` is the routing table
        that was current when the messages arrived. Call `Runner.refresh` first.

        Raises:
            OSError: If the client has disconnected.
        """
        request = self._key_of(received)
        if (stored := self._repeat(received, request, table)) is not None:
            return stored
        self._is_repeatable, self._has_waited = True, False
        for index, (kind, data) in enumerate(received):
            if self._awaits_sync and kind != b"S":
                continue
            try:
                # Permissions can have changed while the earlier messages were handled.
                is_new = kind in b"QP" or (kind == b"B" and self._described is None)
                if (index and is_new) or (self._has_waited and kind == b"E"):
                    self._runner.refresh()
                self._has_waited |= kind == b"E"
                with self._key:
                    self._dispatch(kind, Body(data))
            except OSError:
                raise
            except Exception as error:  # noqa: BLE001 - reported to the client
                reported = _client_error(error)
                if self._sql:
                    self._runner.record_error(self._sql, reported)
                self._send(messages.error_response(reported))
                self._transaction.has_failed = self._transaction.is_open
                self._runner.portals.discard("")
                self._awaits_sync, self._is_repeatable = True, False
            self._sql = ""
            if kind in b"QS":
                self._send(self.ready())
        self._is_at_rest = received[-1][0] in b"QS" and not (
            self._awaits_sync or self._transaction.is_open
        )
        output, self._output = self._output, bytearray()
        record, self._runner.last_query = self._runner.last_query, None
        self._described = None
        if request is not None and self._is_repeatable and record is not None:
            prepared = self._runner.statements.get("") if received[0][0] == b"P" else None
            self.shortcuts.add(request, self._transaction.settings, table, record, output, prepared)
        return output

    def ready(self) -> bytes:
        """End a query cycle, and return the final messages for the client.

        These are a ParameterStatus message for each changed setting, followed by ReadyForQuery.
        """
        self._awaits_sync = False
        if not self._transaction.is_open:
            self._runner.end_portals()
        before, now = self._reported, self._transaction.settings
        if now is before:
            return messages.READY[self._transaction.status]
        self._reported = now
        changes = (
            messages.message(b"S", name, now[name.lower()])
            for name in REPORTED
            if now[name.lower()] != before.get(name.lower())
        )
        return b"".join(changes) + messages.READY[self._transaction.status]

    def _dispatch(self, kind: bytes, body: Body) -> None:
        described, self._described = self._described, None
        match kind:
            case b"Q":
                self._query(body)
            case b"P":
                self._parse(body)
            case b"B":
                self._bind(body, described)
            case b"D":
                self._describe(body)
            case b"E":
                name, (count,) = body.text(), body.numbers("i")
                portal = self._runner.portals[name]
                self._sql = portal.sql
                self._execute(portal, count if count > 0 else None)
            case b"C":
                registry = (
                    self._runner.statements if _names_statement(body) else self._runner.portals
                )
                registry.discard(body.text())
                self._send(messages.CLOSE_COMPLETE)
            case _:  # Sync and Flush. All output is written before the next read anyway.
                body.end()

    def _query(self, body: Body) -> None:
        self._sql = sql = body.text()
        body.end()
        self._runner.statements.discard("")
        self._runner.portals.discard("")
        statements, as_of = self._runner.split(sql)
        self._is_repeatable &= len(statements) == 1 and isinstance(statements[0], QueryText)
        for number, statement in enumerate(statements, 1):
            if number > 1:
                self._runner.refresh()
            is_last = number == len(statements)
            portal = self._runner.bind(statement, Parameters([], ()), as_of if is_last else "")
            try:
                if portal.columns:  # A write could block, and let the client delay the query.
                    self._output += messages.row_description(portal.columns)
                self._execute(portal, None)
            finally:
                portal.close()

    def _parse(self, body: Body) -> None:
        name, sql, oids = body.text(), body.text(), body.counted("I")
        self._sql = sql
        body.end()
        if not name:
            self._runner.statements.discard(name)
        if unknown := [oid for oid in oids if oid and oid not in types.BY_OID]:
            raise not_supported(
                f"parameters whose type has the OID {min(unknown)}", "send the parameter as text"
            )
        parameters = Parameters([types.BY_OID.get(oid, types.UNKNOWN) for oid in oids])
        statement, as_of = self._single_statement(sql)
        portal = self._runner.bind(statement, parameters, as_of)
        kinds = tuple(types.TEXT if kind == types.UNKNOWN else kind for kind in parameters.kinds)
        query = (statement, as_of) if isinstance(statement, QueryText) else None
        self._prepare(name, prepared := Prepared(sql, kinds, portal.columns, query))
        if query and not kinds:
            self._described = prepared, portal
        self._send(messages.PARSE_COMPLETE)

    def _prepare(self, name: str, prepared: Prepared) -> None:
        size = len(prepared.sql) + 8 * len(prepared.parameters) + 64 * len(prepared.columns)
        self._runner.statements.add(name, prepared, size)

    def _bind(self, body: Body, described: tuple[Prepared, Portal] | None) -> None:
        name, prepared = body.text(), self._runner.statements[body.text()]
        self._sql = prepared.sql
        formats = body.counted("h")
        cells = [body.cell() for _ in range(body.count())]
        are_binary = _are_binary(body.counted("h"), len(prepared.columns))
        body.end()
        if len(cells) != len(prepared.parameters):
            raise State.PROTOCOL_VIOLATION.error(
                f"bind message supplies {len(cells)} parameters, but the prepared statement "
                f"requires {len(prepared.parameters)}"
            )
        if not name:
            self._runner.portals.discard(name)
        values = tuple(
            map(
                _parameter,
                cells,
                prepared.parameters,
                _are_binary(formats, len(cells)),
                strict=True,
            )
        )
        if described is not None and described[0] is prepared:
            portal = described[1]
        else:
            portal = self._portal(prepared, values)
        columns = portal.columns
        if any(are_binary):
            columns = tuple(
                Field(column.name, column.type, is_binary)
                for column, is_binary in zip(columns, are_binary, strict=True)
            )
        portal = structs.replace(portal, columns=columns, sql=prepared.sql)
        self._runner.portals.add(
            name, portal, len(prepared.sql) + sum(map(len, filter(None, values)))
        )
        self._send(messages.BIND_COMPLETE)

    def _portal(self, prepared: Prepared, values: Sequence[str | None]) -> Portal:
        statement, as_of = prepared.query or self._single_statement(prepared.sql)
        portal = self._runner.bind(statement, Parameters(list(prepared.parameters), values), as_of)
        # A numeric parameter such as NaN can change how a column is stored, but not its OID.
        before, after = (
            [(column.name, column.type.oid) for column in one.columns] for one in (prepared, portal)
        )
        if before != after:
            raise UnsupportedQuery(messages.STALE_STATEMENT)
        self._is_repeatable &= isinstance(statement, QueryText)
        return portal

    def _single_statement(self, sql: str) -> tuple[Statement | None, str]:
        (statement, *more), as_of = self._runner.split(sql)
        if more:
            raise State.SYNTAX_ERROR.error(
                "cannot insert multiple commands into a prepared statement"
            )
        return statement, as_of

    def _describe(self, body: Body) -> None:
        if _names_statement(body):
            prepared = self._runner.statements[body.text()]
            self._send(messages.parameter_description(prepared.parameters))
            self._send(messages.row_description(prepared.columns))
        else:
            self._send(messages.row_description(self._runner.portals[body.text()].columns))

    def _execute(self, portal: Portal, limit: int | None) -> None:
        if portal.command is None and portal.rows is None:
            self._send(messages.EMPTY_QUERY)
            return
        self._transaction.check(portal.command)
        count, zone = 0, self._transaction.settings["timezone"]
        if isinstance(portal.command, Fetch) and portal.command.count == limit:
            limit = None  # A FETCH that is left suspended would block its cursor.
        if isinstance(portal.command, Copy):  # COPY cannot be suspended.
            encoder = CopyEncoder(portal.command.options, portal.copied, zone)
            count, limit = self._copy(encoder, self._batches(portal.rows, None)), None
        else:
            for batch in self._batches(portal.rows, limit):
                self._send(data_rows(batch, portal.columns, zone))
                count += batch.num_rows
        if count == limit:
            self._send(messages.PORTAL_SUSPENDED)
        else:
            self._send(messages.command_complete(self._runner.complete(portal, count)))

    def _batches(self, rows: Rows | None, limit: int | None) -> Batches:
        for batch in rows.take(limit) if rows else ():
            if self._key.has_cancel_request:
                raise QueryCancelled("canceling statement due to user request")
            yield batch

    def _copy(self, encoder: CopyEncoder, batches: Batches) -> int:
        """Send the result of COPY, and return the number of rows.

        After a failure, the client receives an error instead of the end of the data.
        """
        # A query that is rejected fails before the client receives a header.
        count, batch = 0, next(batches, None)
        self._send(encoder.start())
        while batch is not None:
            self._send(encoder.rows(batch))
            count, batch = count + batch.num_rows, next(batches, None)
        self._send(encoder.end())
        return count

    def _send(self, data: bytes | memoryview) -> None:
        self._output += data
        if len(self._output) >= _FLUSH_BYTES:
            output, self._output = self._output, bytearray()
            self._is_repeatable, self._has_waited = False, True
            self._key.link.write_rows(output)


def _client_error(error: Exception) -> AccelError:
    if isinstance(error, AccelError):
        return error
    if isinstance(error, RecursionError):
        return TextLimit("The statement is nested too deeply. Move subqueries into a WITH clause.")
    log.error("Handling a PostgreSQL message failed unexpectedly.", exc_info=error)
    return InvariantViolated("An internal error occurred. See the gateway's log for details.")


def _names_statement(body: Body) -> bool:
    kind = body.take(1)
    if kind not in b"SP":
        raise State.PROTOCOL_VIOLATION.error(
            "A Describe or Close message must refer to a statement (S) or a portal (P)."
        )
    return kind == b"S"


def _are_binary(formats: Sequence[int], count: int) -> list[bool]:
    if len(formats) not in (0, 1, count) or not set(formats) <= {0, 1}:
        raise State.PROTOCOL_VIOLATION.error(
            f"The Bind message has invalid format codes for {count} values. Send no code, one "
            "code, or one code per value. Each code must be 0 (text) or 1 (binary)."
        )
    return list(map(bool, formats)) if len(formats) == count else [any(formats)] * count


def _parameter(data: bytes | None, kind: PgType, is_binary: bool) -> str | None:
    if data is None:
        return None
    return text_of_binary(data, kind) if is_binary else messages.decoded(data)
