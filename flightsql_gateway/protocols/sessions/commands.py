"""Recognizes DuckDB's session commands: transaction control, USE, SET and RESET.

A setting is accepted only if it cannot change any result. For example, the time zone cannot be
changed.
"""

from __future__ import annotations

import re
from enum import Enum, auto
from typing import Final

from accel_dask.errors import InvalidQuery, ReadOnly
from accel_dask.model.ids import TenantId
from accel_dask.model.names import folded
from accel_dask.query_planner.gate.lexemes import tokenize
from accel_dask.query_planner.plan import CATALOG


class Command(Enum):
    BEGIN = auto()
    COMMIT = auto()
    ROLLBACK = auto()
    NOTHING = auto()
    """A command that is accepted but has no effect."""


_FIRST_WORD: Final = re.compile(
    r"(?>\s+|--[^\n]*|/\*.*?\*/)*+(begin|start|commit|end|rollback|abort|use|set|reset)\b",
    re.IGNORECASE | re.DOTALL,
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


def command_of(sql: str, tenant: TenantId) -> Command | None:
    """Return the session command in `sql`, or None if it is another kind of statement.

    Raises:
        ReadOnly: If the command changes a setting that cannot be changed.
        InvalidQuery: If the command selects a schema other than the tenant's.
    """
    first = _FIRST_WORD.match(sql)
    if first is None:  # the common case
        return None
    rest = tokenize(sql[first.end() :])[1]
    words = (lexeme.word or folded(lexeme.text).strip("'") for lexeme in rest)
    text = " ".join((folded(first[1]), *words)).rstrip("; ")
    if text.startswith("use "):
        _check_schema(text.removeprefix("use "), tenant)
    elif setting := _SETTING.fullmatch(text):
        _check_setting(setting[1], setting[2], tenant)
    else:
        return next((found for found, form in _TRANSACTIONS.items() if form.fullmatch(text)), None)
    return Command.NOTHING


def _check_setting(name: str, value: str, tenant: TenantId) -> None:
    if value in {"", "default"} or name in _WITHOUT_EFFECT:
        return
    if name in {"schema", "search_path"}:
        _check_schema(value, tenant)
    elif name not in {"timezone", "time zone"}:
        raise ReadOnly(
            f"SET {name[:60]} is not allowed, because all sessions of tenant {tenant} share the "
            "same DuckDB settings. To change resource limits, change the tenant's quota."
        )
    elif value not in _UTC:
        raise ReadOnly(
            "The session time zone cannot be changed from UTC. To get local time, use an "
            "expression such as sold_at AT TIME ZONE 'Europe/Berlin'."
        )


def _check_schema(name: str, tenant: TenantId) -> None:
    own = folded(tenant)
    if re.sub(r'[ "]', "", name) not in {CATALOG, own, f"{CATALOG}.{own}"}:
        raise InvalidQuery(f"Tenant {tenant} can only use the schema {CATALOG}.{tenant}.")
