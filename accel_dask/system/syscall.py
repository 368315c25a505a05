"""Linux system calls that Python's standard library does not wrap."""

from __future__ import annotations

import ctypes
import os
from typing import Final

LIBC: Final = ctypes.CDLL(None, use_errno=True)


def system_call(number: int, *arguments: int | bytes | None) -> int:
    """Make a system call and return its result. Bytes become a pointer, and None becomes NULL.

    Raises:
        OSError: If the call fails.
    """
    words = (ctypes.c_long(a) if isinstance(a, int) else a for a in (number, *arguments))
    result: int = LIBC.syscall(*words)
    if result < 0:
        error_number = ctypes.get_errno()
        raise OSError(error_number, os.strerror(error_number))
    return result
