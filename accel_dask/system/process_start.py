"""Process start times, which distinguish a process from a later one with the same PID."""

from __future__ import annotations

from pathlib import Path

_EXITED_STATES = frozenset("ZXx")


def start_ticks(pid: int) -> int | None:
    """Return the start time of process `pid` in clock ticks since boot.

    Return None if the process does not exist or is a zombie.
    """
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return None
    fields = stat.rpartition(")")[2].split()
    return None if fields[0] in _EXITED_STATES else int(fields[19])
