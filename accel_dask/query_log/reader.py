"""Reads the log, and decides which of its rows and values a user can see."""

from __future__ import annotations

import datetime as dt
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from itertools import groupby
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from accel_dask.model.principal import Principal
from accel_dask.model.system_tables import (
    AUDIT,
    DAY,
    DAY_MS,
    HOUR_MS,
    QUERIES,
    SYSTEM_TABLES,
    USAGE,
    Selection,
    SystemTable,
)
from accel_dask.object_stores.sinks import Sink
from accel_dask.query_log.files import LogFile, Partition, list_files, start_of
from accel_dask.query_log.tables import USAGE_TOTALS, from_parquet, schema_of, summed

# These sets list what is visible, so that a new column is hidden until it is added here.
_FOR_RESTRICTED_USERS: Final = frozenset([
    DAY, "started_at", "query_id", "user_name", "impersonator", "roles", "dialect", "query_text",
    "named_tables", "outcome", "error_message", "repeats", "total_ms", "result_rows", "queries",
    "failed",
])  # fmt: skip
"""The columns of `system.queries` and `system.usage` that restricted users see.

These columns reveal nothing new to such users. They contain only what the user's client has sent or
received, or could have measured itself.
"""
_OWN_LOGINS: Final = frozenset(
    [DAY, "occurred_at", "event_id", "event", "outcome", "repeats", "user_name", "protocol", "peer"]
)
"""The columns of `system.audit` that users other than administrators see."""
_FOR_FILTERS: Final = frozenset(
    ["user_name", "user_id", "impersonator", "named_tables", "event_id"]
)


def selected_schema(selection: Selection) -> pa.Schema:
    """Return the schema of the tables that `visible_rows` yields. It always includes `DAY`."""
    columns, wanted = SYSTEM_TABLES[selection.table].columns, selection.columns
    return schema_of([one for one in columns if wanted is None or one.name in {DAY, *wanted}])


def visible_rows(
    sink: Sink,
    partition: Partition,
    principal: Principal,
    user_id: str,
    selection: Selection,
    check: Callable[[], None] = lambda: None,
) -> Iterator[pa.Table]:
    """Yield the rows of `selection` that are visible to `principal`. Hidden values are NULL.

    `user_id` distinguishes the user from deleted users of the same name. `check` is called before
    each file is read. It can raise an error to stop the reading.

    Raises:
        OSError, AccelError, pyarrow.ArrowException: If the sink or a file cannot be read.
    """
    table, schema = SYSTEM_TABLES[selection.table], selected_schema(selection)
    needed = {*schema.names, *_FOR_FILTERS, table.time_column}
    stored = schema_of([one for one in table.stored if table is USAGE or one.name in needed])
    for day, files in groupby(files_of(sink, selection, partition), lambda file: file.day):
        parts = _own_rows(_read(sink, list(files), stored, check), principal, user_id)
        if table is USAGE:
            parts = _total(parts)
        elif table is AUDIT:
            parts = _without_duplicates(parts)
        for part in parts:
            rows = _in_period(part, table, selection)
            if len(rows):
                columns = [_values(rows, day, field, table, principal) for field in schema]
                yield pa.table(columns, schema=schema)


def files_of(sink: Sink, selection: Selection, partition: Partition | None = None) -> list[LogFile]:
    """Return the files that overlap the period of `selection`, oldest first."""
    span = HOUR_MS if SYSTEM_TABLES[selection.table].time_column else DAY_MS
    return [
        file
        for file in list_files(sink, selection.table, partition)
        if file.is_complete and selection.first_ms - span < file.start_ms <= selection.last_ms
    ]


def usage_by_tenant(sink: Sink, first: dt.date, end: dt.date) -> dict[str, dict[str, float]]:
    """Return the totals of `system.usage` by tenant name, for the days `first <= day < end`.

    Raises:
        OSError, AccelError, pyarrow.ArrowException: If the sink or a file cannot be read.
    """
    selection = Selection(table=USAGE.name, first_ms=start_of(first), last_ms=start_of(end) - 1)
    totals: dict[str, Counter[str]] = defaultdict(Counter)
    for file in files_of(sink, selection):
        for rows in _read(sink, [file], schema_of(USAGE.stored)):
            sums = {name: pc.sum(rows[name]).as_py() or 0 for name in USAGE_TOTALS}
            totals[file.partition.tenant].update(sums)
    return {tenant: dict(totals[tenant]) for tenant in sorted(totals)}


def audit_records(sink: Sink, since: dt.date) -> Iterator[dict[str, object]]:
    """Yield the audit records of all partitions in time order, starting with the day `since`.

    Raises:
        OSError, AccelError, pyarrow.ArrowException: If the sink or a file cannot be read.
    """
    files = files_of(sink, Selection(table=AUDIT.name, first_ms=start_of(since)))
    for _, hour in groupby(files, lambda file: file.start_ms):
        records = {
            (file.partition, row["event_id"]): {"tenant": file.partition.tenant, **row}
            for file in hour
            for rows in _read(sink, [file], schema_of(AUDIT.stored))
            for row in rows.to_pylist()
        }
        yield from sorted(records.values(), key=lambda row: row["occurred_at"])


def _read(
    sink: Sink, files: list[LogFile], schema: pa.Schema, check: Callable[[], None] = lambda: None
) -> Iterator[pa.Table]:
    for file in files:
        check()
        if (content := sink.read(file.name)) is not None:  # The file may have expired.
            try:
                rows = from_parquet(content, schema)
            except (OSError, pa.ArrowException) as error:
                raise OSError(f"The file {file.name} is damaged: {error}") from error
            yield rows


def _own_rows(parts: Iterator[pa.Table], principal: Principal, user_id: str) -> Iterator[pa.Table]:
    for rows in parts:
        if principal.is_admin:
            yield rows
            continue
        is_own = pc.and_(
            pc.equal(rows["user_name"], principal.user), pc.equal(rows["user_id"], user_id)
        )
        if "impersonator" in rows.column_names:
            # An administrator's statement may contain values that the user must not see.
            authors = pa.array(["", principal.impersonator])
            is_own = pc.and_(is_own, pc.is_in(rows["impersonator"], authors))
        yield rows.filter(is_own)


def _total(parts: Iterator[pa.Table]) -> Iterator[pa.Table]:
    total = None
    for rows in parts:
        total = rows if total is None else summed(pa.concat_tables([total, rows]))
    if total is not None:
        yield total


def _without_duplicates(parts: Iterator[pa.Table]) -> Iterator[pa.Table]:
    """Omit duplicate audit events. They occur when two gateways copy the same event to the log."""
    seen: set[str] = set()
    for rows in parts:
        is_new = []
        for event in rows["event_id"].to_pylist():
            is_new.append(event not in seen)
            seen.add(event)
        yield rows.filter(pa.array(is_new, pa.bool_()))


def _in_period(rows: pa.Table, table: SystemTable, selection: Selection) -> pa.Table:
    if table.time_column is None:
        return rows
    times = rows[table.time_column].cast(pa.int64())
    is_late_enough = pc.greater_equal(times, selection.first_ms)
    return rows.filter(pc.and_(is_late_enough, pc.less_equal(times, selection.last_ms)))


def _values(
    rows: pa.Table, day: dt.date, field: pa.Field, table: SystemTable, principal: Principal
) -> pa.Array | pa.ChunkedArray:
    """Return the column `field` of `rows`, hiding any values that `principal` must not see."""
    if field.name == DAY:
        return pa.repeat(pa.scalar(day, field.type), len(rows))
    if table is AUDIT:
        is_visible = principal.is_admin or field.name in _OWN_LOGINS
    else:
        is_visible = not principal.is_restricted or field.name in _FOR_RESTRICTED_USERS
    if is_visible:
        return rows[field.name]
    if table is QUERIES and field.name == "datasets":
        return rows["named_tables"]
    return pa.nulls(len(rows), field.type)
