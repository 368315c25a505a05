"""A cold executor's DuckDB: each shard is a view over the files of its source.

The view has the name that a shard file's table has in other executors, and selects just what the
loader puts there, so that one SQL text runs on both. DuckDB is locked down to the files of the
shards. A view is made when a query first needs it.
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
    REPLACED,
    SILENT,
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
"""For reading footers before READY; an executor that is not READY in 30 s is given up."""
_SAMPLING_SECONDS: Final = 3.0
"""After this time no further sample files are read."""
_CHECKING_SECONDS: Final = 8.0
"""After this time nothing is read only to check statistics."""
_INSPECTION_SECONDS: Final = 25.0
"""From the engine's creation to the end of all inspections."""
_MAY_BE_FILE: Final = re.compile(
    r"""(?:\b(?:FROM|JOIN|TABLE|DESC|DESCRIBE|SHOW|SUMMARIZE|PIVOT|UNPIVOT)|,|\()\s*"""
    r"""(?:'((?:[^']|'')*)'|"((?:[^"]|"")*)")""",
    re.IGNORECASE,
)
"""Where a file's name may stand. There are no comments in what `check_select` lets through."""
_OF_PYTHON: Final = "Traceback"
_SILENT_STORE: Final = re.compile(rf"the store of (\S.*?) {SILENT} ([^\s\"']+)")
_LISTED: Final = re.compile(r"([^*?\[]*)/[^/*?\[]*[*?\[]")
"""What stands before the first name of a path that has such a character."""
_FILE_SCHEME: Final = re.compile(r"^file:(//(localhost)?)?(?=/)")


class ColdEngine(Engine):
    """An `Engine` over files that others may change: every query checks them before and after."""

    _store: LinkedFiles | None = None
    """None: no file is in an object store."""

    def _attach_all(self) -> None:
        assert self.spec.cold is not None
        self._tasks: dict[ShardId, LoadTask] = {
            shard.task.shard_id: shard.task for shard in self.spec.cold
        }
        self._inspections_end = time.monotonic() + _INSPECTION_SECONDS
        self._distrusted = {s.task.shard_id: set(s.distrusted) for s in self.spec.cold}
        self._paths = frozenset(_paths(self._tasks.values()))
        self._places = {path: _place(path) for path in self._paths}
        self._open_store()
        self.read_failures = ReadFailures(self._is_readable)
        self.read_failures.inherit(dict(self.spec.unread), self.spec.attachments)
        self._locks = {shard_id: threading.Lock() for shard_id in self._tasks}
        self._prepared: set[ShardId] = set()
        # A path is looked at twice: as the pattern that stands in the SQL, and as what it matched.
        allowed = sorted(self._paths | set(map(glob.escape, self._paths)))
        listed = ", ".join(map(quoted_text, allowed))
        self._database.execute(f"SET GLOBAL allowed_paths=[{listed}]")
        self._database.execute("SET GLOBAL enable_external_file_cache=false")
        self._database.execute("SET GLOBAL parquet_metadata_cache=false")

    def _open_store(self) -> None:
        """Let DuckDB read the files that are in an object store, if there are any."""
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
        """Of the files in an object store; None: there are none."""
        return None if self._store is None else self._store.links

    def _read_part(self, path: str, start: int, end: int) -> bytes:
        if self._store is not None and is_remote(path):
            return self._store.read(path, start, end)
        return read_part(path, start, end)

    def rehearse(self) -> int:
        """Read the footers of shards that must be readable; the rows of their files.

        Raises:
            ColdReadFailed: one cannot be read.
        """
        assert self.spec.cold is not None
        tasks = [shard.task for shard in self.spec.cold if shard.is_needed]
        until = time.monotonic() + _REHEARSAL_SECONDS
        with self.cursor() as cursor:
            for task in tasks:
                try:
                    if time.monotonic() < until:
                        self._relation(cursor, task)
                    else:  # footers are read when a query wants them
                        check_files(task.files)
                except (LoadError, duckdb.Error) as error:
                    silent = self._silent_store(str(error))
                    raise silent or ColdReadFailed(f"{self._owners(task)}: {error}") from error
        return sum(file.record_count for task in tasks for file in task.files)

    def inspect(self) -> tuple[InspectionResult, ...]:
        """Carry out the inspections of the spec. Call it before any query runs.

        Raises:
            ColdReadFailed: a shard cannot be read for its watermark.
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
        """Measure the watermark. Running out of time fails its epoch, and not the executor."""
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
                if silent := self._silent_store(str(error)):
                    raise silent from error
                if time.monotonic() < self._inspections_end:
                    raise ColdReadFailed(f"{self._owners(shards[0][0])}: {error}") from error
        problem = (
            f"its cold shards could not be read within {_INSPECTION_SECONDS:g} seconds; use a "
            "column that has statistics in all files, or keep more shards in memory"
        )
        return Watermark(column=column.name, problem=problem)

    def _relation(self, cursor: duckdb.DuckDBPyConnection, task: LoadTask) -> str:
        """Return the name of the shard's view, which is created if it does not exist."""
        if task.shard_id not in self._prepared:
            self._make_view(task, cursor)
            self._prepared.add(task.shard_id)
        return shard_relation(task.shard_id)

    def prepare(
        self, ticket: Ticket, cursor: duckdb.DuckDBPyConnection, check_stopped: Callable[[], None]
    ) -> None:
        """Check the files of all shards of `ticket`, and make the views that are missing.

        Raises:
            ColdReadFailed: a file is gone, was replaced or cannot be read.
            UnsupportedQuery: the SQL names a file.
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
        """Check that the files are still those that were checked before.

        Raises:
            ColdReadFailed: one was replaced or removed meanwhile.
        """
        for task in self._tasks_of(ticket):
            self._check(task)

    def ended(self, ticket: Ticket, error: BaseException | None) -> None:
        if isinstance(error, ColdReadFailed):
            # Of a join, the error tells whose file it is, if it knows.
            owner = rf"\b{re.escape(self.spec.tenant)}\.(%s)\b"
            text = str(error)
            named = [t for t in ticket.tokens if re.search(owner % re.escape(t.dataset), text)]
            for token in named or ticket.tokens:
                self.read_failures.failed(token, ticket.sql, text)
        elif error is None and not ticket.describe_only:
            for token in ticket.tokens:
                self.read_failures.succeeded(token, ticket.sql)

    def _is_readable(self, shard_id: ShardId) -> bool:
        """Return whether every file of a shard is the planned one and can be opened."""
        task = self._tasks[shard_id]
        try:
            check_files(task.files)
            for path in _paths([task]):
                self._read_part(path, 0, 1)
        except LoadError:
            return False
        except OSError:
            self._end_if_moved()  # only a new executor may open a file that was restored
            return False
        return True

    def translate(self, error: BaseException) -> AccelError:
        if self._is_of_file(error):
            self._end_if_moved()
            log.error("a file of tenant %s cannot be read: %s", self.spec.tenant, error)
            return self._silent_store(str(error)) or ColdReadFailed(
                f"a file of the snapshot could not be read for tenant {self.spec.tenant}: "
                f"{_reason(kind_of(error)[1])}; publish the newest snapshot"
            )
        translated = super().translate(error)
        if isinstance(translated, MemoryLimit):
            return MemoryLimit(
                f"the query needs more memory than tenant {self.spec.tenant}'s cold executor has "
                f"({self.spec.quota.executor_memory_bytes // MIB} MiB); filter or aggregate more, "
                "hold more shards in memory, or ask for a larger cold_memory_bytes, of which the "
                f"process itself needs some (now {self.spec.quota.cold_memory_bytes // MIB} MiB)"
            )
        return translated

    def _end_if_moved(self) -> None:
        """The kernel lets this process read the files that were there at its start. The same ones
        from a file system that was mounted again are others to it; the next executor has them."""
        if any(_place(path) not in (None, was) for path, was in self._places.items()):
            self._on_stuck("the files of its snapshot are there anew, as after a new mount")

    def _is_of_file(self, error: BaseException) -> bool:
        """Whether it was a file that could not be read, and not the query that is wrong."""
        kind, text = kind_of(error)
        if kind == "":  # the Parquet reader's own, of bytes that are not what it expects
            return isinstance(error, duckdb.Error | OSError) and "bad_alloc" not in text
        if kind == "invalid":  # what Python raised inside of an open result: a store's error
            return _OF_PYTHON in text
        if kind == "invalid input":  # of a query too, which may quote anything
            return "Parquet" in text or any(path in text for path in self._paths)
        return kind in {"io", "serialization"}

    def _tasks_of(self, ticket: Ticket) -> Iterator[LoadTask]:
        for token in ticket.tokens:
            for shard_id in token.shards:
                yield self._tasks[shard_id]

    def _check(self, task: LoadTask) -> None:
        try:
            # No inodes: mounted buckets may give a file another one later.
            check_files(task.files)
        except SnapshotGone as error:
            raise self._failed(task, error) from error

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
            raise self._failed(task, error) from error
        finally:
            lock.release()

    def _make_view(self, task: LoadTask, cursor: duckdb.DuckDBPyConnection) -> None:
        """What an earlier attempt has left, interrupted, is made again."""
        cursor.execute(f"ATTACH IF NOT EXISTS ':memory:' AS \"{shard_database(task.shard_id)}\"")
        source = open_rows(
            cursor,
            task,
            gone_rows=shard_relation(task.shard_id, "gone_rows"),
            vectors=shard_relation(task.shard_id, "deletion_vectors"),
            read=self._read_part,
        )
        rows = filtered(task, source.select(self._distrusted[task.shard_id]))
        cursor.execute(f"CREATE OR REPLACE VIEW {shard_relation(task.shard_id)} AS {rows}")

    def _failed(self, task: LoadTask, error: LoadError) -> ColdReadFailed:
        """Which file it is, is for the operator's eyes alone."""
        owners = self._owners(task)
        log.error("shard %s of %s: %s", task.shard_id, owners, error)
        if (silent := self._silent_store(str(error))) is not None:
            return silent
        is_gone = isinstance(error, SnapshotGone)
        why = "is gone or was replaced" if is_gone else f"cannot be read right ({error.code})"
        return ColdReadFailed(
            f"a file of {owners}, of which shards are read from the source, {why} since the "
            "snapshot was planned; publish the newest snapshot"
        )

    def _silent_store(self, text: str) -> ColdStoreUnavailable | None:
        """What the text of an error says of an object store that does not answer, if it does."""
        match = _SILENT_STORE.search(text)
        if match is None:
            return None
        shards = {task.shard_id for task in self._tasks.values() if match[1] in _paths([task])}
        names = {a.dataset for a in self.spec.attachments if a.shard_id in shards}
        owners = ", ".join(f"{self.spec.tenant}.{name}" for name in sorted(names))
        return ColdStoreUnavailable(
            f"the store of {owners} {SILENT} {match[2]}, and not all of its data is in memory"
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
        """The door is open for the files of the shards, which hold more than the shards do. The
        gateway lets no query name a file; this is the second lock."""
        for match in _MAY_BE_FILE.finditer(sql):
            quoted = match[1] if match[1] is not None else match[2]
            name = quoted.replace("''", "'") if match[1] is not None else quoted
            name = _FILE_SCHEME.sub("", name.replace('""', '"'))
            # Links are not followed.
            path = name if is_remote(name) else os.path.abspath(name)  # noqa: PTH100
            if path in self._paths or re.sub(r"\[([*?\[])\]", r"\1", path) in self._paths:
                raise UnsupportedQuery("files are not available here")


def _reason(text: str) -> str:
    """Why a file could not be read, for whoever asked."""
    if REPLACED in text:
        return f"it {REPLACED}"
    if _OF_PYTHON in text:  # of reading an object store
        return "its store refuses"
    return clean_text(text)


def _place(path: str) -> tuple[int, int] | None:
    """What tells a file from another one of the same name; None: it is not there."""
    try:
        status = os.stat(path)  # noqa: PTH116 - of many files
    except OSError:
        return None
    return status.st_dev, status.st_ino


def source_paths(shards: Iterable[ColdShard]) -> tuple[frozenset[str], frozenset[str]]:
    """The files that `shards` are read from, and the directories that the engine lists, with all
    below them, on its way there: it does where a name has characters of a pattern."""
    paths = frozenset(_paths(shard.task for shard in shards))
    return paths, frozenset(match[1] or "/" for path in paths if (match := _LISTED.match(path)))


def _paths(tasks: Iterable[LoadTask]) -> Iterator[str]:
    return (local_path(path) for task in tasks for file in task.files for path in file.paths)
