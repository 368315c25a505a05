"""A session's prepared statements and portals. A portal holds the unread rows of a result."""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import cached_property
from typing import Final

import pyarrow as pa
from msgspec import Struct

from accel_dask.errors import LimitExceeded, PermissionDenied
from accel_dask.sql.frontends.postgres.sqlstate import State
from accel_dask.sql.frontends.postgres.syntax.tree import QueryText, Statement
from accel_dask.sql.frontends.postgres.types import Field, PgType
from flightsql_gateway.protocols.rows.cells import slices

Batches = Generator[pa.RecordBatch]

_MAX_TOTAL_BYTES: Final = 2 * 1024 * 1024


class Prepared(Struct, frozen=True, dict=True):
    """A prepared statement. It includes the parameter and column types sent to the client."""

    sql: str
    """The SQL text. The syntax tree is not stored, because it is 100 times larger."""
    parameters: tuple[PgType, ...]
    columns: tuple[Field, ...]
    query: tuple[QueryText, str] | None = None
    """The query and its AS OF clause. If this is None, `sql` must be split again."""

    @cached_property
    def signature(self) -> bytes:
        """The types of the parameters and the result columns, for the key of a stored response."""
        parameters = [(kind.name, kind.engine) for kind in self.parameters]
        columns = [(column.name, column.type.oid) for column in self.columns]
        return b"%a" % [parameters, columns]


class Rows:
    """A result that is fetched incrementally. The query starts on the first fetch."""

    def __init__(self, batches: Batches, check: Callable[[], None] = lambda: None) -> None:
        """Wrap `batches`. Each fetch first calls `check`, which can raise an AccelError."""
        self._batches = batches
        self._check = check
        self._rest: pa.RecordBatch | None = None
        self._has_failed = self._is_revoked = self._is_closed = False

    def start(self) -> None:
        """Start the query now, so that it reads the epochs of the current transaction."""
        self.check()
        self._rest = next(self._batches, None)

    def take(self, count: int | None) -> Batches:
        """Yield the next `count` rows as non-empty batches. If `count` is None, yield all rows.

        Raises:
            AccelError: If the query fails, or failed during an earlier fetch.
        """
        self.check()
        if self._has_failed:
            raise State.INVALID_CURSOR_NAME.error(
                "The portal cannot be run, because an earlier fetch from it failed."
            )
        self._has_failed = True  # Cleared below, once the caller has read all requested rows.
        while count != 0:
            batch = next(self._batches, None) if self._rest is None else self._rest
            if batch is None:
                break
            self._rest = None
            if count is not None:
                if count < len(batch):
                    batch, self._rest = batch.slice(0, count), batch.slice(count)
                count -= len(batch)
            yield from slices(batch)
        self._has_failed = False

    def close(self) -> None:
        self._is_closed, self._rest = True, None
        self._batches.close()

    def revoke(self) -> None:
        """End the query, and make every later fetch raise `PermissionDenied`."""
        self._is_revoked = True
        self.close()

    def check(self) -> None:
        """Raise an AccelError if the remaining rows must not be fetched."""
        if self._is_revoked:
            raise PermissionDenied(
                "The user's permissions have changed since this cursor or portal was opened. Run "
                "the query again."
            )
        if self._is_closed:
            raise State.INVALID_CURSOR_NAME.error("The cursor has been closed.")
        self._check()


class Portal(Struct, frozen=True):
    """A statement that is ready to run, because its parameters are bound."""

    command: Statement | None
    """The session command to run. None if the statement is a query or is empty.

    To distinguish these two cases, check `rows`, which is set only for a query.
    """
    columns: tuple[Field, ...] = ()
    rows: Rows | None = None
    declared: Portal | None = None
    """For DECLARE, the cursor that the statement opens."""
    copied: tuple[Field, ...] = ()
    """The result columns of a COPY statement.

    They are not stored in `columns`, because COPY sends no RowDescription message.
    """
    held_from: int | None = None
    """The sequence number of the transaction that declared the cursor. It is set only for a cursor
    WITH HOLD.
    """
    sql: str = ""
    """The prepared statement's SQL text. If the statement fails, the receipt shows this text."""

    def close(self) -> None:
        if self.rows is not None:
            self.rows.close()

    def revoke(self) -> None:
        if self.rows is not None:
            self.rows.revoke()
        if self.declared is not None:
            self.declared.revoke()


class Registry[T]:
    """A session's prepared statements or portals, by name.

    Their number and total size are limited. The unnamed statement or portal is always accepted.
    """

    def __init__(
        self, kind: str, limit: int, missing: State, duplicate: State, close: Callable[[T], None]
    ) -> None:
        self._kind, self._limit, self._close = kind, limit, close
        self._missing, self._duplicate = missing, duplicate
        self._entries: dict[str, tuple[T, int]] = {}
        self._bytes = 0

    def __getitem__(self, name: str) -> T:
        if name not in self._entries:
            raise self._missing.error(f'{self._kind} "{name}" does not exist')
        return self._entries[name][0]

    def add(self, name: str, entry: T, size: int) -> None:
        """Register `entry` under `name`. `size` is the size of the client's request in bytes.

        Raises:
            QueryError: If the name is already in use or the registry is full.
        """
        if name in self._entries:
            raise self._duplicate.error(f'{self._kind} "{name}" already exists')
        size += len(name)
        if name and (len(self._entries) >= self._limit or self._bytes + size > _MAX_TOTAL_BYTES):
            raise LimitExceeded(
                f"Cannot create another {self._kind}. A connection is limited to {self._limit} "
                f"{self._kind}s and {_MAX_TOTAL_BYTES:,} bytes in total. Close unused "
                f"{self._kind}s."
            )
        self._entries[name] = entry, size
        self._bytes += size

    def get(self, name: str) -> T | None:
        return self._entries[name][0] if name in self._entries else None

    def entries(self) -> list[T]:
        return [entry for entry, _ in self._entries.values()]

    def retain(self, predicate: Callable[[T], bool]) -> None:
        for name, (entry, _) in self._entries.copy().items():
            if not predicate(entry):
                self.discard(name)

    def discard(self, name: str | None = None) -> None:
        """Close and remove the entry `name`, if it exists. If `name` is None, remove them all."""
        if name is None:
            self.retain(lambda _: False)
        elif name in self._entries:
            entry, size = self._entries.pop(name)
            self._bytes -= size
            self._close(entry)
