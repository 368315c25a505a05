"""Opens the metastore that the settings specify."""

from __future__ import annotations

from accel_dask.config import StoreSettings
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.etcd.store import EtcdStore


def open_store(settings: StoreSettings, *, renew_in_subprocess: bool = False) -> StateStore:
    """Open the metastore, which connects on first use. Call this after any fork.

    With `renew_in_subprocess`, a helper process renews the leases at normal priority, so that a
    busy process is not mistaken for a dead one. In that case, open the metastore before lowering
    the process's priority.
    """
    return EtcdStore(settings, renew_in_subprocess=renew_in_subprocess)
