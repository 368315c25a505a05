"""Errors as clients see them: one copy of the message, with a status that no driver swallows.

Flight appends a "detail" to each message: a word, or for exceptions that are not its own all of the
text again. Drivers in Go read a field in place of both, which can be filled here.
"""

from __future__ import annotations

from typing import Any, Final

from pyarrow import ArrowInvalid, flight

from accel_dask.errors import AccelError, ReadOnly, ResourceExhausted, UnsupportedQuery
from accel_dask.wire.flight_errors import to_flight
from flightsql_gateway.protocols.flight_sql import messages

_CODE_TRAILER: Final = "x-accel-code"
"""With an error: its code."""
_RETRY_TRAILER: Final = "x-accel-retry-after-ms"
"""With `RESOURCE_EXHAUSTED`: when to come back."""
_STATUS_TRAILER: Final = "grpc-status-details-bin"
_READS_STATUS: Final = "grpc-go"
"""Part of the user agent of clients that read it. Flight's own client takes every error that comes
with it for an internal one, unless Flight's own server has written it."""
_UNKNOWN: Final = 2
_GRPC_CODES: Final[dict[type[Exception], int]] = {
    flight.FlightCancelledError: 1,
    ArrowInvalid: 3,
    flight.FlightTimedOutError: 4,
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
    """What to raise in a handler for `error`; what programs look at is in the trailers then.

    `prepares`: the call prepares a statement. Drivers take "not implemented" there for a server
    without prepared statements, go on without, and end with an error that is not the cause.
    `describes`: the call is GetSchema, in which Flight does not know its own errors.
    """
    if isinstance(error, AccelError):
        context.add_trailer(_CODE_TRAILER, error.code)
        if isinstance(error, ResourceExhausted):
            context.add_trailer(_RETRY_TRAILER, str(error.retry_after_ms))
    raised = to_flight(error)
    if prepares and isinstance(error, ReadOnly | UnsupportedQuery):
        raised = ArrowInvalid(str(raised))
    is_flights = isinstance(raised, flight.FlightError)
    if _READS_STATUS in user_agent and (describes or not is_flights):
        code = _UNKNOWN if is_flights else _GRPC_CODES[type(raised)]
        context.add_trailer(_STATUS_TRAILER, _status(raised, code))
    return without_repetition(raised)


def without_repetition(raised: Exception) -> Exception:
    """`raised`, one of `to_flight`, with its text sent once."""
    extra = (
        [_status(raised, _GRPC_CODES[type(raised)])]
        if isinstance(raised, flight.FlightError)
        else []
    )
    made: Exception = _CLASSES[type(raised)](str(raised), *extra)
    return made


def _status(raised: Exception, code: int) -> bytes:
    """A google.rpc.Status."""
    status = messages.new("Status", code=code, message=str(raised))
    data: bytes = status.SerializeToString()
    return data


def _once(base: type[Exception]) -> Any:
    """Exceptions like `base` that give their text to the first who asks. The second is Arrow, for
    the detail, of which the class's name is left."""

    def keep_text(self: Any, text: str, *extra: bytes) -> None:
        base.__init__(self, text, *extra)
        self.text = text

    def take_text(self: Any) -> str:
        text, self.text = self.text, ""
        return str(text)

    return type(
        "refused", (base,), {"__init__": keep_text, "__str__": take_text, "__module__": "builtins"}
    )


_CLASSES: Final = {base: _once(base) for base in _GRPC_CODES}
