"""A circuit breaker for fallback engines. Callers pass in the current time."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

FAILURES: Final = 5
"""The number of consecutive failures that opens the breaker."""
FIRST_REST_SECONDS: Final = 2.0
MAX_REST_SECONDS: Final = 60.0


@dataclass(frozen=True, slots=True)
class Breaker:
    """A circuit breaker, which stops queries to a fallback engine that keeps failing.

    If `rest_until` is None, the breaker is closed and admits all queries. Otherwise it rejects
    queries until that time, and then admits one probe query at a time.
    """

    failures: int = 0
    rest_seconds: float = 0.0
    rest_until: float | None = None
    probe_until: float | None = None
    """The deadline of the probe query. A probe tests whether the fallback engine has recovered."""
    because: str = ""
    """The message of the most recent failure."""

    def is_open(self, now: float) -> bool:
        """Return whether a query must be rejected at the time `now`."""
        if self.rest_until is None:
            return False
        return now < self.rest_until or (self.probe_until is not None and now < self.probe_until)

    def state(self, now: float) -> str:
        """Return the state of the breaker: `closed`, `open` or `probing`.

        `probing` means that one query at a time can test whether the fallback engine has recovered.
        """
        if self.rest_until is None:
            return "closed"
        return "open" if now < self.rest_until else "probing"

    def retry_after(self, now: float) -> float:
        """Return how many seconds a client should wait before it retries."""
        return max((self.rest_until or now) - now, 0.1)

    def began(self, now: float, seconds: float) -> Breaker:
        """Return the breaker's new state after a query starts. `seconds` is the query's timeout."""
        if self.rest_until is None:
            return self
        return replace(self, probe_until=now + seconds)

    def succeeded(self) -> Breaker:
        return Breaker()

    def inconclusive(self) -> Breaker:
        """Return the breaker's new state after a query ends with an inconclusive outcome.

        An inconclusive outcome does not show whether the fallback engine is healthy. A cancellation
        is an example.
        """
        return replace(self, probe_until=None)

    def failed(self, now: float, because: str) -> Breaker:
        failures = self.failures + 1
        if self.rest_until is None and failures < FAILURES:
            return replace(self, failures=failures, because=because)
        rest = min(max(2 * self.rest_seconds, FIRST_REST_SECONDS), MAX_REST_SECONDS)
        return Breaker(failures, rest, now + rest, None, because)
