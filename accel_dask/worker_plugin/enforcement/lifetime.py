"""Track the ownership of control groups, and clean up after host agents that were killed.

An agent removes its groups when it stops, but a killed agent leaves them behind. If that agent
restarts with a new name or directory, it does not recognize its old groups. Each running agent
therefore holds a lock on one of its groups. If the lock is free, the owner has exited. The next
agent to start then removes that owner's groups.
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Set
from contextlib import suppress
from typing import Final

from accel_dask.worker_plugin.enforcement.cgroups import PROBE, Tree

log = logging.getLogger(__name__)

LOCK_GROUP: Final = "host-agent"
"""The name of a control group that serves as a lock. A host agent holds the lock as long as the
agent is running. No tenant's group can have this name.
"""
_LOCK_SECONDS: Final = 5.0
_PAUSE_SECONDS: Final = 0.02


class Lifetime:
    """Marks a host agent's control groups as in use, until the agent's process exits."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self._lock: int | None = None

    def begin(self) -> set[str]:
        """Take the lock, and remove the groups of previous runs and of dead agents.

        A group cannot be removed while its processes are still exiting. Return the paths of this
        agent's groups that remain for that reason.
        """
        self._take_lock()
        left = remove_groups(self._tree, exclude={LOCK_GROUP})
        for other in self._tree.siblings():
            remove_if_gone(other)
        return left

    def end(self) -> bool:
        """Remove this agent's groups after its processes have exited. Return True on success."""
        if remove_groups(self._tree, exclude={LOCK_GROUP}) or not self._tree.remove(LOCK_GROUP):
            return False
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None
        return True

    def _take_lock(self) -> None:
        until = time.monotonic() + _LOCK_SECONDS
        while self._lock is None:
            with suppress(FileExistsError, FileNotFoundError):  # It is being removed concurrently.
                self._tree.make(LOCK_GROUP)
                self._lock = self._tree.lock(LOCK_GROUP)
            if self._lock is None:  # Another agent is cleaning up after our previous run.
                if time.monotonic() > until:
                    log.warning("Another host agent is using the same control groups")
                    return
                time.sleep(_PAUSE_SECONDS)


def remove_if_gone(tree: Tree) -> None:
    """Remove all groups of another agent if that agent is no longer running."""
    lock = tree.lock(LOCK_GROUP)
    if lock is None:
        return
    try:
        # Skip the probe group, which a restarting agent creates before it takes the lock.
        if not remove_groups(tree, exclude={LOCK_GROUP, PROBE}):
            tree.remove(LOCK_GROUP)
    finally:
        os.close(lock)


def remove_groups(tree: Tree, *, exclude: Set[str]) -> set[str]:
    """Remove all groups except those in `exclude`; return the paths that could not be removed."""
    left = set()
    for name in tree.groups():
        if name not in exclude and not tree.remove(name):
            left |= {name, *(f"{name}/{below}" for below in tree.groups(name))}
    return left
