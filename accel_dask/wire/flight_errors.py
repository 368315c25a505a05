"""Convert between `AccelError` and Arrow Flight errors, for gateways and their clients.

A Flight error has the text `[CODE] message`. The receiver uses the code to choose the exception
class. Any other exception in a handler becomes a generic internal error, because Flight would
otherwise send the traceback to the client.
"""

from __future__ import annotations

import re
from typing import Final

from pyarrow import ArrowCancelled, ArrowException, ArrowInvalid, flight

from accel_dask.errors import (
    AccelError,
    AdmissionError,
    AuthError,
    ColdReadFailed,
    DeadlineExceeded,
    EpochRetired,
    ExecutorUnavailable,
    FallbackForbidden,
    NotResident,
    PermissionDenied,
    QueryCancelled,
    QueryError,
    ReadOnly,
    StaleEpoch,
    StoreError,
    UnsupportedQuery,
    error_class,
)

FLIGHT_FAILURES: Final = (flight.FlightError, ArrowException, OSError)
"""The exceptions that a failed Flight call can raise.

Catching `FlightError` alone is not enough. Statuses such as INVALID_ARGUMENT and UNIMPLEMENTED are
raised as Arrow exceptions, which do not derive from `FlightError`.
"""

# The first matching class applies. Flight cannot send RESOURCE_EXHAUSTED. A handler sends
# INVALID_ARGUMENT or UNIMPLEMENTED by raising the corresponding Arrow exception.
_FLIGHT_CLASSES: Final[tuple[tuple[type[AccelError], type[Exception]], ...]] = (
    (PermissionDenied, flight.FlightUnauthorizedError),
    (AuthError, flight.FlightUnauthenticatedError),
    (DeadlineExceeded, flight.FlightTimedOutError),
    (QueryCancelled, flight.FlightCancelledError),
    (ReadOnly, NotImplementedError),
    (UnsupportedQuery, NotImplementedError),
    (QueryError, ArrowInvalid),
    (AdmissionError, flight.FlightUnavailableError),
    (StaleEpoch, flight.FlightUnavailableError),
    (EpochRetired, ArrowInvalid),
    (FallbackForbidden, ArrowInvalid),
    (NotResident, flight.FlightUnavailableError),
    (ExecutorUnavailable, flight.FlightUnavailableError),
    (ColdReadFailed, flight.FlightUnavailableError),
    (StoreError, flight.FlightUnavailableError),
    (AccelError, flight.FlightInternalError),
)

_CODED = re.compile(r"\[([A-Z][A-Z_]+)\] (.*)", re.DOTALL)
# Matches the details that Flight appends to a message in transit, in any combination.
_SUFFIX = re.compile(
    r"\. (?:Detail: (?:Python exception:.*|[\w ]+(?=\.|$))"
    r"|gRPC client debug context:.*|Client context:.*)",
    re.DOTALL,
)


def to_flight(error: BaseException) -> Exception:
    """Return the Flight exception that a handler should raise for `error`.

    An unexpected exception is replaced by a generic internal error. Log the original exception
    first, or its details are lost.
    """
    if isinstance(error, AccelError):
        for accel_class, flight_class in _FLIGHT_CLASSES:
            if isinstance(error, accel_class):
                raised: Exception = flight_class(f"[{error.code}] {error}")
                return raised
    unexpected: Exception = flight.FlightInternalError(
        "[ACCEL_ERROR] Internal error. See the server log for details."
    )
    return unexpected


def is_unanswered(error: BaseException) -> bool:
    """Return whether a Flight call failed because the gateway could not be reached.

    Return False for errors that the gateway itself sent.
    """
    return isinstance(error, flight.FlightUnavailableError) and not _CODED.search(str(error))


def from_flight(error: BaseException) -> AccelError:
    """Return the `AccelError` that corresponds to an error raised by a Flight call."""
    if isinstance(error, AccelError):
        return error
    text = str(error)
    coded = _CODED.search(text)
    if coded:
        return error_class(coded[1])(_SUFFIX.sub("", coded[2]).strip())
    if isinstance(error, flight.FlightTimedOutError):
        return DeadlineExceeded("The call exceeded its deadline.")
    if isinstance(error, flight.FlightCancelledError | ArrowCancelled):
        return QueryCancelled("The call was canceled.")
    return ExecutorUnavailable(f"The call failed: {_SUFFIX.sub('', text).strip()[:300]}")
