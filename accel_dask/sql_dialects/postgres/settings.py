"""A session's settings. One is accepted only with a value whose meaning is kept."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from accel_dask.model.principal import Principal
from accel_dask.sql_dialects.postgres.literals import zone_name
from accel_dask.sql_dialects.postgres.sqlstate import State
from accel_dask.sql_dialects.postgres.syntax.statements import ISOLATIONS

SERVER_VERSION: Final = "15.0"
"""Of the PostgreSQL whose SQL and catalog are served."""
Settings = Mapping[str, str]
"""By names in lower case."""

REPORTED: Final = (
    "application_name", "client_encoding", "DateStyle", "integer_datetimes", "IntervalStyle",
    "is_superuser", "server_encoding", "server_version", "session_authorization",
    "standard_conforming_strings", "TimeZone",
)  # fmt: skip
"""Clients are told of these when they change."""
_DURATION: Final = r"(\d{1,10}) *(ms|s|min|h|d|)"
_MILLISECONDS: Final = {"": 1, "ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}
_SWITCH: Final = "on|off|true|false|1|0"
_FREE: Final = {
    "application_name": ("", ".*"),
    "client_encoding": ("UTF8", "SQL_ASCII"),
    "client_min_messages": ("notice", r"debug\d?|log|notice|warning|error"),
    "default_transaction_isolation": ("repeatable read", "|".join(ISOLATIONS)),
    "extra_float_digits": ("1", "1|2|3"),
    "jit": ("off", _SWITCH),
    "lock_timeout": ("0", _DURATION),
    "search_path": ('"$user", public', ".*"),
    "statement_timeout": ("0", _DURATION),
    "transaction_isolation": ("repeatable read", "|".join(ISOLATIONS)),
}
"""The value at the start, and a pattern of those that it may be given."""
_FIXED: Final = {
    "bytea_output": ("hex", "hex"),
    "client_encoding": ("UTF8", "'?utf-?8'?|unicode"),
    "datestyle": ("ISO, MDY", "iso(, *(mdy|dmy|ymd))?"),  # only ISO dates are read
    "default_table_access_method": ("heap", "heap"),
    "default_transaction_read_only": ("on", _SWITCH),  # a write is refused aloud in any case
    "idle_in_transaction_session_timeout": ("0", "0"),
    "integer_datetimes": ("on", "on"),
    "intervalstyle": ("postgres", "postgres"),
    "is_superuser": ("off", "off"),
    "lc_collate": ("C", "C"),
    "lc_ctype": ("C.UTF-8", "C.UTF-8"),
    "max_identifier_length": ("63", "63"),
    "max_index_keys": ("32", "32"),
    "role": ("none", "none"),
    "server_encoding": ("UTF8", "UTF8"),
    "server_version": (SERVER_VERSION, SERVER_VERSION),
    "server_version_num": ("150000", "150000"),
    "standard_conforming_strings": ("on", "on|true"),
    "transaction_read_only": ("on", _SWITCH),
}
"""The value, and a pattern of what leaves it so."""
_MAX_VALUE: Final = 256


def initial_settings(principal: Principal) -> Settings:
    usual = {name: value for name, (value, _) in (_FREE | _FIXED).items()}
    return usual | {
        "timezone": "UTC",
        "session_authorization": principal.user,
        "search_path": principal.tenant,
    }


def setting(settings: Settings, name: str) -> str:
    """
    Raises:
        InvalidQuery: there is no such setting.
    """
    if name.lower() not in settings:
        raise State.UNDEFINED_OBJECT.error(
            f'unrecognized configuration parameter "{name}"; SHOW ALL lists those that are served'
        )
    return settings[name.lower()]


def with_setting(settings: Settings, name: str, value: str) -> Settings:
    """
    Raises:
        InvalidQuery: there is no such setting, or `value` would not be honoured.
    """
    name = name.lower()
    if value == setting(settings, name):
        return settings
    try:
        return {**settings, name: _accepted(name, value[:_MAX_VALUE])}
    except ValueError as error:
        raise State.INVALID_PARAMETER_VALUE.error(
            f'parameter "{name}" cannot be "{value[:60]}" here; {error}'
        ) from error


def _accepted(name: str, value: str) -> str:
    if name == "timezone":
        return zone_name(value)
    if name in _FREE and re.fullmatch(_FREE[name][1], value, re.IGNORECASE):
        return (
            value
            if name in ("application_name", "search_path", "client_encoding")
            else value.lower()
        )
    if name in _FIXED and re.fullmatch(_FIXED[name][1], value, re.IGNORECASE):
        return _FIXED[name][0]
    known = _FIXED.get(name) or _FREE.get(name)
    raise ValueError(f"it can be {known[0]}" if known else "log in as that user")


def timeout_ms(settings: Settings) -> int:
    """`statement_timeout`; 0: none."""
    found = re.fullmatch(_DURATION, settings["statement_timeout"])
    assert found is not None
    return int(found[1]) * _MILLISECONDS[found[2]]


def searches(settings: Settings, tenant: str) -> bool:
    """Whether the tenant's schema, which also answers to `public`, is on the search path."""
    names = {name.strip(' "') for name in settings["search_path"].split(",")}
    return bool(names & {tenant, "public", "$user"})
