"""What a session keeps by name: prepared statements, and portals with their unread rows."""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

import pyarrow as pa

from accel_dask.errors import LimitExceeded
from accel_dask.sql_dialects.postgres.sqlstate import State
from accel_dask.sql_dialects.postgres.syntax.tree import Statement
from accel_dask.sql_dialects.postgres.types import Field, PgType
from flightsql_gateway.protocols.rows.cells import slices

T = TypeVar("T")
Batches = Generator[pa.RecordBatch, None, None]

_MAX_KEPT_BYTES: Final = 2 * 1024 * 1024


@dataclass(frozen=True, slots=True)
class Prepared:
    """A statement, and the types that the client has been told of."""

    sql: str
    """Its tree would take a hundred times the memory."""
    parameters: tuple[PgType, ...]
    columns: tuple[Field, ...]


class Rows:
    """An answer that is read in parts. It is not asked for until the first."""

    def __init__(self, batches: Batches) -> None:
        self._batches = batches
        self._rest: pa.RecordBatch | None = None
        self._has_failed = False

    def start(self) -> None:
        """Ask now: what it reads is decided by the transaction that is open."""
        self._rest = next(self._batches, None)

    def take(self, count: int | None) -> Batches:
        """The next `count` rows, or all, in batches that are not empty.

        Raises:
            AccelError: the answer failed, now or before.
        """
        if self._has_failed:
            raise State.INVALID_CURSOR_NAME.error("the portal has failed and cannot be run")
        self._has_failed = True  # until the caller has had all that it asked for
        while count != 0:
            batch = next(self._batches, None) if self._rest is None else self._rest
            if batch is None:
                break
            part = batch if count is None else batch.slice(0, count)
            self._rest = batch.slice(len(part)) if len(part) < len(batch) else None
            count = None if count is None else count - len(part)
            yield from slices(part)
        self._has_failed = False

    def close(self) -> None:
        self._batches.close()


@dataclass(frozen=True, slots=True)
class Portal:
    """A statement with its parameters, ready to run."""

    command: Statement | None
    """None: a query, whose tree is needed no more, or without rows an empty text."""
    columns: tuple[Field, ...] = ()
    rows: Rows | None = None
    declared: Portal | None = None
    """The cursor that running it opens."""
    held_from: int | None = None
    """Of a cursor WITH HOLD: how many transactions had ended when it was declared."""
    sql: str = ""
    """The SQL text of the prepared statement, for the receipt of an error."""

    def close(self) -> None:
        if self.rows is not None:
            self.rows.close()


class Named(Generic[T]):
    """A bounded number of things. There is always room for the one without a name."""

    def __init__(
        self, what: str, most: int, missing: State, taken: State, close: Callable[[T], None]
    ) -> None:
        self._what, self._most, self._close = what, most, close
        self._missing, self._taken = missing, taken
        self._kept: dict[str, tuple[T, int]] = {}
        self._bytes = 0

    def __getitem__(self, name: str) -> T:
        if name not in self._kept:
            raise self._missing.error(f'{self._what} "{name}" does not exist')
        return self._kept[name][0]

    def add(self, name: str, thing: T, size: int) -> None:
        """`size`: bytes of what the client sent for it.

        Raises:
            QueryError: the name is taken, or there is no room.
        """
        if name in self._kept:
            raise self._taken.error(f'{self._what} "{name}" already exists')
        size += len(name)
        if name and (len(self._kept) >= self._most or self._bytes + size > _MAX_KEPT_BYTES):
            raise LimitExceeded(
                f"a connection may keep {self._most} {self._what}s of {_MAX_KEPT_BYTES:,} bytes "
                "together; close some"
            )
        self._kept[name] = thing, size
        self._bytes += size

    def keep_only(self, is_kept: Callable[[T], bool]) -> None:
        for name in [name for name, (thing, _) in self._kept.items() if not is_kept(thing)]:
            self.discard(name)

    def discard(self, name: str | None = None) -> None:
        """Close the one of that name, if there is one; None: all."""
        for key in list(self._kept) if name is None else self._kept.keys() & {name}:
            thing, size = self._kept.pop(key)
            self._bytes -= size
            self._close(thing)
