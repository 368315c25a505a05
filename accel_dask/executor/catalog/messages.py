"""The request and reply messages between a gateway and a catalog process."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from accel_dask.model.system_tables import Selection

MAX_RESULT_BYTES: Final = 32 * 1024 * 1024
"""The maximum size of a result's Arrow buffers. The gateway buffers the entire result."""
VIEW_SOURCE: Final = "repeat_row"
"""The table function that stands in for the definition of a view in the catalog process.

The function appears in the plan of any statement that reads the view, which is then rejected. An
empty table would serve the same purpose, but catalog queries would list it.
"""
SYSTEM_DATABASE: Final = "system_tables"
"""The database that contains the system tables. DuckDB reserves the name `system`."""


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
    survey: tuple[str, ...] = ()
    """If not empty, the reply has no rows, but what the statement needs of these system tables."""
    system_rows: dict[str, bytes] | None = None
    """If set, the statement runs in a database that has only these system tables, and that is
    discarded afterward. Each table is an Arrow IPC stream.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class Reply:
    """The result rows of a request, or its error."""

    rows: bytes = b""
    """An Arrow IPC stream."""
    parameter_count: int = 0
    selections: tuple[Selection, ...] = ()
    error_code: str = ""
    error_text: str = ""
