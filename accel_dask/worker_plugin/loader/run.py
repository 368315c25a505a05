"""Run a loader process and wait for what it says; used by the host agent's loads."""

from __future__ import annotations

import logging
import re
import shutil
import signal
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from accel_dask.errors import InvariantViolated, LoaderCrashed, error_class
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.load_plan import LoadOrder, ShardManifest
from accel_dask.system.launch import Job, JobOutput
from accel_dask.worker_plugin.loader.result import LoaderProgress, LoaderResult
from accel_dask.worker_plugin.loader.shard_dir import ShardDir, is_live_loader

logger = logging.getLogger(__name__)

_COMMAND: Final = (sys.executable, "-m", "accel_dask.worker_plugin.loader.main")
_STDERR_TAIL: Final = 2_000
_SPILL: Final = re.compile(r"[0-9a-f]{32}\.(\d+)\.spill")


def run_loader(
    order: LoadOrder,
    join_files: Sequence[str] = (),
    why_end: Callable[[int], str] = lambda _: "",
    tell: Callable[[LoaderProgress], None] = lambda _: None,
) -> ShardManifest:
    """Build the ordered shard file in a process of its own; its manifest. Nothing else of the
    process stays behind, however it ends.

    `join_files`: of the control group that it runs in. `why_end` is asked again and again, with its
    id, whether it must end; empty: it may go on. `tell` hears again and again how it gets on, if it
    fetches from an object store.

    Raises:
        LoadError, QuotaExceeded: what the loader reported.
        LoaderCrashed: it could not start, ended without a result, or had to end.
    """
    try:
        job = Job(_COMMAND)
    except OSError as error:
        raise LoaderCrashed(f"{order}: its loader cannot be started: {error}") from error

    def poll(line: bytes) -> None:
        if line and (progress := decode(line, LoaderResult).progress):
            tell(progress)
        if because := why_end(job.pid):
            raise LoaderCrashed(f"{order}: {because}")

    try:
        with job:
            _confine(order, job.pid, join_files)
            output = job.run(encode(order), poll)
    finally:
        _clean_after(order, job.pid)
    return _result(order, output)


def _confine(order: LoadOrder, pid: int, join_files: Sequence[str]) -> None:
    """Before it is told what to do, so that all it does is bounded."""
    for file in join_files:
        try:
            Path(file).write_text(str(pid), encoding="ascii")
        except ProcessLookupError:  # it has ended, and its words say why
            return
        except OSError as error:
            raise LoaderCrashed(f"{order}: its loader cannot join the group of {file}") from error


def _result(order: LoadOrder, output: JobOutput) -> ShardManifest:
    try:
        result = decode(output.last_line, LoaderResult)
    except InvariantViolated as error:
        message = output.stderr.decode(errors="replace")[-_STDERR_TAIL:].strip()
        raise LoaderCrashed(
            f"{order}: the loader {_ending(output.returncode)} without a result"
            + (f": {message}" if message else "")
        ) from error
    if result.ok is not None:
        return result.ok
    if result.error is None:
        raise LoaderCrashed(f"{order}: the loader reported neither a shard nor an error")
    raise error_class(result.error.code)(result.error.message)


def _ending(returncode: int) -> str:
    if returncode >= 0:
        return f"ended with exit code {returncode}"
    try:
        return f"was killed by {signal.Signals(-returncode).name}"
    except ValueError:
        return f"was killed by signal {-returncode}"


def _clean_after(order: LoadOrder, pid: int) -> None:
    """Remove the temporary files of a loader that has ended."""
    file = ShardDir(Path(order.shard_dir)).temporary_file(order.task.shard_id, pid)
    for left in (file, file.with_name(file.name + ".wal"), file.with_suffix(".json")):
        left.unlink(missing_ok=True)
    spill = Path(order.spill_dir) / f"{order.task.shard_id}.{pid}.spill"
    shutil.rmtree(spill, ignore_errors=True)


def clean_spill(spill_dir: Path) -> None:
    """Remove what crashed loaders spilled; for a host's start."""
    if not spill_dir.is_dir():
        return
    for left in spill_dir.iterdir():
        match = _SPILL.fullmatch(left.name)
        if match and not is_live_loader(int(match[1])):
            logger.info("removing what a crashed loader spilled: %s", left)
            shutil.rmtree(left, ignore_errors=True)
