"""The Flight SQL gateway: `python -m flightsql_gateway`."""

from __future__ import annotations

from accel_dask.system import server_extra  # noqa: F401 - before what it looks for
