"""Estimates a shard's future reads per hour from its counted reads.

No single decay rate works well. A fast rate mistakes noise and one-off scans for heat, and a slow
rate lags behind real changes. Reads are therefore counted at several rates, and the slowest count
is used unless a faster one differs from it significantly.

The functions in this module have no side effects.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from accel_dask.model.heat import Heat

WINDOW_HOURS: Final = (24.0, 4.0, 1.0, 0.25, 0.05)
"""The time constants, in hours, of a shard's exponentially decaying read counts. In each count, the
weight of a read falls to 1/e after that time.
"""
NO_HEAT: Final[Heat] = (0.0,) * (len(WINDOW_HOURS) + 1)

_DEVIATIONS: Final = 3.0
"""Two estimates of a read rate are considered equal if they differ by at most this many standard
deviations.
"""
_DEVIATIONS_AFTER_CHANGE: Final = 1.5
"""The threshold that is used instead of `_DEVIATIONS` once a change in read rate has been detected.

The unit is standard deviations. This threshold is lower than `_DEVIATIONS`, so the estimate
switches more readily to a shorter time window. A shorter window contains fewer reads from before
the change.
"""
_DEVIATION: Final = math.sqrt(1 / 8)
"""The standard deviation of `sqrt(count)`. Here, `count` is an exponentially decaying read count,
and the reads are assumed to arrive at random times.
"""
_MIN_HOURS: Final = 0.25
"""The minimum observation period for computing a read rate. Without it, a single read in the first
minute would count as 60 reads per hour.
"""


def decayed(heats: Sequence[Heat], seconds: float) -> list[Heat]:
    """Return the read counts in `heats` after `seconds` of exponential decay."""
    factors = [math.exp(-seconds / 3600 / hours) for hours in (*WINDOW_HOURS, WINDOW_HOURS[0])]
    return [tuple(map(float.__mul__, factors, heat)) for heat in heats]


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
