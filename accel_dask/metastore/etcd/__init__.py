"""The etcd implementation of the metastore, and an embedded etcd server.

Start reading at `store`.
"""

from __future__ import annotations

from accel_dask.system import server_extra  # noqa: F401 - must run before grpc is imported
