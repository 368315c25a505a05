"""MySQL's system variables. SET fails for a value that the gateway does not support."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import Final

from accel_dask.errors import InvalidQuery
from accel_dask.sql.frontends.mysql.collations import is_supported
from accel_dask.sql.frontends.mysql.numbers import DIV_PRECISION_INCREMENT
from accel_dask.sql.frontends.mysql.parse import VERSION, refused
from accel_dask.sql.frontends.mysql.strings import CHARACTER_SETS, COLLATION
from accel_dask.sql.frontends.mysql.system_catalog import variable_default
from accel_dask.sql.frontends.mysql.times import UTC_NAMES
from accel_dask.sql.frontends.mysql.values import Constant
from accel_dask.sql.tree import MAX_TEXT_BYTES

SERVER_VERSION: Final = f"{VERSION // 10000}.{VERSION // 100 % 100}.{VERSION % 100}-accel-dask"
NO_LIMIT: Final = 2**63 - 1
_YEAR_SECONDS: Final = 31_536_000
_MODES: Final = (
    "ONLY_FULL_GROUP_BY", "STRICT_TRANS_TABLES", "NO_ZERO_IN_DATE", "NO_ZERO_DATE",
    "ERROR_FOR_DIVISION_BY_ZERO", "NO_ENGINE_SUBSTITUTION",
)  # fmt: skip
_HARMLESS_MODES: Final = frozenset(
    [*_MODES, "", "STRICT_ALL_TABLES", "TRADITIONAL", "NO_AUTO_VALUE_ON_ZERO", "IGNORE_SPACE"]
)
"""The SQL modes that do not affect query results."""
_ISOLATIONS: Final = ("READ-UNCOMMITTED", "READ-COMMITTED", "REPEATABLE-READ", "SERIALIZABLE")
_OLD_NAMES: Final = {
    "tx_isolation": "transaction_isolation",
    "tx_read_only": "transaction_read_only",
}
_CHARACTER_SETS: Final = [f"character_set_{of}" for of in ("client", "connection", "results")]

DEFAULTS: Final[dict[str, Constant]] = {
    **dict.fromkeys(_CHARACTER_SETS, "utf8mb4"),
    **{f"character_set_{of}": "utf8mb4" for of in ("database", "server", "system")},
    **{f"collation_{of}": COLLATION for of in ("connection", "database", "server")},
    "accel_result_cache": 1,
    "accel_rollups": 1,
    "auto_increment_increment": 1,
    "autocommit": 1,
    "default_storage_engine": "MEMORY",
    "default_week_format": 0,
    "div_precision_increment": DIV_PRECISION_INCREMENT,
    "foreign_key_checks": 1,
    "group_concat_max_len": NO_LIMIT,
    "init_connect": "",
    "interactive_timeout": _YEAR_SECONDS,
    "lc_time_names": "en_US",
    "license": "Apache-2.0",
    "lower_case_table_names": 2,
    "max_allowed_packet": MAX_TEXT_BYTES,
    "max_execution_time": 0,
    "net_buffer_length": 16_384,
    "net_write_timeout": 60,
    "performance_schema": 0,
    "query_cache_size": 0,
    "query_cache_type": "OFF",
    "read_only": 1,
    "session_track_schema": 1,
    "session_track_system_variables": "",
    "sql_auto_is_null": 0,
    "sql_mode": ",".join(_MODES),
    "sql_quote_show_create": 1,
    "sql_safe_updates": 0,
    "sql_select_limit": NO_LIMIT,
    "system_time_zone": "UTC",
    "time_zone": "+00:00",
    "transaction_isolation": "READ-COMMITTED",
    "transaction_read_only": 0,
    "version": SERVER_VERSION,
    "version_comment": "accel-dask",
    "version_compile_os": "Linux",
    "wait_timeout": _YEAR_SECONDS,
}


def _switch(value: Constant) -> Constant:
    found = {"0": 0, "OFF": 0, "FALSE": 0, "1": 1, "ON": 1, "TRUE": 1}.get(str(value).upper())
    if found is None:
        raise ValueError("use 0 or 1")
    return found


def _number(minimum: int, maximum: int, value: Constant) -> Constant:
    """Parse an integer and clamp it to the allowed range, as MySQL does."""
    if not str(value).isdecimal():
        raise ValueError("use a non-negative integer")
    return max(minimum, min(int(str(value)), maximum))


def _character_set(value: Constant) -> Constant:
    if value is not None and str(value).lower() not in CHARACTER_SETS:
        raise ValueError("all strings use utf8mb4")
    return "utf8mb4"


def _result_character_set(value: Constant) -> Constant:
    """Validate the character set for results.

    Unlike `_character_set`, this function accepts `binary`, which means that strings are sent in
    their stored encoding.
    """
    return _character_set(None if str(value).lower() == "binary" else value)


def _collation(value: Constant) -> Constant:
    if not is_supported(str(value)):
        raise ValueError(f"use {COLLATION} to ignore case and accents, or utf8mb4_bin")
    return str(value).lower()


def _time_zone(value: Constant) -> Constant:
    if str(value).upper() not in UTC_NAMES:
        raise ValueError(
            "sessions always use UTC. Convert values with CONVERT_TZ(x, 'UTC', 'Europe/Berlin')"
        )
    return "+00:00"


def _isolation(value: Constant) -> Constant:
    if str(value).upper() not in _ISOLATIONS:
        raise ValueError(f"use one of {', '.join(_ISOLATIONS)}")
    return str(value).upper()


def _modes(value: Constant) -> Constant:
    modes = dict.fromkeys([_MODES[0], *str(value).upper().split(",")])
    if others := modes.keys() - _HARMLESS_MODES:
        raise ValueError(f"remove the mode {min(others)[:40]}")
    return ",".join(filter(None, modes))


_SETTABLE: Final[dict[str, Callable[[Constant], Constant]]] = {
    **dict.fromkeys(_CHARACTER_SETS, _character_set),
    # These variables only affect writes, which are always rejected.
    **dict.fromkeys(["foreign_key_checks", "sql_safe_updates", "transaction_read_only"], _switch),
    **dict.fromkeys(["interactive_timeout", "wait_timeout"], partial(_number, 1, _YEAR_SECONDS)),
    "accel_result_cache": _switch,
    "accel_rollups": _switch,
    "autocommit": _switch,
    "character_set_results": _result_character_set,
    "collation_connection": _collation,
    "group_concat_max_len": partial(_number, NO_LIMIT, NO_LIMIT),
    "max_execution_time": partial(_number, 0, 2**32),
    "net_write_timeout": partial(_number, 1, 60),
    # These variables have no effect, because no connection negotiates CLIENT_SESSION_TRACK. Without
    # that capability, MySQL ignores them too.
    "session_track_schema": _switch,
    "session_track_system_variables": lambda value: str(value)[:1000],
    "sql_mode": _modes,
    "sql_select_limit": partial(_number, 0, NO_LIMIT),
    "time_zone": _time_zone,
    "transaction_isolation": _isolation,
}


_HARMLESS: Final = re.compile(
    r"(?:binlog|histogram|innodb|max_heap|myisam|net|optimizer|parser|range|session_track|tmp)_\w+"
    r"|\w+_(?:buff|buffer|block|prealloc)_size|\w+_timeout|big_tables|eq_range_index_dive_limit"
    r"|information_schema_stats_expiry|long_query_time|low_priority_updates|max_error_count"
    r"|max_join_size|max_seeks_for_key|profiling|sql_(?:big_selects|buffer_result|log_bin|log_off)"
    r"|sql_(?:notes|warnings)|terminology_use_previous|unique_checks"
)
"""The variables that only concern MySQL's plans, resources, logs or writes. They have no effect."""


def _ignored(value: Constant) -> Constant:
    return value if isinstance(value, int) else str(value)[:1000]


def _default(name: str) -> Constant:
    return DEFAULTS[name] if name in DEFAULTS else variable_default(name)


def _canonical_name(name: str) -> str:
    name = _OLD_NAMES.get(name, name)
    if name not in DEFAULTS and variable_default(name) is None:
        raise InvalidQuery(
            f"Unknown system variable {name[:64]!r}. SHOW VARIABLES lists the supported variables."
        )
    return name


class Variables:
    """The system variables of one session, by lowercase name."""

    def __init__(self) -> None:
        self.changed: dict[str, Constant] = {}
        """The variables that the session has set. The dictionary is replaced, never mutated."""

    def get(self, name: str) -> Constant:
        """Return the value of a variable, or its default if `name` starts with `global.`."""
        known = _canonical_name(name.removeprefix("global."))
        return _default(known) if "." in name else self.changed.get(known, _default(known))

    def shown(self, name: str) -> str:
        """Return the value of a variable as SHOW VARIABLES displays it."""
        value = self.get(name)
        is_switch = _SETTABLE.get(name.removeprefix("global.")) is _switch
        return ("ON" if value else "OFF") if is_switch else str(value)

    def number(self, name: str) -> int:
        return int(str(self.get(name)))

    def update(self, values: dict[str, Constant]) -> None:
        """Set all variables in `values`.

        If one is invalid, raise `QueryError` and change nothing.
        """
        checked = {}
        for given, value in values.items():
            name = _canonical_name(given)
            if str(value).lower() == str(_default(name)).lower():
                checked[name] = _default(name)
                continue
            what = f"SET {name} = {str(value)[:60]}"
            if name not in _SETTABLE and not _HARMLESS.fullmatch(name):
                raise refused(what, f"this variable always has the value {_default(name)!s}")
            try:
                checked[name] = _SETTABLE.get(name, _ignored)(value)
            except ValueError as error:
                raise refused(what, str(error)) from error
        self.changed = self.changed | checked
