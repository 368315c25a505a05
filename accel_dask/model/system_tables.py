"""The columns of the system tables, which contain the log and the state of a tenant.

docs/reference/system-tables.md describes each column.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from accel_dask.model.datasets.snapshot import Column

SCHEMA: Final = "system"
SYSTEM_DATABASE: Final = "system_tables"
"""The name of that schema in the catalog process. DuckDB reserves the name `system`."""
DAY: Final = "day"
"""The name of the day column. Its value is stored in directory names, not in the log's files."""
INSTANT: Final = "TIMESTAMP WITH TIME ZONE"
HOUR_MS: Final = 3_600_000
DAY_MS: Final = 24 * HOUR_MS
MARGIN_MS: Final = 60_000
"""The margin that is added to both ends of the time range that a statement reads from the log.

The log's rows are fetched before the statement runs. A condition that uses `now()` therefore
selects a slightly later range when the statement runs than when the rows were fetched.
"""


@dataclass(frozen=True, slots=True)
class SystemTable:
    """A table in the schema `system`. The first column of a table of the log is `DAY`."""

    name: str
    columns: tuple[Column, ...]

    @property
    def stored(self) -> tuple[Column, ...]:
        """The columns of the files of a table of the log."""
        return self.columns[1:]

    @property
    def time_column(self) -> str | None:
        """The name of the table's time column, or None if each row covers a whole day."""
        return self.stored[0].name if self.stored[0].type == INSTANT else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """A subset of a system table's columns and rows."""

    table: str
    columns: tuple[str, ...] | None = None
    """The names of the columns, or None for all columns."""
    first_ms: int = 0
    last_ms: int = 2**53
    """The end of the period, in Unix milliseconds. The period includes both of its ends."""


def _table(name: str, /, **types: str) -> SystemTable:
    return SystemTable(name, tuple(Column(name=key, type=kind) for key, kind in types.items()))


_TEXT, _INTEGER, _DOUBLE = "VARCHAR", "BIGINT", "DOUBLE"
QUERIES: Final = _table(
    "queries",
    day="DATE",
    started_at=INSTANT,
    query_id=_TEXT,
    user_name=_TEXT,
    user_id=_TEXT,
    impersonator=_TEXT,
    roles=_TEXT,
    dialect=_TEXT,
    query_text=_TEXT,
    named_tables=_TEXT,
    datasets=_TEXT,
    epochs=_TEXT,
    snapshots=_TEXT,
    outcome=_TEXT,
    error_message=_TEXT,
    error_detail=_TEXT,
    route=_TEXT,
    reuse=_TEXT,
    repeats=_INTEGER,
    total_ms=_DOUBLE,
    queue_ms=_DOUBLE,
    resume_ms=_DOUBLE,
    cpu_ms=_DOUBLE,
    shards=_INTEGER,
    scanned_rows=_INTEGER,
    result_rows=_INTEGER,
    result_bytes=_INTEGER,
)
AUDIT: Final = _table(
    "audit",
    day="DATE",
    occurred_at=INSTANT,
    event_id=_TEXT,
    event=_TEXT,
    outcome=_TEXT,
    repeats=_INTEGER,
    user_name=_TEXT,
    user_id=_TEXT,
    protocol=_TEXT,
    peer=_TEXT,
    os_user=_TEXT,
    host=_TEXT,
    certificate=_TEXT,
    description=_TEXT,
    changes=_TEXT,
    chain_id=_TEXT,
    chain_position=_INTEGER,
    record_hash=_TEXT,
)
USAGE: Final = _table(
    "usage",
    day="DATE",
    user_name=_TEXT,
    user_id=_TEXT,
    impersonator=_TEXT,
    queries=_INTEGER,
    failed=_INTEGER,
    cache_hits=_INTEGER,
    total_ms=_DOUBLE,
    cpu_ms=_DOUBLE,
    result_rows=_INTEGER,
    result_bytes=_INTEGER,
)
DATASETS: Final = _table(
    "datasets",
    dataset=_TEXT,
    epoch=_INTEGER,
    data_as_of=INSTANT,
    stale_seconds=_DOUBLE,
    failed_epoch=_INTEGER,
    held_snapshot=_TEXT,
    held_since=INSTANT,
    hold_reason=_TEXT,
)
EPOCHS: Final = _table(
    "epochs",
    dataset=_TEXT,
    epoch=_INTEGER,
    state=_TEXT,
    changed_at=INSTANT,
    snapshot=_TEXT,
    row_count=_INTEGER,
    load_ms=_DOUBLE,
    error_message=_TEXT,
)
ROLLUPS: Final = _table(
    "rollups",
    dataset=_TEXT,
    name=_TEXT,
    origin=_TEXT,
    state=_TEXT,
    dimensions=_TEXT,
    measures=_TEXT,
    row_count=_INTEGER,
    file_bytes=_INTEGER,
    missing_reason=_TEXT,
)
QUOTA: Final = _table("quota", name=_TEXT, value=_INTEGER, used=_INTEGER)
STATE_TABLES: Final[Mapping[str, SystemTable]] = {
    table.name: table for table in (DATASETS, EPOCHS, ROLLUPS, QUOTA)
}
"""The tables that are built from the metastore's records. Only administrators can read them."""
SYSTEM_TABLES: Final[Mapping[str, SystemTable]] = {
    table.name: table for table in (QUERIES, AUDIT, USAGE, *STATE_TABLES.values())
}


def system_table(tenant: str, schema: str, name: str) -> SystemTable | None:
    """Return the system table that `schema.name` refers to, or None if there is none.

    `tenant` is the tenant that runs the statement. If that tenant is itself named `system`, the
    result is always None, because `system.name` then refers to one of the tenant's datasets.
    """
    return SYSTEM_TABLES.get(name) if schema == SCHEMA != tenant.lower() else None
