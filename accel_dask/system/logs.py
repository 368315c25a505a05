"""Configures text or JSON logging, and keeps the signatures of presigned URLs out of the log."""

from __future__ import annotations

import json
import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import UTC, datetime
from types import TracebackType
from typing import Final

from accel_dask.config import LogSettings
from accel_dask.errors import without_signatures

LOG_VARIABLES: Final = ("ACCEL_LOG_FORMAT", "ACCEL_LOG_LEVEL")
"""The environment variables through which child processes inherit the [log] settings."""
RECORD_FIELDS: Final = (
    "role", "tenant", "query_id", "user", "dataset", "outcome", "total_ms", "rows", "trace_id",
)  # fmt: skip
"""The keys of a logging call's `extra` argument that become fields in the JSON log."""

logged_query: Final[ContextVar[tuple[str, str] | None]] = ContextVar("logged_query", default=None)
"""The ID and the tenant of the query that the current thread is running."""

_TEXT_FORMAT: Final = "%(asctime)s %(levelname)s %(name)s: %(message)s"
_OWN_LOGGERS: Final = ("accel_dask", "flightsql_gateway", "__main__")
_LIBRARY_LEVELS: Final = {
    "distributed.client": logging.WARNING,
    "distributed.gc": logging.WARNING,
    "bokeh": logging.ERROR,
    "tornado": logging.CRITICAL,
    "tornado.application": logging.ERROR,
    "sqlglot": logging.ERROR,
}
"""The log levels of noisy loggers.

Most are Dask's defaults. sqlglot is included because its warnings can contain SQL text.
"""
_FRAMES: Final = 50
_REPEAT_SECONDS: Final = 600
_MAX_REPEATED: Final = 1000
"""The number of recent errors whose repetitions are recognized."""


class _Record(logging.LogRecord):
    """A log record that removes the signatures of presigned URLs from its text.

    A formatter would not be enough, because libraries install handlers with their own formatters.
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


class _TextFormatter(logging.Formatter):
    """A formatter that includes tracebacks even if `sys.tracebacklimit` is 0."""

    def formatException(  # noqa: N802 - logging's name
        self,
        ei: tuple[type[BaseException], BaseException, TracebackType | None]
        | tuple[None, None, None],
    ) -> str:
        return "".join(traceback.format_exception(ei[1], limit=_FRAMES)).rstrip()


class _JsonFormatter(_TextFormatter):
    """Formats a record as one JSON object on one line."""

    def __init__(self, process_fields: dict[str, str]) -> None:
        super().__init__()
        self._process_fields = process_fields

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, object] = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat("T", "milliseconds"),
            "level": record.levelname,
            "logger": record.name,
            "message": record.getMessage(),
            "pid": record.process,
            **self._process_fields,
        }
        if (query := logged_query.get()) is not None:
            line["query_id"], line["tenant"] = query
        extra = vars(record)
        line |= {name: extra[name] for name in RECORD_FIELDS if extra.get(name) not in (None, "")}
        if record.exc_info and record.exc_info[1] is not None:
            line["exception"] = without_signatures(self.formatException(record.exc_info))
        return json.dumps(line, default=str)


class RepeatedErrorFilter(logging.Filter):
    """A filter that passes an identical error at most once in ten minutes."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__()
        self._clock = clock
        self._logged_at: dict[tuple[str, str], float] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        if record.levelno < logging.ERROR:
            return True
        error = record.exc_info and record.exc_info[1]
        now, key = self._clock(), (record.getMessage(), repr(error))
        if key in self._logged_at and now - self._logged_at[key] < _REPEAT_SECONDS:
            return False
        # Replace the dictionary instead of changing it, because any thread can log.
        self._logged_at = dict([*self._logged_at.items(), (key, now)][-_MAX_REPEATED:])
        return True


def redact_logs() -> None:
    """Remove the signatures of presigned URLs from all future log records of this process."""
    logging.setLogRecordFactory(_Record)


@contextmanager
def logging_query(query: tuple[str, str] | None) -> Iterator[None]:
    """Tag this thread's JSON log lines with a query's ID and tenant during the `with` block."""
    token = logged_query.set(query)
    try:
        yield
    finally:
        logged_query.reset(token)


def configure_logging(
    settings: LogSettings, role: str, *, tenant: str = "", text_format: str = _TEXT_FORMAT
) -> None:
    """Send the records of all loggers to standard error, replacing any earlier configuration.

    Child processes that are started afterward inherit `settings`.

    Args:
        role: The value of the `role` field of JSON lines, such as `gateway`.
        tenant: The value of the `tenant` field, if the process serves only one tenant.
        text_format: The layout of a line if the format is `text`.
    """
    redact_logs()
    os.environ.update(log_environment(settings))
    handler = logging.StreamHandler()
    if settings.format == "json":
        handler.setFormatter(
            _JsonFormatter({"role": role} | ({"tenant": tenant} if tenant else {}))
        )
        logging.captureWarnings(True)
        sys.excepthook = lambda _kind, error, _traceback: _log_uncaught(error)
        threading.excepthook = lambda arguments: _log_uncaught(arguments.exc_value)
    else:
        handler.setFormatter(_TextFormatter(text_format))
    level = logging.getLevelNamesMapping()[settings.level.upper()]
    # At the level DEBUG, libraries log requests with their credentials.
    logging.basicConfig(level=max(level, logging.WARNING), handlers=[handler], force=True)
    for name in _OWN_LOGGERS:
        logging.getLogger(name).setLevel(level)
    for name, library_level in {"distributed": max(level, logging.INFO), **_LIBRARY_LEVELS}.items():
        logger = logging.getLogger(name)
        logger.setLevel(library_level)
        logger.propagate = True  # Dask gives these loggers its own handler when it is imported.
        logger.handlers = [one for one in logger.handlers if type(one) is not logging.StreamHandler]


def _log_uncaught(error: BaseException | None) -> None:
    if not isinstance(error, SystemExit):
        logging.getLogger(__name__).critical("An exception was not handled.", exc_info=error)


def configure_logging_in_dask(settings: LogSettings, role: str) -> None:
    """Configure logging in a Dask process. The Dask cluster might also run other applications.

    With the format `text`, Dask's own configuration is left unchanged.
    """
    if settings.format == "json":
        configure_logging(settings, role)
        return
    redact_logs()
    logger = logging.getLogger("accel_dask")
    if not logger.hasHandlers():
        handler = logging.StreamHandler()
        handler.setFormatter(_TextFormatter("%(asctime)s - %(name)s - %(levelname)s - %(message)s"))
        logger.addHandler(handler)
        logger.setLevel(settings.level.upper())
        os.environ.update(log_environment(settings))


def log_environment(settings: LogSettings) -> dict[str, str]:
    """Return the environment variables that make a child process log according to `settings`."""
    environment = dict(zip(LOG_VARIABLES, (settings.format, settings.level), strict=True))
    if settings.format == "json":
        # Dask logs several lines before it imports any preload, but reads this variable first.
        handlers = {"json": {"()": f"{__name__}.json_handler"}}
        root = {"handlers": ["json"], "level": "INFO"}
        environment["DASK_DISTRIBUTED__LOGGING"] = repr(
            {"version": 1, "disable_existing_loggers": False, "handlers": handlers, "root": root}
        )
    return environment


def json_handler() -> logging.Handler:
    """Return the handler that a Dask process uses until `configure_logging_in_dask` is called."""
    redact_logs()
    logging.captureWarnings(True)
    handler = logging.StreamHandler()
    handler.setFormatter(_JsonFormatter({"role": "dask"}))
    return handler


def inherited_log_settings() -> LogSettings:
    """Return the [log] settings of the parent process, without reading the settings file."""
    default = LogSettings()
    log_format, level = (os.environ.get(name) for name in LOG_VARIABLES)
    return LogSettings(format=log_format or default.format, level=level or default.level)
