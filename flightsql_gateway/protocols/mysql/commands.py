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
from accel_dask.sql.frontends.mysql.parse import refused
from flightsql_gateway.pipeline.translation.mysql import returns_rows
from flightsql_gateway.protocols.mysql.packets import Channel, Fields, decoded
from flightsql_gateway.protocols.mysql.prepared import PreparedStatements
from flightsql_gateway.protocols.mysql.processes import Process
from flightsql_gateway.protocols.mysql.result_rows import binary_rows, text_rows
from flightsql_gateway.protocols.mysql.statements import Columns, Result, Statements
from flightsql_gateway.protocols.rows.cells import slices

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

    def handle(self, packet: bytes) -> None:
        """Run one command and send its response.

        If the command fails, the client receives an error packet. This can happen after some rows
        were sent.

        Raises:
            OSError: If the client has disconnected.
        """
        fields, self._sql = Fields(packet), ""
        try:
            if (command := fields.integer(1)) == Commands.COM_QUERY:
                self._query(fields, packet)
            else:
                self._dispatch(command, fields)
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
            case Commands.COM_STMT_PREPARE:
                self._prepare(fields)
            case Commands.COM_STMT_EXECUTE:
                self._sql, values = self._prepared.bind(fields)
                with self._session.run(self._sql, values) as result:
                    self._send(result, binary_rows, self._session.status)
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

    def _query(self, fields: Fields, packet: bytes) -> None:
        session, channel = self._session, self._channel
        table = session.routing.current()
        state = session.state if channel.response is not None else None
        if state and (stored := session.shortcuts.find(packet, state, table)) is not None:
            channel.send_response(stored)
            return
        found = self._statements(fields, allows_multi_statements=self._allows_multi_statements)
        for number, statement in enumerate(found, 1):
            self._flush_and_check_killed()
            more = ServerStatus.SERVER_MORE_RESULTS_EXISTS if number < len(found) else 0
            with self._session.run(statement) as result:
                self._send(result, text_rows, self._session.status | more)
        record, session.last_query = session.last_query, None
        is_repeatable = len(found) == 1 and returns_rows(found[0]) and session.state == state
        if state and record and is_repeatable and (response := channel.response):
            session.shortcuts.add(packet, state, table, record, response)

    def _prepare(self, fields: Fields) -> None:
        number = self._prepared.next_id()
        (statement,) = self._statements(fields, allows_multi_statements=False)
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

    def _statements(self, fields: Fields, *, allows_multi_statements: bool) -> list[str]:
        self._sql = decoded(fields.rest())
        found = self._session.split(self._sql)
        if not found:
            raise InvalidQuery("The SQL text contains no statement.")
        if len(found) > 1 and not allows_multi_statements:
            raise InvalidQuery("The SQL text contains several statements. Send one at a time.")
        return found
