"""How much CPU background work is owed, and by what weight it competes for it. Pure.

Work that keeps its pace gives way to every query. Work that falls behind competes until it has
caught up. Pace and weight of a load grow with its urgency (`model.freshness.urgency`).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from accel_dask.worker_plugin.enforcement.cpu_shares import FULL_WEIGHT

LOW_WEIGHT: Final = FULL_WEIGHT // 10
"""Of work that gives way, where the kernel has no idle class."""
USUAL_WEIGHT: Final = FULL_WEIGHT // 2
"""Of whatever else runs on the host."""
LEAST_CORES: Final = 0.1
"""The pace of work that holds up no data: it never stands still."""
LOAD_CORES: Final = 0.5
"""The pace of a load without any urgency; it grows to a whole core."""
_MAX_LAG_SECONDS: Final = 1.0
"""A loader that has waited an hour for its source must not compete for an hour, nor the other way
round."""


@dataclass(slots=True)
class Pace:
    """The account of one process."""

    urgency: float | None = None
    """From 0 to 1; None: it holds up no data."""
    lag_seconds: float = 0.0
    """How far it is behind its pace; below 0: ahead."""

    def look(self, used: float, seconds: float) -> None:
        """In the last `seconds` it has `used` so many seconds of CPU."""
        lag = self.lag_seconds + seconds - used / self._cores
        self.lag_seconds = min(max(lag, -_MAX_LAG_SECONDS), _MAX_LAG_SECONDS)

    @property
    def _cores(self) -> float:
        if self.urgency is None:
            return LEAST_CORES
        return LOAD_CORES + (1.0 - LOAD_CORES) * self.urgency

    @property
    def gives_way(self) -> bool:
        return self.lag_seconds <= 0 and self.urgency != 1.0

    @property
    def is_far_behind(self) -> bool:
        return self.lag_seconds > _MAX_LAG_SECONDS / 2

    @property
    def weight(self) -> int:
        """Never more than that of a tenant's queries."""
        if self.gives_way:
            return LOW_WEIGHT
        return round(USUAL_WEIGHT + (FULL_WEIGHT - USUAL_WEIGHT) * (self.urgency or 0.0))
