"""Predicts how often a shard will be read, from the counts of its past reads.

Read counts decay over time, and no single decay rate works well. Fast decay overreacts to noise and
one-off scans. Slow decay lags behind real changes. Each shard therefore has several counts that
decay at different rates. The prediction uses the count that decays most slowly, unless a
faster-decaying count shows a significantly different read rate.

The functions in this module have no side effects.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from accel_dask.model.heat import Heat

WINDOW_HOURS: Final = (24.0, 4.0, 1.0, 0.25, 0.05)
"""The time constants of a shard's read counts, in hours.

Each count decays exponentially. A read's weight falls to 1/e after one time constant.
"""
NO_HEAT: Final[Heat] = (0.0,) * (len(WINDOW_HOURS) + 1)

_DEVIATIONS: Final = 3.0
"""The number of standard deviations by which two read rates must differ to count as different."""
_DEVIATIONS_AFTER_CHANGE: Final = 1.5
"""The threshold that replaces `_DEVIATIONS` once a change in read rate has been detected.

The lower threshold makes the estimate switch to a shorter time window sooner. A shorter window
contains fewer reads from before the change.
"""
_DEVIATION: Final = math.sqrt(1 / 8)
"""The standard deviation of the square root of a read count.

The value assumes that the count decays exponentially and that reads arrive at random times.
"""
_MIN_HOURS: Final = 0.25
"""The minimum observation period for computing a read rate. Without it, a single read in the first
minute would count as 60 reads per hour.
"""


def decayed(heats: Sequence[Heat], seconds: float) -> list[Heat]:
    """Return the read counts in `heats` after `seconds` of exponential decay."""
    factors = [math.exp(-seconds / 3600 / hours) for hours in (*WINDOW_HOURS, WINDOW_HOURS[0])]
    return [tuple(map(float.__mul__, factors, heat, strict=False)) for heat in heats]


def heated(heat: Heat, reads: int) -> Heat:
    return (*(count + reads for count in heat[:-1]), heat[-1] + reads * reads)


def reads_per_hour(heats: Sequence[Heat], observed_seconds: float) -> list[float]:
    """Return the expected reads per hour of each shard, given its read counts in `heats`.

    `observed_seconds` is the time for which reads have been counted.
    """
    observed = max(_MIN_HOURS, observed_seconds / 3600)
    spans = [-hours * math.expm1(-observed / hours) for hours in WINDOW_HOURS]
    return [_rate(heat, spans) for heat in heats]


def _rate(heat: Heat, spans: Sequence[float]) -> float:
    if not heat[0]:
        return 0.0
    rate = heat[0] / spans[0]
    # Reads come in bursts, for example from a dashboard's panels. One burst or scan proves nothing.
    burst, deviations = max(1.0, heat[-1] / heat[0]), _DEVIATIONS
    for count, hours in zip(heat, spans, strict=False):
        # The Anscombe transform gives these square roots the same variance at any rate.
        seen, expected = math.sqrt(count / burst + 3 / 8), math.sqrt(rate * hours / burst + 3 / 8)
        if abs(seen - expected) > deviations * _DEVIATION:
            rate, deviations = count / hours, _DEVIATIONS_AFTER_CHANGE
    return rate
