"""Names and stores the log's Parquet files.

A file is called `TABLE/tenant=NAME/incarnation=ID/day=YYYY-MM-DD/HH-RANDOM.parquet`, where `HH` is
the hour of its rows in UTC. Each file has a single writer. To add rows, the writer replaces the
whole file atomically. Writers therefore need no coordination, and a reader never sees a row twice.
"""

from __future__ import annotations

import datetime as dt
import os
import re
import secrets
import shutil
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from accel_dask.errors import SnapshotGone
from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import TenantId
from accel_dask.model.system_tables import DAY_MS, HOUR_MS
from accel_dask.model.tenant import MIB, tenant_path
from accel_dask.object_stores.objects import Objects
from accel_dask.object_stores.options import is_remote

_EPOCH: Final = dt.date(1970, 1, 1)
_NAME: Final = re.compile(
    r"(\w+)/tenant=(\w+)/incarnation=([\w-]+)/day=(\d{4}-\d\d-\d\d)/(\d\d)-\w+\.parquet(\.new)?"
)
_MIN_FREE_BYTES: Final = 256 * MIB
"""The log is written only if the disk has this much free space, because etcd may share the disk."""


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


class Sink(Protocol):
    """The place where the log's files are stored: a directory or an object store prefix.

    If a method fails, it raises OSError or AccelError.
    """

    def sizes(self, prefix: str) -> Iterator[tuple[str, int]]:
        """Yield the name and the size of each file below the directory `prefix`."""

    def read(self, name: str) -> bytes | None:
        """Return the content of a file, or None if it does not exist."""

    def write(self, name: str, content: bytes) -> None:
        """Create or replace a file atomically."""

    def remove(self, names: Sequence[str]) -> None: ...


def open_sink(location: str) -> Sink:
    """Return the sink at `location`. Object store credentials come from the environment."""
    return _Prefix(location.rstrip("/")) if is_remote(location) else _Directory(Path(location))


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
    for name, size in sink.sizes(f"{table}/{partition}" if partition else table):
        if found := _NAME.fullmatch(name):
            day = dt.date.fromisoformat(found[4])
            start_ms = start_of(day) + int(found[5]) * HOUR_MS
            owner = Partition(found[2], found[3])
            if partition in {None, owner}:
                files.append(LogFile(name, size, owner, day, start_ms, not found[6]))
    return sorted(files, key=lambda file: (file.start_ms, file.name))


class _Directory(Sink):
    def __init__(self, root: Path) -> None:
        self._root = root.absolute()

    def sizes(self, prefix: str) -> Iterator[tuple[str, int]]:
        for directory, _, names in os.walk(self._root / prefix, onerror=_raise_unless_missing):
            for path in (Path(directory, name) for name in names):
                with suppress(FileNotFoundError):  # Another process has removed the file.
                    yield str(path.relative_to(self._root)), path.stat().st_size

    def read(self, name: str) -> bytes | None:
        try:
            return (self._root / name).read_bytes()
        except FileNotFoundError:
            return None

    def write(self, name: str, content: bytes) -> None:
        self._root.mkdir(mode=0o700, parents=True, exist_ok=True)
        if (free := shutil.disk_usage(self._root).free) < _MIN_FREE_BYTES:
            raise OSError(
                f"The disk of {self._root} has {free // MIB} MiB free, but the log requires "
                f"{_MIN_FREE_BYTES // MIB} MiB. Free some space on that disk."
            )
        temporary = self._root / f"{name}.new"
        temporary.parent.mkdir(parents=True, exist_ok=True)
        with temporary.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(self._root / name)

    def remove(self, names: Sequence[str]) -> None:
        for path in (self._root / name for name in names):
            path.unlink(missing_ok=True)
            with suppress(OSError):  # The directory is not empty.
                for directory in path.parents[:3]:
                    directory.rmdir()


def _raise_unless_missing(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError):
        raise error


class _Prefix(Sink):
    def __init__(self, root: str) -> None:
        self._root = root
        self._objects = Objects({})

    def sizes(self, prefix: str) -> Iterator[tuple[str, int]]:
        for found in self._objects.list(f"{self._root}/{prefix}"):
            yield found.location.removeprefix(f"{self._root}/"), found.size_bytes

    def read(self, name: str) -> bytes | None:
        try:  # A single request cannot mix two versions of the file.
            return bytes(self._objects.begin(f"{self._root}/{name}", 2**31 - 1)[0])
        except SnapshotGone:
            return None

    def write(self, name: str, content: bytes) -> None:
        self._objects.write(f"{self._root}/{name}", content)

    def remove(self, names: Sequence[str]) -> None:
        self._objects.delete([f"{self._root}/{name}" for name in names])
