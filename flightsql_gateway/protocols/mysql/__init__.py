"""The MySQL protocol.

`server` handles login, `commands` handles command packets, and `statements` runs the SQL.

The mysql-mimic package provides the protocol's constants and builds its packets. The package's own
server is not used. That server evaluates SQL in its own process and encodes results row by row. It
also does not enforce the gateway's limits on input size.
"""

from __future__ import annotations

from importlib.util import find_spec

from accel_dask.errors import MissingPart, install_advice

if find_spec("mysql_mimic") is None:
    raise MissingPart(
        "The MySQL protocol requires mysql-mimic. " + install_advice("accel-dask[mysql]"),
        name="mysql_mimic",
    )
