"""Background processes lower their own CPU weight without affecting other processes."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest
from freezing import frozen
from waiting import wait_until

from accel_dask.system.priority import (
    BACKGROUND_NICE,
    IRREVERSIBLE_NICE,
    background_nice,
    has_autogroups,
    lower_priority,
    may_lower,
)

_TELL = """
import os, threading
from pathlib import Path
from accel_dask.system.priority import lower_priority

def nice(thread=0):
    return os.getpriority(os.PRIO_PROCESS, thread)

def starts_one():
    may_end.wait()
    later = threading.Thread(target=lambda: told.append(nice()))
    later.start()
    later.join()

may_end, told = threading.Event(), []
there, spared = threading.Thread(target=starts_one), threading.Thread(target=starts_one)
there.start()
spared.start()
before = nice()
lower_priority(spared=(spared.native_id,))
at_once = [nice(), nice(there.native_id), nice(spared.native_id)]
may_end.set()
there.join()
spared.join()
print(before, *at_once, *sorted(told))
group = Path("/proc/self/autogroup")  # nothing stands there where no session was ever begun
print(group.read_text().strip() if group.exists() else "")
"""


def output_of_process(*, leads_a_session: bool) -> list[str]:
    done = subprocess.run(
        [sys.executable, "-c", _TELL],
        capture_output=True,
        text=True,
        check=True,
        start_new_session=leads_a_session,
    )
    return done.stdout.splitlines()


def own_autogroup() -> str:
    return Path("/proc/self/autogroup").read_text().strip() if has_autogroups() else ""


def test_priority_is_lowered_except_for_spared_thread_and_its_children() -> None:
    threads, autogroup = output_of_process(leads_a_session=True)
    before, main, there, spared, *later = (int(found) for found in threads.split())
    behind = max(before, background_nice())
    assert (main, there, spared) == (behind, behind, before)
    assert later == [before, behind]
    assert not has_autogroups() or autogroup.endswith(f" nice {BACKGROUND_NICE}")


@pytest.mark.skipif(not has_autogroups(), reason="sessions do not compete on this kernel")
def test_shared_session_keeps_its_weight() -> None:
    _, autogroup = output_of_process(leads_a_session=False)
    assert autogroup == own_autogroup()


def test_already_lower_priority_is_kept() -> None:
    code = (
        "import os; from accel_dask.system.priority import lower_priority;"
        "os.nice(19); lower_priority(); print(os.getpriority(os.PRIO_PROCESS, 0))"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "19"


def test_priority_ignores_exited_thread(tmp_path: Path) -> None:
    (tmp_path / "self" / "task" / str(2**22 - 1)).mkdir(parents=True)
    lower_priority(proc=tmp_path)


@pytest.mark.parametrize("is_quick", [False, True])
def test_skip_final_gc(is_quick: bool) -> None:
    code = f"""
import os
from accel_dask.system.priority import skip_final_gc
class Ring:
    def __init__(self): self.me = self
    def __del__(self, write=os.write): write(1, b"collected")
ring = Ring()
if {is_quick}: skip_final_gc()
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, check=True)
    assert done.stdout == (b"" if is_quick else b"collected")


@pytest.mark.skipif(not may_lower(), reason="no nice value can be taken back here")
def test_starved_process_is_boosted_temporarily() -> None:
    code = """
import sys
from accel_dask.system import priority
priority._BOOST_SECONDS = 0.5
priority._STARVED_SECONDS = 0.3
priority.run_at_low_priority()
print(flush=True)
sys.stdin.read()
"""
    usual = os.getpriority(os.PRIO_PROCESS, 0)
    with subprocess.Popen(
        [sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as child:
        assert child.stdout is not None
        child.stdout.readline()

        def competes_after_a_wait() -> bool:
            with frozen(child.pid):
                time.sleep(0.5)  # This delay simulates the starvation.
                return os.getpriority(os.PRIO_PROCESS, child.pid) == usual

        wait_until(competes_after_a_wait)
        wait_until(lambda: os.getpriority(os.PRIO_PROCESS, child.pid) >= BACKGROUND_NICE)


def test_irreversible_nice_keeps_half_weight() -> None:
    code = """
import os, resource
from accel_dask.system.priority import lower_priority
resource.setrlimit(resource.RLIMIT_NICE, (0, 0))
if os.geteuid() == 0:
    os.setuid(65534)
lower_priority()
print(os.getpriority(os.PRIO_PROCESS, 0))
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, check=True)
    assert int(done.stdout) == max(IRREVERSIBLE_NICE, os.getpriority(os.PRIO_PROCESS, 0))
