"""Names and stores the log's Parquet files.

A file is called `TABLE/tenant=NAME/incarnation=ID/day=YYYY-MM-DD/HH-RANDOM.parquet`, where `HH` is
the hour of its rows in UTC. Each file has a single writer. To add rows, the writer replaces the
whole file atomically. Writers therefore need no coordination, and a reader never sees a row twice.
"""

from __future__ import annotations

import datetime as dt
import re
import secrets
from typing import Final, NamedTuple

from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import TenantId
from accel_dask.model.system_tables import DAY_MS, HOUR_MS
from accel_dask.model.tenant import tenant_path
from accel_dask.object_stores.sinks import Sink

_EPOCH: Final = dt.date(1970, 1, 1)
_NAME: Final = re.compile(
    r"(\w+)/tenant=(\w+)/incarnation=([\w-]+)/day=(\d{4}-\d\d-\d\d)/(\d\d)-\w+\.parquet(\.new)?"
)


class Partition(NamedTuple):
    """The part of the log that belongs to one tenant."""

    tenant: str
    incarnation: str = "none"
    """An ID that distinguishes a tenant from deleted tenants of the same name.

    The default value, "none", belongs to no tenant, so no tenant can read a partition that has it.
    """

    def __str__(self) -> str:
        return f"tenant={self.tenant}/incarnation={self.incarnation}"


CLUSTER: Final = Partition("_cluster")
"""The partition for events that concern no tenant.

No tenant can have this name, because a tenant's name must start with a letter.
"""


def partition_of(view: ClusterView, tenant: str, revision: int | None = None) -> Partition:
    """Return the log partition of the tenant named `tenant`.

    If `view` has no such tenant, the tenant must have been deleted. The same is true if the tenant
    that now has the name was created after the metastore revision `revision`. In both cases, the
    function returns a partition that only operators can read.
    """
    entry = view.get(tenant_path(TenantId(tenant)))
    if entry is None or view.meta is None or entry.create_revision > (revision or view.revision):
        return Partition(tenant)
    cluster = re.sub(r"\W", "", view.meta.cluster_id)[:12]
    if view.meta.incarnation > 1:  # A deleted tenant might have had this revision before a restore.
        cluster += f"-{view.meta.incarnation}"
    return Partition(tenant, f"{cluster}-{entry.create_revision}")


class LogFile(NamedTuple):
    """An entry in a listing of the log."""

    name: str
    size_bytes: int
    partition: Partition
    day: dt.date
    start_ms: int
    """The start of the file's hour in Unix milliseconds."""
    is_complete: bool
    """False for a temporary file that a writer has not renamed yet."""


def day_of(at_ms: int) -> dt.date:
    """Convert a time in Unix milliseconds to a date in UTC."""
    return _EPOCH + dt.timedelta(at_ms // DAY_MS)


def start_of(day: dt.date) -> int:
    """Return midnight UTC at the start of `day`, as Unix milliseconds."""
    return (day - _EPOCH).days * DAY_MS


def new_name(table: str, partition: Partition, at_ms: int) -> str:
    """Return a unique name for a new log file. The file covers the hour that contains `at_ms`."""
    hour = at_ms % DAY_MS // HOUR_MS
    return f"{table}/{partition}/day={day_of(at_ms)}/{hour:02d}-{secrets.token_hex(8)}.parquet"


def list_files(sink: Sink, table: str, partition: Partition | None = None) -> list[LogFile]:
    """Return a table's log files, oldest first. Unrelated files are ignored."""
    files = []
    for name, size, _ in sink.entries(f"{table}/{partition}" if partition else table):
        if found := _NAME.fullmatch(name):
            day = dt.date.fromisoformat(found[4])
            start_ms = start_of(day) + int(found[5]) * HOUR_MS
            owner = Partition(found[2], found[3])
            if partition in {None, owner}:
                files.append(LogFile(name, size, owner, day, start_ms, not found[6]))
    return sorted(files, key=lambda file: (file.start_ms, file.name))
