"""Rollbacks from the shard store on a real cluster, after the source has lost the earlier data."""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from drill import Drill
from waiting import wait_until
from whole_cluster import run_query

from accel_dask.client import connect
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.datasets.rollup import parse_rollup
from accel_dask.model.ids import DatasetId, TenantId

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(600)]

TENANT = TenantId("acme")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Drill]:
    with (
        pytest.MonkeyPatch.context() as patch,
        closing(Drill(tmp_path_factory.mktemp("site"), patch)) as drill,
    ):
        drill.start(master_merge_after_seconds=0.5)
        drill.tokens[TENANT] = drill.cluster.create_tenant(TENANT)
        yield drill


def query(site: Drill, sql: str) -> object:
    return run_query(site.cluster.gateway_urls[0], TENANT, site.tokens[TENANT], sql)[0][0]


def run(site: Drill, *arguments: object) -> str:
    done = site.command(*arguments)
    assert done.exit_code == 0, (done.output, done.exception)
    return done.output


def copies(site: Drill, name: str) -> set[str]:
    directory = Path(site.cluster.settings.shard_store.store_dir, TENANT, name)
    return {path.stem for path in directory.glob("*.shard")}


def wait_until_only_stored(site: Drill, name: str) -> None:
    """Wait until the dataset's earlier epochs have left the memory of the host."""
    key = DatasetId(TENANT, name)
    view = site.cluster.mirror.wait_for(lambda view: len(view.epochs_of(key)) == 1, 60)
    wanted = view.wanted_shards["worker-0"]
    wait_until(lambda: {p.stem for p in site.shard_dir("worker-0").glob("*.duckdb")} <= wanted)


def write_sqlite(path: Path, value: int) -> None:
    with closing(sqlite3.connect(path)) as database:
        database.executescript(
            f"DROP TABLE IF EXISTS t; CREATE TABLE t (v INTEGER); INSERT INTO t VALUES ({value})"
        )


WRITERS: dict[str, Callable[[Path, int], object]] = {
    "csv": lambda path, value: path.write_text(f"v\n{value}\n"),
    "sqlite": write_sqlite,
}


@pytest.mark.parametrize("kind", [*WRITERS, "upload"])
def test_rollback_needs_no_extract_or_upload(site: Drill, tmp_path: Path, kind: str) -> None:
    name, path = f"from_{kind}", tmp_path / f"rows.{kind}"
    if kind in WRITERS:
        source = SourceSpec(connector=kind, options=(("path", str(path)),))
        site.cluster.create_dataset(Dataset(tenant=TENANT, name=name, source=source))
    for value in (1, 22):
        if kind in WRITERS:
            WRITERS[kind](path, value)
            site.cluster.publish(TENANT, name)
            continue
        with connect(site.cluster.gateway_urls[0], user=TENANT, token=site.tokens[TENANT]) as one:
            one.publish(name, pa.table({"v": [value]}))
    wait_until_only_stored(site, name)
    for file in site.cluster.directory.glob("[eu]*s/**/*.parquet"):  # Extracts and uploads.
        file.unlink(missing_ok=True)
    path.unlink(missing_ok=True)
    run(site, "rollback", f"{TENANT}.{name}")
    assert query(site, f"SELECT v FROM {name}") == 1


def test_merged_epoch_with_a_rollup_returns_and_a_missing_copy_fails(
    site: Drill, tmp_path: Path
) -> None:
    key, mirror = DatasetId(TENANT, "facts"), site.cluster.mirror
    source = SourceSpec(connector="parquet", options=(("path", str(tmp_path)),))
    rollups = (parse_rollup("by_day: day; sum(v)"),)
    site.cluster.create_dataset(
        Dataset(tenant=TENANT, name=key.name, source=source, rollups=rollups, shard_target_bytes=1)
    )

    def publish(value: int, files: int) -> Epoch:
        for path in tmp_path.iterdir():
            path.unlink()
        for day in range(files):
            pq.write_table(pa.table({"day": [day], "v": [value]}), tmp_path / f"{day}.parquet")
        return site.cluster.publish(*key).epoch

    (first,) = publish(1, files=1).shards
    publish(10, files=3)
    view = mirror.wait_for(lambda view: len(view.serving_epoch(key).shards) == 1, 120)
    merged = view.serving_epoch(key)
    site.cluster.wait_for_rollups(*key)
    files = {merged.shards[0].shard_id, *mirror.view.rollups(key, merged.number).rollups[0].by_id}
    publish(100, files=1)
    wait_until_only_stored(site, key.name)
    wait_until(lambda: len(copies(site, key.name)) == 3 * len(files))
    assert files <= copies(site, key.name)
    assert merged.snapshot_id.snapshot[:8] in run(site, "dataset", "snapshots", key)

    run(site, "rollback", key)
    assert query(site, "SELECT sum(v)::INTEGER FROM facts") == 30
    hold = mirror.view.dataset(key).hold
    store = Path(site.cluster.settings.shard_store.store_dir, *key)
    (store / f"{first.shard_id}.shard").unlink()
    # The source has another file of the same name and size, which must not be loaded instead.
    failed = site.command("rollback", key)
    assert failed.exit_code
    assert "0.parquet" in str(failed.exception) + failed.output
    assert mirror.wait_for(lambda view: view.last_failure(key), 30).dataset(key).hold == hold
    assert query(site, "SELECT sum(v)::INTEGER FROM facts") == 30

    shutil.rmtree(tmp_path)
    run(site, "dataset", "delete", key, "--yes")
    wait_until(lambda: not copies(site, key.name))
