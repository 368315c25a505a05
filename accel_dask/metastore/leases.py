"""Lease helpers that all metastore implementations share."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

logger = logging.getLogger(__name__)

LEASE_MARGIN: Final = 0.1
"""A safety margin for clock drift, as a fraction of a lease's time to live. The holder treats the
lease as expired this much earlier than etcd does.
"""


def is_renewal_allowed(may_renew: Callable[[], bool] | None) -> bool:
    """Return the result of the health check, or False if it raises an exception."""
    try:
        return may_renew is None or may_renew()
    except Exception:  # The caller's code must not stop the renewal thread.
        logger.exception("The health check of a lease failed, so the lease is not renewed.")
        return False


def notify_listener(listener: Callable[..., None] | None, *values: object) -> None:
    """Call `listener` if it is set, and log any exception instead of propagating it."""
    try:
        if listener is not None:
            listener(*values)
    except Exception:  # The caller's code must not stop a metastore thread.
        logger.exception("A metastore listener failed.")
