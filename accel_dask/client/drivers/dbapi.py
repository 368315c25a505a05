"""A DB-API 2.0 driver (PEP 249) over Flight SQL.

PEP 249 prescribes the exception classes. The underlying `AccelError` is available as `__cause__`.
"""

from __future__ import annotations

import datetime as dt
import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import islice
from typing import Final, Self

import pyarrow as pa

from accel_dask.client.drivers.parameters import bind
from accel_dask.client.drivers.results import Row, description_of, rows_of
from accel_dask.client.transport import FlightTransport, reuse_headers
from accel_dask.errors import AccelError, LimitExceeded, QueryError, ReadOnly, UnsupportedQuery
from accel_dask.sql.lexer.tokens import code_tokens
from accel_dask.wire.flight_client import trusted_certificates

apilevel: Final = "2.0"
threadsafety: Final = 1
paramstyle: Final = "qmark"

Binary: Final = bytes
Date: Final = dt.date
Time: Final = dt.time
Timestamp: Final = dt.datetime


class Error(Exception):
    """The base class of all errors that the driver raises."""


class InterfaceError(Error):
    """The cursor or connection is closed, or there is no result to fetch."""


class DatabaseError(Error):
    """The base class of errors that the gateway reports."""


class OperationalError(DatabaseError):
    """A failure unrelated to the statement, such as a lost connection or a cancellation."""


class ProgrammingError(DatabaseError):
    """The statement or its parameters are invalid."""


class NotSupportedError(DatabaseError):
    """The statement writes data or uses an unsupported feature."""


class DataError(DatabaseError):
    """A value in the result cannot be represented in Python."""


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
        matches = (
            dbapi_class
            for accel_class, dbapi_class in _CLASSES
            if issubclass(type(error), accel_class)
        )
        raise next(matches, OperationalError)(f"[{error.code}] {error}") from error


def connect(
    url: str,
    *,
    user: str,
    token: str,
    tls_ca_file: str | None = None,
    timeout_ms: int = 3_600_000,
    fallback: str = "allow",
    result_cache: bool = True,
    rollups: bool = True,
) -> Connection:
    """Connect to the gateway at `grpc://host:port` or `grpc+tls://host:port`.

    `timeout_ms` is the timeout for each query. The tenant's own timeout also applies. With
    `fallback="forbid"`, queries never run on a fallback engine. With `result_cache=False`, they
    bypass the gateway's result cache. With `rollups=False`, they bypass both the cache and rollups.

    Raises:
        OperationalError: If the gateway is unreachable or untrusted, or rejects the login.
    """
    with _as_dbapi_errors():
        transport = FlightTransport(url, user, token, trusted_certificates(tls_ca_file))
    headers = reuse_headers(result_cache=result_cache, rollups=rollups)
    return Connection(transport, timeout_ms, {"x-accel-fallback": fallback, **headers})


class Connection:
    """A session with one gateway."""

    def __init__(
        self, transport: FlightTransport, timeout_ms: int, headers: Mapping[str, str]
    ) -> None:
        self._transport: FlightTransport | None = transport
        self._timeout_ms = timeout_ms
        self._headers = headers
        self._in_transaction = False
        self.autocommit = True
        """Whether statements run outside a transaction, so that each reads the current epochs.

        If false, the first statement begins a transaction. All statements then read the same epochs
        as the first one, until `commit` or `rollback` is called.
        """

    def cursor(self) -> Cursor:
        return Cursor(self)

    def commit(self) -> None:
        """End the current transaction, if there is one.

        Raises:
            ProgrammingError: If the gateway has lost track of the transaction. Its queries
                might then have read different snapshots of the data.
        """
        if self._in_transaction:
            try:
                self._execute("COMMIT")
            except ProgrammingError:
                self._in_transaction = False
                raise

    def rollback(self) -> None:
        """End the current transaction, if there is one."""
        if self._in_transaction:
            self._execute("ROLLBACK")

    def close(self) -> None:
        with suppress(Error):  # An unreachable gateway has no transaction to end.
            self.rollback()
        transport, self._transport = self._transport, None
        if transport is not None:
            transport.close()

    def read(self, sql: str, request: str) -> pa.Table:
        """Run `sql` and return the whole result.

        `request` is a name for the query. To cancel the query, pass that name to `cancel`.
        """
        if not (self.autocommit or self._in_transaction):
            self._execute("BEGIN")
        return self._execute(sql, request)

    def cancel(self, request: str) -> bool:
        """Cancel the query with the name `request`, and return whether it was running.

        The query can also be one that the same user started on another connection to this gateway.
        """
        with self._gateway() as gateway:
            return bool(gateway.action("accel.cancel", {"request": request}))

    def table_names(self) -> list[str]:
        """Return the sorted names of the tenant's datasets."""
        with self._gateway() as gateway:
            return gateway.names("table")

    def view_names(self) -> list[str]:
        """Return the sorted names of the tenant's views."""
        with self._gateway() as gateway:
            return gateway.names("view")

    def table_schema(self, name: str) -> pa.Schema | None:
        """Return the schema of a dataset or view, or None if it does not exist."""
        with self._gateway() as gateway:
            return gateway.tables(name).get(name)

    def _execute(self, sql: str, request: str = "") -> pa.Table:
        with self._gateway() as gateway:
            result = gateway.query(
                sql, timeout_ms=self._timeout_ms, headers=self._headers, name=request
            )
            table = pa.Table.from_batches(result.batches(), result.schema)
        # Also track transactions that the user starts with an explicit BEGIN. Otherwise `rollback`
        # would not end them, and a pool could reuse a connection that still reads old epochs.
        first = next((token.text.lower() for token in code_tokens(sql)), "")
        if first in {"begin", "start"}:
            self._in_transaction = True
        elif first in {"commit", "end", "rollback", "abort"}:
            self._in_transaction = False
        return table

    @contextmanager
    def _gateway(self) -> Iterator[FlightTransport]:
        if self._transport is None:
            raise InterfaceError("The connection is closed.")
        with _as_dbapi_errors():
            yield self._transport

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Cursor:
    """A DB-API cursor. `execute` reads the whole result before it returns.

    A query that fails midway therefore returns no rows. Keeping a cursor open afterward does not
    count as a running query in the tenant's quota.
    """

    def __init__(self, connection: Connection) -> None:
        self.connection: Final = connection
        self.request: Final = uuid.uuid4().hex
        """The name under which this cursor runs its queries.

        The name appears in receipts. Pass it to `Connection.cancel` to cancel the running query.
        """
        self.arraysize = 1
        self.description: list[Row] | None = None
        self.rowcount = -1
        self._rows: Iterator[Row] | None = None
        self._is_closed = False

    def execute(self, operation: str, parameters: Sequence[object] | None = None) -> Self:
        """Run one statement, with one parameter for each `?`."""
        if self._is_closed:
            raise InterfaceError("The cursor is closed.")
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
        """Cancel the cursor's running query, and return whether a query was running.

        Call this method from another thread. The interrupted `execute` raises `OperationalError`.
        """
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
            raise InterfaceError("The cursor has no result. Execute a query first.")
        try:
            return list(islice(self._rows, count))
        except (OverflowError, ValueError) as error:
            self._rows = None  # Otherwise the next fetch would look like the end of the result.
            raise DataError(
                f"A value in the result cannot be represented in Python ({error}). Cast its "
                "column to VARCHAR in the query."
            ) from error

    def __iter__(self) -> Iterator[Row]:
        return iter(self.fetchone, None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
