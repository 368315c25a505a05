"""Retries of store operations during an outage of the store."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import Final, TypeVar

from accel_dask.errors import OutcomeUnknown, StoreUnavailable

logger = logging.getLogger(__name__)

T = TypeVar("T")

_RETRY_SECONDS: Final = 0.2


def despite_outage(operation: Callable[[], T], may_retry: Callable[[], bool]) -> T:
    """Return the result of `operation`, which must be safe to repeat.

    Raises:
        StoreUnavailable, OutcomeUnknown: the store did not respond, and `may_retry` returned False.
    """
    while True:
        try:
            return operation()
        except (StoreUnavailable, OutcomeUnknown) as error:
            if not may_retry():
                raise
            logger.info("the state store is unavailable, retrying: %s", error)
            time.sleep(_RETRY_SECONDS)
