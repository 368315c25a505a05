"""The state store that the settings name."""

from __future__ import annotations

from accel_dask.config import StoreSettings
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.etcd.store import EtcdStore
from accel_dask.system import server_extra  # noqa: F401 - before what it looks for


def open_store(settings: StoreSettings, *, renews_apart: bool = False) -> StateStore:
    """Connected at its first use. Open it in the process that uses it, after any fork.

    `renews_apart`: a process of its own renews the leases, at an ordinary weight. For processes
    that others must not take for gone while they have much to do; open it before they step back.
    """
    return EtcdStore(settings, renews_apart=renews_apart)
