"""Removes the signatures of presigned URLs from logs, and configures logging in Dask processes."""

from __future__ import annotations

import logging

from accel_dask.errors import without_signatures


class _Record(logging.LogRecord):
    """A log record that removes the signatures of presigned URLs from its text.

    Doing this in a formatter would miss the handlers that libraries install.
    """

    _traceback: str | None = None

    def getMessage(self) -> str:  # noqa: N802 - logging's name
        return without_signatures(super().getMessage())

    @property
    def exc_text(self) -> str | None:
        """The traceback, once a formatter has rendered it."""
        return self._traceback

    @exc_text.setter
    def exc_text(self, text: str | None) -> None:
        self._traceback = text and without_signatures(text)


def redact_logs() -> None:
    """Remove the signatures of presigned URLs from all future log records of this process."""
    logging.setLogRecordFactory(_Record)


def configure_logging_in_dask() -> None:
    """Add a handler to the `accel_dask` logger if it has none, and enable log redaction.

    This is needed in Dask processes, because Dask configures only its own loggers.
    """
    redact_logs()
    logger = logging.getLogger("accel_dask")
    if logger.hasHandlers():
        return
    handler = logging.StreamHandler()
    handler.setFormatter(logging.Formatter("%(asctime)s - %(name)s - %(levelname)s - %(message)s"))
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)
