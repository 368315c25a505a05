"""Opens the metastore that the settings specify."""

from __future__ import annotations

from collections.abc import Callable

from accel_dask.config import StoreSettings
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.etcd.store import EtcdStore


def open_store(
    settings: StoreSettings,
    *,
    renew_in_subprocess: bool = False,
    hang_seconds: Callable[[], float] | None = None,
) -> StateStore:
    """Return a metastore client, which connects on first use.

    The client cannot be used after a fork. A child process must create its own client.

    With `renew_in_subprocess`, a helper process renews the leases, so that they do not expire while
    this process is busy. The helper inherits this process's priority, so call this function before
    lowering the priority. If this process hangs for 30 seconds, the helper stops renewing the
    leases. To use a different limit, pass a function that returns it as `hang_seconds`.
    """
    return EtcdStore(settings, renew_in_subprocess=renew_in_subprocess, hang_seconds=hang_seconds)
