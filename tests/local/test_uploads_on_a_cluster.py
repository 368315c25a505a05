"""Uploaded datasets with a real master: failed publishes, a restart and deletions."""

from __future__ import annotations

from dataclasses import replace
from glob import glob
from pathlib import Path

import dask.dataframe as dd
import pandas as pd
import pytest
from waiting import wait_until

from accel_dask import admin
from accel_dask.client import connect
from accel_dask.errors import LoadError, SnapshotRejected
from accel_dask.local import LocalAccelCluster, LocalOptions
from accel_dask.model.ids import DatasetId, TenantId

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(300)]

GOALS = DatasetId(TenantId("acme"), "goals")
UNSUPPORTED = pd.DataFrame({"goal": [1], "": [2]})


def test_upload_survives_failures_and_a_restart(tmp_path: Path) -> None:
    options = LocalOptions(directory=tmp_path / "cluster", gateway_port=0, dashboard_port=0)

    def stored() -> list[str]:
        """Return the dataset of each stored upload. `glob` tolerates concurrent removals."""
        paths = glob(f"{tmp_path}/cluster/uploads/*/acme/*/*")  # noqa: PTH207
        return [Path(path).parent.name for path in paths]

    with LocalAccelCluster(options) as cluster:
        token = cluster.create_tenant("acme")
        with connect(cluster.gateway_urls[0], user="acme", token=token) as session:
            session.publish("goals", pd.DataFrame({"goal": range(2000)}))  # Uploads may shrink.
            admin.change_dataset(
                cluster.store, GOALS, lambda old: replace(old, checks=("unique(goal)",))
            )
            with pytest.raises(SnapshotRejected, match=r"unique\(goal\)") as rejected:
                session.publish("goals", pd.DataFrame({"goal": [1, 1]}))
            assert "--force" not in str(rejected.value), "the upload has been discarded"
            admin.change_dataset(cluster.store, GOALS, lambda old: replace(old, checks=()))
            frame = dd.from_pandas(pd.DataFrame({"goal": range(10)}), npartitions=3)
            assert session.publish("goals", frame).goal.sum() == 45
            declared = cluster.view.dataset(GOALS)
            for name in ("goals", "new"):
                with pytest.raises(LoadError, match="the uploaded data: Column '' has no name"):
                    session.publish(name, UNSUPPORTED)
            cluster.wait_routed()
            assert cluster.view.dataset(GOALS) == declared
            assert cluster.view.dataset(GOALS._replace(name="new")) is None
            wait_until(lambda: stored() == ["goals"], 60)
    with LocalAccelCluster(options) as cluster:
        assert cluster.wait_served(120)
        cluster.wait_routed()
        with connect(cluster.gateway_urls[0], user="acme", token=token) as session:
            assert session.table("goals").goal.sum() == 45
            assert len(session.publish("other", pd.DataFrame({"a": [1]}))) == 1
            session.drop("goals")
            wait_until(lambda: session.tables() == ["other"] and stored() == ["other"], 60)
        admin.delete_tenant(cluster.store, "acme")
        wait_until(lambda: not stored(), 60)
