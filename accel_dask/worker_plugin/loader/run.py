"""Run a loader process on behalf of the host agent and wait for its result."""

from __future__ import annotations

import logging
import re
import shutil
import signal
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from accel_dask.errors import LoaderCrashed, MalformedData, error_class
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.load_plan import LoadOrder, ShardManifest
from accel_dask.system.fork_server import ForkServer
from accel_dask.system.launch import Job, JobOutput
from accel_dask.worker_plugin.loader.result import LoaderProgress, LoaderResult
from accel_dask.worker_plugin.loader.shard_dir import LOADER_MODULE, ShardDir, is_live_loader

logger = logging.getLogger(__name__)

_STDERR_TAIL: Final = 2_000
_LOGGED_LINES: Final = 50
_SPILL: Final = re.compile(r"[0-9a-f]{32}\.(\d+)\.spill")


def run_loader(
    order: LoadOrder,
    join_files: Sequence[str] = (),
    abort_reason: Callable[[int], str] = lambda _: "",
    on_progress: Callable[[LoaderProgress], None] = lambda _: None,
    server: ForkServer | None = None,
) -> ShardManifest:
    """Build the shard file of `order` in a new process, and return its manifest.

    The temporary files of the process are removed even if it crashes.

    Args:
        join_files: The files through which the process joins its control group.
        abort_reason: Polled with the process ID. It returns a reason to abort, or an empty string.
        on_progress: Receives progress updates while the loader downloads from an object store.
        server: The fork server for `LOADER_MODULE`. By default, one is started for this load.

    Raises:
        LoadError: If the loader reported a failure.
        QuotaExceeded: If the loader reported that it exceeded a budget.
        LoaderCrashed: If the loader could not start, exited without a result, or was aborted.
    """
    with closing(ForkServer(LOADER_MODULE)) as own:
        manifest = loader_result(order, join_files, abort_reason, on_progress, server or own).ok
    if manifest is None:
        raise LoaderCrashed(f"{order}: the loader reported neither a shard nor an error.")
    return manifest


def loader_result(
    order: LoadOrder,
    join_files: Sequence[str],
    abort_reason: Callable[[int], str],
    on_progress: Callable[[LoaderProgress], None],
    server: ForkServer,
) -> LoaderResult:
    """Run a loader process and return its result. See `run_loader` for arguments and errors."""
    try:
        job = Job(server.launch)
    except OSError as error:
        raise LoaderCrashed(f"{order}: the loader could not be started: {error}") from error

    def poll(line: bytes) -> None:
        if line and (progress := decode(line, LoaderResult).progress):
            on_progress(progress)
        if reason := abort_reason(job.pid):
            raise LoaderCrashed(f"{order}: {reason}")

    try:
        with job:
            _confine(order, job.pid, join_files)
            output = job.run(encode(order), poll)
    finally:
        _clean_after(order, job.pid)
    fields = {"role": "loader", "tenant": order.tenant, "dataset": order.dataset}
    for line in output.stderr.decode(errors="replace").splitlines()[-_LOGGED_LINES:]:
        logger.info("Loader of %s: %s", order, line, extra=fields)
    return _result(order, output)


def _confine(order: LoadOrder, pid: int, join_files: Sequence[str]) -> None:
    """Move the loader process into its control groups. Call this before the loader starts work."""
    for file in join_files:
        try:
            Path(file).write_text(str(pid), encoding="ascii")
        except ProcessLookupError:  # It has already exited, and its output explains why.
            return
        except OSError as error:
            raise LoaderCrashed(
                f"{order}: the loader could not join its control group, because writing to "
                f"{file} failed."
            ) from error


def _result(order: LoadOrder, output: JobOutput) -> LoaderResult:
    try:
        result = decode(output.last_line, LoaderResult)
    except MalformedData as error:
        message = output.stderr.decode(errors="replace")[-_STDERR_TAIL:].strip()
        raise LoaderCrashed(
            f"{order}: the loader {_describe_exit(output.returncode)} without a result"
            + (f": {message}" if message else "")
        ) from error
    if result.error is None:
        return result
    raise error_class(result.error.code)(result.error.message)


def _describe_exit(returncode: int) -> str:
    if returncode >= 0:
        return f"exited with code {returncode}"
    try:
        return f"was killed by {signal.Signals(-returncode).name}"
    except ValueError:
        return f"was killed by signal {-returncode}"


def _clean_after(order: LoadOrder, pid: int) -> None:
    """Remove the temporary and incomplete files of a loader that has exited."""
    shards = ShardDir(Path(order.shard_dir))
    for task in order.tasks:
        shards.remove_if_incomplete(task.shard_id)
    file = shards.temporary_file(order.task.shard_id, pid)
    for left in (file, file.with_name(file.name + ".wal"), file.with_suffix(".json")):
        left.unlink(missing_ok=True)
    shutil.rmtree(order.spill_of(pid), ignore_errors=True)


def clean_spill(spill_dir: Path) -> None:
    """Remove the spill directories of crashed loaders. The host calls this at startup."""
    if not spill_dir.is_dir():
        return
    for left in spill_dir.iterdir():
        match = _SPILL.fullmatch(left.name)
        if match and not is_live_loader(int(match[1])):
            logger.info("Removing the spill directory of a crashed loader: %s", left)
            shutil.rmtree(left, ignore_errors=True)
