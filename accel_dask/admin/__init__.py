"""Administrative operations, such as creating a tenant, publishing a dataset or draining a host.

Each operation only writes records to the metastore, and the master then acts on those records. The
command line and `LocalAccelCluster` are built on this package.
"""

from __future__ import annotations

from accel_dask.admin.access import (
    create_endpoint,
    create_role,
    create_view,
    drop_endpoint,
    drop_role,
    drop_view,
    grant,
    grant_endpoint,
    revoke,
    revoke_endpoint,
)
from accel_dask.admin.datasets import (
    change_dataset,
    change_fallback,
    change_rollups,
    check_dataset,
    create_dataset,
    declare_dataset,
    delete_dataset,
    release_dataset,
    with_rollups,
)
from accel_dask.admin.keys import rotate_key
from accel_dask.admin.providers import create_provider, drop_provider
from accel_dask.admin.rollback import hold_at_stored, restorable_epochs, roll_back
from accel_dask.admin.tenants import (
    Holdings,
    change_quota,
    change_user,
    create_tenant,
    create_user,
    delete_tenant,
    delete_user,
    holdings,
    rotate_token,
)
from accel_dask.admin.workers import drain_workers, resume_workers
from accel_dask.metastore.notices import Requested
from accel_dask.metastore.publishing import (
    Published,
    find_dataset,
    hold_dataset,
    publish,
    publish_result,
    wait_published,
    wait_switched,
)

__all__ = [
    "Holdings",
    "Published",
    "Requested",
    "change_dataset",
    "change_fallback",
    "change_quota",
    "change_rollups",
    "change_user",
    "check_dataset",
    "create_dataset",
    "create_endpoint",
    "create_provider",
    "create_role",
    "create_tenant",
    "create_user",
    "create_view",
    "declare_dataset",
    "delete_dataset",
    "delete_tenant",
    "delete_user",
    "drain_workers",
    "drop_endpoint",
    "drop_provider",
    "drop_role",
    "drop_view",
    "find_dataset",
    "grant",
    "grant_endpoint",
    "hold_at_stored",
    "hold_dataset",
    "holdings",
    "publish",
    "publish_result",
    "release_dataset",
    "restorable_epochs",
    "resume_workers",
    "revoke",
    "revoke_endpoint",
    "roll_back",
    "rotate_key",
    "rotate_token",
    "wait_published",
    "wait_switched",
    "with_rollups",
]
