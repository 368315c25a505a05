"""A client for Trino, over its HTTP protocol.

Trino returns a result as pages of JSON, which the client must poll for. This module polls with the
official client's `TrinoRequest` instead of its DB-API cursor. That cursor cannot be canceled before
the server's first response, has no deadline, and rounds timestamps to microseconds.
"""

from __future__ import annotations

import base64
import logging
import math
import re
import ssl
import time
from collections.abc import Iterator, Sequence
from typing import Any, Final, Self

import pyarrow as pa
import pyarrow.compute as pc
import requests
from trino import exceptions
from trino.auth import BasicAuthentication
from trino.client import ClientSession, TrinoRequest

from accel_dask.connectors.olap.conform import conform_batch
from accel_dask.connectors.olap.dbapi import (
    CONNECT_SECONDS,
    METADATA_SECONDS,
    SILENT_SECONDS,
    OlapEngine,
    describe_error,
)
from accel_dask.connectors.olap.settings import EngineSettings
from accel_dask.errors import AccelError, ConfigError, EngineDisagrees

log = logging.getLogger(__name__)

_CANCEL_SECONDS: Final = 1.0
_NOT_RUNNING: Final = frozenset(
    {"NO_NODES_AVAILABLE", "SERVER_SHUTTING_DOWN", "SERVER_STARTING_UP"}
)
_PARAMETERS: Final = re.compile(r"\((\d+)(?:, ?(\d+))?\)")
_TYPES: Final = {
    "boolean": pa.bool_(),
    "tinyint": pa.int8(),
    "smallint": pa.int16(),
    "integer": pa.int32(),
    "bigint": pa.int64(),
    "real": pa.float32(),
    "double": pa.float64(),
    "varchar": pa.string(),
    "varbinary": pa.binary(),
    "date": pa.date32(),
}


def split_type(name: str) -> tuple[str, int, int]:
    """Split a Trino type into its name, precision and scale. A missing number is 0."""
    numbers = _PARAMETERS.search(name)
    precision, scale = map(int, numbers.groups("0")) if numbers else (0, 0)
    return _PARAMETERS.sub("", name), precision, scale


def arrow_type(name: str) -> pa.DataType | None:
    """Return the Arrow type that has the values and the order of a Trino type, or None."""
    base, precision, scale = split_type(name)
    if base == "decimal":
        return pa.decimal128(precision, scale)
    if base == "timestamp" and precision <= 9:
        return pa.timestamp("us" if precision <= 6 else "ns")
    if base == "timestamp with time zone" and precision <= 6:
        return pa.timestamp("us", "UTC")
    if base == "time" and precision <= 6:
        return pa.time64("us")
    return _TYPES.get(base)


def array_of(values: Sequence[Any], kind: pa.DataType) -> pa.Array:
    """Convert one column of a page to `kind`, which must be the result of `arrow_type`.

    Raises:
        pyarrow.ArrowException: If a value is out of range, such as a date after the year 9999.
    """
    if pa.types.is_floating(kind):  # NaN and the infinities arrive as strings
        return pa.array([None if value is None else float(value) for value in values], kind)
    if pa.types.is_binary(kind):
        return pa.array([None if one is None else base64.b64decode(one) for one in values], kind)
    if pa.types.is_integer(kind) or pa.types.is_boolean(kind):
        return pa.array(values, kind)
    strings = pa.array(values, pa.string())
    if pa.types.is_time(kind):  # Arrow cannot cast strings directly to times
        strings = pc.binary_join_element_wise("1970-01-01", strings, " ").cast(pa.timestamp("us"))
    if pa.types.is_timestamp(kind) and kind.tz:  # a value in any other zone fails to parse
        strings = pc.replace_substring(strings, " UTC", "").cast(pa.timestamp("us"))
    return strings.cast(kind)


class Connection:
    """An HTTP session. Trino itself keeps no state between statements."""

    def __init__(self, settings: EngineSettings) -> None:
        self._settings = settings
        self._password = settings.password()
        if self._password and not settings.is_tls:
            raise ConfigError(
                f"The password for the {settings} would be sent unencrypted. Use a URI that "
                "begins with trino+tls://, or remove the password."
            )
        self._http = requests.Session()
        # Otherwise, ~/.netrc would supply credentials and REQUESTS_CA_BUNDLE would override ours.
        self._http.trust_env = False
        self._http.verify = settings.tls_ca_file or ssl.get_default_verify_paths().cafile or True

    def request(self, seconds: float) -> TrinoRequest:
        """Return the request for a statement that may run for `seconds`."""
        settings = self._settings
        catalog, _, schema = settings.database.partition("/")
        user = settings.user or "accel-dask"
        session = ClientSession(
            user=user,
            catalog=catalog or None,
            schema=schema or None,
            source="accel-dask",
            timezone="UTC",
            # This limit ends the query even if this process dies. It includes the time in a queue.
            properties={"query_max_run_time": f"{math.ceil(seconds) + 1}s"},
        )
        return TrinoRequest(
            settings.host,
            settings.port,
            session,
            http_session=self._http,
            http_scheme="https" if settings.is_tls else "http",
            auth=BasicAuthentication(user, self._password) if self._password else None,
            max_attempts=1,
            request_timeout=(CONNECT_SECONDS, min(seconds + 1, SILENT_SECONDS)),
        )

    def cursor(self) -> Cursor:
        return Cursor(self)

    def close(self) -> None:
        self._http.close()


class Cursor:
    """Runs one statement at a time. `cancel` can be called from any thread."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.seconds = METADATA_SECONDS
        """The timeout for each statement."""
        self.columns: tuple[tuple[str, str], ...] = ()
        """The name and the Trino type of each result column, known after the first page."""
        self.pages: Iterator[list[list[Any]]] = iter(())
        """The rows of the result, one non-empty page at a time."""
        self._next_uri: str | None = None
        self._is_canceled = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def execute(self, sql: str) -> None:
        """Set the statement. It is sent when the first page is read."""
        self.pages = self._poll(sql)

    def fetchall(self) -> list[list[Any]]:
        return [row for page in self.pages for row in page]

    def _poll(self, sql: str) -> Iterator[list[list[Any]]]:
        ends_at = time.monotonic() + self.seconds
        request = self._connection.request(self.seconds)
        response = request.post(sql)
        while True:
            status = request.process(response)
            self._next_uri = status.next_uri
            if status.columns:
                self.columns = tuple((one["name"], one["type"]) for one in status.columns)
            if not isinstance(status.rows, list):
                raise TypeError("Trino spooled the result, although the client did not request it")
            if status.rows:
                yield status.rows
            if status.next_uri is None:
                return
            if self._is_canceled or time.monotonic() >= ends_at:
                self.cancel()
                raise TimeoutError(f"statement timeout after {self.seconds:g} s")
            response = request.get(status.next_uri)  # the server responds within a second

    def cancel(self) -> None:
        self._is_canceled = True
        uri, self._next_uri = self._next_uri, None
        if uri is None:
            return
        try:
            self._connection.request(_CANCEL_SECONDS).delete(uri)
        except OSError as error:  # the server's own time limit also ends the query
            log.info("Could not cancel a query on Trino: %s", describe_error(error))

    def close(self) -> None:
        self.cancel()


class TrinoEngine(OlapEngine):
    """A client for one Trino coordinator."""

    describes_by_arrow = True

    def _connect(self) -> Connection:
        return Connection(self._settings)

    def columns(self, table: Sequence[str], quoted: str) -> tuple[tuple[str, str], ...]:  # noqa: ARG002
        with self.cursor() as cursor:
            cursor.execute(f"SELECT * FROM {quoted} LIMIT 0")  # noqa: S608 - a quoted name
            cursor.fetchall()
            return tuple((name, str(arrow_type(kind) or kind)) for name, kind in cursor.columns)

    def prepare(self, connection: Any, cursor: Any, seconds: float) -> None:  # noqa: ARG002
        cursor.seconds = seconds

    def _batches(self, cursor: Any, schema: pa.Schema) -> Iterator[pa.RecordBatch]:
        for page in cursor.pages:
            names, kinds = zip(*cursor.columns, strict=True)
            arrays = list(map(_result_array, zip(*page, strict=True), kinds, strict=True))
            yield conform_batch(pa.record_batch(arrays, names=names), schema)

    def _cancel(self, connection: Any, cursor: Any) -> None:  # noqa: ARG002
        cursor.cancel()

    def _is_disconnect(self, error: BaseException) -> bool:
        is_broken = isinstance(
            error, OSError | exceptions.HttpError | exceptions.TrinoConnectionError
        )
        return is_broken or getattr(error, "error_name", "") in _NOT_RUNNING

    def _translated(self, error: BaseException) -> AccelError:
        if self._is_disconnect(error):  # there is no lasting connection that could have been closed
            return self._unavailable("is unavailable", error)
        return super()._translated(error)


def _result_array(values: Sequence[Any], name: str) -> pa.Array:
    kind = arrow_type(name)
    if kind is None:
        raise EngineDisagrees(f"The fallback engine returned the unexpected type {name}.")
    try:
        return array_of(values, kind)
    except pa.ArrowException as error:
        raise EngineDisagrees(
            f"The fallback engine returned a value that is not a valid {kind}: "
            f"{describe_error(error)}"
        ) from error
