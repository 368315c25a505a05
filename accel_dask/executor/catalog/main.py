"""Entry point of a catalog process, which a gateway starts.

Usage: `python -m accel_dask.executor.catalog.main SOCKET LIFE_LINE TENANT`.

This process runs the metadata queries of BI tools. They use SQL features that are not allowed in
ordinary queries. The process has no access to files, keys or rows. It has a memory limit and a
lower CPU priority than queries. The gateway kills the process if a request takes too long.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from multiprocessing.connection import Connection
from typing import Final

from accel_dask.executor.catalog.messages import CatalogRequest
from accel_dask.executor.confinement.landlock import restrict_file_access
from accel_dask.executor.confinement.life_line import die_with
from accel_dask.executor.confinement.limits import apply_limits
from accel_dask.model.codec import decode, encode

_IDLE_SECONDS: Final = 300.0
_NICE: Final = 5


def main(socket: int, life_line: int, tenant: str) -> None:
    die_with(life_line)
    restrict_file_access(())
    # DuckDB and Arrow import these modules if available, doubling startup time and memory use.
    sys.modules.update(pandas=None, polars=None)  # type: ignore[call-overload]
    # Import these libraries only after Landlock has restricted the process. They start threads, and
    # Landlock does not apply to threads that already exist.
    from accel_dask.executor.catalog.database import MEMORY_BYTES, CatalogDatabase

    database = CatalogDatabase(tenant)
    apply_limits(MEMORY_BYTES, 2 * MEMORY_BYTES)
    os.nice(_NICE)
    with Connection(socket) as gateway, suppress(EOFError, ConnectionError):
        while gateway.poll(_IDLE_SECONDS):
            gateway.send_bytes(
                encode(database.execute(decode(gateway.recv_bytes(), CatalogRequest)))
            )


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3])
