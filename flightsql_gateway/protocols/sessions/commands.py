"""DuckDB's statements that speak of the session: transactions, USE, and settings.

A setting is agreed to only if it changes no answer. To accept another time zone and ignore it
would give wrong ones.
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
    """It asks for what is so already."""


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
    """What `sql` asks of its session; None: it is another kind of statement.

    Raises:
        ReadOnly: it sets what cannot be set.
        InvalidQuery: it chooses another schema than the tenant's.
    """
    first = _FIRST_WORD.match(sql)
    if first is None:  # as of most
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
            f"SET {name[:60]} is refused: all sessions of tenant {tenant} share one engine, whose "
            "limits are the tenant's quota"
        )
    elif value not in _UTC:
        raise ReadOnly(
            "a session's time zone is always UTC; for the time of a place write "
            "sold_at AT TIME ZONE 'Europe/Berlin'"
        )


def _check_schema(name: str, tenant: TenantId) -> None:
    own = folded(tenant)
    if re.sub(r'[ "]', "", name) not in {CATALOG, own, f"{CATALOG}.{own}"}:
        raise InvalidQuery(f"tenant {tenant} has one schema, {CATALOG}.{tenant}; use that")
