"""Compute the CPU weight of background work from its minimum CPU rate (its *pace*).

Queries have priority as long as background work gets its minimum rate. When the work falls behind,
it competes with queries until it has caught up. A more urgent load has a higher minimum rate and a
higher weight (see `model.freshness.urgency`).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from accel_dask.worker_plugin.enforcement.cpu_shares import FULL_WEIGHT, LOAD_CORES

LOW_WEIGHT: Final = FULL_WEIGHT // 10
"""The CPU weight of background work while queries have priority. This low weight is used only on
kernels without an idle scheduling class.
"""
DEFAULT_WEIGHT: Final = FULL_WEIGHT // 2
"""The weight of unrelated processes on the host."""
MIN_CORES: Final = 0.1
"""The minimum CPU rate, in cores, for non-urgent background work such as merges. The minimum
ensures that this work still makes progress.
"""
_MAX_LAG_SECONDS: Final = 1.0
"""The cap on `Pace.lag_seconds`, in either direction.

Without this cap, a loader could fall an hour behind while it waits for its source. It would then
compete with queries for an hour to catch up.
"""


@dataclass(slots=True)
class Pace:
    """Tracks whether one background process is getting its minimum CPU rate (its pace)."""

    urgency: float | None = None
    """How urgent the work is, from 0 to 1. None if no publish is waiting for the work."""
    lag_seconds: float = 0.0
    """How many seconds the process is behind its minimum CPU rate. A negative value means that it
    is ahead.
    """

    def update(self, used: float, seconds: float) -> None:
        """Record that the process used `used` CPU seconds during an interval of `seconds`."""
        lag = self.lag_seconds + seconds - used / self._cores
        self.lag_seconds = min(max(lag, -_MAX_LAG_SECONDS), _MAX_LAG_SECONDS)

    @property
    def _cores(self) -> float:
        if self.urgency is None:
            return MIN_CORES
        return LOAD_CORES + (1.0 - LOAD_CORES) * self.urgency

    @property
    def yields_cpu(self) -> bool:
        return self.lag_seconds <= 0 and self.urgency != 1.0

    @property
    def is_far_behind(self) -> bool:
        return self.lag_seconds > _MAX_LAG_SECONDS / 2

    @property
    def weight(self) -> int:
        """The CPU weight, which never exceeds the weight of a tenant's queries."""
        if self.yields_cpu:
            return LOW_WEIGHT
        return round(DEFAULT_WEIGHT + (FULL_WEIGHT - DEFAULT_WEIGHT) * (self.urgency or 0.0))
