"""Entry point of the loader, a short-lived process that builds one shard or its rollups.

`run.py` starts it and writes a `LoadOrder` to its standard input. The loader writes progress and
its result as JSON lines. With an argument, the module is the fork server that starts loaders. It
stays in memory, so this module keeps its imports small.
"""

from __future__ import annotations

import logging
import os
import shutil
import sys
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import Final

from accel_dask.errors import AccelError, ShardDamaged
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.load_plan import (
    SHARD_FORMAT,
    LoadOrder,
    LoadTask,
    ShardManifest,
    Split,
)
from accel_dask.object_stores.objects import ProgressCallback
from accel_dask.system.fork_server import serve
from accel_dask.system.ownership import make_own_directory
from accel_dask.worker_plugin.loader.build_shard import (
    build,
    build_from_shards,
    check_size,
    unlink_database,
)
from accel_dask.worker_plugin.loader.fetch import fetch
from accel_dask.worker_plugin.loader.result import LoaderError, LoaderProgress, LoaderResult
from accel_dask.worker_plugin.loader.rollup_files import load_rollups
from accel_dask.worker_plugin.loader.shard_dir import ShardDir, file_digest
from accel_dask.worker_plugin.loader.validate import Loaded

_PROGRESS_SECONDS: Final = 0.5


def load_shard(order: LoadOrder, on_progress: ProgressCallback | None = None) -> ShardManifest:
    """Build and validate the shard file for `order`, and move it into the shard directory.

    If a valid shard file already exists, its manifest is returned without reading the source. On
    failure, no incomplete files are left behind. `on_progress` receives download progress. The
    files of the other `order.buckets` are built too.

    Raises:
        LoadError: If the source is missing, invalid or not supported.
        QuotaExceeded: If the shard file, or the memory needed to build it, exceeds its budget.
    """
    shards = ShardDir(Path(order.shard_dir))
    shards.create()
    shard_id = order.task.shard_id
    missing = [task for task in order.tasks if not _is_stored(shards, task)]
    if not missing:
        return shards.manifest(shard_id)
    temporary = shards.temporary_file(shard_id, os.getpid())
    spill = order.spill_of(os.getpid())
    try:
        make_own_directory(spill)
        builder = cache(partial(_source_builder, order, missing, spill, on_progress))
        for task in missing:
            started, own = time.monotonic(), replace(order, task=task)
            loaded = build_from_shards(own, temporary, spill) or builder()(own, temporary)
            check_size(own, temporary.stat().st_size)
            stored = shards.publish(temporary, _manifest(task, loaded, temporary, started))
            order = replace(order, max_file_bytes=order.max_file_bytes - stored.file_bytes)
        return shards.manifest(shard_id)
    finally:
        unlink_database(temporary)
        shutil.rmtree(spill, ignore_errors=True)


def load_split(order: LoadOrder, on_progress: ProgressCallback | None = None) -> Split:
    """Divide the files of `order.split` into all buckets. See `load_shard` for errors."""
    from accel_dask.worker_plugin.loader.buckets import divide

    assert order.split is not None
    spill = order.spill_of(os.getpid())
    try:
        make_own_directory(spill)
        return divide(order, order.split, order.task.buckets, spill, on_progress)
    finally:
        shutil.rmtree(spill, ignore_errors=True)


def _is_stored(shards: ShardDir, task: LoadTask) -> bool:
    """Return whether the task's shard has a valid file. A damaged file is removed."""
    if not shards.manifest_file(task.shard_id).exists():
        return False
    try:
        shards.verify(task.shard_id)
    except ShardDamaged:
        shards.remove(task.shard_id)
        return False
    return True


def _source_builder(
    order: LoadOrder, tasks: Sequence[LoadTask], spill: Path, on_progress: ProgressCallback | None
) -> Callable[[LoadOrder, Path], Loaded]:
    """Fetch the source files, and return a function that builds the file of one of `tasks`."""
    if order.task.distribution is None:
        return partial(build, spill=spill, path_of=fetch(order, spill / "objects", on_progress))
    # Importing Arrow takes longer than a small load without a key.
    from accel_dask.worker_plugin.loader.buckets import bucket_builder

    return bucket_builder(order, tasks, spill, on_progress)


def _manifest(task: LoadTask, loaded: Loaded, file: Path, started: float) -> ShardManifest:
    return ShardManifest(
        format_version=SHARD_FORMAT,
        shard_id=task.shard_id,
        rows=loaded.rows,
        file_bytes=file.stat().st_size,
        file_digest=file_digest(file),
        row_checksum=loaded.row_checksum,
        columns=task.columns,
        stats=loaded.stats,
        fields=loaded.fields,
        periods=loaded.periods,
        distinct_values=loaded.distinct_values,
        dependencies=loaded.dependencies,
        skews=loaded.skews,
        contradictions=loaded.contradictions,
        load_ms=round((time.monotonic() - started) * 1000),
        peak_memory_bytes=_peak_memory_bytes(),
    )


def _peak_memory_bytes() -> int:
    """Return this process's peak memory use in bytes.

    The value is read from `/proc`, because `getrusage` would include the parent process's peak.
    """
    status = Path("/proc/self/status").read_text(encoding="ascii")
    peak = next(line for line in status.splitlines() if line.startswith("VmHWM:"))
    return int(peak.split()[1]) * 1024


class _ProgressWriter:
    """A callback that writes rate-limited progress lines to the host."""

    def __init__(self, result_fd: int) -> None:
        self._result_fd = result_fd
        self._lock = threading.Lock()
        self._written_at = time.monotonic()

    def __call__(self, fetched_bytes: int, waits_for: str) -> None:
        with self._lock:
            if time.monotonic() - self._written_at < _PROGRESS_SECONDS:
                return
            self._written_at = time.monotonic()
            progress = LoaderProgress(fetched_bytes=fetched_bytes, waits_for=waits_for)
            os.write(self._result_fd, encode(LoaderResult(progress=progress)) + b"\n")


def main() -> int:
    os.umask(0o077)  # Files that DuckDB creates must also be private to this user.
    result_fd = os.dup(1)
    os.dup2(2, 1)  # Keep output from libraries out of the result stream.
    logging.basicConfig(format="%(message)s")  # The host copies standard error to its own log.
    logging.getLogger("accel_dask").setLevel(logging.INFO)
    order = decode(sys.stdin.buffer.read(), LoadOrder)
    try:
        if order.rollups:
            result = LoaderResult(rollups=load_rollups(order, _ProgressWriter(result_fd)))
        elif order.split:
            result = LoaderResult(split=load_split(order, _ProgressWriter(result_fd)))
        else:
            result = LoaderResult(ok=load_shard(order, _ProgressWriter(result_fd)))
    except AccelError as error:
        result = LoaderResult(error=LoaderError(code=error.code, message=str(error)))
    with os.fdopen(result_fd, "wb") as stdout:
        stdout.write(encode(result) + b"\n")
    return 0


if __name__ == "__main__":
    if len(sys.argv) > 1:
        serve(int(sys.argv[1]), main)
    # Skip interpreter shutdown, which takes longer than a small load. All files are closed.
    os._exit(main())
