"""The `logs` command, which shows the logs of the local cluster's processes."""

from __future__ import annotations

import time
from collections import deque
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from accel_dask.cli.terminal import console, examples
from accel_dask.client.connection_file import find_current, home
from accel_dask.errors import ConfigError

_POLL_SECONDS = 0.25

LOGS_EXAMPLES = examples(
    "accel-dask logs", "accel-dask logs scheduler --follow", "accel-dask logs worker-0 -n 500"
)


def logs(
    process: Annotated[
        str,
        typer.Argument(
            metavar="[PROCESS]", help="Process name, such as scheduler or worker-0. Default: all."
        ),
    ] = "",
    lines: Annotated[
        int, typer.Option("--lines", "-n", help="Number of lines to show from each log.", min=0)
    ] = 20,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Keep printing new lines until Ctrl-C.")
    ] = False,
) -> None:
    """Show the logs of the local cluster.

    This also works after the cluster has stopped.
    """
    files = _files(process)
    for file in files:
        if len(files) > 1:
            console.print(f"==> {file.stem} <==", style="bold")
        with file.open(encoding="utf-8", errors="replace") as log:
            for line in deque(log, maxlen=lines):
                console.print(line.rstrip("\n"))
    if follow:
        with suppress(KeyboardInterrupt):
            _follow(files)


def _files(process: str) -> list[Path]:
    """Return the log file of `process`, or all log files if `process` is empty.

    Raises:
        ConfigError: If no such log exists.
    """
    current = find_current()
    directory = Path(current.directory) if current else home() / "cluster"
    written = (*directory.glob("logs/*.log"), *directory.glob("etcd/**/*.log"))
    files = {file.stem: file for file in sorted(written)}
    if (home() / "up.log").exists():
        files["up"] = home() / "up.log"
    if not files:
        raise ConfigError(
            f"No logs were found in {directory}. Start a cluster with `accel-dask up`."
        )
    if process and process not in files:
        raise ConfigError(f"No log was found for {process!r}. Available logs: {', '.join(files)}.")
    return [files[process]] if process else list(files.values())


def _follow(files: list[Path]) -> None:
    ends = {file: file.stat().st_size for file in files}
    while True:
        time.sleep(_POLL_SECONDS)
        for file in files:
            with file.open("rb") as log:
                log.seek(ends[file] if file.stat().st_size >= ends[file] else 0)
                added = log.read()
                ends[file] = log.tell()
            for line in added.decode(errors="replace").splitlines():
                console.print(f"{file.stem}: {line}" if len(files) > 1 else line)
