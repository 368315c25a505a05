"""Lower the Dask worker's CPU priority, so that its tasks do not slow down executors."""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Sequence
from pathlib import Path

from accel_dask.system.priority import BACKGROUND_NICE, has_autogroups, set_nice

log = logging.getLogger(__name__)


def lower_priority(join_files: Sequence[str]) -> None:
    """Lower this process's CPU priority by joining the control groups in `join_files`.

    If `join_files` is empty, raise the process's nice value permanently instead.
    """
    if join_files:
        for file in join_files:
            try:
                Path(file).write_text("0", encoding="ascii")
            except OSError as error:
                log.warning("Could not lower the CPU priority of this process: %s", error)
        return
    with contextlib.suppress(PermissionError):  # It already leads a process group.
        os.setsid()  # Otherwise, the nice value would apply only within the nanny's session.
    if not set_nice(os.getpid(), BACKGROUND_NICE, autogroup=has_autogroups(), threads=True):
        log.warning("Could not lower the CPU priority of this process")
