"""Record a host's process IDs in files, so that a restarted host can kill leftover processes."""

from __future__ import annotations

import contextlib
import logging
import os
import select
from dataclasses import dataclass
from pathlib import Path

from accel_dask.errors import MalformedData
from accel_dask.model.codec import decode, encode
from accel_dask.system.pidfd import kill_pidfd, open_pidfd
from accel_dask.system.process_start import start_ticks

log = logging.getLogger(__name__)

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessRecord:
    """Identifies a process, even if another process later gets the same process ID."""

    pid: int
    start_ticks: int
    boot_id: str
    label: str


def record_of(pid: int, label: str) -> ProcessRecord | None:
    """Return the record of a running process, or None if the process does not exist."""
    ticks = start_ticks(pid)
    if ticks is None:
        return None
    return ProcessRecord(
        pid=pid, start_ticks=ticks, boot_id=_BOOT_ID.read_text().strip(), label=label
    )


class ProcessRecords:
    """A directory in which a host records its running processes, one file per process."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def write(self, pid: int, label: str) -> None:
        record = record_of(pid, label)
        if record is not None:
            # A full disk must not stop executors. They also die with their host without a record.
            with contextlib.suppress(OSError):
                self._directory.mkdir(parents=True, exist_ok=True)
                self._file(pid).write_bytes(encode(record))

    def remove(self, pid: int) -> None:
        with contextlib.suppress(OSError):
            self._file(pid).unlink()

    def kill_all(self, wait_seconds: float) -> int:
        """Kill the recorded processes that are still running, and return how many were killed.

        All records are deleted.
        """
        killed = 0
        for file in sorted(self._directory.glob("*.json")):
            try:
                record = decode(file.read_bytes(), ProcessRecord)
            except (OSError, MalformedData) as error:
                log.warning("Could not read the process record %s: %s", file, error)
            else:
                killed += _kill(record, wait_seconds)
            file.unlink(missing_ok=True)
        return killed

    def _file(self, pid: int) -> Path:
        return self._directory / f"{pid}.json"


def _kill(record: ProcessRecord, wait_seconds: float) -> bool:
    with contextlib.suppress(ProcessLookupError):
        handle = open_pidfd(record.pid)
        try:
            if record_of(record.pid, record.label) != record:
                return False
            kill_pidfd(handle)
            log.warning(
                "Killed %s (pid %d), which was left over from a previous run of this host",
                record.label,
                record.pid,
            )
            if not select.select([handle], [], [], wait_seconds)[0]:
                log.error("%s (pid %d) did not exit after being killed", record.label, record.pid)
            return True
        finally:
            os.close(handle)
    return False
