"""Runs one session's statements: queries by the query service, commands by itself."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

import pyarrow as pa

from accel_dask.errors import EpochRetired, InvalidQuery, UnknownTable
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import quoted
from accel_dask.model.principal import Principal
from accel_dask.sql_dialects.postgres import types
from accel_dask.sql_dialects.postgres.catalog.contents import catalog_setup
from accel_dask.sql_dialects.postgres.settings import REPORTED, Settings, setting, timeout_ms
from accel_dask.sql_dialects.postgres.sqlstate import State, not_supported
from accel_dask.sql_dialects.postgres.syntax.tree import (
    Declare,
    Explain,
    Fetch,
    QueryText,
    Release,
    SessionCall,
    Set,
    Show,
    Statement,
    TransactionControl,
)
from accel_dask.sql_dialects.postgres.translate.context import Context, Parameters
from accel_dask.sql_dialects.postgres.translate.queries import (
    Translation,
    constant_arguments,
)
from accel_dask.sql_dialects.postgres.translate.scope import case_hint
from accel_dask.sql_dialects.postgres.translator import PostgresTranslator
from accel_dask.sql_dialects.postgres.types import Field
from flightsql_gateway.pipeline.requests.options import Options
from flightsql_gateway.pipeline.requests.query import CatalogFlavor, Query
from flightsql_gateway.protocols.base import GatewayParts
from flightsql_gateway.protocols.postgres.cancel import BackendKey
from flightsql_gateway.protocols.postgres.portals import Batches, Named, Portal, Prepared, Rows
from flightsql_gateway.protocols.postgres.transaction import TransactionState
from flightsql_gateway.protocols.sessions.session import Session
from flightsql_gateway.protocols.sessions.turns import Turn
from flightsql_gateway.routing.pins import Pins

_MAX_STATEMENTS: Final = 1024
_MAX_PORTALS: Final = 64
_CATALOG: Final = CatalogFlavor("postgres", catalog_setup)


class Runner:
    """Used by one thread at a time. Its methods raise AccelError."""

    def __init__(
        self,
        parts: GatewayParts,
        principal: Principal,
        settings: Settings,
        backend: BackendKey,
        turn: Turn,
    ) -> None:
        self.turn: Final = turn
        """To be held around `bind`."""
        self.translator: Final = PostgresTranslator()
        self._routing = parts.routing
        self._backend = backend
        self._ended = 0
        """Transactions so far."""
        self.session: Final = Session(parts.service, principal)
        self.transaction: Final = TransactionState(self.session, settings)
        self.statements: Final = Named[Prepared](
            "prepared statement",
            _MAX_STATEMENTS,
            State.INVALID_SQL_STATEMENT_NAME,
            State.DUPLICATE_PREPARED_STATEMENT,
            lambda _: None,
        )
        self.portals: Final = Named[Portal](
            "portal", _MAX_PORTALS, State.INVALID_CURSOR_NAME, State.DUPLICATE_CURSOR, Portal.close
        )

    def bind(self, statement: Statement | None, parameters: Parameters, pins: Pins) -> Portal:
        """Check and describe `statement`; nothing runs yet. `parameters` learns their types."""
        self.transaction.check(statement)
        if pins and not isinstance(statement, QueryText | SessionCall | Explain | Declare):
            raise InvalidQuery("AS OF belongs to a query")
        match statement:
            case QueryText() | SessionCall():
                return self._query(statement, parameters, pins)
            case Explain(query):
                sql = self.translator.translate(query.text, self._context(parameters, pins)).sql
                return Portal(
                    statement,
                    (Field("QUERY PLAN", types.TEXT),),
                    Rows(self._ask(f"EXPLAIN {sql}", pins)),
                )
            case Declare(_, query):
                return Portal(statement, declared=self._query(query, parameters, pins))
            case Fetch("FETCH", cursor):
                columns = self.portals[cursor].columns
                return Portal(
                    statement,
                    tuple(Field(name, kind) for name, kind, _ in columns),
                    Rows(self._fetch(statement)),
                )
            case Show(name):
                shown = self._shown(name)
                columns = tuple(Field(name, types.TEXT) for name in shown)
                return Portal(statement, columns, Rows(batch for batch in [pa.record_batch(shown)]))
            case _:
                return Portal(statement)

    def complete(self, portal: Portal, rows: int) -> str:
        """Do what `portal` does besides giving `rows`; its command tag."""
        match command := portal.command:
            case TransactionControl():
                tag = self.transaction.control(command)
                if not self.transaction.is_open:
                    self.end_portals(is_rolled_back=tag == "ROLLBACK")
                return tag
            case Set():
                self.transaction.set(command)
                return command.tag
            case Declare(name, _, True) if portal.declared and portal.declared.rows:
                self.portals.add(name, replace(portal.declared, held_from=self._ended), 0)
                try:
                    portal.declared.rows.start()
                except BaseException:
                    self.portals.discard(name)
                    raise
                if not self.transaction.is_open:
                    self._ended += 1
                return "DECLARE CURSOR"
            case Declare(name) if portal.declared:
                self.transaction.require("DECLARE CURSOR")
                self.portals.add(name, portal.declared, 0)
                return "DECLARE CURSOR"
            case Fetch(tag):
                return f"{tag} {rows if tag == 'FETCH' else sum(map(len, self._fetch(command)))}"
            case Release():
                self._release(command)
                return command.tag
            case Show() | Explain():
                return "SHOW" if isinstance(command, Show) else "EXPLAIN"
            case _:
                return f"SELECT {rows}"

    def end_portals(self, *, is_rolled_back: bool = False) -> None:
        """A transaction has ended. Cursors WITH HOLD stay, unless it takes them back."""
        gone = (None, self._ended) if is_rolled_back else (None,)
        self.portals.keep_only(lambda portal: portal.held_from not in gone)
        self._ended += 1

    def close(self) -> None:
        self.portals.discard()
        self.session.close()

    def _query(self, query: QueryText | SessionCall, parameters: Parameters, pins: Pins) -> Portal:
        if isinstance(query, SessionCall):
            return self._call(query, parameters)
        context = self._context(parameters, pins)
        translation = self.translator.translate(query.text, context)
        return Portal(None, translation.columns, Rows(self._read(translation, context, pins)))

    def _read(self, translation: Translation, context: Context, pins: Pins) -> Batches:
        if translation.row is not None:
            yield pa.record_batch(
                [pa.array([text], pa.string()) for text in translation.row],
                [name for name, *_ in translation.columns],
            )
            return
        # A tenant without data has no executor.
        has_executor = context.datasets or self._routing.current().datasets_of(
            context.principal.tenant
        )
        needs_catalog = translation.reads_catalog or not has_executor
        yield from self._ask(
            translation.sql, pins, _CATALOG if needs_catalog else None, context.datasets.items()
        )

    def _ask(
        self,
        sql: str,
        pins: Pins,
        catalog: CatalogFlavor | None = None,
        assumed: Iterable[tuple[str, Sequence[Column]]] = (),
    ) -> Batches:
        """`assumed`: datasets, and the columns that they had when `sql` was written."""
        timeout = timeout_ms(self.transaction.settings)
        options = Options(limits=(("deadline_ms", timeout),) if timeout else (), pins=pins)
        query = Query(sql=sql, principal=self.session.principal, options=options, catalog=catalog)
        self.transaction.before_reading()
        with self.session.run(query, self._backend.is_cancelled) as answer:
            for name, columns in assumed:
                if _shape(self._columns(pins, name)) != _shape(columns):
                    raise EpochRetired(f"the columns of {name} have just changed; ask again")
            yield from answer.batches()

    def _call(self, query: SessionCall, parameters: Parameters) -> Portal:
        call, column = query.call, query.column
        arguments = constant_arguments(call, self._context(parameters))

        def result() -> Batches:
            value: str | bool
            match call.name, arguments:
                case "set_config", (str(name), new, str(is_local)):
                    self.transaction.set(Set("SET", name.lower(), new, is_local == "true"))
                    value = setting(self.transaction.settings, name)
                case "pg_cancel_backend" | "pg_terminate_backend", (str(number),):
                    value = self._backend.signal(int(number), hang_up="terminate" in call.name)
                case _:
                    raise InvalidQuery(f"the arguments of {call.name} must not be NULL")
            yield pa.record_batch({column.name: [value]})

        return Portal(None, (column,), Rows(result()))

    def _context(self, parameters: Parameters, pins: Pins = ()) -> Context:
        return Context(
            principal=self.session.principal,
            settings=self.transaction.settings,
            process_id=self._backend.process_id,
            columns_of=partial(self._columns, pins),
            parameters=parameters,
            check=self.turn.check,
        )

    def _columns(self, pins: Pins, name: str) -> Sequence[Column]:
        principal, table = self.session.principal, self.session.routing(pins)
        dataset = DatasetId(principal.tenant, name)
        route = table.datasets.get(dataset) or table.fallbacks.get(dataset)
        if route is not None:
            return route.columns
        if dataset in table.declared:  # the planner knows why it is not there
            self.session.check(Query(sql=f"FROM {quoted(name)}", principal=principal))
        known = [key.name for key in table.declared.of(principal.tenant)]
        raise UnknownTable(
            f'relation "{name}" does not exist in tenant {principal.tenant}{case_hint(name, known)}'
        )

    def _fetch(self, command: Fetch) -> Batches:
        cursor = self.portals[command.cursor]
        if command.count == 0 or cursor.rows is None or cursor.command is not None:
            raise not_supported(
                "this FETCH", "a cursor of a query moves forward by one row or more"
            )
        yield from cursor.rows.take(command.count)

    def _shown(self, name: str) -> dict[str, list[str]]:
        settings = self.transaction.settings
        if name == "all":
            names = sorted(settings)
            return {
                "name": names,
                "setting": [settings[key] for key in names],
                "description": [""] * len(names),
            }
        title = next((known for known in REPORTED if known.lower() == name), name)
        return {title: [setting(settings, name)]}

    def _release(self, command: Release) -> None:
        for verb, kept in ("CLOSE", self.portals), ("DEALLOCATE", self.statements):
            if command.tag.startswith((verb, "DISCARD")):
                if command.name is not None:
                    _ = kept[command.name]
                kept.discard(command.name)
        if command.tag == "DISCARD ALL":
            self.transaction.set(Set("RESET", "all"))


def _shape(columns: Sequence[Column]) -> list[tuple[str, str]]:
    return [(column.name, column.type) for column in columns]
