"""Drill 12: a host serves more tenants, and more shard files, than it can run at once."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
from adbc_driver_flightsql import dbapi
from drill import Drill, Source
from waiting import wait_until

from accel_dask import admin
from accel_dask.local.cluster import LocalOptions
from accel_dask.model.member import Worker
from accel_dask.model.serving.executor import Executor
from accel_dask.model.serving.replica import Replica
from accel_dask.model.tenant import MIB, Quota

pytestmark = [pytest.mark.chaos, pytest.mark.cluster]

EXECUTOR_BYTES = Quota().executor_memory_bytes


def is_served(drill: Drill, source: Source) -> bool:
    """Return False if a query fails. A wrong result fails the test."""
    with suppress(dbapi.Error):
        assert drill.query(source) == source.results[-1]
        return True
    return False


def test_fifty_tenants_with_default_quotas_fit_on_one_host(drill: Drill) -> None:
    cluster = drill.start(LocalOptions(host_memory_bytes=4 * EXECUTOR_BYTES + 100 * MIB))
    sources = [drill.serve(tenant=f"t{n}", rows=1000 + n) for n in range(2)]
    client = drill.client(sources[0])
    for number in range(2, 50):  # These tenants share a source, which saves a load for each.
        source = drill.source(tenant=f"t{number}")
        source.results = sources[number % 2].results
        cluster.create_dataset(replace(sources[number % 2].dataset(), tenant=source.tenant))
        cluster.publish(source.tenant, source.name)
        sources.append(source)
    assert [drill.query(source) for source in sources] == [s.results[0] for s in sources]
    wait_until(lambda: sum(not e.is_suspended for e in cluster.view.records(Executor)) <= 4)

    pins = [drill.command("tenant", "quota", f"t{n}", "suspend_after_ms=0") for n in range(4)]
    assert [pin.exit_code == 0 for pin in pins] == [True, True, True, False]
    refusal = f"{pins[-1].output} {pins[-1].exception}"
    assert "worker-0" in refusal
    assert "suspend_after_ms" in refusal
    assert drill.query(sources[-1]) == sources[-1].results[0]
    client.wait_for()
    assert not client.errors
    drill.expect_status()


def test_shards_of_idle_tenants_are_released_and_restored(drill: Drill) -> None:
    # A file of these datasets has about 45,000 bytes, so that at most three fit beside an executor.
    cluster = drill.start(LocalOptions(host_memory_bytes=EXECUTOR_BYTES + 160_000))
    sources = [drill.serve(tenant=f"t{n}", rows=1000 + n) for n in range(5)]
    room = cluster.options.host_memory_bytes - EXECUTOR_BYTES
    assert sum(replica.file_bytes for replica in cluster.view.records(Replica)) > room

    def stored_bytes() -> int:
        return sum(map(os.path.getsize, drill.shard_dir("worker-0").glob("*.duckdb")))

    for source in sources * 2:
        with source.down():
            assert drill.query(source) == source.results[0]
        assert stored_bytes() <= room
    drill.expect_status()

    shutil.rmtree(cluster.settings.shard_store.store_dir)
    for source in sources * 2:  # The released files are loaded from their sources again.
        wait_until(partial(is_served, drill, source), 90)
    assert stored_bytes() <= room
    drill.expect_status()


def test_publish_on_an_overcommitted_host_waits_for_a_failing_store(drill: Drill) -> None:
    cluster = drill.start(LocalOptions(host_memory_bytes=EXECUTOR_BYTES + 160_000))
    sources = [drill.serve(tenant=f"t{n}", rows=1000 + n) for n in range(5)]
    store = Path(cluster.settings.shard_store.store_dir)
    moved = store.rename(store.with_name("unreachable"))
    store.touch()
    wait_until(partial(is_served, drill, sources[0]), 90)  # Its file had been released.
    wait_until(lambda: any(one.shard_store_problem for one in cluster.view.records(Worker)), 120)

    source = sources[0]
    source.write(1500)
    requested = admin.publish(cluster.store, source.dataset().dataset_id)
    wait_until(lambda: "shard store works again" in drill.command("status").output, 60)
    assert drill.query(source) == source.results[0]

    store.unlink()
    moved.rename(store)
    assert admin.wait_published(cluster.mirror, requested).is_new
    cluster.wait_routed()
    for one in sources:
        wait_until(partial(is_served, drill, one), 90)
    drill.expect_status()
