"""PostgreSQL's session settings.

If a setting cannot affect query results, SET accepts any valid value for it. For the other
settings, SET accepts only the values whose behavior the gateway implements.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Final

from accel_dask.model.principal import Principal
from accel_dask.sql.frontends.postgres.literals import zone_name
from accel_dask.sql.frontends.postgres.reference import records
from accel_dask.sql.frontends.postgres.sqlstate import State
from accel_dask.sql.frontends.postgres.syntax.statements import ISOLATIONS

SERVER_VERSION: Final = "15.0"
"""The PostgreSQL version whose SQL and catalog are emulated."""
Settings = Mapping[str, str]
"""The values of a session's settings, keyed by lowercase name.

Settings that the gateway ignores are included only if the client has set them.
"""

REPORTED: Final = (
    "application_name", "client_encoding", "DateStyle", "integer_datetimes", "IntervalStyle",
    "is_superuser", "server_encoding", "server_version", "session_authorization",
    "standard_conforming_strings", "TimeZone",
)  # fmt: skip
"""The settings whose changes are reported to the client."""
_DURATION: Final = r"(\d{1,10}) *(ms|s|min|h|d|)"
_MILLISECONDS: Final = {"": 1, "ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}
_SWITCH: Final = "on|off|true|false|1|0"
_CHANGEABLE: Final = {
    "accel.result_cache": ("on", _SWITCH),
    "accel.rollups": ("on", _SWITCH),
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
"""Maps each changeable setting to its default and a regular expression for valid values."""
_FIXED: Final = {
    "bytea_output": ("hex", "hex"),
    "client_encoding": ("UTF8", "'?utf-?8'?|unicode"),
    "datestyle": ("ISO, MDY", "iso(, *(mdy|dmy|ymd))?"),  # only ISO dates are parsed
    "default_transaction_read_only": ("on", _SWITCH),  # writes are rejected regardless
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
"""The settings that cannot be changed.

Each maps to its fixed value and a regular expression for the values that SET accepts. Such a SET
succeeds but changes nothing.
"""
_NUMBER: Final = r"-?[\d.]+(e-?\d+)? *([kMGT]?B|[um]?s|min|h|d|)"
_VALID: Final = {"bool": f"{_SWITCH}|yes|no", "integer": _NUMBER, "real": _NUMBER, "string": ".*"}
_SYNONYMS: Final = {"on": "on|true|yes|1", "off": "off|false|no|0"}


def _without_effect() -> Iterator[tuple[str, tuple[str, str]]]:
    for name, default, kind, choices, effect in records("setting"):
        if effect == "harmless":
            words = "|".join(_SYNONYMS.get(word, word) for word in choices.split("|"))
            yield name, (default, _VALID.get(kind, words))
        else:
            yield name, (default, _SYNONYMS.get(default, re.escape(default)))


_WITHOUT_EFFECT: Final = {
    name: rule
    for name, rule in _without_effect()
    if name not in (*_CHANGEABLE, *_FIXED, "timezone")
}
"""The settings that the gateway ignores, each with its default and the values that SET accepts.

If a setting would affect query results in PostgreSQL, SET accepts only its default.
"""
_MAX_VALUE: Final = 256


def initial_settings(principal: Principal) -> Settings:
    defaults = {name: value for name, (value, _) in (_CHANGEABLE | _FIXED).items()}
    return defaults | {
        "timezone": "UTC",
        "session_authorization": principal.user,
        "search_path": principal.tenant,
    }


def all_settings(settings: Settings) -> Settings:
    """Return the value of every setting, ordered by name."""
    defaults = {name: value for name, (value, _) in _WITHOUT_EFFECT.items()}
    return dict(sorted({**defaults, **settings}.items()))


def is_setting(settings: Settings, name: str) -> bool:
    return name.lower() in settings or name.lower() in _WITHOUT_EFFECT


def setting(settings: Settings, name: str) -> str:
    """Return the value of a setting.

    Raises:
        InvalidQuery: If the setting does not exist.
    """
    if not is_setting(settings, name):
        raise State.UNDEFINED_OBJECT.error(
            f'Unrecognized configuration parameter "{name}". SHOW ALL lists the supported '
            "parameters."
        )
    name = name.lower()
    return settings[name] if name in settings else _WITHOUT_EFFECT[name][0]


def with_setting(settings: Settings, name: str, value: str) -> Settings:
    """Return a copy of `settings` in which `name` is set to `value`.

    Raises:
        InvalidQuery: If the setting does not exist, or `value` is not supported.
    """
    name = name.lower()
    if value == setting(settings, name):
        return settings
    try:
        return {**settings, name: _accepted(name, value[:_MAX_VALUE])}
    except ValueError as error:
        raise State.INVALID_PARAMETER_VALUE.error(
            f'Parameter "{name}" cannot be set to "{value[:60]}": {error}.'
        ) from error


def _accepted(name: str, value: str) -> str:
    if name == "timezone":
        return zone_name(value)
    if name in _CHANGEABLE and re.fullmatch(_CHANGEABLE[name][1], value, re.IGNORECASE):
        return (
            value
            if name in ("application_name", "search_path", "client_encoding")
            else value.lower()
        )
    if name in _FIXED and re.fullmatch(_FIXED[name][1], value, re.IGNORECASE):
        return _FIXED[name][0]
    if name in _WITHOUT_EFFECT and re.fullmatch(_WITHOUT_EFFECT[name][1], value, re.IGNORECASE):
        return value
    known = _FIXED.get(name) or _CHANGEABLE.get(name) or _WITHOUT_EFFECT.get(name)
    raise ValueError(
        f"use a supported value, such as {known[0]}" if known else "log in as that user instead"
    )


def timeout_ms(settings: Settings) -> int:
    """Return `statement_timeout` in milliseconds, or 0 if there is no timeout."""
    found = re.fullmatch(_DURATION, settings["statement_timeout"])
    assert found is not None
    return int(found[1]) * _MILLISECONDS[found[2]]


def is_on(settings: Settings, name: str) -> bool:
    """Return the value of the Boolean setting `name`."""
    return settings[name] in {"on", "true", "1"}


def searches(settings: Settings, tenant: str) -> bool:
    """Return whether the tenant's schema, or its alias `public`, is on the search path."""
    names = {name.strip(' "') for name in settings["search_path"].split(",")}
    return bool(names & {tenant, "public", "$user"})
