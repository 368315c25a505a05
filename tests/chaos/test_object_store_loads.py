"""Loads from a slow or failing object store return either every row or an error."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
from faulty_store import FaultyStore, Spoil, cut_off, refusing, slow_down
from load_orders import load_order
from object_store import ObjectStore
from source_loads import dataset as dataset_at
from source_loads import load, plan
from waiting import wait_until
from whole_cluster import CHECK, querying

from accel_dask.connectors.registry import open_source
from accel_dask.errors import LoadError
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import MIB, Quota
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards
from accel_dask.worker_plugin.loader.run import run_loader

pytestmark = pytest.mark.chaos

LOADS = 100


def test_concurrent_loads_return_correct_rows(
    object_store: ObjectStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = 200_000
    values = np.random.default_rng(7)
    table = pa.table({name: values.integers(0, 2**40, rows) for name in "abcdef"})
    for number in range(3):
        object_store.put(f"loads/{number}.parquet", table, row_group_size=20_000)
    front = FaultyStore(object_store.endpoint)
    for name, value in object_store.environment.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("AWS_ENDPOINT_URL", front.endpoint)
    dataset = Dataset(
        tenant=TenantId("acme"),
        name="loads",
        source=SourceSpec(connector="parquet", options=(("path", "s3://lake/loads"),)),
        columns=("b", "e"),
    )
    (task,) = cut_shards(dataset, open_source(dataset).plan(None))
    sound = tmp_path / "sound"
    assert load(dataset, plan(dataset), sound) == pa.concat_tables([table.select(["b", "e"])] * 3)
    right = run_loader(load_order(dataset, task, sound)).row_checksum
    luck = random.Random(3)

    def spoil(number: int, request: Any, body: bytes, headers: Mapping[str, str]) -> bool:
        fault = luck.choice([slow_down, cut_off, None, None, None, None, None, None])
        return fault is not None and fault(0, request, body, headers)

    front.spoil = spoil

    def checksum(number: int) -> tuple[int, str]:
        order = load_order(dataset, task, tmp_path / str(number))
        manifest = run_loader(order)
        (Path(order.shard_dir) / f"{task.shard_id}.duckdb").unlink()
        return manifest.rows, manifest.row_checksum

    with ThreadPoolExecutor(8) as pool:
        seen = set(pool.map(checksum, range(LOADS)))
    front.close()
    assert seen == {(3 * rows, right)}
    assert front.requests > LOADS * 6


def to_loaders(fault: Spoil) -> Spoil:
    """Apply `fault` only to large responses, so that the master's listings and footers succeed."""
    return lambda number, request, body, headers: (
        len(body) > 100_000 and fault(number, request, body, headers)
    )


def after_planning(change: Callable[[], object]) -> Spoil:
    """Change the object store during a load, which forces the loader to retry."""

    def spoil(_: int, *response: Any) -> bool:
        change()
        return slow_down(0, *response)

    return spoil


def test_old_epoch_is_served_despite_object_store_faults(
    object_store: ObjectStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = "served/a.parquet"

    def write(version: int) -> tuple[int, ...]:
        values = np.random.default_rng(version).integers(0, 2**40, 100_000)
        object_store.put(key, pa.table({"value": values, "version": [version] * len(values)}))
        return len(values), int(values.sum()), version, version

    fatal = [
        (refusing("ExpiredToken", 400), "credentials: ExpiredToken"),
        (refusing("RequestTimeTooSkewed", 403), "RequestTimeTooSkewed"),
        (after_planning(lambda: write(99)), "was replaced"),
        (after_planning(lambda: object_store.delete(key)), "replaced or removed|does not exist"),
    ]
    front = FaultyStore(object_store.endpoint)
    for name, value in {**object_store.environment, "AWS_ENDPOINT_URL": front.endpoint}.items():
        monkeypatch.setenv(name, value)
    with closing(front), LocalAccelCluster(LocalOptions(workers=1)) as cluster:
        token = cluster.create_tenant("shop", Quota(executor_memory_bytes=128 * MIB))
        old = write(0)
        cluster.create_dataset(dataset_at("s3://lake/served"))
        cluster.publish("shop", "visits")
        with querying(cluster, "shop", token, CHECK.format(table="visits")) as clients:
            for version, (fault, reason) in enumerate(fatal, 1):
                write(version)
                front.spoil = to_loaders(fault)
                with pytest.raises(LoadError, match=reason):
                    cluster.publish("shop", "visits")
                clients.wait_more()
                assert set(clients.results) == {old}
            new = write(10)
            passing = [slow_down, cut_off] * 2
            front.spoil = to_loaders(
                lambda _, *response: bool(passing) and passing.pop()(0, *response)
            )
            cluster.publish("shop", "visits")
            wait_until(lambda: new in clients.results)
    assert (set(clients.results), clients.errors, passing) == ({old, new}, [], [])
