"""Run a complete multi-process cluster on one machine.

Start reading at `cluster`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from accel_dask.local.cluster import LocalAccelCluster as LocalAccelCluster
    from accel_dask.local.cluster import LocalOptions as LocalOptions

__all__ = ["LocalAccelCluster", "LocalOptions"]


def __getattr__(name: str) -> Any:
    """Import the `cluster` module on first use.

    That module imports Dask. Commands do not need Dask if they only connect to a running cluster.
    """
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from accel_dask.local import cluster

    return getattr(cluster, name)
