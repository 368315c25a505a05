"""Process file descriptors."""

from __future__ import annotations

import os
import select
import signal
import subprocess

import pytest

from accel_dask.system.pidfd import kill_pidfd, open_pidfd


def test_descriptor_kills_its_process_and_no_later_one() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        descriptor = open_pidfd(process.pid)
        try:
            assert not os.get_inheritable(descriptor)
            assert select.select([descriptor], [], [], 0)[0] == []
            kill_pidfd(descriptor)
            assert select.select([descriptor], [], [], 30)[0] == [descriptor]
            assert process.wait() == -signal.SIGKILL
            with pytest.raises(ProcessLookupError):
                kill_pidfd(descriptor)
        finally:
            os.close(descriptor)


def test_process_that_does_not_exist_has_no_descriptor() -> None:
    with pytest.raises(ProcessLookupError):
        open_pidfd(2**22 + 1)  # This exceeds Linux's largest process ID.
