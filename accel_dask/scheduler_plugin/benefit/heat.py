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
"""The time constants of the counts. A read's weight decays to 1/e after this many hours."""
NO_HEAT: Final[Heat] = (0.0,) * (len(WINDOW_HOURS) + 1)

_DEVIATIONS: Final = 3.0
"""A difference of up to this many standard deviations is treated as noise."""
_DEVIATIONS_AFTER_CHANGE: Final = 1.5
"""The lower noise threshold that applies once one count has shown that the read rate changed. That
count still includes reads from before the change, so faster counts are likely more accurate.
"""
_DEVIATION: Final = math.sqrt(1 / 8)
"""The standard deviation of the square root of a decaying count of random arrivals."""
_MIN_HOURS: Final = 0.25
"""The minimum observation time, so that one read in the first minute is not 60 reads per hour."""


def decayed(heats: Sequence[Heat], seconds: float) -> list[Heat]:
    """Return `heats` decayed by `seconds` without reads."""
    factors = [math.exp(-seconds / 3600 / hours) for hours in (*WINDOW_HOURS, WINDOW_HOURS[0])]
    return [tuple(map(float.__mul__, factors, heat)) for heat in heats]


def heated(heat: Heat, reads: int) -> Heat:
    return (*(count + reads for count in heat[:-1]), heat[-1] + reads * reads)


def reads_per_hour(heats: Sequence[Heat], observed_seconds: float) -> list[float]:
    """Return the expected read rate for each of `heats`, counted over `observed_seconds`."""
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
