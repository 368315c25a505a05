"""The assignment of tests to processes under `pytest -n`."""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path
from typing import Any, Final

from xdist.scheduler import LoadScopeScheduling

ROOT: Final = Path(__file__).parents[2]
CLUSTERS: Final = "clusters"
ENGINES: Final = "engines"
_GROUP_MARKERS: Final = (
    ("pytest.mark.cluster", CLUSTERS),
    ("engine_world: EngineWorld", ENGINES),
    ("worlds: Worlds", ENGINES),
)
"""Strings in a test file that assign it to a group.

Clusters use all available cores and would make each other miss deadlines. OLAP databases are
started once per process.
"""


_IS_PROPERTY: Final = re.compile(r"^pytestmark = .*pytest\.mark\.property", re.MULTILINE)


@cache
def _text_of(file: str) -> str:
    path = ROOT / file
    return path.read_text(encoding="utf-8") if path.is_file() else ""


def group_of(nodeid: str) -> str:
    """Return the test's group: one or more files that run in order in one process."""
    file = nodeid.split("::", maxsplit=1)[0]
    text = _text_of(file)
    return next((name for sign, name in _GROUP_MARKERS if sign in text), file)


def order_of(nodeid: str) -> int:
    """Return the test's scheduling rank.

    Cluster tests take longest and start first. Property tests have no deadlines and run alongside
    them. All other tests may have deadlines and run last.
    """
    if group_of(nodeid) == CLUSTERS:
        return 0
    return 1 if _IS_PROPERTY.search(_text_of(nodeid.split("::", maxsplit=1)[0])) else 2


class GroupScheduling(LoadScopeScheduling):
    """A scheduler that runs groups in collection order."""

    def __init__(self, config: Any, log: Any) -> None:
        config.option.loadscopereorder = False
        super().__init__(config, log)

    def _split_scope(self, nodeid: str) -> str:
        return group_of(nodeid)

    def remove_node(self, node: Any) -> str | None:
        """Requeue a dead process's remaining tests and return the test that it was running.

        That test is not retried, because a test timeout is what kills a process.
        """
        groups = self.assigned_work.pop(node)
        left = [
            (group, test) for group in groups.values() for test, done in group.items() if not done
        ]
        if not left:
            return None
        group, died = left[0]
        group[died] = True
        self.workqueue.update(
            {name: group for name, group in groups.items() if not all(group.values())}
        )
        for other in self.nodes:
            self._reschedule(other)
        return died

    def _reschedule(self, node: Any) -> None:
        if (
            node in self.registered_collections
        ):  # A replacement process must collect the tests first.
            super()._reschedule(node)
