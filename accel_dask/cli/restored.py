"""The `restored` command."""

from __future__ import annotations

from accel_dask.cli import connection
from accel_dask.cli.options import ConfigOption
from accel_dask.cli.terminal import console


def restored(config: ConfigOption = None) -> None:
    """Record that etcd was restored from a backup, so that no epoch number is used twice.

    Run this command after restoring etcd and before starting the workers. A local cluster detects a
    restore automatically.
    """
    from accel_dask.admin.restore import mark_restored

    with connection.cluster_store(config) as store:
        first = mark_restored(store)
    console.print(f"Recorded the restore. New epochs are numbered from {first}.")
