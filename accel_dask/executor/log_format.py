"""Logging for executors and the process that forks them. Both write to the host's stderr."""

from __future__ import annotations

import logging
import traceback
from types import TracebackType

from accel_dask.system.logs import redact_logs

_FRAMES = 50


class _Formatter(logging.Formatter):
    """A formatter that includes tracebacks even if `sys.tracebacklimit` is 0."""

    def formatException(  # noqa: N802 - logging's name
        self,
        ei: tuple[type[BaseException], BaseException, TracebackType | None]
        | tuple[None, None, None],
    ) -> str:
        return "".join(traceback.format_exception(ei[1], limit=_FRAMES)).rstrip()


def log_as(name: str) -> None:
    """Log to standard error under `name`, replacing any previous logging configuration."""
    redact_logs()
    handler = logging.StreamHandler()
    handler.setFormatter(_Formatter(f"%(asctime)s {name} %(levelname)s %(message)s"))
    logging.basicConfig(level=logging.INFO, handlers=[handler], force=True)
