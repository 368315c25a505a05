"""The request and reply messages between a gateway and a catalog process."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

MAX_RESULT_BYTES: Final = 32 * 1024 * 1024
"""The maximum size of a result's Arrow buffers. The gateway buffers the entire result."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CatalogRequest:
    """A request to run one catalog statement."""

    sql: str
    parameters: bytes = b""
    """An Arrow IPC stream with one row, or empty if there are no parameters."""
    describe_only: bool = False
    setup: tuple[str, ...] | None = None
    """If set, the catalog process creates a new database and runs these statements in it before the
    request. If None, it reuses the current database.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class Reply:
    """The result rows of a request, or its error."""

    rows: bytes = b""
    """An Arrow IPC stream."""
    parameter_count: int = 0
    error_code: str = ""
    error_text: str = ""
