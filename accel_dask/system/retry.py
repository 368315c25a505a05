"""Exponential backoff and retries.

`retry` repeats one call and sleeps between attempts. Some code, such as a scheduler, must not
sleep. It can get the delays from `Backoff` and do its own waiting.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, TypeVar

T = TypeVar("T")
E = TypeVar("E", bound=Exception)

_MAX_DOUBLINGS: Final = 64
"""The maximum number of times that the delay doubles. This prevents a floating-point overflow."""


@dataclass(frozen=True, slots=True)
class Backoff:
    """A retry delay that doubles with each failure, from `first_seconds` up to `max_seconds`."""

    first_seconds: float
    max_seconds: float

    def delay(self, failures: int) -> float:
        """Return the seconds to wait after the given number of consecutive failures.

        The delay is 0 if there have been no failures.
        """
        if failures <= 0:
            return 0.0
        return min(self.first_seconds * 2.0 ** min(failures - 1, _MAX_DOUBLINGS), self.max_seconds)


def retry(
    operation: Callable[[], T],
    *,
    on: type[E] | tuple[type[E], ...],
    should_retry: Callable[[E], bool],
    backoff: Backoff,
) -> T:
    """Call `operation` until it succeeds, and return its result.

    Args:
        operation: The call to make. It must be safe to repeat.
        on: The exceptions that cause a retry. Any other exception propagates immediately.
        should_retry: A further test for each such exception. If it returns False, the exception
            propagates.
        backoff: The delays between attempts.
    """
    failures = itertools.count(1)
    while True:
        try:
            return operation()
        except on as error:
            if not should_retry(error):
                raise
        time.sleep(backoff.delay(next(failures)))
