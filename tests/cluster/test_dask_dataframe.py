"""`to_dask_dataframe()` on a real two-host cluster.

It must return the same rows as `compute()`, read each shard on its own host, and stay correct when
hosts fail and epochs switch.
"""

from __future__ import annotations

import base64
import time
from collections.abc import Iterator
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any

import dask
import dask.dataframe as dd
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from distributed import Client
from executor_results import query_executor
from query_results import hosts_of, publish_all
from waiting import wait_until

from accel_dask.client import DataFrame, Session, connect
from accel_dask.errors import (
    EpochRetired,
    InvalidQuery,
    RoutingError,
    Unauthenticated,
    UnsupportedOperation,
)
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Dataset, SourceSpec, Spread
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.tenant import MIB, Quota

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(180)]

FILES, ROWS = 6, 1000
SCHEMA = pa.schema(
    [
        pa.field("id", pa.int64(), nullable=False),
        ("day", pa.date32()), ("at", pa.timestamp("us")), ("k", pa.int64()), ("n", pa.int32()),
        ("x", pa.float64()), ("s", pa.string()), ("b", pa.bool_()), ("version", pa.int64()),
        ("price", pa.decimal128(10, 2)), ("seen", pa.timestamp("us", "Europe/Berlin")),
    ]
)  # fmt: skip
"""Only the last file has missing values in `k` and `b`."""


def rows_of(number: int, version: int) -> pa.Table:
    ids = range(number * ROWS, (number + 1) * ROWS)
    is_last = number == FILES - 1
    return pa.table(
        {
            "id": ids,
            "day": [19_000 + i // 500 for i in ids],
            "at": [1_700_000_000_000_000 + i * 1_000_000 for i in ids],
            "k": [None if is_last and i % 7 == 0 else i % 11 for i in ids],
            "n": [i % 5 for i in ids],
            "x": [None if i % 13 == 0 else i / 8 for i in ids],
            "s": [None if i % 17 == 0 else f"s{i % 3}" for i in ids],
            "b": [None if is_last and i % 9 == 0 else i % 2 == 0 for i in ids],
            "version": [version] * ROWS,
            "price": [None if i % 19 == 0 else Decimal(i) / 4 for i in ids],
            "seen": [1_711_846_800_000_000 + i * 60_000_000 for i in ids],
        },
        schema=SCHEMA,
    )


@dataclass
class Site:
    cluster: LocalAccelCluster
    session: Session
    dask: Client
    source: Path
    token: str

    @property
    def facts(self) -> DataFrame:
        return self.session.table("facts")

    def write(self, version: int) -> None:
        for number in range(FILES):
            pq.write_table(rows_of(number, version), self.source / f"{version}-{number}.parquet")
        for old in self.source.glob(f"{version - 1}-*.parquet"):
            old.unlink()

    def receipts(self, since_ms: float) -> list[dict[str, Any]]:
        found = self.session._transport.action("accel.receipts", {"last": 200})
        return [one for one in found if one["started_at_ms"] >= since_ms]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    source = tmp_path_factory.mktemp("facts")
    quota = Quota(executor_memory_bytes=128 * MIB, memory_bytes_per_host=192 * MIB)
    with LocalAccelCluster(LocalOptions(workers=2)) as cluster:
        token = cluster.create_tenant("acme", quota)
        cluster.create_tenant("other", quota)
        session = connect(
            cluster.gateway_urls[0], user="acme", token=token, max_rows=100_000, strict=True
        )
        with session, cluster.dask_client(set_as_default=False) as client:
            made = Site(cluster, session, client, source, token)
            made.write(1)
            publish_all(cluster, [declared(source)])
            assert len(hosts_of(cluster, "acme", "facts")) == 2
            yield made


def declared(source: Path, name: str = "facts") -> Dataset:
    return Dataset(
        tenant=TenantId("acme"),
        name=name,
        source=SourceSpec(connector="parquet", options=(("path", str(source)),)),
        sort_by=("id",),
        spread=Spread.SPREAD,
        shard_target_bytes=1,
        merged_shard_bytes=0,
    )


def places(site: Site) -> dict[str, str]:
    """Return the host of each served shard."""
    view: ClusterView = site.cluster.view
    dataset = DatasetId(TenantId("acme"), "facts")
    serving = view.serving(dataset)
    assert serving is not None
    placement = view.placement(dataset, serving.epoch)
    assert placement is not None
    return {shard: workers[0] for shard, workers in placement.hosts}


def same(ours: pd.DataFrame, theirs: pd.DataFrame) -> None:
    by = list(theirs.columns)[:1]
    pd.testing.assert_frame_equal(
        ours.sort_values(by).reset_index(drop=True), theirs.sort_values(by).reset_index(drop=True)
    )


def test_rows_and_dtypes_match_compute(site: Site) -> None:
    ddf = site.facts.to_dask_dataframe()
    assert ddf.npartitions == FILES
    expected = site.facts.compute()
    assert dict(ddf.dtypes) == dict(expected.dtypes)
    same(site.dask.compute(ddf).result(), expected)


def test_zoned_timestamps_and_decimals_match_pandas(site: Site) -> None:
    ours, theirs = site.facts, pd.read_parquet(site.source)
    assert str(ours.seen.dtype) == str(theirs.seen.dtype) == "datetime64[us, Europe/Berlin]"
    for ask in (
        lambda df: df[df.seen >= "2024-04-01"].id.count(),
        lambda df: df.groupby(df.seen.dt.hour).id.sum(),
        lambda df: df.resample("MS", on="seen").id.count(),
    ):
        found, expected = ask(ours), ask(theirs)
        found = found.compute().to_dict() if hasattr(found, "compute") else found
        assert found == (expected.to_dict() if hasattr(expected, "to_dict") else expected)
    assert ours.to_dask_dataframe().price.sum().compute() == float(theirs.price.sum())


def test_nullable_dtypes_match_pandas(site: Site, tmp_path: Path) -> None:
    """Only one of the two shards has missing values."""
    types = {"n": "Int64", "flag": "boolean", "x": "Float64", "s": "string"}
    for number, missing in enumerate((1, None)):
        columns = {"id": [2 * number, 2 * number + 1], "n": [missing, 5], "flag": [missing, 0]}
        frame = pd.DataFrame({**columns, "x": [missing, 0.5], "s": [missing and "a", "b"]})
        frame.astype(types).to_parquet(tmp_path / f"{number}.parquet")
    publish_all(site.cluster, [declared(tmp_path, "typed")])
    ours, theirs = site.session.table("typed"), pd.read_parquet(tmp_path)
    assert dict(ours.dtypes) == dict(theirs.dtypes)
    for ask in (
        lambda df: df,
        lambda df: df[df.n != 5],
        lambda df: df[~df.flag],
        lambda df: df[~((df.x > 0.7) | (df.n == 1))],
        lambda df: df[df.s != "a"],
        lambda df: df.assign(more=df.n + df.id, other=~df.flag & (df.id > 0)),
    ):
        same(ask(ours).compute(), ask(theirs))
        same(site.dask.compute(ask(ours).to_dask_dataframe()).result(), ask(theirs))


@pytest.mark.parametrize("backend", ["numpy_nullable", "pyarrow"])
def test_dtype_backends_match_compute(site: Site, backend: str) -> None:
    frame = site.facts[["id", "k", "x", "s", "b", "day", "price", "seen"]]
    ddf = frame.to_dask_dataframe(dtype_backend=backend)
    same(site.dask.compute(ddf).result(), frame.compute(dtype_backend=backend))


def test_filters_and_columns_are_pushed_down(site: Site) -> None:
    frame = site.facts[(site.facts.id >= 2500) & (site.facts.s == "s1")][["id", "n"]]
    frame["twice"] = frame.n * 2
    ddf = frame.to_dask_dataframe()
    assert ddf.npartitions == FILES - 2, "two shards must be pruned"
    same(site.dask.compute(ddf).result(), frame.compute())
    narrow = ddf[["twice"]]
    started = time.time() * 1000 - 1
    total = site.dask.compute(narrow.sum()).result()
    assert total["twice"] == frame.twice.sum()
    queries = [one for one in site.receipts(started) if '"n"' in one["sql"]]
    assert queries
    assert all('"id" >=' in one["sql"] for one in queries), "the filter must be pushed down"
    assert all('."id" AS' not in one["sql"] for one in queries), "Dask needs no other column"


def test_every_shard_is_read_by_the_executor_of_its_own_host(site: Site) -> None:
    ddf = site.facts[["id"]].to_dask_dataframe()
    started = time.time() * 1000 - 1

    def where(part: pd.DataFrame) -> pd.DataFrame:
        from distributed import get_worker

        return pd.DataFrame({"first": [part.id.min()], "host": [str(get_worker().name)]})

    found = site.dask.compute(
        ddf.map_partitions(where, meta={"first": "int64", "host": "str"})
    ).result()
    hosts = places(site)
    epoch = site.session._transport.action("accel.shards", {"sql": "SELECT id FROM facts"})
    expected = {int(one["stats"]["id"]["lower"]): hosts[one["shard"]] for one in epoch["shards"]}
    assert dict(zip(found["first"], found["host"], strict=True)) == expected
    assert len(set(expected.values())) == 2
    response = site.receipts(started)
    assert len(response) == FILES
    assert all("ticket" in one["reason"] for one in response), (
        "all shards must be read with tickets"
    )


def test_remote_task_reads_through_gateway(site: Site) -> None:
    ddf = site.facts.to_dask_dataframe()
    (address,) = (
        address for address, one in site.dask.scheduler_info()["workers"].items()
        if one["name"] == "worker-0"
    )  # fmt: skip
    started = time.time() * 1000 - 1
    found = site.dask.compute(ddf, workers=[address], allow_other_workers=False).result()
    same(found, site.facts.compute())
    far = [one for one in site.receipts(started) if "narrowed to the shard" in one["reason"]
           and "ticket" not in one["reason"]]  # fmt: skip
    assert len(far) == sum(host == "worker-1" for host in places(site).values())
    assert all(one["rows"] == ROWS for one in far)


def test_divisions_are_known_only_for_sort_column(site: Site) -> None:
    ddf = site.facts.set_index("id")[["n"]].to_dask_dataframe()
    assert ddf.known_divisions
    assert ddf.divisions == (0, 1000, 2000, 3000, 4000, 5000, 5999)
    assert site.dask.compute(ddf.loc[1500:2499]).result().index.tolist() == list(range(1500, 2500))
    by_day = site.facts.set_index("at")[["n"]].to_dask_dataframe()
    assert by_day.divisions[0] == pd.Timestamp(1_700_000_000_000_000, unit="us")
    assert not site.facts.set_index("n").to_dask_dataframe().known_divisions


def test_dask_joins_and_groups_work(site: Site) -> None:
    ddf = site.facts.to_dask_dataframe()
    labels = dd.from_pandas(
        pd.DataFrame({"n": pd.array([0, 1, 2], ddf.n.dtype), "name": ["a", "b", "c"]}),
        npartitions=1,
    )
    joined = ddf.merge(labels, on="n").groupby("name").x.mean()
    found = site.dask.compute(joined).result().sort_index()
    expected = site.facts.compute().merge(labels.compute(), on="n").groupby("name").x.mean()
    pd.testing.assert_series_equal(found, expected)


def test_series_and_threaded_scheduler_work(site: Site) -> None:
    series = site.facts[site.facts.n == 3].x
    with dask.config.set(scheduler="threads"):
        found = series.to_dask_dataframe().compute()
    assert sorted(found.dropna()) == sorted(series.compute().dropna())
    assert found.name == "x"


def test_non_rowwise_frame_is_rejected(site: Site) -> None:
    facts = site.facts
    for frame in (
        facts.groupby("n").agg(t=("x", "sum")),
        facts.sort_values("x").head(3),
        facts.merge(facts, on="id"),
        facts.assign(r=facts.x.rank()),
        site.session.sql("SELECT id FROM facts"),
    ):
        with pytest.raises(UnsupportedOperation, match=r"to_dask_dataframe.*dask.delayed"):
            frame.to_dask_dataframe()


def test_tickets_enforce_limits_and_tenant_isolation(site: Site) -> None:
    shard = next(iter(places(site)))
    body = {"sql": "SELECT id FROM facts", "shard": f"facts@1/{shard}"}
    transport = site.session._transport
    response = transport.action("accel.ticket", body)
    forged = bytearray(base64.b64decode(response["ticket"]))
    forged[-20] ^= 1
    with pytest.raises(Unauthenticated):
        query_executor(response["executors"][0]["address"], bytes(forged))
    with pytest.raises(InvalidQuery, match="has no shard"):
        transport.action("accel.ticket", {**body, "shard": "facts@1/0000"})
    with pytest.raises(InvalidQuery, match="does not read"):
        transport.action("accel.ticket", {**body, "shard": f"else@1/{shard}"})
    with pytest.raises(Unauthenticated):
        connect(site.cluster.gateway_urls[0], user="other", token=site.token)
    stream = transport.query(
        "SELECT count(*) FROM facts", timeout_ms=5000,
        headers={"x-accel-shard": f"facts@1/{shard}"}, name="",
    )  # fmt: skip
    assert [batch.to_pydict() for batch in stream.batches()] == [{"count_star()": [ROWS]}]


@pytest.mark.filterwarnings("ignore:Computing mixed collections:UserWarning")  # Intended.
def test_frames_are_still_collections_beside_dask_dataframes(site: Site) -> None:
    counts = site.facts.groupby("n").size()
    ddf = site.facts.to_dask_dataframe()
    found = site.dask.compute([counts, ddf.id.max(), dask.delayed(len)(counts)])
    results = [one.result() for one in found]
    assert results[0].tolist() == [1200] * 5
    assert results[1:] == [FILES * ROWS - 1, 5]


def test_epoch_switch_fails_instead_of_mixing_epochs(site: Site) -> None:
    ddf = site.facts[["id", "version"]].to_dask_dataframe()
    site.write(2)
    site.cluster.publish("acme", "facts")
    site.cluster.wait_routed()
    with pytest.raises(EpochRetired, match="serves epoch 2"):
        site.dask.compute(ddf).result()
    again = site.dask.compute(site.facts[["version"]].to_dask_dataframe()).result()
    assert set(again["version"]) == {2}


def test_reads_survive_killed_host(site: Site) -> None:
    ddf = site.facts[["id", "x"]].to_dask_dataframe()
    expected = site.facts[["id", "x"]].compute()
    site.cluster.stop_process("worker-1", kill=True)
    # The shards reload on the other host. Until then, a query waits or returns an error.
    wait_until(lambda: hosts_of(site.cluster, "acme", "facts") == {"worker-0"}, 60)
    wait_until(lambda: _is_readable(site), 60)
    same(site.dask.compute(ddf).result(), expected)


def _is_readable(site: Site) -> bool:
    try:
        return bool(site.facts.id.count() == FILES * ROWS)
    except RoutingError:
        return False
