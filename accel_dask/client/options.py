"""The options of a session."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class Fallback(StrEnum):
    """The policy for queries that would run on a fallback engine."""

    ALLOW = "allow"
    """Use the fallback engine's result."""
    WARN = "warn"
    """Use the fallback engine's result, and show why the query could not run in memory."""
    FORBID = "forbid"
    """Raise `FallbackForbidden` without querying the fallback engine."""


@dataclass(slots=True)
class Options:
    """The options of a session. A change takes effect with the next query."""

    max_rows: int = 10_000
    """The maximum number of rows in a result. A larger result raises `ResultTooLarge`."""
    max_local_rows: int = 200_000
    """The maximum number of rows that the client fetches in order to run a step in pandas. A
    summary, or a sorted frame with an index, can also have as many rows as `max_rows` allows.
    """
    strict: bool = False
    """Whether to run only SQL. If True, a step without a SQL form raises an error."""
    timeout_ms: int = 30_000
    """The timeout of each query. The tenant's own timeout also applies."""
    max_retries: int = 8
    """How many times a query is retried if the gateway is overloaded. Each retry waits as long as
    the gateway asks, and all attempts share `timeout_ms`.
    """
    fallback: Fallback = Fallback.WARN
    """The policy for queries that would run on a fallback engine."""
    result_cache: bool = True
    """Whether to allow cached results. If False, every query is executed."""
    rollups: bool = True
    """Whether to allow rollups. If False, queries scan the dataset's rows and bypass all caches."""
    preview_rows: int = 20
    """The number of rows in a notebook preview. With 0, no preview is shown and no query runs."""
    progress_ms: int = 300
    """How long a query runs before a progress line appears."""
    cache_bytes: int = 64 * 1024 * 1024
    """The size of the cache that serves repeated queries inside `Session.snapshot()`."""
