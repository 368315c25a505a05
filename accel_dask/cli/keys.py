"""The command `accel-dask cluster rotate-key`."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Annotated

import typer

from accel_dask import admin
from accel_dask.cli import connection
from accel_dask.cli.options import ConfigOption, TimeoutOption, YesOption, parse_duration
from accel_dask.cli.terminal import confirm, console, examples

ROTATE_KEY_EXAMPLES = examples(
    "accel-dask cluster rotate-key", "accel-dask cluster rotate-key --keep-old 0s"
)


def rotate_key(
    keep_old: Annotated[
        str,
        typer.Option(help="How long the old key is still accepted, such as 0s, 30m, 24h or 7d."),
    ] = "24h",
    timeout: TimeoutOption = 60.0,
    yes: YesOption = False,
    config: ConfigOption = None,
) -> None:
    """Replace the key that signs session tokens, prepared statements and requests to executors.

    Queries continue during the rotation, and users' own tokens do not change. A Flight SQL client
    must log in again if it sends no request before the old key expires. If the old key has leaked,
    use --keep-old 0s. This ends all Flight SQL sessions.
    """
    keep_seconds = parse_duration("--keep-old", keep_old)
    when = f"in {keep_old}" if keep_seconds else "immediately"
    confirm(f"Replace the cluster's key? The old key stops working {when}.", yes)
    with connection.cluster_store(config) as store:
        until_ms = admin.rotate_key(store, keep_seconds, timeout, console.print)
    until = datetime.fromtimestamp(until_ms / 1000, UTC).isoformat(" ", "seconds")
    old = f"accepted until {until}" if keep_seconds else "no longer accepted"
    console.print(f"The cluster signs with the new key. The old key is {old}.")
