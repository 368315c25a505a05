"""A process is considered dead only if the kernel confirms it."""

from __future__ import annotations

import subprocess
import sys

from accel_dask.system.liveness import LivenessMarker, has_ended, liveness_scope

HOLD = """
import sys
from accel_dask.system.liveness import LivenessMarker
sign = LivenessMarker(sys.argv[1])
print(sign.seen_in, flush=True)
sys.stdin.read()
"""


def test_exit_is_detected_only_after_kill() -> None:
    name = "test-of-a-killed-process"
    with subprocess.Popen(
        [sys.executable, "-c", HOLD, name],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout is not None
        seen_in = process.stdout.readline().strip()
        assert seen_in == liveness_scope() != ""
        assert not has_ended(name, seen_in)
        assert not has_ended(name, seen_in), "looking takes nothing away"
        process.kill()
        process.wait()
        assert has_ended(name, seen_in)


def test_process_outside_scope_is_not_considered_dead() -> None:
    assert not has_ended("test-of-nobody", "another machine/1")
    assert not has_ended("test-of-nobody", "")


def test_marker_with_taken_name_is_not_visible() -> None:
    first, second = LivenessMarker("test-of-a-taken-name"), LivenessMarker("test-of-a-taken-name")
    assert first.seen_in
    assert second.seen_in == "", "else it would seem to have ended with the first"
    first.close()
    second.close()
