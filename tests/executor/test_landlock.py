"""Tests of Landlock confinement, and of kernels that lack it."""

from __future__ import annotations

import errno
import json
import subprocess
import sys
from pathlib import Path

import pytest

from accel_dask.errors import ExecutorUnavailable
from accel_dask.executor.confinement import landlock
from accel_dask.executor.confinement.landlock import (
    describe_isolation,
    landlock_version,
    restrict_file_access,
)

TRY = """
import json, os, socket, sys
from accel_dask.executor.confinement.landlock import restrict_file_access

own, other, missing = sys.argv[1:4]
version = int(sys.argv[4]) if sys.argv[4:] else None
restrict_file_access([own, missing], version=version)
found = {}

def attempt(name, work):
    try:
        work()
        found[name] = "yes"
    except OSError as error:
        found[name] = type(error).__name__

attempt("own", lambda: open(own).read())
attempt("write own", lambda: open(own, "a").close())
attempt("other", lambda: open(other).read())
attempt("names", lambda: os.listdir(os.path.dirname(own)))
attempt("make", lambda: open(own + ".new", "w"))
attempt("parent", lambda: open(f"/proc/{os.getppid()}/environ").read())
attempt("self", lambda: open("/proc/self/statm").read())
attempt("signal", lambda: os.kill(os.getppid(), 0))
attempt("any port", lambda: socket.socket().bind(("127.0.0.1", 0)))
print(json.dumps(found))
"""


def attempts(tmp_path: Path, *version: str) -> dict[str, str]:
    for name in ("own", "other"):
        (tmp_path / name).write_text(name)
    paths = [str(tmp_path / name) for name in ("own", "other", "missing")]
    done = subprocess.run(
        [sys.executable, "-c", TRY, *paths, *version], capture_output=True, text=True, check=True
    )
    found: dict[str, str] = json.loads(done.stdout)
    return found


needs_landlock = pytest.mark.skipif(not landlock_version(), reason="this kernel has no Landlock")


@needs_landlock
def test_confined_process_can_only_read_its_own_files(tmp_path: Path) -> None:
    found = attempts(tmp_path)
    no = "PermissionError"
    assert found.pop("signal") == (no if landlock_version() >= 6 else "yes")
    assert found == {
        "own": "yes", "write own": no, "other": no, "names": no, "make": no, "parent": no,
        "self": "yes", "any port": "yes",
    }  # fmt: skip


@needs_landlock
@pytest.mark.parametrize("version", [1, 2, 3, 4, 5, 6])
def test_supports_older_landlock_versions(tmp_path: Path, version: int) -> None:
    if version > landlock_version():
        pytest.skip("this kernel has an older one")
    found = attempts(tmp_path, str(version))
    assert (found["own"], found["other"]) == ("yes", "PermissionError")


def failing_call(*_: object) -> int:
    raise OSError(errno.ENOSYS, "Function not implemented")


def test_missing_landlock_is_a_reported_no_op(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(landlock, "system_call", failing_call)  # ENOSYS, or EOPNOTSUPP if it is off
    assert landlock_version() == 0
    restrict_file_access([str(tmp_path)])
    assert list(tmp_path.iterdir()) == []
    assert "no Landlock" in describe_isolation(landlock_version())


def test_rejected_ruleset_fails_executor_startup(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(landlock, "system_call", failing_call)
    with pytest.raises(ExecutorUnavailable, match="Landlock"):
        restrict_file_access([], version=7)


@pytest.mark.parametrize(("version", "told"), [(1, ""), (4, "port"), (7, "signals")])
def test_description_matches_the_landlock_version(version: int, told: str) -> None:
    text = describe_isolation(version)
    assert text.startswith(f"Landlock {version}: ")
    assert told in text
    assert ("signals" in text) == (version >= 6)


@needs_landlock
def test_lazy_imports_work_in_any_install_location(tmp_path: Path) -> None:
    (tmp_path / "pyarrow").mkdir()
    (tmp_path / "come_late.py").write_text("")
    code = f"""
import sys
sys.path.append({str(tmp_path)!r})
from accel_dask.executor.confinement.landlock import restrict_file_access
restrict_file_access([])
import come_late
"""
    subprocess.run([sys.executable, "-c", code], check=True)
