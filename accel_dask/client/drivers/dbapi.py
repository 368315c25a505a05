"""A DB-API 2.0 driver (PEP 249) over Flight SQL.

The PEP prescribes the classes of errors. Each has the error of our own tree as its `__cause__`.
"""

from __future__ import annotations

import datetime as dt
import uuid
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import islice
from typing import Final, Self

import pyarrow as pa

from accel_dask.client.drivers.parameters import bind
from accel_dask.client.drivers.results import Row, description_of, rows_of
from accel_dask.client.transport import FlightTransport
from accel_dask.errors import AccelError, LimitExceeded, QueryError, ReadOnly, UnsupportedQuery
from accel_dask.sql_text.tokens import tokens
from accel_dask.wire.flight_client import trusted_certificates

apilevel: Final = "2.0"
threadsafety: Final = 1
paramstyle: Final = "qmark"

Binary: Final = bytes
Date: Final = dt.date
Time: Final = dt.time
Timestamp: Final = dt.datetime


class Error(Exception):
    """Base of all that the driver raises."""


class InterfaceError(Error):
    """The cursor or the connection is closed, or there is no answer to fetch."""


class DatabaseError(Error):
    """Base of what the gateway answers."""


class OperationalError(DatabaseError):
    """No connection, no login, a limit, a cancel: not the statement's fault."""


class ProgrammingError(DatabaseError):
    """The statement or its parameters are wrong."""


class NotSupportedError(DatabaseError):
    """The statement writes, or is not served."""


class DataError(DatabaseError):
    """Python has no value for one of the answer."""


_CLASSES: Final[tuple[tuple[type[AccelError], type[Error]], ...]] = (
    (LimitExceeded, OperationalError),
    (ReadOnly, NotSupportedError),
    (UnsupportedQuery, NotSupportedError),
    (QueryError, ProgrammingError),
)


@contextmanager
def _as_dbapi_errors() -> Iterator[None]:
    try:
        yield
    except AccelError as error:
        fitting = (theirs for ours, theirs in _CLASSES if issubclass(type(error), ours))
        raise next(fitting, OperationalError)(f"[{error.code}] {error}") from error


def connect(
    url: str,
    *,
    user: str,
    token: str,
    tls_ca_file: str | None = None,
    timeout_ms: int = 3_600_000,
    fallback: str = "allow",
) -> Connection:
    """Log in at `grpc://host:port` or `grpc+tls://host:port`.

    `timeout_ms` holds for each query, if it is less than the tenant's limit. With `fallback`
    `forbid`, no OLAP engine is asked.

    Raises:
        OperationalError: no gateway answers, it is not trusted, or it refuses the login.
    """
    with _as_dbapi_errors():
        transport = FlightTransport(url, user, token, trusted_certificates(tls_ca_file))
    return Connection(transport, timeout_ms, fallback)


class Connection:
    """A session at one gateway."""

    def __init__(self, transport: FlightTransport, timeout_ms: int, fallback: str) -> None:
        self._transport: FlightTransport | None = transport
        self._timeout_ms = timeout_ms
        self._headers = {"x-accel-fallback": fallback}
        self._in_transaction = False
        self.autocommit = True
        """True: each statement reads the epochs that serve when it arrives. False: the first one
        begins a transaction, which keeps its epochs until `commit` or `rollback`."""

    def cursor(self) -> Cursor:
        return Cursor(self)

    def commit(self) -> None:
        """End the transaction, if there is one.

        Raises:
            ProgrammingError: the gateway has lost it, so its reads may be of several epochs.
        """
        if self._in_transaction:
            try:
                self._ask("COMMIT")
            except ProgrammingError:
                self._in_transaction = False
                raise

    def rollback(self) -> None:
        """End the transaction, if there is one."""
        if self._in_transaction:
            self._ask("ROLLBACK")

    def close(self) -> None:
        with suppress(Error):  # a gateway that is gone holds nothing
            self.rollback()
        transport, self._transport = self._transport, None
        if transport is not None:
            transport.close()

    def read(self, sql: str, request: str) -> pa.Table:
        """The whole answer to `sql`, which runs under the name `request`."""
        if not (self.autocommit or self._in_transaction):
            self._ask("BEGIN")
        return self._ask(sql, request)

    def cancel(self, request: str) -> bool:
        """End what the cursor with this `request` runs, on any connection of this user to this
        gateway. False: it runs nothing."""
        with self._gateway() as gateway:
            return bool(gateway.action("accel.cancel", {"request": request}))

    def table_names(self) -> list[str]:
        """The tenant's datasets, in order."""
        with self._gateway() as gateway:
            return gateway.names()

    def table_schema(self, name: str) -> pa.Schema | None:
        """The columns of a dataset; None: there is none of that name."""
        with self._gateway() as gateway:
            return gateway.tables(name).get(name)

    def _ask(self, sql: str, request: str = "") -> pa.Table:
        with self._gateway() as gateway:
            answer = gateway.query(
                sql, timeout_ms=self._timeout_ms, headers=self._headers, name=request
            )
            table = pa.Table.from_batches(answer.batches(), answer.schema)
        # A user's own BEGIN counts too: a pool must not hand out a connection with old epochs.
        first = next((text.lower() for kind, text in tokens(sql) if kind != "space"), "")
        if first in {"begin", "start"}:
            self._in_transaction = True
        elif first in {"commit", "end", "rollback", "abort"}:
            self._in_transaction = False
        return table

    @contextmanager
    def _gateway(self) -> Iterator[FlightTransport]:
        if self._transport is None:
            raise InterfaceError("the connection is closed")
        with _as_dbapi_errors():
            yield self._transport

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Cursor:
    """`execute` reads the whole answer: no row is given of one that breaks off, and a cursor that
    is left open holds none of the tenant's slots."""

    def __init__(self, connection: Connection) -> None:
        self.connection: Final = connection
        self.request: Final = uuid.uuid4().hex
        """The name of its queries, in receipts and for `Connection.cancel`."""
        self.arraysize = 1
        self.description: list[Row] | None = None
        self.rowcount = -1
        self._rows: Iterator[Row] | None = None
        self._is_closed = False

    def execute(self, operation: str, parameters: Sequence[object] | None = None) -> Self:
        """Run one statement, with a value for each `?`."""
        if self._is_closed:
            raise InterfaceError("the cursor is closed")
        self.description, self.rowcount, self._rows = None, -1, None
        with _as_dbapi_errors():
            sql = bind(operation, parameters) if parameters else operation
        table = self.connection.read(sql, self.request)
        self.description = [description_of(field) for field in table.schema] or None
        self.rowcount, self._rows = table.num_rows, rows_of(table)
        return self

    def executemany(self, operation: str, seq_of_parameters: Iterable[Sequence[object]]) -> None:
        for parameters in seq_of_parameters:
            self.execute(operation, parameters)

    def cancel(self) -> bool:
        """From another thread: `execute` raises `OperationalError`. False: nothing runs."""
        return self.connection.cancel(self.request)

    def fetchone(self) -> Row | None:
        return next(iter(self._fetch(1)), None)

    def fetchmany(self, size: int | None = None) -> list[Row]:
        return self._fetch(self.arraysize if size is None else size)

    def fetchall(self) -> list[Row]:
        return self._fetch(None)

    def close(self) -> None:
        self._is_closed, self._rows = True, None

    def _fetch(self, count: int | None) -> list[Row]:
        if self._rows is None:
            raise InterfaceError("the cursor has no answer; execute a query first")
        try:
            return list(islice(self._rows, count))
        except (OverflowError, ValueError) as error:
            self._rows = None  # else the next fetch would look like the end
            raise DataError(f"Python has no such value ({error}); cast it to VARCHAR") from error

    def __iter__(self) -> Iterator[Row]:
        return iter(self.fetchone, None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
