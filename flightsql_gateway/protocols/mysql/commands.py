"""Handles the commands of a client that has logged in."""

from __future__ import annotations

import logging
import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

import pyarrow as pa
from mysql_mimic.types import Commands, ServerStatus, uint_len

from accel_dask.errors import AccelError, InvalidQuery, InvariantViolated, QueryCancelled
from accel_dask.sql.frontends.mysql.column_types import MySqlType, definition, mysql_type
from accel_dask.sql.frontends.mysql.commands import returns_rows
from accel_dask.sql.frontends.mysql.parse import refused
from accel_dask.sql.frontends.mysql.values import Constant
from flightsql_gateway.protocols.mysql.packets import Channel, Fields, decoded
from flightsql_gateway.protocols.mysql.prepared import PreparedStatements
from flightsql_gateway.protocols.mysql.processes import Process
from flightsql_gateway.protocols.mysql.result_rows import binary_rows, text_rows
from flightsql_gateway.protocols.mysql.statements import Columns, Result, Statements
from flightsql_gateway.protocols.rows.cells import slices
from flightsql_gateway.protocols.sessions.shortcuts import RequestKey

log = logging.getLogger(__name__)

_Encoder = Callable[[pa.RecordBatch, Sequence[MySqlType]], "pa.Array | list[bytes]"]
_PARAMETER: Final = ("?", mysql_type(pa.string()))


class Responder:
    """Handles the commands of one connection, one at a time."""

    def __init__(
        self,
        channel: Channel,
        session: Statements,
        process: Process,
        *,
        allows_multi_statements: bool,
    ) -> None:
        """Create a responder.

        `allows_multi_statements` must be True if the client set the flag CLIENT_MULTI_STATEMENTS.
        """
        self._channel = channel
        self._session = session
        self._process = process
        self._allows_multi_statements = allows_multi_statements
        self._prepared = PreparedStatements()
        self._sql = ""
        """The SQL text that the current command refers to."""

    def repeat(self, packet: bytes) -> bytes | None:
        """Return the stored response to the command in `packet`, or None if there is none."""
        session, request = self._session, None
        if (state := session.state) is not None:
            fields = Fields(packet)
            command = fields.integer(1)
            if command == Commands.COM_QUERY:
                request = RequestKey(fields.rest())
            # Binding consumes long data, so the packet could not be bound again after a miss.
            elif command == Commands.COM_STMT_EXECUTE and not self._prepared.has_long_data(packet):
                request = _execution_key(*self._prepared.bind(fields))
        stored = session.shortcuts.find(request, state, session.routing.current())
        return None if stored is None else stored.response

    def handle(self, packet: bytes) -> None:
        """Run one command and send its response.

        If the command fails, the client receives an error packet. This can happen after some rows
        were sent.

        Raises:
            OSError: If the client has disconnected.
        """
        fields, self._sql = Fields(packet), ""
        try:
            if self._channel.response is not None and (stored := self.repeat(packet)) is not None:
                self._channel.send_response(stored)
            else:
                self._dispatch(fields.integer(1), fields)
        except AccelError as error:
            if self._sql:
                self._session.record_error(self._sql, error)
            self._channel.send_error(error)
        except OSError:
            raise
        except Exception:
            log.exception("A MySQL command failed unexpectedly.")
            self._channel.send_error(
                InvariantViolated("An internal error occurred. See the gateway's log for details.")
            )

    def _dispatch(self, command: int, fields: Fields) -> None:
        match command:
            case Commands.COM_QUERY:
                text = fields.rest()
                found = self._statements(text, allows_several=self._allows_multi_statements)
                self._run(RequestKey(text), found, (), text_rows)
            case Commands.COM_STMT_PREPARE:
                self._prepare(fields)
            case Commands.COM_STMT_EXECUTE:
                self._sql, values = self._prepared.bind(fields)
                self._run(_execution_key(self._sql, values), [self._sql], values, binary_rows)
            case Commands.COM_STMT_CLOSE:
                with suppress(InvalidQuery):  # This command has no response, even on error.
                    self._prepared.close(fields)
            case Commands.COM_STMT_SEND_LONG_DATA:
                with suppress(InvalidQuery):
                    self._prepared.append(fields)
            case Commands.COM_FIELD_LIST:
                self._describe(self._session.columns_of(fields.terminated()), is_listed=True)
            case Commands.COM_SET_OPTION:
                self._allows_multi_statements = fields.integer(2) == 0
                self._channel.send_eof(self._session.status)
            case _:
                self._change_session(command, fields)
                self._channel.send_ok(self._session.status)

    def _change_session(self, command: int, fields: Fields) -> None:
        if command == Commands.COM_INIT_DB:
            self._session.use(decoded(fields.rest()))
        elif command == Commands.COM_STMT_RESET:
            self._prepared.reset(fields)
        elif command == Commands.COM_RESET_CONNECTION:
            self._session.reset()
            self._prepared.clear()
        elif command != Commands.COM_PING:
            name = next((known.name for known in Commands if known == command), command)
            raise refused(f"the protocol command {name}", "send SQL, or open a new connection")

    def _run(
        self, request: RequestKey, found: list[str], values: Sequence[Constant], encode: _Encoder
    ) -> None:
        """Run the statements `found`, and store the response if `request` can be repeated."""
        session = self._session
        state, table = session.state, session.routing.current()
        for number, statement in enumerate(found, 1):
            self._flush_and_check_killed()
            more = ServerStatus.SERVER_MORE_RESULTS_EXISTS if number < len(found) else 0
            with session.run(statement, values) as result:
                self._send(result, encode, session.status | more)
        record, session.last_query = session.last_query, None
        is_repeatable = len(found) == 1 and returns_rows(found[0]) and session.state == state
        if state and record and is_repeatable and (response := self._channel.response):
            session.shortcuts.add(request, state, table, record, response)

    def _prepare(self, fields: Fields) -> None:
        number = self._prepared.next_id()
        (statement,) = self._statements(fields.rest(), allows_several=False)
        count, columns = self._session.describe(statement)
        self._prepared.add(number, statement, count)
        self._channel.send(struct.pack("<xIHH3x", number, len(columns), count))
        for described in filter(None, ([_PARAMETER] * count, columns)):
            self._describe(described)

    def _describe(self, columns: Columns, *, is_listed: bool = False) -> None:
        for name, kind in columns:
            self._channel.send(definition(name, kind, is_listed=is_listed))
        self._channel.send_eof(self._session.status)

    def _send(self, result: Result | None, encode: _Encoder, status: ServerStatus) -> None:
        if result is None:
            self._channel.send_ok(status)
            return
        self._channel.send(uint_len(len(result.columns)))
        self._describe(result.columns)
        types = [kind for _, kind in result.columns]
        for batch in result.batches:
            for part in slices(batch):
                self._channel.send_rows(encode(part, types))
                self._flush_and_check_killed()
        self._channel.send_eof(status)

    def _flush_and_check_killed(self) -> None:
        self._channel.flush_if_full()
        if self._process.is_killed:
            raise QueryCancelled("The query was canceled by KILL.")

    def _statements(self, text: bytes, *, allows_several: bool) -> list[str]:
        self._sql = decoded(text)
        found = self._session.split(self._sql)
        if not found:
            raise InvalidQuery("The SQL text contains no statement.")
        if len(found) > 1 and not allows_several:
            raise InvalidQuery("The SQL text contains several statements. Send one at a time.")
        return found


def _execution_key(sql: str, values: Sequence[Constant]) -> RequestKey:
    return RequestKey(sql.encode(), repr(values).encode())
