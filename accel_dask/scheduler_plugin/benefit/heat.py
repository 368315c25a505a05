"""From counted reads to the reads per hour that are to be expected of a shard. Pure.

No single rate of decay does: a fast one takes chance and scans for heat, a slow one holds on to
yesterday. So reads are counted at several. The slowest count is believed until a faster one
differs from it by more than chance explains.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from accel_dask.model.heat import Heat

WINDOW_HOURS: Final = (24.0, 4.0, 1.0, 0.25, 0.05)
"""A read counts for 1/e after so long."""
NO_HEAT: Final[Heat] = (0.0,) * (len(WINDOW_HOURS) + 1)

_DEVIATIONS: Final = 3.0
"""Standard deviations that are put down to chance."""
_DEVIATIONS_AFTER_CHANGE: Final = 1.5
"""Fewer, since the count that shows a change still has reads from before it."""
_DEVIATION: Final = math.sqrt(1 / 8)
"""Of the root of a decaying count of random arrivals."""
_LEAST_HOURS: Final = 0.25
"""One read in a dataset's first minute is not sixty an hour."""


def decayed(heats: Sequence[Heat], seconds: float) -> list[Heat]:
    """`heats` after `seconds` without reads."""
    kept = [math.exp(-seconds / 3600 / hours) for hours in (*WINDOW_HOURS, WINDOW_HOURS[0])]
    return [tuple(map(float.__mul__, kept, heat)) for heat in heats]


def heated(heat: Heat, reads: int) -> Heat:
    return (*(count + reads for count in heat[:-1]), heat[-1] + reads * reads)


def reads_per_hour(heats: Sequence[Heat], observed_seconds: float) -> list[float]:
    """The expected rate of each of `heats`, which were counted for `observed_seconds`."""
    observed = max(_LEAST_HOURS, observed_seconds / 3600)
    spans = [-hours * math.expm1(-observed / hours) for hours in WINDOW_HOURS]
    return [_rate(heat, spans) for heat in heats]


def _rate(heat: Heat, spans: Sequence[float]) -> float:
    if not heat[0]:
        return 0.0
    rate = heat[0] / spans[0]
    # Reads come in bursts, as those of a dashboard's panels. One burst or scan proves nothing.
    burst, deviations = max(1.0, heat[-1] / heat[0]), _DEVIATIONS
    for count, hours in zip(heat, spans, strict=False):
        # Anscombe's transform: chance varies these roots alike, whatever the rate.
        seen, expected = math.sqrt(count / burst + 3 / 8), math.sqrt(rate * hours / burst + 3 / 8)
        if abs(seen - expected) > deviations * _DEVIATION:
            rate, deviations = count / hours, _DEVIATIONS_AFTER_CHANGE
    return rate
