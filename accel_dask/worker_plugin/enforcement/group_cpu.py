"""Apply CPU settings to control groups, writing only the values that have changed."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass

from accel_dask.worker_plugin.enforcement.cgroups import Tree

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupShare:
    """The CPU settings of one group relative to its siblings."""

    weight: int
    limit_percent: int
    yields_cpu: bool = False
    """Whether the group is in the idle class, and so runs only on otherwise idle cores. If the
    kernel has no idle class, `weight` applies instead.
    """


class GroupCpu:
    """A cache of the CPU settings that were last written to each group. Not thread-safe."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self._applied: dict[str, GroupShare] = {}
        self._supports_idle = True

    def apply(self, group: str, share: GroupShare) -> None:
        """Write the values in `share` that have changed. Failures are logged, not raised."""
        before = self._applied.get(group)
        if before == share:
            return
        if before is None or before.yields_cpu != share.yields_cpu:
            self._set_idle(group, share.yields_cpu)
        if not (share.yields_cpu and self._supports_idle):  # An idle group accepts no weight.
            _try_set(
                f"the CPU weight of group {group}",
                lambda: self._tree.set_cpu_weight(group, share.weight),
            )
        if before is None or before.limit_percent != share.limit_percent:
            _try_set(
                f"the CPU limit of group {group}",
                lambda: self._tree.set_cpu_limit(group, share.limit_percent),
            )
        self._applied[group] = share

    def forget(self, group: str) -> None:
        """Discard a group's cached settings, so that the next `apply` writes all of them."""
        self._applied.pop(group, None)

    def _set_idle(self, group: str, is_idle: bool) -> None:
        if not self._supports_idle:
            return
        try:
            self._tree.set_cpu_idle(group, is_idle)
        except OSError as error:
            self._supports_idle = False
            log.info(
                "This kernel has no idle class for control groups, so demoted tenants get a "
                "low weight instead: %s",
                error,
            )


def _try_set(what: str, apply: Callable[[], None]) -> None:
    try:
        apply()
    except OSError as error:
        log.warning("Could not set %s: %s", what, error)
