"""The loader: a short-lived process that builds one shard file and ends.

`run.py` starts it, with a LoadOrder on standard input; it answers with one JSON line. It imports
little, because it starts often.
"""

from __future__ import annotations

import os
import shutil
import sys
import threading
import time
from pathlib import Path
from typing import Final

from accel_dask.errors import AccelError, ShardDamaged
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.load_plan import SHARD_FORMAT, LoadOrder, ShardManifest
from accel_dask.object_stores.objects import ProgressCallback
from accel_dask.system.launch import die_with
from accel_dask.system.ownership import make_own_directory
from accel_dask.worker_plugin.loader.build_shard import (
    build,
    build_from_shards,
    check_size,
    unlink_database,
)
from accel_dask.worker_plugin.loader.fetch import fetch
from accel_dask.worker_plugin.loader.result import LoaderError, LoaderProgress, LoaderResult
from accel_dask.worker_plugin.loader.shard_dir import ShardDir, file_sha256

_TELL_SECONDS: Final = 0.5


def load_shard(order: LoadOrder, tell: ProgressCallback | None = None) -> ShardManifest:
    """Build, validate and publish the ordered shard file; nothing is left behind on failure.

    A shard file that is already there and sound is returned as it is, its source unread. `tell` is
    told how fetching gets on.

    Raises:
        SnapshotGone, ValidationFailed, SchemaUnsupported, NotAcceleratable: the source.
        QuotaExceeded: the shard file, or the memory to build it, is over its budget.
    """
    started = time.monotonic()
    shards = ShardDir(Path(order.shard_dir))
    shards.create()
    shard_id = order.task.shard_id
    if shards.manifest_file(shard_id).exists():
        try:
            return shards.verify(shard_id)
        except ShardDamaged:
            shards.remove(shard_id)
    temporary = shards.temporary_file(shard_id, os.getpid())
    spill = Path(order.spill_dir) / f"{shard_id}.{os.getpid()}.spill"
    try:
        make_own_directory(spill)
        loaded = build_from_shards(order, temporary, spill)
        if loaded is None:
            loaded = build(order, temporary, spill, fetch(order, spill / "objects", tell))
        file_bytes = temporary.stat().st_size
        check_size(order, file_bytes)
        manifest = ShardManifest(
            format_version=SHARD_FORMAT,
            shard_id=shard_id,
            rows=loaded.rows,
            file_bytes=file_bytes,
            file_sha256=file_sha256(temporary),
            row_checksum=loaded.row_checksum,
            columns=order.task.columns,
            stats=loaded.stats,
            fields=loaded.fields,
            contradictions=loaded.contradictions,
            rollup_rows=loaded.rollup_rows,
            load_ms=round((time.monotonic() - started) * 1000),
            peak_memory_bytes=_peak_memory_bytes(),
        )
        return shards.publish(temporary, manifest)
    finally:
        unlink_database(temporary)
        shutil.rmtree(spill, ignore_errors=True)


def _peak_memory_bytes() -> int:
    """The most memory that this process had; `getrusage` would begin with the peak of the
    parent."""
    status = Path("/proc/self/status").read_text(encoding="ascii")
    peak = next(line for line in status.splitlines() if line.startswith("VmHWM:"))
    return int(peak.split()[1]) * 1024


class _Teller:
    """Writes how the load gets on, now and then."""

    def __init__(self, answer: int) -> None:
        self._answer = answer
        self._lock = threading.Lock()
        self._told_at = time.monotonic()

    def __call__(self, fetched_bytes: int, waits_for: str) -> None:
        with self._lock:
            if time.monotonic() - self._told_at < _TELL_SECONDS:
                return
            self._told_at = time.monotonic()
            progress = LoaderProgress(fetched_bytes=fetched_bytes, waits_for=waits_for)
            os.write(self._answer, encode(LoaderResult(progress=progress)) + b"\n")


def main() -> int:
    if len(sys.argv) > 1:
        die_with(int(sys.argv[1]))
    os.umask(0o077)  # also what the engine writes is for this user alone
    answer = os.dup(1)
    os.dup2(2, 1)  # whatever a library prints is not the answer
    order = decode(sys.stdin.buffer.read(), LoadOrder)
    try:
        result = LoaderResult(ok=load_shard(order, _Teller(answer)))
    except AccelError as error:
        result = LoaderResult(error=LoaderError(code=error.code, message=str(error)))
    with os.fdopen(answer, "wb") as stdout:
        stdout.write(encode(result) + b"\n")
    return 0


if __name__ == "__main__":
    # The interpreter's own clean-up takes longer than a small load; all files are closed.
    os._exit(main())
