"""What gateways learn by probing executors, and how they report it to the master.

A probe has two purposes. It tests the network path to an executor. Its reply also contains the
revision of the latest change that affects routing. A gateway can therefore detect that its routing
table is outdated, even if it cannot reach the metastore.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from accel_dask.model.access.endpoints import Endpoint
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.access.roles import Role, SqlView
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.ids import Revision
from accel_dask.model.member import ClusterMeta, Gateway
from accel_dask.model.serving.executor import Executor, ExecutorPlan
from accel_dask.model.serving.placement import Serving
from accel_dask.model.tenant import Tenant, User

CONFIGURATION: Final = (
    ClusterMeta,
    Tenant,
    User,
    IdentityProvider,
    Role,
    SqlView,
    Endpoint,
    Dataset,
)
"""The types of the records that administrators write and that gateways enforce."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeReply:
    """An executor's reply to a probe.

    Probes are not signed, so anyone can send one. The reply must therefore not reveal any names.
    """

    last_change: int = 0
    """The metastore revision of the latest change that makes older routing tables unsafe.

    The executor's host determines this value. See `LastChange`.
    """
    has_expired: bool = False
    """Whether the executor now rejects all queries because its host has lost the metastore.

    See `frozen_serving_seconds`.
    """
    clock_ms: int = 0
    """The Unix time on the host's clock, or 0 if it is unknown. See `Ticket.clock_offsets_ms`."""

    def clock_offset_ms(self, sent_ms: int, received_ms: int) -> int:
        """Return the minimum by which the host's clock is ahead of the clock that timed the probe.

        The result is negative if the host's clock is behind. A slow probe is not mistaken for an
        offset, so the result is 0 for synchronized clocks.
        """
        if not self.clock_ms:
            return 0
        return max(self.clock_ms - received_ms, 0) + min(self.clock_ms - sent_ms, 0)


class LastChange:
    """Tracks the latest change that makes older routing tables unsafe to use.

    Such a change affects who can run queries, what they can read, or where the data is. Heartbeats,
    statistics and the progress of loads do not count.
    """

    def __init__(self) -> None:
        self.revision = Revision(0)
        """The revision of the first view that contained the change."""
        self._view = ClusterView(0, {})

    def follow(self, view: ClusterView) -> None:
        """Update `revision` from a newer view. Only one thread may call this method."""
        if any(_changes(self._view, view)):
            self.revision = view.revision
        self._view = view


def _changes(old: ClusterView, view: ClusterView) -> Iterator[bool]:
    """Yield one flag per changed record. True means that older routing tables are now unsafe."""
    for kind in (*CONFIGURATION, Serving):
        for _, before, after in view.changes_since(old, kind):
            yield not (before and after and before.record == after.record)
    for _, _, plan in view.changes_since(old, ExecutorPlan):
        yield plan is None
    for _, was, now in view.changes_since(old, Executor):
        yield bool(was and now and was.record.address != now.record.address)
    for _, earlier, later in view.changes_since(old, Gateway):
        known = earlier.record.mismatches if earlier else ()
        yield bool(later and any(m.rollup and m not in known for m in later.record.mismatches))
