"""Records that give the system tables of `http_world` something to report."""

from __future__ import annotations

import time
from dataclasses import replace

from gateway_world import World

from accel_dask.metastore.records import put_record, read_view
from accel_dask.model.datasets.dataset import Hold, Rollup
from accel_dask.model.datasets.epoch import EpochEvent, EpochState, StoredEpoch
from accel_dask.model.ids import DatasetId, EpochNumber, TenantId, WorkerId
from accel_dask.model.serving.replica import Replica, ReplicaState
from accel_dask.model.serving.rollups import (
    EpochRollups,
    MissingCause,
    RollupFailure,
    RollupFile,
    StoredRollup,
)
from accel_dask.model.tenant import MIB

HOLD_REASON = "The names are being corrected."
REJECTION = "The check count(delay) = count(*) failed, because 12 of 100 values are NULL."
ROLLUP_PROBLEM = "The rollup has more than half as many rows as the dataset."


def add_incidents(world: World) -> None:
    """Hold `carriers`, and give `flights` a rejected snapshot and two rollups.

    Each shard of `acme` gets a file of 100 MiB, and each rollup file has 1 MiB.
    """
    view, acme, host, now = read_view(world.store), TenantId("acme"), WorkerId("w1"), time.time_ns()
    flights = view.serving_epoch(DatasetId(acme, "flights"))
    carriers = view.serving_epoch(DatasetId(acme, "carriers"))
    story = (
        EpochEvent(at_ns=now - 2_500_000_000, state=EpochState.LOADING, because="test"),
        EpochEvent(at_ns=now, state=EpochState.FAILED, because=REJECTION),
    )
    ready = StoredRollup(
        rollup=Rollup(name="by_carrier", dimensions=("carrier",), measures=("sum(version)",)),
        key="key",
        files=tuple(RollupFile(one.shard_id, (host,), (host,), 3, MIB) for one in flights.shards),
    )
    missing = StoredRollup(
        rollup=Rollup(name="by_id", dimensions=("id",), measures=("count(*)",)),
        is_automatic=True,
        failure=RollupFailure(cause=MissingCause.NOT_SMALLER, reason=ROLLUP_PROBLEM),
    )
    sizes = {one.shard_id: 100 * MIB for one in (*flights.shards, *carriers.shards)}
    hold = Hold(snapshot="1001", since_ns=now, because=HOLD_REASON)
    for record in (
        replace(view.dataset(carriers.dataset_id), hold=hold),
        replace(
            flights, number=EpochNumber(2), state=EpochState.FAILED, is_rejected=True, story=story
        ),
        StoredEpoch(
            tenant=acme, dataset="carriers", number=EpochNumber(0), sequence=0, rows=2,
            snapshot_id=carriers.snapshot_id, plan_digest="", restriction="", declaration="",
            served_from=0, served_until=0, replaced_ns=now,
        ),
        EpochRollups(
            tenant=acme, dataset="flights", epoch=flights.number, rollups=(ready, missing)
        ),
        *(
            Replica(
                worker=host, shard_id=shard, worker_incarnation=0, state=ReplicaState.READY,
                file_bytes=size,
            )
            for shard, size in (sizes | dict.fromkeys(ready.by_id, MIB)).items()
        ),
    ):  # fmt: skip
        put_record(world.store, record)
    world.wait_applied()
