"""Fault injection for tests and benchmarks: make an executor exhaust memory, hang or crash.

The safeguards around executors are tested with these faults rather than with statements that
happen to harm DuckDB. A query requests a fault with a string: `SELECT 'accel-fault memory 300'`.
Executors load this module only if their host was started with `ACCEL_EXECUTOR_HOOK` set to
`FAULT_HOOK`.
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
_ORDER: Final = re.compile(r"'accel-fault (\w+) (\d{1,6})'")
_HELD_SECONDS: Final = 0.1


def fault(kind: str, amount: int) -> str:
    """The SQL text, an expression, that orders a fault:

    - `memory`: take so many MiB that the engine does not count, for a tenth of a second;
    - `deaf`: work for so many milliseconds without heeding an interruption;
    - `frozen`: as `deaf`, and no other thread of the interpreter gets a turn;
    - `look`: ask for the names in `/tmp`, as a broken engine might; the number says nothing;
    - `signal`: end by the signal of this number, as a crash does.
    """
    return f"'accel-fault {kind} {amount}'"


def cause_fault(sql: str) -> None:
    """Do what `sql` orders, if it orders a fault.

    Raises:
        MemoryError: there is not so much memory.
        OSError: the kernel does not let it look.
        InvalidQuery: there is no such fault.
    """
    order = _ORDER.search(sql)
    if order is None:
        return
    kind, amount = order[1], int(order[2])
    log.warning("a test orders a fault: %s %d", kind, amount)
    match kind:
        case "memory":
            _take_memory(amount * MIB)
        case "deaf":
            _work_on(amount / 1000)
        case "frozen":
            ctypes.PyDLL(None).usleep(amount * 1000)  # keeps the interpreter's lock
        case "look":
            os.listdir("/tmp")  # noqa: PTH208, S108
        case "signal":
            signal.raise_signal(signal.Signals(amount))  # on this thread, so no answer comes first
        case _:
            raise InvalidQuery(f"there is no fault {kind}")


def _work_on(seconds: float) -> None:
    until = time.monotonic() + seconds
    block = bytes(MIB)
    while time.monotonic() < until:
        hashlib.sha256(block)  # other threads of the interpreter have their turns


def _take_memory(size: int) -> None:
    taken = bytearray(size)
    # Only pages that were written to are taken.
    ctypes.memset((ctypes.c_char * size).from_buffer(taken), 1, size)
    time.sleep(_HELD_SECONDS)
