"""Uses the metastore to send loads to hosts that are disconnected from the leader's scheduler.

A disconnected host still serves queries, so it keeps its shards. When a dataset is refreshed, the
host must also load its part of the new epoch. Otherwise, that epoch could never become READY.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace
from typing import Final

from accel_dask.model.commit import Commit, Delete, Put
from accel_dask.model.datasets.load_plan import LoadOrder
from accel_dask.model.ids import WorkerId
from accel_dask.model.member import Worker
from accel_dask.model.serving.direct_loads import DirectLoad, DirectLoads, direct_loads_path
from accel_dask.scheduler_plugin.placement.wanted import WantedLoad
from accel_dask.scheduler_plugin.round import Round

GRACE_SECONDS: Final = 5.0
"""How long to wait for a host's Dask worker to connect.

After this time, the host's shard loads are sent through the metastore instead of through Dask.
"""
_MAX_LOADS: Final = 64
"""The maximum number of loads in one record. More are added as earlier loads finish."""


@dataclass(frozen=True, slots=True)
class Load:
    """A shard load that should run, together with the instructions for its loader process."""

    wanted: WantedLoad
    order: LoadOrder


class Disconnections:
    """Tracks how long the Dask worker of each live host has been disconnected."""

    def __init__(self) -> None:
        self._since: dict[WorkerId, float] = {}

    def observe(
        self, round_: Round, connected: Container[WorkerId], loads: Iterable[Load] = ()
    ) -> frozenset[WorkerId]:
        """Note which hosts are `connected`, and return the hosts that need direct loads.

        A direct load is a shard load that is sent through the metastore instead of through Dask.

        If the previous leader already sent direct loads to a host, `GRACE_SECONDS` does not apply
        to that host. Nor does it apply if one of the host's `loads` is for a serving epoch: a
        restarted host can copy its files while its Dask worker is still starting.
        """
        view, now = round_.view, round_.ages.now
        absent = (WorkerId(name) for name in view.names(Worker) if name not in connected)
        self._since = {worker: self._since.get(worker, now) for worker in absent}
        urgent = {
            wanted.worker
            for wanted in (load.wanted for load in loads)
            if wanted.worker in self._since
            and (serving := view.serving(wanted.dataset_id))
            and serving.epoch == wanted.epoch
        }
        return frozenset(
            worker
            for worker, since in self._since.items()
            if now - since >= GRACE_SECONDS
            or worker in urgent
            or view.get(direct_loads_path(worker))
        )


def direct_load_commits(
    round_: Round, hosts: AbstractSet[WorkerId], loads: Iterable[Load]
) -> Iterator[Commit]:
    """Yield the commits that write the `DirectLoads` record of each host in `hosts`.

    The records of all other hosts are deleted.
    """
    for record in round_.view.records(DirectLoads):
        if record.worker not in hosts:
            because = f"host {record.worker} no longer receives its loads through the metastore"
            yield round_.commit(because, (record.path,), Delete(record.path))
    by_host: dict[WorkerId, list[DirectLoad]] = {worker: [] for worker in sorted(hosts)}
    for load in loads:
        queue = by_host.get(load.wanted.worker)
        if queue is not None and len(queue) < _MAX_LOADS:
            queue.append(_direct(load))
    for worker, queue in by_host.items():
        old = round_.view.find(DirectLoads, direct_loads_path(worker))
        new = replace(old or DirectLoads(worker=worker, since_ns=round_.now_ns), loads=tuple(queue))
        if new != old:
            because = (
                f"host {worker} is not connected to the scheduler, so it receives its loads "
                f"through the metastore ({len(queue)} pending)"
            )
            yield round_.commit(because, (new.path,), Put(new))


def _direct(load: Load) -> DirectLoad:
    return DirectLoad(
        tenant=load.order.tenant,
        dataset=load.order.dataset,
        epoch=load.order.epoch,
        shard_id=load.wanted.shard_id,
        plan_digest=load.wanted.plan_digest,
        index=load.wanted.index,
        threads=load.order.threads,
        max_file_bytes=load.order.max_file_bytes,
        buckets=load.order.buckets,
    )
