"""Converts errors to Flight errors that drivers display correctly.

Drivers should show the right status, and should show the message only once. Flight appends a
"detail" to each message. For most exceptions, the detail repeats the message. Go drivers show the
gRPC status trailer instead if there is one, so this module sends them that trailer.
"""

from __future__ import annotations

from typing import Any, Final

from pyarrow import ArrowInvalid, flight

from accel_dask.errors import AccelError, ReadOnly, ResourceExhausted, UnsupportedQuery
from accel_dask.wire.flight_errors import to_flight
from flightsql_gateway.protocols.flight_sql import messages

_CODE_TRAILER: Final = "x-accel-code"
"""The gRPC trailer that contains the error code of a failed call."""
_RETRY_TRAILER: Final = "x-accel-retry-after-ms"
"""The gRPC trailer that gives the retry delay in milliseconds for `RESOURCE_EXHAUSTED`."""
_STATUS_TRAILER: Final = "grpc-status-details-bin"
_READS_STATUS: Final = "grpc-go"
"""A client can read the gRPC status trailer if its user agent contains this string.

Other clients must not receive the trailer. With the trailer, Arrow's own client would report every
error as an internal error.
"""
_UNKNOWN: Final = 2
_GRPC_CODES: Final[dict[type[Exception], int]] = {
    flight.FlightCancelledError: 1,
    ArrowInvalid: 3,
    flight.FlightTimedOutError: 4,
    flight.FlightUnauthorizedError: 7,
    NotImplementedError: 12,
    flight.FlightInternalError: 13,
    flight.FlightUnavailableError: 14,
    flight.FlightUnauthenticatedError: 16,
}


def refusal(
    error: BaseException,
    context: flight.ServerCallContext,
    user_agent: str,
    *,
    prepares: bool = False,
    describes: bool = False,
) -> Exception:
    """Return the exception to raise for `error`. Also set the call's error trailers.

    Args:
        error: The error to report.
        context: The call that failed.
        user_agent: The user agent of the client library.
        prepares: Whether the call prepares a statement. Such a call must not fail with "not
            implemented". Drivers would conclude that the server has no prepared statements, and
            would later fail with a misleading error.
        describes: Whether the call is GetSchema. In that call, Flight does not recognize its own
            exception classes.
    """
    if isinstance(error, AccelError):
        context.add_trailer(_CODE_TRAILER, error.code)
        if isinstance(error, ResourceExhausted):
            context.add_trailer(_RETRY_TRAILER, str(error.retry_after_ms))
    raised = to_flight(error)
    if prepares and isinstance(error, ReadOnly | UnsupportedQuery):
        raised = ArrowInvalid(str(raised))
    is_flight_error = isinstance(raised, flight.FlightError)
    if _READS_STATUS in user_agent and (describes or not is_flight_error):
        code = _UNKNOWN if is_flight_error else _GRPC_CODES[type(raised)]
        context.add_trailer(_STATUS_TRAILER, _status(raised, code))
    return without_repetition(raised)


def without_repetition(raised: Exception) -> Exception:
    """Return a copy of the Flight exception `raised` that does not repeat its message.

    By default, the client receives the message twice, because Flight repeats it in the error's
    detail.
    """
    extra = (
        [_status(raised, _GRPC_CODES[type(raised)])]
        if isinstance(raised, flight.FlightError)
        else []
    )
    converted: Exception = _CLASSES[type(raised)](str(raised), *extra)
    return converted


def _status(raised: Exception, code: int) -> bytes:
    """Return a serialized google.rpc.Status for `raised`."""
    status = messages.new("Status", code=code, message=str(raised))
    data: bytes = status.SerializeToString()
    return data


def _single_message_class(base: type[Exception]) -> Any:
    """Return a subclass of the exception class `base`. The subclass reports its message once.

    Arrow calls `str()` on an exception twice: first for the message, and then for the error's
    detail. The subclass omits the message from the second call, so the detail contains only the
    class name.
    """

    def store_text(self: Any, text: str, *extra: bytes) -> None:
        base.__init__(self, text, *extra)
        self.text = text

    def take_text(self: Any) -> str:
        text, self.text = self.text, ""
        return str(text)

    return type(
        "refused", (base,), {"__init__": store_text, "__str__": take_text, "__module__": "builtins"}
    )


_CLASSES: Final = {base: _single_message_class(base) for base in _GRPC_CODES}
