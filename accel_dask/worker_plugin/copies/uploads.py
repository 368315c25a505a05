"""Keeps a copy of each of a host's files in the shard store, and tracks whether the store works."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Container, Iterator
from dataclasses import dataclass
from typing import Final

from accel_dask.errors import AccelError, ShardDamaged, ShardStoreUnavailable
from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import DatasetId, ShardId, WorkerId
from accel_dask.model.tenant import MIB
from accel_dask.shard_store.signing import OpenCopy, copy_bytes
from accel_dask.shard_store.store import ShardStore, StoredCopy
from accel_dask.system.retry import Backoff
from accel_dask.worker_plugin.copies.choices import DatasetFile, placed_files
from accel_dask.worker_plugin.known_files import ShardFiles
from accel_dask.worker_plugin.loader.shard_dir import verified_chunks

logger = logging.getLogger(__name__)

_AUDIT_SECONDS: Final = 60.0
"""How often a host lists the store, to find the copies that were deleted or changed."""
_FOLLOWER_SECONDS: Final = 10.0
"""How long the other hosts of a new file wait for its first host to copy it."""
_KEEP_SECONDS: Final = 30.0
"""How long a file that is no longer needed can stay in memory while it waits to be copied."""
_HANG_SECONDS: Final = 60.0
_CLOSE_SECONDS: Final = 5.0
_BACKOFF: Final = Backoff(1.0, 30.0)
_MAX_LISTINGS: Final = 4
"""Above this number of datasets, one listing of the whole store replaces one for each dataset."""


@dataclass(slots=True)
class _Entry:
    """What the host knows about the copy of one of its files."""

    due_at: float
    """The monotonic time of the next check."""
    keep_until: float = math.inf
    is_stored: bool = False
    seen: StoredCopy | None = None
    """The listing's entry when the copy was last found to be intact."""


class Uploads:
    """Copies files to the store on a background thread. No other method waits for the store."""

    def __init__(
        self,
        store: ShardStore | None,
        worker: WorkerId,
        files: ShardFiles,
        view: Callable[[], ClusterView],
        is_view_fresh: Callable[[], bool],
        on_change: Callable[[], None],
    ) -> None:
        self._store = store
        self._worker = worker
        self._files = files
        self._view = view
        self._is_view_fresh = is_view_fresh
        self._on_change = on_change
        self._changed = threading.Condition()
        self._entries: dict[DatasetFile, _Entry] = {}
        self._damaged: set[DatasetFile] = set()
        self._read_failure = self._write_failure = ""
        self._progress_at = math.inf
        """The time of the thread's latest progress, or infinity while the thread is idle."""
        self._is_closed = False

    def start(self) -> None:
        if self._store is not None:
            threading.Thread(target=self._run, name="shard-upload", daemon=True).start()

    def close(self) -> None:
        """Stop, after waiting briefly for the files that have no copy yet."""
        with self._changed:
            for entry in self._entries.values():
                entry.due_at = entry.due_at if entry.due_at == math.inf else 0.0
            self._changed.notify_all()
            self._changed.wait_for(
                lambda: self.problem or all(e.due_at == math.inf for e in self._entries.values()),
                _CLOSE_SECONDS,
            )
            self._is_closed = True
            self._changed.notify_all()

    # The state of the store

    @property
    def problem(self) -> str:
        """Why the store cannot be used, or "" if it works or none is configured."""
        return self._unreadable_because or self._write_failure

    @property
    def is_readable(self) -> bool:
        """Whether loads should try the store. After a failure, they skip it until it responds."""
        return self._store is not None and not self._unreadable_because

    @property
    def why_unread(self) -> str:
        """Why `is_readable` is False, as a clause."""
        if self._store is None:
            return "the shard store is not configured"
        return f"the shard store is failing ({self._unreadable_because.rstrip('.')})"

    @property
    def _unreadable_because(self) -> str:
        if self._store is not None and time.monotonic() - self._progress_at > _HANG_SECONDS:
            return f"{self._store.location} has not responded for {_HANG_SECONDS:g} s."
        return self._read_failure

    @property
    def pending(self) -> int:
        """The number of files of which the store is not known to have a copy."""
        with self._changed:
            return sum(not entry.is_stored for entry in self._entries.values())

    def is_stored(self, file: DatasetFile) -> bool:
        """Return whether the store is readable, and had a copy of `file` at the last check."""
        entry = self._entries.get(file)
        return entry is not None and entry.is_stored and self.is_readable

    def confirm(self, file: DatasetFile) -> bool:
        """Return whether the copy of `file` is unchanged. If it is not, schedule an upload.

        This method can block.
        """
        if (entry := self._entries.get(file)) is None:
            return False
        if self.is_stored(file) and entry.seen is not None:
            if self._list({file.dataset}).get(file) == entry.seen:
                return True
            entry.is_stored = False
        if not entry.is_stored:
            with self._changed:
                entry.due_at = min(entry.due_at, time.monotonic())
                self._changed.notify_all()
        return False

    def open_stored(self, file: DatasetFile) -> OpenCopy | None:
        """Start to read the copy of `file`, as `ShardStore.get` does. This method can block."""
        return self._store.get(*file, key) if self._store and (key := self._key()) else None

    def read_failed(self, file: DatasetFile, error: Exception) -> None:
        """Record that the copy of `file` is unusable. It is replaced once the host has the file."""
        with self._changed:
            self._entries.pop(file, None)
            self._damaged.add(file)
            if not isinstance(error, ShardDamaged):
                self._read_failure = str(error)
                self._changed.notify_all()
        self._on_change()

    def follow(self, view: ClusterView, verified: Container[ShardId]) -> frozenset[ShardId]:
        """Schedule the copies of new files.

        Return the files that are no longer assigned to the host, but must stay until they are
        copied. A rollback can need an epoch that was served for only a moment.
        """
        if self._store is None:
            return frozenset()
        placed, now, kept = placed_files(view, self._worker), time.monotonic(), set[ShardId]()
        with self._changed:
            self._damaged &= placed.keys()
            for file in placed.keys() - self._entries.keys():
                if file.shard_id in verified:
                    self._entries[file] = _Entry(now if placed[file] else now + _FOLLOWER_SECONDS)
                    self._changed.notify_all()
            for file in self._entries.keys() - placed.keys():
                entry = self._entries[file]
                entry.keep_until = min(entry.keep_until, now + _KEEP_SECONDS)
                is_late = now > entry.keep_until or file.shard_id not in verified
                if entry.is_stored or is_late or self.problem or _is_deleted(view, file.dataset):
                    del self._entries[file]
                else:
                    entry.due_at = min(entry.due_at, now)
                    kept.add(file.shard_id)
                    self._changed.notify_all()
        return frozenset(kept)

    # Methods that run on the background thread

    def _run(self) -> None:
        audit_at, retry_at, failures = time.monotonic() + _AUDIT_SECONDS, 0.0, 0
        while self._wait(audit_at, retry_at):
            before, now = (self.problem, self.pending), time.monotonic()
            self._progress_at = now
            try:
                self._check(is_audit=now >= audit_at)
                audit_at = audit_at if now < audit_at else time.monotonic() + _AUDIT_SECONDS
                self._write_failure, failures = "", 0
            except Exception as error:
                if not isinstance(error, AccelError):
                    logger.exception("Worker %s could not copy its files", self._worker)
                elif not failures:
                    logger.warning("Worker %s: %s", self._worker, error)
                self._write_failure, failures = str(error), failures + 1
                retry_at = time.monotonic() + _BACKOFF.delay(failures)
            has_hung = time.monotonic() - now > _HANG_SECONDS
            self._progress_at = math.inf
            if has_hung or before != (self.problem, self.pending):
                self._on_change()

    def _wait(self, audit_at: float, retry_at: float) -> bool:
        """Wait until there is work. Return False if the host is stopping."""
        with self._changed:
            self._changed.notify_all()
            while not self._is_closed:
                due_at = min([audit_at, *(entry.due_at for entry in self._entries.values())])
                delay = max(retry_at, 0.0 if self.problem else due_at) - time.monotonic()
                if delay <= 0:
                    return True
                self._changed.wait(delay)
            return False

    def _check(self, *, is_audit: bool) -> None:
        """Copy each file that is due, unless the store has an intact copy of it."""
        now = time.monotonic()
        with self._changed:
            entries = sorted(self._entries.items(), key=lambda item: item[1].due_at)
        due = {file: entry for file, entry in entries if is_audit or entry.due_at <= now}
        if not due and not self.problem:
            return
        listed, written = self._list({file.dataset for file in due}), {}
        for file, entry in due.items():
            entry.is_stored &= file in listed and listed[file] == entry.seen
            entry.due_at = min(entry.due_at, now)
        for file, entry in due.items():
            if self._is_closed or self._entries.get(file) is not entry:
                continue
            # If the copy fails, the other files go first next time.
            entry.due_at = self._progress_at = time.monotonic()
            if entry.is_stored or self._is_intact(file, listed.get(file), entry.seen):
                entry.is_stored, entry.seen = True, listed.get(file)
            elif not self._is_view_fresh():  # The dataset might have been deleted.
                entry.due_at = time.monotonic() + _FOLLOWER_SECONDS
                continue
            elif self._put(file):
                written[file], entry.is_stored, entry.seen = entry, True, None
            entry.due_at = math.inf
        if written:
            self._confirm(written)

    def _confirm(self, written: dict[DatasetFile, _Entry]) -> None:
        """Record the new copies, and delete those whose dataset was deleted during the upload."""
        assert self._store is not None
        listed = self._list({file.dataset for file in written})
        for file, entry in written.items():
            entry.seen = listed.get(file)
            if entry.seen is not None and _is_deleted(self._view(), file.dataset):
                self._store.delete([entry.seen])

    def _list(self, datasets: set[DatasetId]) -> dict[DatasetFile, StoredCopy]:
        assert self._store is not None
        try:
            scopes = datasets if 0 < len(datasets) <= _MAX_LISTINGS else [None]
            copies = [copy for scope in scopes for copy in self._store.list(scope)]
        except ShardStoreUnavailable as error:
            self._read_failure = str(error)
            raise
        self._read_failure = ""
        return {DatasetFile(one.dataset, one.shard_id): one for one in copies if one.is_complete}

    def _is_intact(
        self, file: DatasetFile, listed: StoredCopy | None, seen: StoredCopy | None
    ) -> bool:
        """Check a copy's manifest and size. If the copy has changed since `seen`, read it all."""
        if listed is None or file in self._damaged:
            return False
        try:
            copy = self.open_stored(file)
            if copy is None or copy_bytes(copy.manifest) != listed.size_bytes:
                return False
            if seen is not None:
                deque(self._with_progress(copy.chunks), maxlen=0)
        except AccelError as error:
            logger.warning("Worker %s replaces a copy in the shard store: %s", self._worker, error)
            return False
        return True

    def _put(self, file: DatasetFile) -> bool:
        """Copy `file` to the store. Return False if the file or its dataset no longer exists."""
        assert self._store is not None
        manifest, key = self._files.manifest(file.shard_id), self._key()
        if manifest is None or not key or _is_deleted(self._view(), file.dataset):
            return False
        is_damaged = False

        def content() -> Iterator[bytes]:
            nonlocal is_damaged
            try:  # A file that was damaged in memory must not get a valid signature.
                with self._files.shard_dir.shard_file(file.shard_id).open("rb") as opened:
                    yield from verified_chunks(iter(lambda: opened.read(MIB), b""), manifest)
            except OSError, ShardDamaged:
                is_damaged = True
                raise

        try:
            self._store.put(file.dataset, manifest, self._with_progress(content()), key)
        except Exception:  # obstore wraps the errors of `content` in various ways.
            if not is_damaged:
                raise
            self._files.recheck(file.shard_id)
            self._on_change()
            return False
        with self._changed:
            self._damaged.discard(file)
        return True

    def _with_progress[C](self, chunks: Iterator[C]) -> Iterator[C]:
        for chunk in chunks:
            self._progress_at = time.monotonic()
            yield chunk

    def _key(self) -> bytes:
        meta = self._view().meta
        return bytes.fromhex(meta.shard_key) if meta else b""


def _is_deleted(view: ClusterView, dataset: DatasetId) -> bool:
    is_missing = view.dataset(dataset) is None or view.tenant(dataset.tenant) is None
    return is_missing and not view.is_restoring
