"""The Flight session actions. A user's catalog and schema cannot be changed."""

from __future__ import annotations

from typing import Any, Final

from accel_dask.sql.tree import CATALOG
from flightsql_gateway.protocols.flight_sql import messages
from flightsql_gateway.protocols.flight_sql.call import FlightCall

_INVALID_NAME, _INVALID_VALUE = 1, 2
_CLOSED = 1
_NOT_CANCELLABLE = 3
_SWITCHES: Final = {"accel.result_cache": "use_cache", "accel.rollups": "use_rollups"}
"""Maps each changeable session option to the `FlightSession` attribute that stores it."""
_STATES: Final = {"on": True, "true": True, "off": False, "false": False}


def get_options(body: bytes, call: FlightCall) -> bytes:  # noqa: ARG001 - shared signature
    result = messages.new("GetSessionOptionsResult")
    for key, value in _options(call).items():
        option = result.session_options.add()
        option.key = key
        option.value.string_value = value
    return _bytes(result)


def set_options(body: bytes, call: FlightCall) -> bytes:
    """Handle SetSessionOptions.

    A client can only turn the result cache and rollups on or off. Setting the catalog or the schema
    succeeds if the value is unchanged. Every other option is reported as an error.
    """
    options, session = _options(call), call.session
    result = messages.new("SetSessionOptionsResult")
    for option in messages.decode("SetSessionOptionsRequest", body).session_options:
        if option.key in _SWITCHES and (is_on := _state(option.value)) is not None:
            setattr(session, _SWITCHES[option.key], is_on)
            call.sessions.store(call.session_id, session)
            continue
        expected = options.get(option.key)
        if expected is not None and option.value.string_value == expected:
            continue
        entry = result.errors.add()
        entry.key = option.key
        entry.value.value = _INVALID_NAME if expected is None else _INVALID_VALUE
    return _bytes(result)


def close(body: bytes, call: FlightCall) -> bytes:  # noqa: ARG001
    session = call.session
    session.close()
    session.use_cache = session.use_rollups = True
    call.set_time_zone("")
    return _bytes(messages.new("CloseSessionResult", status=_CLOSED))


def cancel(body: bytes, call: FlightCall) -> bytes:  # noqa: ARG001
    """Return NOT_CANCELLABLE. To cancel a query, a client must cancel its DoGet call instead."""
    return _bytes(messages.new("CancelFlightInfoResult", status=_NOT_CANCELLABLE))


def _options(call: FlightCall) -> dict[str, str]:
    session = call.session
    switches = {key: "on" if getattr(session, name) else "off" for key, name in _SWITCHES.items()}
    return {"catalog": CATALOG, "schema": call.principal.tenant, **switches}


def _state(value: Any) -> bool | None:
    """Return True if a SessionOptionValue means on, False for off, and otherwise None.

    An empty value means on, because Flight SQL uses it to reset an option to the default.
    """
    if value.HasField("bool_value"):
        return bool(value.bool_value)
    return _STATES.get(value.string_value.lower()) if value.ListFields() else True


def _bytes(message: Any) -> bytes:
    data: bytes = message.SerializeToString()
    return data
