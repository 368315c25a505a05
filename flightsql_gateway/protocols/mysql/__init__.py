"""MySQL's protocol. `server` logs in, `commands` answers packets, `statements` runs their SQL.

mysql-mimic has the protocol's constants and builds its packets. Its server is not used: that
evaluates SQL in its own process, encodes row by row, and has no limits of ours on what it reads.
"""

from __future__ import annotations

from importlib.util import find_spec

from accel_dask.errors import MissingPart

if find_spec("mysql_mimic") is None:
    raise MissingPart(
        'MySQL\'s protocol needs mysql-mimic: pip install "accel-dask[mysql]"', name="mysql_mimic"
    )
