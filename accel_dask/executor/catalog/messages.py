"""The request and reply messages between a gateway and a catalog process."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from accel_dask.model.system_tables import Selection

MAX_RESULT_BYTES: Final = 32 * 1024 * 1024
"""The maximum size of a result's Arrow buffers. The gateway buffers the entire result."""
VIEW_SOURCE: Final = "repeat_row"
"""The table function that every view selects from in the catalog process, as a placeholder.

The catalog process has no data, so it must reject statements that read a view. It recognizes them
by finding this function in their plan. An empty table would also work as a placeholder, but users
would see it in lists of tables.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class CatalogRequest:
    """A request to run one catalog statement."""

    sql: str
    parameters: bytes = b""
    """An Arrow IPC stream with one row, or empty if there are no parameters."""
    describe_only: bool = False
    setup: tuple[str, ...] | None = None
    """Statements that set up a new database before the request runs. If None, the current database
    is reused.
    """
    survey: tuple[str, ...] = ()
    """The names of system tables. If any are given, the statement is analyzed instead of run.

    The reply then says which columns and which time range the statement needs from each table.
    """
    system_rows: dict[str, bytes] | None = None
    """The contents of system tables by name, each as an Arrow IPC stream.

    If this is set, the statement runs in a temporary database that contains only these tables.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class Reply:
    """The reply to a request: either result rows or an error."""

    rows: bytes = b""
    """An Arrow IPC stream."""
    parameter_count: int = 0
    selections: tuple[Selection, ...] = ()
    error_code: str = ""
    error_text: str = ""
