"""Query results stay the same while real hosts merge and trim shards."""

from __future__ import annotations

from pathlib import Path

import pytest
from footprint import shard_files
from query_results import flight_runner
from rolling_table import RollingTable
from shipped_defaults import executes_repeats
from waiting import wait_until

from accel_dask.client import connect
from accel_dask.client.groups.cutting import cut
from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.model.datasets.epoch import Epoch

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@executes_repeats
def test_idle_dataset_is_repeatedly_merged_into_one_shard(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ACCEL_MASTER_MERGE_AFTER_SECONDS", "0")
    table = RollingTable(tmp_path / "facts", days=8)
    with LocalAccelCluster() as cluster:
        token = cluster.create_tenant("acme")
        cluster.create_dataset(table.dataset("acme"))
        with (
            flight_runner(cluster, "acme", token) as run_query,
            connect(cluster.gateway_urls[0], user="acme", token=token) as notebook,
        ):
            for day in (3, 5):
                table.write(day)
                published = cluster.publish("acme", "facts").epoch
                cluster.wait_routed()
                assert len(published.shards) > 1
                assert table.query(run_query) == table.expected()
                with notebook.snapshot() as pins:
                    view = cluster.mirror.wait_for(
                        lambda view: [len(epoch.shards) for epoch in view.records(Epoch)] == [1], 60
                    )
                    facts = notebook.table("facts")
                    assert pins == {"facts": published.number}
                    assert cut(facts.day, 2, labels=False).max() == 1
                    assert facts.to_dask_dataframe().day.max().compute(scheduler="sync") == 7
                assert [epoch.same_rows_as for epoch in view.records(Epoch)] == [published.number]
                assert table.query(run_query) == table.expected()
                assert not cluster.publish("acme", "facts").is_new
                wait_until(lambda: shard_files(cluster) == 1)
