"""The UTC offsets of a time zone. All times and offsets are in microseconds."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable

from msgspec import Struct


class ZoneRules(Struct, frozen=True):
    """The offsets of one time zone during some years.

    The methods raise ValueError for a time outside those years.
    """

    changes: tuple[int, ...]
    """The start of the years, each instant at which the offset changes, and their end."""
    offsets: tuple[int, ...]
    """The offset between each two `changes`."""

    def local_time(self, instant: int) -> int:
        """Return the local time at `instant`."""
        return instant + self.offsets[self._period(instant)]

    def instant(self, local_time: int) -> int:
        """Return the instant of a local time. Raise ValueError if clocks skip or repeat it."""
        candidates = [local_time - offset for offset in set(self.offsets)]
        (only,) = [one for one in candidates if self.local_time(one) == local_time]
        return only

    def is_near_change(self, instant: int) -> bool:
        """Return whether a skipped or repeated local time might be converted to `instant`."""
        period, offsets = self._period(instant), self.offsets
        return any(
            abs(instant - self.changes[n]) <= abs(offsets[n] - offsets[n - 1])
            for n in (period, period + 1)
            if 0 < n < len(offsets)
        )

    def _period(self, instant: int) -> int:
        if not self.changes[0] <= instant < self.changes[-1]:
            raise ValueError
        return bisect_right(self.changes, instant) - 1


Zones = Callable[[str], ZoneRules | None]
"""A function that returns the rules of the time zone with a given name, if they are known."""
