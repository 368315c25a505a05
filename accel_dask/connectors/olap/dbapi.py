"""Engines whose drivers speak Python's DBAPI: a pool of connections, and answers streamed from a
cursor. What sets a driver apart is for those who derive from it."""

from __future__ import annotations

import contextlib
import logging
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

import pyarrow as pa

from accel_dask.connectors.olap.pool import Pool
from accel_dask.connectors.olap.settings import EngineSettings
from accel_dask.connectors.olap.streams import EngineStream, RunLimits
from accel_dask.errors import AccelError, EngineFailed, EngineUnavailable

log = logging.getLogger(__name__)

CONNECT_SECONDS: Final = 5.0
METADATA_SECONDS: Final = 10.0
SILENT_SECONDS: Final = 60
"""Then the kernel asks whether the server is still there, again each `PROBE_SECONDS`; after
`PROBES` in vain it is gone. Linux would wait for two hours."""
PROBE_SECONDS: Final = 10
PROBES: Final = 6
_BROKEN: Final = "driver is in unknown state"
"""Said by a driver that has failed in this process for good."""
LOGIN_REFUSED: Final = re.compile(
    r"authentication failed|no password supplied|unauthenticated|access denied for user|"
    r'FATAL:\s+(role|database) "|no pg_hba.conf entry',
    re.IGNORECASE,
)
"""Said by servers that answer, and let nobody in by that user and password. PostgreSQL's client has
no SQLSTATE where there is no connection."""


class OlapEngine:
    """One engine. Connects when it is first needed; used by several threads."""

    describes_by_arrow = False
    """Whether `columns` tells types by Arrow's names rather than by the engine's own."""

    def __init__(self, settings: EngineSettings, session: Sequence[str] = ()) -> None:
        """`session`: statements that every connection begins with."""
        self._settings: Final = settings
        self._session = session
        self._pool: Pool[Any] = Pool(
            self._open, self._drop, size=settings.pool_size, name=str(settings)
        )

    # What a driver has to say

    def columns(self, table: Sequence[str], quoted: str) -> tuple[tuple[str, str], ...]:
        """Names and types of a table's columns, none if there is no such table. `quoted` is the
        table as its dialect writes it.

        Raises:
            EngineUnavailable, EngineFailed: it did not say.
        """
        raise NotImplementedError

    def _connect(self) -> Any:
        """A new connection."""
        raise NotImplementedError

    def prepare(self, connection: Any, cursor: Any, seconds: float) -> None:
        """Tell the driver or server how long the next statement of `cursor` may take."""
        raise NotImplementedError

    def _batches(self, cursor: Any, schema: pa.Schema) -> Iterator[pa.RecordBatch]:
        """The answer to the statement that `cursor` has executed."""
        raise NotImplementedError

    def _is_gone(self, error: BaseException) -> bool:
        """Whether `error` says that there is no server any more."""
        raise NotImplementedError

    def _cancel(self, connection: Any, cursor: Any) -> None:
        """End the statement of `cursor` at the server."""
        raise NotImplementedError

    def _stream(self, connection: Any) -> Any:
        """A cursor that does not fetch all of an answer at once."""
        return connection.cursor()

    def leave(self, cursor: Any, *, is_good: bool) -> None:  # noqa: ARG002
        """Nobody wants more of the answer; `is_good`: that was all of it."""
        close_quietly(cursor)

    def _drop(self, connection: Any) -> None:
        """Give up a connection."""
        close_quietly(connection)

    # What all have in common

    def _open(self) -> Any:
        try:
            connection = self._connect()
        except AccelError:
            raise
        except Exception as error:
            raise self._unavailable("does not answer", error) from error
        try:
            with connection.cursor() as cursor:
                for statement in self._session:
                    cursor.execute(statement)
                    if cursor.description:
                        cursor.fetchall()
        except Exception as error:
            self._drop(connection)
            raise self._translated(error) from error
        return connection

    @contextlib.contextmanager
    def session(self) -> Iterator[Any]:
        """A connection for one long piece of work, outside of the pool.

        Raises:
            EngineUnavailable, EngineFailed: there is none.
        """
        connection = self._open()
        try:
            yield connection
        finally:
            self._drop(connection)

    @contextlib.contextmanager
    def cursor(self, seconds: float = METADATA_SECONDS) -> Iterator[Any]:
        """A cursor for small statements, which may take so long."""
        connection = self._pool.take(seconds)
        is_good = False
        try:
            cursor = connection.cursor()
            try:
                self.prepare(connection, cursor, seconds)
                yield cursor
                is_good = True
            finally:
                close_quietly(cursor)
        except AccelError:
            raise
        except Exception as error:
            raise self._translated(error) from error
        finally:
            self._pool.give(connection, is_good=is_good)

    def run(self, sql: str, schema: pa.Schema, limits: RunLimits) -> EngineStream:
        """Start a query. Waits for a connection at most as long as the limits allow.

        Raises:
            EngineUnavailable, EngineFailed, DeadlineExceeded: it did not start.
        """
        connection = self._pool.take(limits.seconds)
        try:
            cursor = self._stream(connection)
        except Exception as error:
            self._pool.give(connection, is_good=False)
            raise self._translated(error) from error

        def release(is_good: bool) -> None:
            self.leave(cursor, is_good=is_good)
            self._pool.give(connection, is_good=is_good)

        def batches() -> Iterator[pa.RecordBatch]:
            # The driver asks when the first batch is wanted, so that a cancel reaches it.
            self.prepare(connection, cursor, limits.seconds)
            cursor.execute(sql)
            yield from self._batches(cursor, schema)

        return EngineStream(
            batches(),
            limits,
            engine=str(self._settings),
            translate=self._translated,
            cancel=lambda: self._cancel(connection, cursor),
            release=release,
        )

    def _translated(self, error: BaseException) -> AccelError:
        if self._is_gone(error):
            self._pool.drop_idle()
            return self._unavailable("went away", error)
        return EngineFailed(f"{self._settings} did not answer the query: {describe_error(error)}")

    def _unavailable(self, what: str, error: BaseException) -> EngineUnavailable:
        told = describe_error(error)
        if LOGIN_REFUSED.search(told):
            what = "refuses the login"
        return EngineUnavailable(f"{self._settings} {what}: {told}")

    def ping(self) -> None:
        """
        Raises:
            EngineUnavailable: it does not answer.
        """
        with self.cursor() as cursor:
            cursor.execute("SELECT 1")
            cursor.fetchall()

    def close(self) -> None:
        self._pool.close()


def close_quietly(thing: Any) -> None:
    try:
        thing.close()
    except Exception as error:  # noqa: BLE001 - of something that is given up anyway
        log.debug("closing a connection: %s", describe_error(error))


def describe_error(error: BaseException) -> str:
    """The driver's words, in a line."""
    text = " ".join(str(error).split())
    if _BROKEN in text:
        log.critical("a driver broke, for all engines of its kind in this process: %s", text)
        return f"its driver broke in this process; restart the gateway ({text[:200]})"
    return text[:400] or type(error).__name__
