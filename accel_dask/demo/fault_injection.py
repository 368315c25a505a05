"""Fault injection for tests and benchmarks: make an executor exhaust memory, hang or crash.

These faults test the safeguards around executors, without relying on bugs in DuckDB. To trigger a
fault, include a special string in a query, such as `SELECT 'accel-fault memory 300'`. Executors
load this module only if their host was started with `ACCEL_EXECUTOR_HOOK` set to `FAULT_HOOK`.
"""

from __future__ import annotations

import ctypes
import hashlib
import logging
import os
import re
import signal
import time
from typing import Final

from accel_dask.errors import InvalidQuery
from accel_dask.model.tenant import MIB

log = logging.getLogger(__name__)

FAULT_HOOK: Final = f"{__name__}:cause_fault"
_REQUEST: Final = re.compile(r"'accel-fault (\w+) (\d{1,6})'")
_HOLD_SECONDS: Final = 0.1


def fault(kind: str, amount: int) -> str:
    """Return a SQL expression that triggers a fault.

    - `memory`: allocate `amount` MiB outside DuckDB's accounting for 0.1 s.
    - `deaf`: compute for `amount` milliseconds and ignore interrupts.
    - `frozen`: block for `amount` milliseconds while holding the GIL.
    - `look`: list `/tmp`, as a compromised executor might. `amount` is ignored.
    - `signal`: raise signal number `amount`, to simulate a crash.
    """
    return f"'accel-fault {kind} {amount}'"


def cause_fault(sql: str) -> None:
    """Trigger the fault that `sql` requests, if any.

    Raises:
        MemoryError: If the memory cannot be allocated.
        OSError: If the sandbox denies access to `/tmp`.
        InvalidQuery: If the kind of fault is unknown.
    """
    request = _REQUEST.search(sql)
    if request is None:
        return
    kind, amount = request[1], int(request[2])
    log.warning("Injecting a test fault: %s %d", kind, amount)
    match kind:
        case "memory":
            _take_memory(amount * MIB)
        case "deaf":
            _work_on(amount / 1000)
        case "frozen":
            ctypes.PyDLL(None).usleep(amount * 1000)  # PyDLL does not release the GIL.
        case "look":
            os.listdir("/tmp")  # noqa: PTH208, S108
        case "signal":
            signal.raise_signal(signal.Signals(amount))  # Synchronous, so no result is sent first.
        case _:
            raise InvalidQuery(f"Unknown fault: {kind}.")


def _work_on(seconds: float) -> None:
    until = time.monotonic() + seconds
    block = bytes(MIB)
    while time.monotonic() < until:
        hashlib.sha256(block)  # Releases the GIL, so other threads can run.


def _take_memory(size: int) -> None:
    taken = bytearray(size)
    # The kernel allocates pages only when they are written.
    ctypes.memset((ctypes.c_char * size).from_buffer(taken), 1, size)
    time.sleep(_HOLD_SECONDS)
