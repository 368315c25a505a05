"""Gives callers access to the gRPC trailers of Flight responses.

Flight exposes trailers only to middleware.

Flight creates the middleware on the caller's thread, so the caller and the middleware can share the
trailers through a thread-local variable.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from pyarrow import flight


class Trailers:
    """The trailers of one response. They are complete once the stream has been read to the end."""

    def __init__(self) -> None:
        self._values: dict[str, str] = {}

    def get(self, name: str) -> str | None:
        return self._values.get(name)

    def take(self, headers: dict[str, list[str | bytes]]) -> None:
        for name, values in headers.items():
            if values and not name.endswith("-bin"):  # Skip binary headers.
                value = values[0]
                self._values[name] = value.decode() if isinstance(value, bytes) else value


class _Reading(flight.ClientMiddleware):  # type: ignore[misc]
    def __init__(self, trailers: Trailers) -> None:
        self._trailers = trailers

    def received_headers(self, headers: dict[str, list[str | bytes]]) -> None:
        self._trailers.take(headers)


class TrailerReader(flight.ClientMiddlewareFactory):  # type: ignore[misc]
    """Client middleware that captures trailers."""

    def __init__(self) -> None:
        self._wanted: Final = threading.local()

    def start_call(self, info: flight.CallInfo) -> flight.ClientMiddleware | None:  # noqa: ARG002
        trailers = getattr(self._wanted, "trailers", None)
        return None if trailers is None else _Reading(trailers)

    @contextmanager
    def reading(self) -> Iterator[Trailers]:
        """Capture the trailers of a Flight call. Make exactly one call inside the `with` block."""
        trailers = self._wanted.trailers = Trailers()
        try:
            yield trailers
        finally:
            self._wanted.trailers = None
