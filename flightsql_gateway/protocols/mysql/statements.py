"""Runs one connection's statements: queries by the query service, those about the session here."""

from __future__ import annotations

import datetime as dt
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple

import pyarrow as pa
from mysql_mimic.types import ServerStatus
from sqlglot import exp

from accel_dask.errors import EpochRetired, InvalidQuery, ReadOnly
from accel_dask.model.names import folded
from accel_dask.sql_dialects.mysql.parse import marks, parse, refused
from accel_dask.sql_dialects.mysql.queries import translate
from accel_dask.sql_dialects.mysql.scope import Context, Output, Relation
from accel_dask.sql_dialects.mysql.values import TEXT, Constant
from accel_dask.sql_dialects.mysql.variables import DEFAULTS, NO_LIMIT, SERVER_VERSION, Variables
from accel_dask.wire.arrow_types import answer_type
from flightsql_gateway.pipeline.requests.options import Options
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.protocols.mysql.columns import MySqlType, mysql_type
from flightsql_gateway.protocols.mysql.information_schema import Row
from flightsql_gateway.protocols.mysql.processes import Process, Processes
from flightsql_gateway.protocols.mysql.show import NAME, as_select, check_database, unquoted
from flightsql_gateway.protocols.mysql.tables import METADATA, Tables
from flightsql_gateway.protocols.sessions.session import Session
from flightsql_gateway.protocols.sessions.turns import Turn
from flightsql_gateway.routing.pins import Pins


def _words(pattern: str) -> re.Pattern[str]:
    return re.compile(pattern.replace(" ", r"\s++"), re.IGNORECASE | re.DOTALL)


_QUERY: Final = _words(
    r"(?P<explain>(?:EXPLAIN|DESCRIBE|DESC) )?(?P<query>(?:SELECT\b|WITH\b|\().*)"
)
_DESCRIBE: Final = _words(rf"(?:EXPLAIN|DESCRIBE|DESC) ({NAME}(?:\.{NAME})?)")
_BEGIN: Final = _words(r"BEGIN(?: WORK)?|START TRANSACTION(?: READ (?:ONLY|WRITE))?")
_END: Final = _words(r"(?:COMMIT|ROLLBACK)(?: WORK)?")
_USE: Final = _words(rf"USE ({NAME})")
_KILL: Final = _words(r"KILL (?:(QUERY) |CONNECTION )?(\d{1,20})")
_ISOLATION: Final = _words(r"SET SESSION TRANSACTION ISOLATION LEVEL (.*)")
_ACCESS: Final = _words(r"SET (?:SESSION )?TRANSACTION READ (?:(ONLY)|WRITE)")
_CHANGE: Final = _words(
    r"(?:ALTER|CALL|CREATE|DELETE|DROP|GRANT|INSERT|LOAD|LOCK|RENAME|REPLACE|REVOKE|TRUNCATE|UPDATE)\b"
)
_PLAN: Final = (Output("plan", "plan", TEXT),)

Columns = Sequence[tuple[str, MySqlType]]


class Result(NamedTuple):
    columns: Columns
    batches: Iterable[pa.RecordBatch]


class Statements:
    """Used by one thread at a time. Every method raises `AccelError` for what it refuses."""

    def __init__(
        self, session: Session, process: Process, processes: Processes, turn: Turn
    ) -> None:
        self.variables = Variables()
        self._session = session
        self._principal = session.principal
        self._process = process
        self._processes = processes
        self._turn = turn
        self._database: str = session.principal.tenant

    @property
    def status(self) -> ServerStatus:
        return ServerStatus(
            ServerStatus.SERVER_STATUS_AUTOCOMMIT * self.variables.number("autocommit")
            | ServerStatus.SERVER_STATUS_IN_TRANS * self._session.in_transaction
        )

    def use(self, database: str) -> None:
        is_metadata = folded(database) == METADATA
        if not is_metadata:
            check_database(database, self._principal)
        self._database = METADATA if is_metadata else self._principal.tenant

    def reset(self) -> None:
        self._session.end()
        self.variables = Variables()

    def columns_of(self, table: str) -> Columns:
        return _declared(self._tables().relation("", table).columns)

    def describe(self, statement: str) -> tuple[int, Columns]:
        """Its number of parameters, and its columns. Their types are told again when it runs."""
        statement, pins = self._session.split_as_of(statement)
        tables = self._tables(pins)
        query = self._as_query(statement, tables)
        if query is None:
            return 0, ()
        with self._turn:
            tree = parse(query["query"])
            rows = translate(tree, self._context(tables, None))
            return len(marks(tree)), _declared(_PLAN if query["explain"] else rows.columns)

    @contextmanager
    def run(self, statement: str, values: Sequence[Constant] = ()) -> Iterator[Result | None]:
        """The rows of `statement`, while they are read; None: it has none."""
        self._process.statement = statement
        try:
            statement, pins = self._session.split_as_of(statement)
            tables = self._tables(pins)
            query = self._as_query(statement, tables)
            if query is None:
                self._control(self._process.statement)
                yield None
                return
            is_own = query.string == statement  # not a SHOW
            most = self.variables.number("sql_select_limit") if is_own else NO_LIMIT
            rows = self._translated(query["query"], values, tables, most)
            if query["explain"]:
                rows = Relation(f"EXPLAIN {rows.sql}", _PLAN)
            with self._answer(rows, tables) as result:
                yield result
        except EpochRetired:
            self._session.end()  # as after a deadlock, whose code it has
            raise
        finally:
            self._process.statement = None

    def _translated(
        self, sql: str, values: Sequence[Constant], tables: Tables, most: int
    ) -> Relation:
        """`most`: rows, if `sql` has no LIMIT. Its tree is large, and is not kept while it runs."""
        with self._turn:
            tree = parse(sql)
            parameters = dict(zip(marks(tree), values, strict=True)) if values else {}
            if most != NO_LIMIT and not tree.args.get("limit"):
                tree = tree.copy()
                tree.set("limit", exp.Limit(expression=exp.Literal.number(most)))
            return translate(tree, self._context(tables, parameters))

    @contextmanager
    def _answer(self, rows: Relation, tables: Tables) -> Iterator[Result]:
        if rows.constants is not None:
            pairs = zip(rows.constants, rows.columns, strict=True)
            arrays = [pa.array([value], answer_type(column.type.engine)) for value, column in pairs]
            batch = pa.record_batch(arrays, [column.engine_name for column in rows.columns])
            yield Result(_declared(rows.columns), [batch])
            return
        is_repeatable = "COMMITTED" not in str(self.variables.get("transaction_isolation"))
        if is_repeatable and not self.variables.get("autocommit"):
            self._session.begin()
        deadline = self.variables.number("max_execution_time")
        query = Query(
            sql=rows.sql,
            principal=self._principal,
            options=Options(
                limits=(("deadline_ms", deadline),) if deadline else (), pins=tables.pins
            ),
            catalog=tables.catalog(),
        )
        with self._session.run(query, self._process.is_cancelled) as answer:
            tables.check_unchanged(answer.plan)
            yield Result(_typed(rows.columns, answer.schema.types), answer.batches())

    def _as_query(self, statement: str, tables: Tables) -> re.Match[str] | None:
        if describe := _DESCRIBE.fullmatch(statement):
            statement = f"SHOW COLUMNS FROM {describe[1]}"
        if statement[:4].upper() == "SHOW":
            statement = as_select(statement, self._principal, tables.route)
        return _QUERY.fullmatch(statement)

    def _control(self, statement: str) -> None:
        if _BEGIN.fullmatch(statement):
            self._session.end()
            self._session.begin()
        elif _END.fullmatch(statement):
            self._session.end()
        elif found := _USE.fullmatch(statement):
            self.use(unquoted(found[1]))
        elif found := _KILL.fullmatch(statement):
            self._processes.kill(self._principal, int(found[2]), query_only=bool(found[1]))
        elif found := _ISOLATION.fullmatch(statement):
            self.variables.update({"transaction_isolation": "-".join(found[1].split())})
        elif found := _ACCESS.fullmatch(statement):
            self.variables.update({"transaction_read_only": int(bool(found[1]))})
        elif statement[:3].upper() == "SET":
            self._set(statement)
        elif found := _CHANGE.match(statement):
            raise ReadOnly(
                f"{found[0].upper()} is refused: this is a read-only cache; send a SELECT"
            )
        else:
            raise InvalidQuery(
                f"{statement[:60]!r} is no statement that is served here: SELECT, SHOW, DESCRIBE, "
                "EXPLAIN, SET, USE, BEGIN, COMMIT, ROLLBACK and KILL are"
            )

    def _set(self, statement: str) -> None:
        with self._turn:
            tree = parse(statement)
            if not isinstance(tree, exp.Set):
                raise InvalidQuery(f"syntax error near {statement[:60]!r}")
            changes = dict(pair for item in tree.expressions for pair in self._settings(item))
        before = self.variables.number("autocommit")
        self.variables.update(changes)
        if self.variables.number("autocommit") > before:
            self._session.end()

    def _settings(self, item: exp.Expr) -> Iterator[tuple[str, Constant]]:
        kind = item.text("kind").upper()
        if kind in {"NAMES", "CHARACTER SET"}:
            yield "character_set_client", item.name
            if collation := item.text("collate"):
                yield "collation_connection", collation
            return
        target = item.this.this if isinstance(item.this, exp.EQ) else None
        if not isinstance(target, exp.Column | exp.SessionParameter) or not (
            {kind, target.text("kind").upper()} <= {"", "SESSION", "LOCAL"}
        ):
            raise refused("this SET", "write SET SESSION and a system variable")
        name, node = target.name.lower(), item.this.expression
        if isinstance(node, exp.Var):
            is_default = node.name.upper() == "DEFAULT"
            yield name, self.variables.get(f"global.{name}") if is_default else node.name
            return
        rows = translate(exp.Select(expressions=[node.copy()]), self._context(self._tables(), {}))
        if rows.constants is None:
            raise refused("SET to an expression", "write its value")
        yield name, rows.constants[0]

    def _tables(self, pins: Pins = ()) -> Tables:
        return Tables(self._session, self._database, self._session_rows, pins)

    def _context(self, tables: Tables, parameters: dict[int, Constant] | None) -> Context:
        users = ("USER", "CURRENT_USER", "SESSION_USER", "SYSTEM_USER")
        return Context(
            table=tables.relation,
            variable=self.variables.get,
            facts={
                **dict.fromkeys(users, f"{self._principal.user}@%"),
                **dict.fromkeys(["DATABASE", "SCHEMA"], self._database),
                "CONNECTION_ID": self._process.id,
                "VERSION": SERVER_VERSION,
            },
            now=dt.datetime.now(dt.UTC).replace(tzinfo=None),
            parameters=parameters,
            check=self._turn.check,
        )

    def _session_rows(self, table: str) -> Iterator[Row]:
        if table.endswith("_variables"):
            prefix = "global." if table.startswith("global") else ""
            for name in DEFAULTS:
                yield {"variable_name": name, "variable_value": self.variables.shown(prefix + name)}
        elif table == "processlist":
            for process in self._processes.of(self._principal):
                running = process.statement
                yield {
                    "id": process.id,
                    "user": self._principal.user,
                    "db": self._principal.tenant,
                    "command": "Query" if running else "Sleep",
                    "info": running and running[:100].replace("\0", " "),
                }


def _typed(columns: Sequence[Output], types: Iterable[pa.DataType]) -> Columns:
    return [
        (c.name, mysql_type(arrow, c.type.places)) for c, arrow in zip(columns, types, strict=True)
    ]


def _declared(columns: Sequence[Output]) -> Columns:
    return _typed(columns, (answer_type(column.type.engine) for column in columns))
