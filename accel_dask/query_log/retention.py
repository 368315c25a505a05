"""Deletes the log's files when they are too old, or when a tenant's files are too large."""

from __future__ import annotations

import datetime as dt
from collections import Counter

from accel_dask.config import QueryLogSettings
from accel_dask.model.system_tables import AUDIT, QUERIES, USAGE
from accel_dask.object_stores.sinks import Sink
from accel_dask.query_log.files import list_files


def apply_retention(sink: Sink, settings: QueryLogSettings, today: dt.date) -> None:
    """Delete the expired log files.

    The size limit applies only to `system.queries`. A flood of requests therefore cannot push out
    audit records. Audit records are deleted a whole day at a time, so no hash chain is left
    incomplete.

    Raises:
        OSError, AccelError: If the sink fails.
    """
    for table, days in (
        (QUERIES, settings.retention_days),
        (AUDIT, settings.audit_retention_days),
        (USAGE, settings.usage_retention_days),
    ):
        sizes, expired = Counter[str](), []
        for file in reversed(list_files(sink, table.name)):
            sizes[file.partition.tenant] += file.size_bytes
            is_too_large = sizes[file.partition.tenant] > settings.max_bytes_per_tenant
            if (today - file.day).days > days or (table is QUERIES and is_too_large):
                expired.append(file.name)
        sink.remove(expired)
