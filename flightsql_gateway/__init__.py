"""The gateway for Flight SQL, PostgreSQL and MySQL clients.

Start reading at `app`.
"""

from __future__ import annotations

from accel_dask.system import server_extra  # noqa: F401 - report a missing extra first
