"""Pure logic for the minimum CPU rate (the pace) and the weight of background work.

Work that keeps its pace yields the CPU to every query. Work that falls behind competes with queries
until it has caught up. A load's pace and weight grow with its urgency (see
`model.freshness.urgency`).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from accel_dask.worker_plugin.enforcement.cpu_shares import FULL_WEIGHT

LOW_WEIGHT: Final = FULL_WEIGHT // 10
"""The weight of work that yields the CPU, on kernels without an idle class."""
DEFAULT_WEIGHT: Final = FULL_WEIGHT // 2
"""The weight of unrelated processes on the host."""
MIN_CORES: Final = 0.1
"""The minimum CPU rate, in cores, of work that no publish is waiting for. It ensures that such work
still progresses.
"""
LOAD_CORES: Final = 0.5
"""The minimum CPU rate, in cores, of a load with an urgency of 0. The rate grows to one full core
at an urgency of 1.
"""
_MAX_LAG_SECONDS: Final = 1.0
"""The most that a process can count as behind or ahead of its minimum CPU rate. Without this cap, a
loader that waited an hour for its source would then compete with queries for an hour.
"""


@dataclass(slots=True)
class Pace:
    """Tracks whether one background process is getting its minimum CPU rate (its pace)."""

    urgency: float | None = None
    """A value from 0 to 1, or None if the work does not delay any data."""
    lag_seconds: float = 0.0
    """How far the process is behind its pace. A negative value means that it is ahead."""

    def update(self, used: float, seconds: float) -> None:
        """Record that the process used `used` CPU seconds during the last `seconds`."""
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
