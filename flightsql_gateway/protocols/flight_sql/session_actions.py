"""The Flight session actions. A user's catalog and schema cannot be changed."""

from __future__ import annotations

from typing import Any

from accel_dask.query_planner.plan import CATALOG
from flightsql_gateway.protocols.flight_sql import messages
from flightsql_gateway.protocols.flight_sql.call import FlightCall

_INVALID_NAME, _INVALID_VALUE = 1, 2
_CLOSED = 1
_NOT_CANCELLABLE = 3


def get_options(body: bytes, call: FlightCall) -> bytes:  # noqa: ARG001 - shared signature
    result = messages.new("GetSessionOptionsResult")
    for key, value in _options(call).items():
        option = result.session_options.add()
        option.key = key
        option.value.string_value = value
    return _bytes(result)


def set_options(body: bytes, call: FlightCall) -> bytes:
    """Handle SetSessionOptions. No option can be changed.

    Setting an option to its current value succeeds. Every other option is reported as an error.
    """
    options = _options(call)
    result = messages.new("SetSessionOptionsResult")
    for option in messages.decode("SetSessionOptionsRequest", body).session_options:
        expected = options.get(option.key)
        if expected is not None and option.value.string_value == expected:
            continue
        entry = result.errors.add()
        entry.key = option.key
        entry.value.value = _INVALID_NAME if expected is None else _INVALID_VALUE
    return _bytes(result)


def close(body: bytes, call: FlightCall) -> bytes:  # noqa: ARG001
    call.session.close()
    return _bytes(messages.new("CloseSessionResult", status=_CLOSED))


def cancel(body: bytes, call: FlightCall) -> bytes:  # noqa: ARG001
    """Return NOT_CANCELLABLE. A client cancels a query by canceling the call that streams it."""
    return _bytes(messages.new("CancelFlightInfoResult", status=_NOT_CANCELLABLE))


def _options(call: FlightCall) -> dict[str, str]:
    return {"catalog": CATALOG, "schema": call.principal.tenant}


def _bytes(message: Any) -> bytes:
    data: bytes = message.SerializeToString()
    return data
