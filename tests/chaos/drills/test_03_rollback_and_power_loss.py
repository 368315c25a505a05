"""Drill 3: a dataset is rolled back to a retained epoch, and then all machines lose power."""

from __future__ import annotations

import pytest
from drill import Client, Drill, Source
from stored_copies import copies_in
from waiting import wait_until

from accel_dask.model.ids import DatasetId

pytestmark = [pytest.mark.chaos, pytest.mark.cluster, pytest.mark.timeout(600)]


def rolled_back(drill: Drill) -> tuple[Source, Client, str]:
    """Overwrite a served source and roll it back. Also return the output of the command."""
    source = drill.serve(retain_epochs=1)
    client = drill.client(source)
    source.write()
    drill.cluster.publish(source.tenant, source.name)
    client.wait_for(source.results[1])
    done = drill.command("rollback", source)
    assert done.exit_code == 0, done.output
    client.wait_for(source.results[0])
    return source, client, " ".join(done.output.split())


def test_rolled_back_epoch_returns_from_the_shard_store(drill: Drill) -> None:
    cluster = drill.start()
    source, client, output = rolled_back(drill)
    assert "warning" not in output
    drill.expect_status()
    (shard,) = cluster.view.serving_epoch(DatasetId(source.tenant, source.name)).shards
    store = cluster.directory / "shard-store"
    wait_until(lambda: [path.stem for path in copies_in(store)] == [shard.shard_id])
    drill.cut_power()
    with source.down():
        drill.restore_power()
        client.wait_for(source.results[0])
        drill.expect_status()


def test_without_a_store_the_status_warns_and_its_advice_works(drill: Drill) -> None:
    drill.start(shard_store_store_dir="")
    source, client, output = rolled_back(drill)
    assert "shard_store.store_dir" in output
    drill.expect_status("ONLY_COPY_IN_MEMORY")
    drill.cut_power()
    drill.restore_power()
    wait_until(lambda: "DATASET_LOST" in drill.status().codes, 90)
    advice = drill.status().text("DATASET_LOST").rpartition("accel-dask ")[2]
    done = drill.command(*advice.split())
    assert done.exit_code == 0, done.output
    client.wait_for(source.results[1])
    wait_until(lambda: set(drill.status().codes) <= {"SOME_QUERIES_FAILED"}, 90)
