"""The DuckDB instance of a cold executor, which reads shards that are not in memory.

Each shard is a view over its source files. The view has the same name and the same rows as the
shard's table would have in memory. The same SQL therefore works whether or not a shard is in
memory. Each view is created when a query first needs it. DuckDB can access only the shards' files.
"""

from __future__ import annotations

import glob
import logging
import os
import re
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Final

import duckdb

from accel_dask.errors import (
    AccelError,
    ColdReadFailed,
    ColdStoreUnavailable,
    LoadError,
    MemoryLimit,
    SnapshotGone,
    UnsupportedQuery,
)
from accel_dask.executor.engine.engine import Engine
from accel_dask.executor.engine.errors import clean_text, kind_of
from accel_dask.executor.engine.inspection import check_sample, interrupted_from, measure_watermark
from accel_dask.executor.engine.read_failures import ReadFailures
from accel_dask.executor.spec import ColdShard, Inspection
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.measurements import (
    InspectionResult,
    Watermark,
    distrusted_columns,
    one_per_column,
)
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import ShardId
from accel_dask.model.names import quoted_text
from accel_dask.model.serving.ticket import Ticket, shard_database, shard_relation
from accel_dask.model.tenant import MIB
from accel_dask.object_stores.options import is_remote
from accel_dask.readers.deletion_vectors import read_part
from accel_dask.readers.source_files import (
    NOT_RESPONDING,
    REPLACED,
    check_files,
    filtered,
    local_path,
)
from accel_dask.readers.source_rows import open_rows

if TYPE_CHECKING:
    from accel_dask.readers.linked_files import LinkedFiles, Links

log = logging.getLogger(__name__)

_LOCK_POLL_SECONDS: Final = 0.02
_REHEARSAL_SECONDS: Final = 10.0
"""The time limit for reading Parquet footers at startup.

It must be well below 30 seconds, which is the limit for an executor to become READY.
"""
_SAMPLING_SECONDS: Final = 3.0
"""The time after which no further source file is sampled to verify its statistics.

A check that has already started can continue until `_CHECKING_SECONDS` have passed.
"""
_CHECKING_SECONDS: Final = 8.0
"""The time after which a running check of a source file's statistics is interrupted.

The statistics of that file are then trusted without a check.
"""
_INSPECTION_SECONDS: Final = 25.0
"""The total time limit for inspecting source files at startup. It starts when the `ColdEngine` is
created.
"""
_MAY_BE_FILE: Final = re.compile(
    r"""(?:\b(?:FROM|JOIN|TABLE|DESC|DESCRIBE|SHOW|SUMMARIZE|PIVOT|UNPIVOT)|,|\()\s*"""
    r"""(?:'((?:[^']|'')*)'|"((?:[^"]|"")*)")""",
    re.IGNORECASE,
)
"""Matches quoted text that DuckDB might read as a file name, as in `FROM 'a.parquet'`.

The pattern need not handle SQL comments, because `check_select` rejects them.
"""
_PYTHON_TRACEBACK: Final = "Traceback"
_UNRESPONSIVE_STORE: Final = re.compile(
    rf"the object store of (\S.*?) {NOT_RESPONDING} ([^\s\"']+)"
)
_LISTED: Final = re.compile(r"([^*?\[]*)/[^/*?\[]*[*?\[]")
"""Captures the directories before a path's first wildcard, such as `/a/b` in `/a/b/c*/d`."""
_FILE_SCHEME: Final = re.compile(r"^file:(//(localhost)?)?(?=/)")


class ColdEngine(Engine):
    """An `Engine` that reads source files directly.

    Before and after each query, it checks that the files have not changed.
    """

    _store: LinkedFiles | None = None
    """The file system that DuckDB uses for object stores. None if all source files are local."""

    def _attach_all(self) -> None:
        assert self.spec.cold is not None
        self._tasks: dict[ShardId, LoadTask] = {
            shard.task.shard_id: shard.task for shard in self.spec.cold
        }
        self._inspections_end = time.monotonic() + _INSPECTION_SECONDS
        self._distrusted = {s.task.shard_id: set(s.distrusted) for s in self.spec.cold}
        self._paths = frozenset(_paths(self._tasks.values()))
        self._file_ids = {path: _file_id(path) for path in self._paths}
        self._open_store()
        self.read_failures = ReadFailures(self._is_readable)
        self.read_failures.inherit(dict(self.spec.unread), self.spec.attachments)
        self._locks = {shard_id: threading.Lock() for shard_id in self._tasks}
        self._prepared: set[ShardId] = set()
        # DuckDB checks a path twice: as the pattern in the SQL, and as the file that it matched.
        allowed = sorted(self._paths | set(map(glob.escape, self._paths)))
        listed = ", ".join(map(quoted_text, allowed))
        self._database.execute(f"SET GLOBAL allowed_paths=[{listed}]")
        self._database.execute("SET GLOBAL enable_external_file_cache=false")
        self._database.execute("SET GLOBAL parquet_metadata_cache=false")

    def _open_store(self) -> None:
        """Register a file system for the object store, unless all source files are local."""
        assert self.spec.cold is not None
        urls = [link for shard in self.spec.cold for link in shard.links]
        if not urls:
            return
        from accel_dask.readers.linked_files import LinkedFiles

        files = (file for task in self._tasks.values() for file in task.files)
        self._store = LinkedFiles(dict(urls), files, self.spec.quota.deadline_ms / 1000)
        self._database.register_filesystem(self._store)

    @property
    def links(self) -> Links | None:
        """The signed URLs of the files in an object store, or None if there are no such files."""
        return None if self._store is None else self._store.links

    def _read_part(self, path: str, start: int, end: int) -> bytes:
        if self._store is not None and is_remote(path):
            return self._store.read(path, start, end)
        return read_part(path, start, end)

    def rehearse(self) -> int:
        """Check that the shards marked `is_needed` are readable, and return their files' row count.

        The check reads the Parquet footers of the shards' source files.

        Raises:
            ColdReadFailed: If one of these shards cannot be read.
        """
        assert self.spec.cold is not None
        tasks = [shard.task for shard in self.spec.cold if shard.is_needed]
        until = time.monotonic() + _REHEARSAL_SECONDS
        with self.cursor() as cursor:
            for task in tasks:
                try:
                    if time.monotonic() < until:
                        self._relation(cursor, task)
                    else:  # Out of time: the footers are read when a query needs them.
                        check_files(task.files)
                except (LoadError, duckdb.Error) as error:
                    unavailable = self._store_unavailable_error(str(error))
                    raise unavailable or ColdReadFailed(
                        f"Could not read the source files of {self._owners(task)}: {error}"
                    ) from error
        return sum(file.record_count for task in tasks for file in task.files)

    def inspect(self) -> tuple[InspectionResult, ...]:
        """Verify the statistics of the source files and measure watermarks.

        `spec.inspections` lists the epochs to inspect. Call this before any query runs.

        Raises:
            ColdReadFailed: If a shard cannot be read to measure the watermark.
        """
        began = time.monotonic()
        return tuple(self._inspect(inspection, began) for inspection in self.spec.inspections)

    def _inspect(self, inspection: Inspection, began: float) -> InspectionResult:
        checks_end = min(began + _CHECKING_SECONDS, self._inspections_end)
        with self.cursor() as cursor, interrupted_from(cursor, checks_end):
            contradictions = one_per_column(
                contradiction
                for number, sample in enumerate(inspection.samples)
                if time.monotonic() < (began + _SAMPLING_SECONDS if number else checks_end)
                for contradiction in check_sample(cursor, sample, self._read_part)
            )
        first = self._tasks[inspection.shards[0][0]]
        if distrusted := distrusted_columns(first.columns, contradictions):
            for dataset, epoch, shard_id in self.spec.attachments:
                if (dataset, epoch) == (inspection.dataset, inspection.epoch):
                    self._distrusted[shard_id] |= distrusted
                    self._prepared.discard(shard_id)
        column = next((c for c in first.columns if c.name == inspection.watermark), None)
        return InspectionResult(
            dataset=inspection.dataset,
            epoch=inspection.epoch,
            shard_count=len(inspection.shards),
            contradictions=contradictions,
            watermark=self._watermark(inspection, column, checks_end) if column else None,
        )

    def _watermark(self, inspection: Inspection, column: Column, skip_from: float) -> Watermark:
        """Measure the watermark: the maximum of `column` across the epoch's cold shards.

        If the measurement times out, no error is raised, so the executor keeps running. The result
        describes the problem instead, and the epoch fails to be published.
        """
        shards = [
            (self._tasks[shard_id], None if column.name in self._distrusted[shard_id] else upper)
            for shard_id, upper in inspection.shards
        ]
        with self.cursor() as cursor, interrupted_from(cursor, self._inspections_end):

            def relation_of(task: LoadTask) -> str:
                if time.monotonic() >= self._inspections_end:
                    raise duckdb.InterruptException
                return self._relation(cursor, task)

            try:
                return measure_watermark(cursor, column, shards, relation_of, skip_from)
            except (LoadError, duckdb.Error) as error:
                if unavailable := self._store_unavailable_error(str(error)):
                    raise unavailable from error
                if time.monotonic() < self._inspections_end:
                    raise ColdReadFailed(
                        f"Could not read the source files of {self._owners(shards[0][0])} to "
                        f"measure the watermark: {error}"
                    ) from error
        problem = (
            f"its cold shards could not be read within {_INSPECTION_SECONDS:g} seconds; use a "
            "column that has statistics in all files, or load more shards into memory"
        )
        return Watermark(column=column.name, problem=problem)

    def _relation(self, cursor: duckdb.DuckDBPyConnection, task: LoadTask) -> str:
        """Return the name of the shard's view, creating the view if necessary."""
        if task.shard_id not in self._prepared:
            self._make_view(task, cursor)
            self._prepared.add(task.shard_id)
        return shard_relation(task.shard_id)

    def prepare(
        self, ticket: Ticket, cursor: duckdb.DuckDBPyConnection, check_stopped: Callable[[], None]
    ) -> None:
        """Check the query's source files, and create any missing views of these files.

        Raises:
            ColdReadFailed: If a file is missing, was replaced or cannot be read.
            UnsupportedQuery: If the SQL refers to a file by name.
        """
        super().prepare(ticket, cursor, check_stopped)
        self._refuse_files(ticket.sql)
        for task in self._tasks_of(ticket):
            check_stopped()
            if task.shard_id in self._prepared:
                self._check(task)
            else:
                self._prepare(task, cursor, check_stopped)

    def verify(self, ticket: Ticket) -> None:
        """Check that the files have not changed since `prepare` checked them.

        Raises:
            ColdReadFailed: If a file was replaced or removed during the query.
        """
        for task in self._tasks_of(ticket):
            self._check(task)

    def ended(self, ticket: Ticket, error: BaseException | None) -> None:
        if isinstance(error, ColdReadFailed):
            # A query can read several datasets. If the error names specific datasets, record the
            # failure only for the named datasets.
            owner = rf"\b{re.escape(self.spec.tenant)}\.(%s)\b"
            text = str(error)
            named = [t for t in ticket.tokens if re.search(owner % re.escape(t.dataset), text)]
            for token in named or ticket.tokens:
                self.read_failures.failed(token, ticket.sql, text)
        elif error is None and not ticket.describe_only:
            for token in ticket.tokens:
                self.read_failures.succeeded(token, ticket.sql)

    def _is_readable(self, shard_id: ShardId) -> bool:
        """Return whether all source files of a shard are unchanged and can be opened."""
        task = self._tasks[shard_id]
        try:
            check_files(task.files)
            for path in _paths([task]):
                self._read_part(path, 0, 1)
        except LoadError:
            return False
        except OSError:
            self._exit_if_remounted()  # Only a new executor can open a restored file.
            return False
        return True

    def translate(self, error: BaseException) -> AccelError:
        if self._is_file_error(error):
            self._exit_if_remounted()
            log.error("Could not read a file of tenant %s: %s", self.spec.tenant, error)
            return self._store_unavailable_error(str(error)) or ColdReadFailed(
                f"Could not read a snapshot file for tenant {self.spec.tenant}: "
                f"{_reason(kind_of(error)[1]).rstrip('.')}. Publish the newest snapshot."
            )
        translated = super().translate(error)
        if isinstance(translated, MemoryLimit):
            return MemoryLimit(
                "The query exceeded the memory limit of "
                f"{self.spec.quota.executor_memory_bytes // MIB} MiB in tenant "
                f"{self.spec.tenant}'s cold executor, which reads data that is not in memory. "
                "Make the query more selective, load more shards into memory, or raise "
                f"cold_memory_bytes (now {self.spec.quota.cold_memory_bytes // MIB} MiB, "
                "including process overhead)."
            )
        return translated

    def _exit_if_remounted(self) -> None:
        """Exit the executor if a source file has a new device or inode number.

        This happens when a file system is remounted. The Landlock sandbox allows access only to the
        original inodes. A new executor is therefore needed to read the files.
        """
        if any(_file_id(path) not in (None, original) for path, original in self._file_ids.items()):
            self._on_stuck("the files of its snapshot have new inodes, for example after a remount")

    def _is_file_error(self, error: BaseException) -> bool:
        """Return whether `error` was caused by an unreadable file rather than by the query."""
        kind, text = kind_of(error)
        if kind == "":  # The Parquet reader reports malformed data without an error kind.
            return isinstance(error, duckdb.Error | OSError) and "bad_alloc" not in text
        if kind == "invalid":  # While streaming, a Python exception means an object store error.
            return _PYTHON_TRACEBACK in text
        # A mistake in the query can also cause an "invalid input" error, so check whether the
        # message refers to a file.
        if kind == "invalid input":
            return "Parquet" in text or any(path in text for path in self._paths)
        return kind in {"io", "serialization"}

    def _tasks_of(self, ticket: Ticket) -> Iterator[LoadTask]:
        for token in ticket.tokens:
            for shard_id in token.shards:
                yield self._tasks[shard_id]

    def _check(self, task: LoadTask) -> None:
        try:
            # Inodes are not compared, because mounted buckets do not keep them stable.
            check_files(task.files)
        except SnapshotGone as error:
            raise self._read_error(task, error) from error

    def _prepare(
        self,
        task: LoadTask,
        cursor: duckdb.DuckDBPyConnection,
        check_stopped: Callable[[], None],
    ) -> None:
        lock = self._locks[task.shard_id]
        while not lock.acquire(timeout=_LOCK_POLL_SECONDS):
            check_stopped()
        try:
            if task.shard_id in self._prepared:
                self._check(task)
                return
            self._make_view(task, cursor)
            self._prepared.add(task.shard_id)
        except LoadError as error:
            raise self._read_error(task, error) from error
        finally:
            lock.release()

    def _make_view(self, task: LoadTask, cursor: duckdb.DuckDBPyConnection) -> None:
        """Create the shard's view. Any leftovers of an interrupted attempt are replaced."""
        cursor.execute(f"ATTACH IF NOT EXISTS ':memory:' AS \"{shard_database(task.shard_id)}\"")
        source = open_rows(
            cursor,
            task,
            deleted_rows=shard_relation(task.shard_id, "gone_rows"),
            vectors=shard_relation(task.shard_id, "deletion_vectors"),
            read=self._read_part,
        )
        rows = filtered(task, source.select(self._distrusted[task.shard_id]))
        cursor.execute(f"CREATE OR REPLACE VIEW {shard_relation(task.shard_id)} AS {rows}")

    def _read_error(self, task: LoadTask, error: LoadError) -> ColdReadFailed:
        """Log `error`, and return a client-facing error without the file's path."""
        owners = self._owners(task)
        log.error("Could not read shard %s of %s: %s", task.shard_id, owners, error)
        if (unavailable := self._store_unavailable_error(str(error))) is not None:
            return unavailable
        is_gone = isinstance(error, SnapshotGone)
        problem = "was removed or replaced" if is_gone else f"became unreadable ({error.code})"
        return ColdReadFailed(
            f"The query needs a source file of {owners}, but the file {problem} after the "
            "snapshot was planned. Publish the newest snapshot."
        )

    def _store_unavailable_error(self, text: str) -> ColdStoreUnavailable | None:
        """Return an error if the message `text` says that an object store is not responding.

        Return None for any other message.
        """
        match = _UNRESPONSIVE_STORE.search(text)
        if match is None:
            return None
        shards = {task.shard_id for task in self._tasks.values() if match[1] in _paths([task])}
        names = {a.dataset for a in self.spec.attachments if a.shard_id in shards}
        owners = ", ".join(f"{self.spec.tenant}.{name}" for name in sorted(names))
        return ColdStoreUnavailable(
            f"The object store of {owners} {NOT_RESPONDING} {match[2]}, and some of the "
            "required data is not in memory."
        )

    def _owners(self, task: LoadTask) -> str:
        return ", ".join(
            sorted(
                f"{self.spec.tenant}.{a.dataset}@{a.epoch}"
                for a in self.spec.attachments
                if a.shard_id == task.shard_id
            )
        )

    def _refuse_files(self, sql: str) -> None:
        """Reject SQL that refers to a source file by name.

        A source file can contain rows and columns that the dataset excludes. DuckDB has permission
        to open the file, so such SQL would reveal the excluded data. The gateway already rejects
        such SQL, so this check is a second line of defense.
        """
        for match in _MAY_BE_FILE.finditer(sql):
            quoted = match[1] if match[1] is not None else match[2]
            name = quoted.replace("''", "'") if match[1] is not None else quoted
            name = _FILE_SCHEME.sub("", name.replace('""', '"'))
            # Symbolic links are not followed.
            path = name if is_remote(name) else os.path.abspath(name)  # noqa: PTH100
            if path in self._paths or re.sub(r"\[([*?\[])\]", r"\1", path) in self._paths:
                raise UnsupportedQuery(
                    "Queries cannot read files directly. Query a dataset by its name instead."
                )


def _reason(text: str) -> str:
    """Explain why a file could not be read, in words that are safe to show to clients."""
    if REPLACED in text:
        return f"it {REPLACED}"
    if _PYTHON_TRACEBACK in text:  # The error came from reading an object store.
        return "the object store rejected the request"
    return clean_text(text)


def _file_id(path: str) -> tuple[int, int] | None:
    """Return the device and inode numbers of a file, or None if it does not exist."""
    try:
        status = os.stat(path)  # noqa: PTH116 - pathlib is too slow here
    except OSError:
        return None
    return status.st_dev, status.st_ino


def source_paths(shards: Iterable[ColdShard]) -> tuple[frozenset[str], frozenset[str]]:
    """Return the source files of `shards`, and the directories that DuckDB needs to list.

    DuckDB treats a path with glob characters as a pattern, and lists directories to expand it.
    """
    paths = frozenset(_paths(shard.task for shard in shards))
    return paths, frozenset(match[1] or "/" for path in paths if (match := _LISTED.match(path)))


def _paths(tasks: Iterable[LoadTask]) -> Iterator[str]:
    return (local_path(path) for task in tasks for file in task.files for path in file.paths)
