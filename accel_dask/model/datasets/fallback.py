"""Settings that decide when a query runs on a fallback engine."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class FallbackPolicy(StrEnum):
    """The conditions under which the fallback engine is used.

    Each policy also includes the conditions of the policies that are listed before it.
    """

    NEVER = "never"
    """The fallback engine is never used."""
    ON_MISS = "on_miss"
    """The fallback engine is used when the dataset has no epoch in memory."""
    ON_BREACH = "on_breach"
    """The fallback engine is also used when a query exceeds a tenant limit (rows, bytes, CPU,
    memory or time), or would wait too long for a slot.
    """
    ON_ERROR = "on_error"
    """The fallback engine is also used when no executor responds."""
    ALWAYS = "always"
    """Every query is sent to the fallback engine."""


class FallbackReason(StrEnum):
    """The reason why a query was sent to the fallback engine."""

    MISS = "miss"
    BREACH = "breach"
    """The query exceeded a limit before it returned its first batch."""
    OVERLOAD = "overload"
    """The actual or predicted wait for a query slot was too long (`ResourceExhausted`)."""
    ERROR = "error"
    POLICY = "policy"


_REASONS = {
    FallbackPolicy.NEVER: frozenset[FallbackReason](),
    FallbackPolicy.ON_MISS: frozenset({FallbackReason.MISS}),
    FallbackPolicy.ON_BREACH: frozenset(
        {FallbackReason.MISS, FallbackReason.BREACH, FallbackReason.OVERLOAD}
    ),
    FallbackPolicy.ON_ERROR: frozenset(set(FallbackReason) - {FallbackReason.POLICY}),
    FallbackPolicy.ALWAYS: frozenset(FallbackReason),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class FallbackSpec:
    """A dataset's fallback engine, and the policy for using that engine.

    accel-dask sends the engine only queries, so the engine must be able to read the data itself.
    """

    engine: str
    """The engine's protocol: `flightsql`, `mysql`, `postgresql` or `trino`."""
    policy: FallbackPolicy = FallbackPolicy.ON_ERROR
    options: tuple[tuple[str, str], ...] = ()
    """The engine's options, sorted by name. See `connectors/olap/settings.py`.

    The options never contain a password. They name an environment variable or a file instead.
    """

    def option(self, key: str, default: str = "") -> str:
        return dict(self.options).get(key, default)

    def allows(self, reason: FallbackReason) -> bool:
        return reason in _REASONS[self.policy]
