"""Starts the local cluster in a background process."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from accel_dask.cli.terminal import console
from accel_dask.client.connection_file import find_current, home
from accel_dask.errors import AccelError

DETACHED_VARIABLE: Final = "ACCEL_UP_IS_DETACHED"
"""An environment variable that marks the background process.

That process ignores `--file`, because the foreground process applies the files.
"""


@contextmanager
def starting_cluster(arguments: Sequence[str]) -> Iterator[None]:
    """Start the cluster, and wait at the end of the `with` block until it is running.

    `arguments` are `up` and its options. If the block fails or the wait is interrupted, the cluster
    is stopped.

    Raises:
        AccelError: If etcd cannot be installed, or the cluster does not start.
    """
    from accel_dask.cli.downloads import ensure_etcd

    ensure_etcd()
    log = home() / "up.log"
    log.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    log.touch(mode=0o600)  # The log contains the dashboard's token.
    with log.open("wb") as output:
        process = subprocess.Popen(
            [sys.executable, "-m", "accel_dask.cli", *arguments],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
            env={**os.environ, DETACHED_VARIABLE: "1"},
        )
    try:
        yield
        with console.status("Starting the cluster"):
            while (current := find_current()) is None:
                if process.poll() is not None:
                    raise AccelError(f"The cluster did not start:\n{log.read_text()}")
                time.sleep(0.02)
    except BaseException:
        process.terminate()
        with console.status("Stopping the cluster"):
            process.wait()
        raise
    console.print(f"Started the cluster (process {current.pid}, log {log})")
