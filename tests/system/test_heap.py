"""The threads of a long-running process share one malloc arena."""

from __future__ import annotations

import platform
import subprocess
import sys

import pytest

_ARENAS = """
import ctypes, sys, threading
from accel_dask.system.heap import share_one_arena

if sys.argv[1] == "shared":
    share_one_arena()
together = threading.Barrier(5)
for _ in range(4):
    threading.Thread(target=lambda: (bytearray(10_000), together.wait())).start()
together.wait()
ctypes.CDLL(None).malloc_stats()
"""


def output_of(script: str, *arguments: str) -> str:
    argv = [sys.executable, "-c", script, *arguments]
    return subprocess.check_output(argv, stderr=subprocess.STDOUT, text=True)


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="arenas are glibc's")
def test_threads_share_one_arena() -> None:
    assert output_of(_ARENAS, "apart").count("Arena") > 1
    assert output_of(_ARENAS, "shared").count("Arena") == 1
