"""Recognizes DuckDB's session commands: transaction control, USE, SET and RESET.

Apart from the time zone, a setting is accepted only if it cannot change any result.
"""

from __future__ import annotations

import re
from contextlib import suppress
from enum import Enum, auto
from typing import Final, NamedTuple

from accel_dask.errors import InvalidQuery, ReadOnly
from accel_dask.model.ids import TenantId
from accel_dask.model.names import folded
from accel_dask.sql.frontends.duckdb.lexemes import tokenize
from accel_dask.sql.frontends.postgres.literals import zone_name
from accel_dask.sql.lexer.tokens import skip_comments
from accel_dask.sql.tree import CATALOG


class Command(Enum):
    BEGIN = auto()
    COMMIT = auto()
    ROLLBACK = auto()
    NOTHING = auto()
    """A command that is accepted but has no effect."""


class SetTimeZone(NamedTuple):
    zone: str
    """The name of the zone. It is empty if the command resets the setting."""


_FIRST_WORD: Final = re.compile(
    r"(begin|start|commit|end|rollback|abort|use|set|reset)\b", re.IGNORECASE
)
_MODE: Final = r"read only|isolation level (?:serializable|repeatable read|read (?:un)?committed)"
_TRANSACTIONS: Final = {
    Command.BEGIN: re.compile(rf"(?:begin|start)(?: transaction| work)?(?:(?: ,)? (?:{_MODE}))*"),
    Command.COMMIT: re.compile(r"(?:commit|end)(?: transaction| work)?"),
    Command.ROLLBACK: re.compile(r"(?:rollback|abort)(?: transaction| work)?"),
}
_SETTING: Final = re.compile(r"(?:re)?set (?:session |local )?(time zone|\w+)(?: =| to)? ?([^;]*)")
_UTC: Final = frozenset(["utc", "etc/utc", "gmt", "etc/gmt"])
_WITHOUT_EFFECT: Final = frozenset([
    "application_name", "custom_user_agent", "enable_progress_bar", "enable_progress_bar_print",
    "progress_bar_time", "python_enable_replacements",
])  # fmt: skip


def command_of(sql: str, tenant: TenantId) -> Command | SetTimeZone | None:
    """Return the session command in `sql`, or None if it is another kind of statement.

    Raises:
        ReadOnly: If the command changes a setting that cannot be changed.
        InvalidQuery: If the command selects a schema other than the tenant's, or an unknown zone.
    """
    first = _FIRST_WORD.match(sql, skip_comments(sql))
    if first is None:  # the common case
        return None
    rest = tokenize(sql[first.end() :])[1]
    words = (lexeme.word or folded(lexeme.text).strip("'") for lexeme in rest)
    text = " ".join((folded(first[1]), *words)).rstrip("; ")
    if text.startswith("use "):
        _check_schema(text.removeprefix("use "), tenant)
    elif setting := _SETTING.fullmatch(text):
        if setting[1] in {"timezone", "time zone"}:
            return SetTimeZone("" if setting[2] in {"", "default"} else checked_zone(setting[2]))
        _check_setting(setting[1], setting[2], tenant)
    else:
        return next((found for found, form in _TRANSACTIONS.items() if form.fullmatch(text)), None)
    return Command.NOTHING


def _check_setting(name: str, value: str, tenant: TenantId) -> None:
    if value in {"", "default"} or name in _WITHOUT_EFFECT:
        return
    if name in {"schema", "search_path"}:
        _check_schema(value, tenant)
    else:
        raise ReadOnly(
            f"SET {name[:60]} is not allowed, because all sessions of tenant {tenant} share the "
            "same DuckDB settings. To change resource limits, change the tenant's quota."
        )


def checked_zone(name: str) -> str:
    """Return the usual spelling of the time zone `name`, or raise InvalidQuery."""
    if folded(name) in _UTC:
        return "UTC"
    if "/" in name:  # Databases disagree on the sign of an offset such as +02:00.
        with suppress(ValueError):
            return zone_name(name)
    raise InvalidQuery(
        f"{name[:60]!r} is not a supported time zone. Use UTC or a name such as Europe/Berlin."
    )


def _check_schema(name: str, tenant: TenantId) -> None:
    own = folded(tenant)
    if re.sub(r'[ "]', "", name) not in {CATALOG, own, f"{CATALOG}.{own}"}:
        raise InvalidQuery(f"Tenant {tenant} can only use the schema {CATALOG}.{tenant}.")
