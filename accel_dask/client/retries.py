"""Retries a call that the gateway has rejected because of overload."""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable
from typing import Final, TypeVar

from accel_dask.client.options import Options
from accel_dask.errors import ResourceExhausted

T = TypeVar("T")

_FIRST_DELAY_MS: Final = 25
"""The shortest delay before the first retry. It doubles with each retry."""


def retry_on_overload(
    call: Callable[[int], T], options: Options, canceled: threading.Event | None = None
) -> T:
    """Return the result of `call`, which receives the remaining timeout in milliseconds.

    A retry waits at least as long as the gateway asks. All attempts share `options.timeout_ms`.

    Raises:
        ResourceExhausted: If no retries are left, the delay would exceed the timeout, or `canceled`
            is set during the delay.
    """
    canceled = canceled or threading.Event()
    left_ms, retries = options.timeout_ms, 0
    deadline = time.monotonic() + left_ms / 1000
    while True:
        try:
            return call(left_ms)
        except ResourceExhausted as error:
            # The random part keeps clients that were rejected together from returning together.
            spread = random.uniform(1, 1.25)  # noqa: S311
            seconds = max(error.retry_after_ms, _FIRST_DELAY_MS * 2**retries) * spread / 1000
            is_late = time.monotonic() + seconds >= deadline
            if retries >= options.max_retries or is_late or canceled.wait(seconds):
                raise
        left_ms, retries = max(1, int((deadline - time.monotonic()) * 1000)), retries + 1
