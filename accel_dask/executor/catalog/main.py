"""`python -m accel_dask.executor.catalog.main SOCKET LIFE_LINE TENANT`, started by a gateway.

Tools read catalogs with SQL that the gate would refuse. So it runs here: without files, keys or
rows, in bounded memory, behind queries for the CPU. The gateway kills a process that is too slow.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from multiprocessing.connection import Connection
from typing import Final

from accel_dask.executor.catalog.messages import Question
from accel_dask.executor.confinement.landlock import see_only
from accel_dask.executor.confinement.life_line import die_with
from accel_dask.executor.confinement.limits import apply_limits
from accel_dask.model.codec import decode, encode

_IDLE_SECONDS: Final = 300.0
_NICE: Final = 5


def main(socket: int, life_line: int, tenant: str) -> None:
    die_with(life_line)
    see_only(())
    # DuckDB and Arrow import these if they can, which doubles the time and memory of a start.
    sys.modules.update(pandas=None, polars=None)  # type: ignore[call-overload]
    # Only now: these libraries start threads, which Landlock would leave free.
    from accel_dask.executor.catalog.database import MEMORY_BYTES, CatalogDatabase

    database = CatalogDatabase(tenant)
    apply_limits(MEMORY_BYTES, 2 * MEMORY_BYTES)
    os.nice(_NICE)
    with Connection(socket) as gateway, suppress(EOFError, ConnectionError):
        while gateway.poll(_IDLE_SECONDS):
            gateway.send_bytes(encode(database.answer(decode(gateway.recv_bytes(), Question))))


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3])
