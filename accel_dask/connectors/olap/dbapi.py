"""The base class for DB-API clients, with a connection pool and streamed results.

Subclasses implement the driver-specific parts.
"""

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
"""The idle time before TCP keepalive probes start. Linux's default is two hours.

Probes are sent every `PROBE_SECONDS`, and the connection is dropped after `PROBES` failures.
"""
PROBE_SECONDS: Final = 10
PROBES: Final = 6
_BROKEN: Final = "driver is in unknown state"
"""The error text of a fatal driver failure. After this error, the driver is unusable until the
process restarts.
"""
LOGIN_REFUSED: Final = re.compile(
    r"authentication failed|no password supplied|unauthenticated|access denied for user|"
    r'FATAL:\s+(role|database) "|no pg_hba.conf entry|^error 40[13]\b',
    re.IGNORECASE,
)
"""Matches the error messages for a rejected login.

An SQLSTATE cannot be used instead, because the PostgreSQL client reports none for a failed
connection.
"""


class OlapEngine:
    """A thread-safe client for one database or fallback engine. It connects on first use."""

    describes_by_arrow = False
    """Whether the method `columns` returns Arrow's type names instead of the server's."""

    def __init__(self, settings: EngineSettings, session: Sequence[str] = ()) -> None:
        """Create a client. The statements in `session` are run on every new connection."""
        self._settings: Final = settings
        self._session = session
        self._pool: Pool[Any] = Pool(
            self._open, self._drop, size=settings.pool_size, name=str(settings)
        )

    # Driver-specific methods

    def columns(self, table: Sequence[str], quoted: str) -> tuple[tuple[str, str], ...]:
        """Return the name and type of each column of a table.

        The result is empty if the table does not exist.

        Args:
            quoted: The table's name, quoted for the server's dialect.

        Raises:
            EngineUnavailable, EngineFailed: If the lookup fails.
        """
        raise NotImplementedError

    def _connect(self) -> Any:
        """Open a new connection."""
        raise NotImplementedError

    def prepare(self, connection: Any, cursor: Any, seconds: float) -> None:
        """Set the timeout for the next statement of `cursor`."""
        raise NotImplementedError

    def _batches(self, cursor: Any, schema: pa.Schema) -> Iterator[pa.RecordBatch]:
        """Yield the result of the statement that `cursor` has executed."""
        raise NotImplementedError

    def _is_disconnect(self, error: BaseException) -> bool:
        """Return whether `error` means that the connection to the server was lost."""
        raise NotImplementedError

    def _cancel(self, connection: Any, cursor: Any) -> None:
        """Cancel the statement of `cursor` on the server."""
        raise NotImplementedError

    def _stream(self, connection: Any) -> Any:
        """Return a cursor that streams results instead of fetching them all at once."""
        return connection.cursor()

    def release_cursor(self, cursor: Any, *, is_good: bool) -> None:  # noqa: ARG002
        """Release `cursor`. `is_good` is true if the whole result was read."""
        close_quietly(cursor)

    def _drop(self, connection: Any) -> None:
        """Close a connection, ignoring errors."""
        close_quietly(connection)

    # Methods shared by all drivers

    def _open(self) -> Any:
        try:
            connection = self._connect()
        except AccelError:
            raise
        except Exception as error:
            raise self._unavailable("is unreachable", error) from error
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
        """Open a dedicated connection outside the pool, for long-running work.

        Raises:
            EngineUnavailable, EngineFailed: If the connection cannot be opened.
        """
        connection = self._open()
        try:
            yield connection
        finally:
            self._drop(connection)

    @contextlib.contextmanager
    def cursor(self, seconds: float = METADATA_SECONDS) -> Iterator[Any]:
        """Provide a pooled cursor for short statements, with a timeout of `seconds`."""
        connection = self._pool.acquire(seconds)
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
            self._pool.release(connection, is_good=is_good)

    def run(self, sql: str, schema: pa.Schema, limits: RunLimits) -> EngineStream:
        """Start a query. Wait at most `limits.seconds` for a connection.

        Raises:
            EngineUnavailable, EngineFailed, DeadlineExceeded: If the query cannot be started.
        """
        connection = self._pool.acquire(limits.seconds)
        try:
            cursor = self._stream(connection)
        except Exception as error:
            self._pool.release(connection, is_good=False)
            raise self._translated(error) from error

        def release(is_good: bool) -> None:
            self.release_cursor(cursor, is_good=is_good)
            self._pool.release(connection, is_good=is_good)

        def batches() -> Iterator[pa.RecordBatch]:
            # Delay execution until the first batch is read. The caller then has the stream, and can
            # use it to cancel the query.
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
        if self._is_disconnect(error):
            self._pool.drop_idle()
            return self._unavailable("closed the connection", error)
        return EngineFailed(f"The query failed on the {self._settings}: {describe_error(error)}")

    def _unavailable(self, problem: str, error: BaseException) -> EngineUnavailable:
        cause = describe_error(error)
        if LOGIN_REFUSED.search(cause):
            problem = "rejected the login"
        return EngineUnavailable(f"The {self._settings} {problem}: {cause}")

    def ping(self) -> None:
        """Run a trivial query, and raise `EngineUnavailable` if the server does not respond."""
        with self.cursor() as cursor:
            cursor.execute("SELECT 1")
            cursor.fetchall()

    def close(self) -> None:
        self._pool.close()


def close_quietly(resource: Any) -> None:
    try:
        resource.close()
    except Exception as error:  # noqa: BLE001 - the resource is being discarded
        log.debug("Error while closing a connection: %s", describe_error(error))


def describe_error(error: BaseException) -> str:
    """Return the driver's error message as a single line."""
    text = " ".join(str(error).split())
    if _BROKEN in text:
        log.critical(
            "A driver failed permanently, which affects all of its connections in this process: %s",
            text,
        )
        return f"the driver failed permanently in this process; restart the gateway ({text[:200]})"
    return text[:400] or type(error).__name__
