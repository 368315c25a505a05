"""Runs a session's statements. Queries go to the pipeline, and session commands run here."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

import pyarrow as pa
from msgspec import structs

from accel_dask.errors import AccelError, InvalidQuery
from accel_dask.model.access.roles import NO_DEFINITIONS
from accel_dask.model.ids import DatasetId, EpochNumber
from accel_dask.sql.frontends.as_of import split_as_of
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.settings import (
    REPORTED,
    Settings,
    all_settings,
    is_on,
    setting,
    timeout_ms,
)
from accel_dask.sql.frontends.postgres.sqlstate import State, not_supported
from accel_dask.sql.frontends.postgres.syntax.tree import (
    Copy,
    Declare,
    Explain,
    Fetch,
    QueryText,
    Release,
    SessionCall,
    Set,
    Show,
    Statement,
    Summarize,
    TransactionControl,
)
from accel_dask.sql.frontends.postgres.translate.context import Parameters
from accel_dask.sql.frontends.postgres.translate.queries import (
    constant_arguments,
)
from accel_dask.sql.frontends.postgres.types import Field
from flightsql_gateway.pipeline.record import QueryRecord
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.requests.request import Request
from flightsql_gateway.pipeline.result import QueryResult
from flightsql_gateway.pipeline.translation.postgres import PostgresDialect
from flightsql_gateway.protocols.postgres.cancel import BackendKey
from flightsql_gateway.protocols.postgres.portals import Batches, Portal, Prepared, Registry, Rows
from flightsql_gateway.protocols.postgres.transaction import TransactionState
from flightsql_gateway.protocols.sessions.session import Session
from flightsql_gateway.routing.transactions import EpochAges

_MAX_STATEMENTS: Final = 1024
_MAX_PORTALS: Final = 64


class Runner:
    """Runs the statements of one PostgreSQL session. Not thread-safe.

    Methods raise AccelError if a statement is rejected.
    """

    def __init__(self, session: Session, settings: Settings, backend: BackendKey) -> None:
        self._backend = backend
        self._ended_transactions = 0
        """The number of transactions that have ended."""
        self.last_query: QueryRecord | None = None
        """The record of the last query whose result was read completely."""
        self.session: Final = session
        self._principal, self._access = session.principal, NO_DEFINITIONS
        """The principal and the tenant's access definitions at the time that the portals were
        bound.
        """
        self.transaction: Final = TransactionState(self.session, settings)
        self.statements: Final = Registry[Prepared](
            "prepared statement",
            _MAX_STATEMENTS,
            State.INVALID_SQL_STATEMENT_NAME,
            State.DUPLICATE_PREPARED_STATEMENT,
            lambda _: None,
        )
        self.portals: Final = Registry[Portal](
            "portal", _MAX_PORTALS, State.INVALID_CURSOR_NAME, State.DUPLICATE_CURSOR, Portal.close
        )

    def refresh(self) -> None:
        """Update the session's principal. If the user's permissions changed, revoke all portals.

        A portal could contain rows and column names that the user is no longer allowed to read.
        """
        self.session.refresh()
        principal, before = self.session.principal, self._access
        access = self.session.pipeline.routing.current().access_of(principal.tenant)
        if principal is not self._principal or (
            access is not before
            and principal.is_restricted
            and (
                access.views != before.views
                or any(access.roles.get(name) != before.roles.get(name) for name in principal.roles)
            )
        ):
            for portal in self.portals.entries():
                portal.revoke()
        self._principal, self._access = principal, access

    def split(self, sql: str) -> tuple[Sequence[Statement | None], str]:
        """Split `sql` into statements.

        Return two values: the statements, and the trailing AS OF clause. The clause is empty if
        there is none.
        """
        statements, pins = split_as_of(sql)
        context = self.session.translation_context(self._backend.is_cancelled, sql)
        found = context.translators.postgres.split(statements, context.compile_lock)
        return found or (None,), f"\n{sql[len(statements) :]}" if pins else ""

    def record_error(self, sql: str, error: AccelError) -> None:
        """Write a receipt for a rejected statement, unless the pipeline has already written one."""
        self.session.pipeline.record_error(self.session.principal, "postgres", sql, error)

    def bind(self, statement: Statement | None, parameters: Parameters, as_of: str) -> Portal:
        """Validate `statement` and return a portal for it. The statement does not run yet.

        This also infers the types of the statement's parameters. Call `refresh` first.
        """
        self.transaction.check(statement)
        has_query = QueryText | SessionCall | Explain | Summarize | Declare | Copy
        if as_of and not isinstance(statement, has_query):
            raise InvalidQuery("AS OF can only be used with a query.")
        match statement:
            case QueryText(text) | Summarize(QueryText(text)):
                command = "SUMMARIZE" if isinstance(statement, Summarize) else ""
                return self._query(text + as_of, parameters, command)
            case SessionCall():
                return self._call(statement, parameters)
            case Explain(query, analyzes):
                command = "EXPLAIN ANALYZE" if analyzes else "EXPLAIN"
                plan, fields = self._translate(query.text + as_of, parameters, command)
                return Portal(statement, fields, Rows(self._batches(plan)))
            case Copy(query):
                source = self._query(query.text + as_of, Parameters([], ()))
                return Portal(statement, rows=source.rows, copied=source.columns)
            case Declare(_, query):
                return Portal(statement, declared=self.bind(query, parameters, as_of))
            case Fetch("FETCH", cursor):
                columns = tuple(Field(name, kind) for name, kind, _ in self.portals[cursor].columns)
                return Portal(statement, columns, self._fetch(statement))
            case Show(name):
                shown = self._shown(name)
                columns = tuple(Field(name, types.TEXT) for name in shown)
                return Portal(statement, columns, Rows(batch for batch in [pa.record_batch(shown)]))
            case _:
                return Portal(statement)

    def complete(self, portal: Portal, rows: int) -> str:
        """Apply the side effects of a finished `portal`, and return its command tag.

        `rows` is the number of rows that the portal returned.
        """
        command = portal.command
        return f"SELECT {rows}" if command is None else self._complete(command, portal, rows)

    def _complete(self, command: Statement, portal: Portal, rows: int) -> str:
        match command:
            case TransactionControl():
                tag = self.transaction.control(command)
                if not self.transaction.is_open:
                    self.end_portals(is_rolled_back=tag == "ROLLBACK")
                return tag
            case Set():
                self.transaction.set(command)
                return command.tag
            case Declare(name, _, True) if portal.declared and portal.declared.rows:
                self.portals.add(
                    name, structs.replace(portal.declared, held_from=self._ended_transactions), 0
                )
                try:
                    portal.declared.rows.start()
                except BaseException:
                    self.portals.discard(name)
                    raise
                if not self.transaction.is_open:
                    self._ended_transactions += 1
                return "DECLARE CURSOR"
            case Declare(name) if portal.declared:
                self.transaction.require("DECLARE CURSOR")
                self.portals.add(name, portal.declared, 0)
                return "DECLARE CURSOR"
            case Fetch(tag):
                count = rows if tag == "FETCH" else sum(map(len, self._fetch(command).take(None)))
                return f"{tag} {count}"
            case Release():
                self._release(command)
                return command.tag
            case Show() | Explain():
                return "SHOW" if isinstance(command, Show) else "EXPLAIN"
            case _:
                return f"{'COPY' if isinstance(command, Copy) else 'SELECT'} {rows}"

    def end_portals(self, *, is_rolled_back: bool = False) -> None:
        """Close the portals at the end of a transaction.

        Cursors WITH HOLD stay open, unless the transaction that declared them is rolled back.
        """
        expired = (None, self._ended_transactions) if is_rolled_back else (None,)
        self.portals.retain(lambda portal: portal.held_from not in expired)
        self._ended_transactions += 1

    def close(self) -> None:
        self.portals.discard()
        self.session.close()

    def _query(self, text: str, parameters: Parameters, command: str = "") -> Portal:
        query, columns = self._translate(text, parameters, command)
        if not query.principal.is_restricted:
            return Portal(None, columns, Rows(self._batches(query)))
        epochs: dict[DatasetId, EpochNumber] = {}
        ages = EpochAges()

        def on_start(result: QueryResult) -> None:
            nonlocal ages
            ran = result.record.query
            if ran.is_protected and ran.authorization is not None:
                read = {used.dataset_id: used.epoch for used in result.plan.datasets}
                epochs.update(
                    (key, read[key]) for key in ran.authorization.controlling & read.keys()
                )
                ages = ran.transaction.ages if ran.transaction else ages

        def check() -> None:
            if epochs:
                ages.check(epochs, self.session.pipeline.routing.current())

        return Portal(None, columns, Rows(self._batches(query, on_start), check))

    def _translate(
        self, text: str, parameters: Parameters, command: str = ""
    ) -> tuple[Query, tuple[Field, ...]]:
        settings, session = self.transaction.settings, self.session
        request = Request(
            principal=session.principal,
            dialect=PostgresDialect(settings, parameters, self._backend.process_id, command),
            text=text,
            transaction=session.transaction,
        )
        return session.pipeline.translate(request, self._backend.is_cancelled)

    def _batches(
        self, query: Query, on_start: Callable[[QueryResult], None] = lambda _: None
    ) -> Batches:
        """Yield the result batches of `query`.

        The query starts when the first batch is requested, and uses the session's settings at that
        time.
        """
        settings = self.transaction.settings
        options = query.options.restricted(
            use_cache=is_on(settings, "accel.result_cache"),
            use_rollups=is_on(settings, "accel.rollups"),
        )
        if settings["statement_timeout"] != "0" and (timeout := timeout_ms(settings)):
            options = replace(options, limits=(("deadline_ms", timeout),))
        query = structs.replace(query, options=options, arrived_at=self._backend.link.requested_at)
        if query.constants is None:
            self.transaction.before_reading()
        with self.session.run(query, self._backend.is_cancelled) as result:
            on_start(result)
            while (batch := result.read()) is not None:
                yield batch
        self.last_query = result.record

    def _call(self, query: SessionCall, parameters: Parameters) -> Portal:
        call, column = query.call, query.column
        dialect = PostgresDialect(self.transaction.settings, parameters, self._backend.process_id)
        context = self.session.translation_context(self._backend.is_cancelled)
        with context.compile_lock:
            arguments = constant_arguments(call, dialect.session_context(context))

        def result() -> Batches:
            value: str | bool
            match call.name, arguments:
                case "set_config", (str(name), new, str(is_local)):
                    self.transaction.set(Set("SET", name.lower(), new, is_local == "true"))
                    value = setting(self.transaction.settings, name)
                case "pg_cancel_backend" | "pg_terminate_backend", (str(number),):
                    value = self._backend.signal(int(number), hang_up="terminate" in call.name)
                case _:
                    raise InvalidQuery(f"The arguments of {call.name} must not be NULL.")
            yield pa.record_batch({column.name: [value]})

        return Portal(None, (column,), Rows(result()))

    def _fetch(self, command: Fetch) -> Rows:
        cursor = self.portals[command.cursor]
        if command.count == 0 or cursor.rows is None or cursor.command is not None:
            raise not_supported(
                "this form of FETCH",
                "use FETCH FORWARD with a count of at least 1. The cursor must be created with "
                "DECLARE name CURSOR FOR SELECT",
            )
        return Rows(cursor.rows.take(command.count), cursor.rows.check)

    def _shown(self, name: str) -> dict[str, list[str]]:
        settings = self.transaction.settings
        if name == "all":
            values = all_settings(settings)
            return {
                "name": list(values),
                "setting": list(values.values()),
                "description": [""] * len(values),
            }
        title = next((known for known in REPORTED if known.lower() == name), name)
        return {title: [setting(settings, name)]}

    def _release(self, command: Release) -> None:
        for verb, registry in ("CLOSE", self.portals), ("DEALLOCATE", self.statements):
            if command.tag.startswith((verb, "DISCARD")):
                if command.name is not None:
                    _ = registry[command.name]
                registry.discard(command.name)
        if command.tag == "DISCARD ALL":
            self.transaction.set(Set("RESET", "all"))
