"""Retries metastore operations during an outage."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from accel_dask.errors import OutcomeUnknown, StoreUnavailable
from accel_dask.system.retry import Backoff, retry

logger = logging.getLogger(__name__)


_BACKOFF: Final = Backoff(0.2, 0.2)


def retry_during_outage[T](operation: Callable[[], T], may_retry: Callable[[], bool]) -> T:
    """Call `operation` and return its result, retrying while the metastore is unavailable.

    `operation` must be safe to repeat.

    Raises:
        StoreUnavailable, OutcomeUnknown: If the metastore did not respond and `may_retry` returned
            False.
    """

    def should_retry(error: Exception) -> bool:
        if not may_retry():
            return False
        logger.info("The metastore is unavailable; retrying: %s", error)
        return True

    outages = (StoreUnavailable, OutcomeUnknown)
    return retry(operation, on=outages, should_retry=should_retry, backoff=_BACKOFF)
