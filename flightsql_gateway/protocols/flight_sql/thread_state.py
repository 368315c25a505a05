"""Keeps the Python thread state of each Flight thread alive until the thread exits.

Flight's threads are not created by Python. Each time such a thread calls into Python, the
interpreter creates a thread state and maps memory for its frames. It frees both when the call
returns. This happens five times per query and costs 0.2 ms. One extra call to PyGILState_Ensure
pins the state (see "Non-Python created threads" in Python's C API). The matching PyGILState_Release
runs at thread exit through glibc's `__cxa_thread_atexit_impl` (see "Destructor support for
thread_local variables"). If the C library lacks that function, threads are not pinned.

Pinning can cause a deadlock when a Flight server is freed. Arrow then holds the GIL while it waits
for the server's threads, and a pinned thread needs the GIL to exit. Threads are therefore pinned
only in a process that never frees its server. Such a process calls `allow_pinning`.
"""

from __future__ import annotations

import ctypes
import threading
from typing import Any, Final

_LOCKED: Final = 0
"""The value of PyGILState_LOCKED.

With this argument, PyGILState_Release does not release the GIL.
"""

_thread_local: Final = threading.local()
_allowed: Final = threading.Event()


def _release_state(_: object) -> None:
    """Release the Python thread state that `pin_thread_state` kept alive.

    This runs when the thread exits. ctypes acquires the GIL before it calls this function.
    """
    ctypes.pythonapi.PyGILState_Release(_LOCKED)


_exit_callback: Final = ctypes.CFUNCTYPE(None, ctypes.c_void_p)(_release_state)


def _find_thread_atexit() -> Any:
    try:
        return ctypes.CDLL(None)["__cxa_thread_atexit_impl"]
    except AttributeError:
        return None


_at_exit: Final = _find_thread_atexit()
_library_address: Final = ctypes.cast(ctypes.pythonapi.PyGILState_Release, ctypes.c_void_p)
"""An address inside the Python library.

glibc uses the address to find the library, and keeps the library loaded until the exit callback
runs.
"""


def allow_pinning() -> None:
    """Enable `pin_thread_state` in this process.

    The process must then never free its Flight server, and must exit with `os._exit`. Otherwise it
    would deadlock.
    """
    _allowed.set()


def pin_thread_state() -> None:
    """Keep the current thread's Python state alive until the thread exits.

    This has no effect on threads that Python created, whose state persists anyway.
    """
    if getattr(_thread_local, "is_known", False):
        return
    _thread_local.is_known = True
    is_python_thread = not isinstance(threading.current_thread(), threading._DummyThread)  # noqa: SLF001
    if is_python_thread or _at_exit is None or not _allowed.is_set():
        return
    if _at_exit(_exit_callback, None, _library_address) == 0:
        ctypes.pythonapi.PyGILState_Ensure()
