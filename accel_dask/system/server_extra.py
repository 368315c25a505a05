"""What runs or operates a cluster imports this first, to say what to install where it is missing.

`accel-dask` without extras is for machines that only ask a cluster.
"""

from __future__ import annotations

from importlib.util import find_spec
from typing import Final

from accel_dask.errors import MissingPart

PACKAGES: Final = (
    "dask",
    "distributed",
    "bokeh",
    "duckdb",
    "pyiceberg",
    "obstore",
    "fsspec",
    "urllib3",
    "grpc",
    "google",  # whose parts can only be looked for if it is there
    "google.protobuf",
    "adbc_driver_flightsql",
    "adbc_driver_manager",
    "prometheus_client",
    "cryptography",
    "psutil",
)
"""Packages of the extra `server`, by the names that they are imported by."""

for _name in PACKAGES:
    if find_spec(_name) is None:
        raise MissingPart(
            f"this needs the server part of accel-dask, and {_name} is not installed: "
            'pip install "accel-dask[server]"',
            name=_name,
        )
