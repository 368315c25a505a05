"""Sources in a real object store: loaded rows, transferred bytes and failures."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import duckdb
import numpy as np
import obstore
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest
from cold_reading import COLD_QUOTA, assert_cold_reads_like_hot, cold_engine, query_engine, table_of
from executor_builders import make_ticket
from faulty_store import FaultyStore, cut_off, refusing, send_less, slow_down
from iceberg_deletes import add_equality_deletes, add_position_deletes
from load_orders import load_order
from object_store import ACCESS_KEY, SECRET_KEY, ObjectStore
from pyiceberg.catalog import Catalog, load_catalog
from request_signer import RequestSigner
from source_loads import dataset, linked_tasks, load, plan, rows_of

from accel_dask.connectors.connectivity import check_connectivity
from accel_dask.connectors.database.file_store import file_store
from accel_dask.connectors.database.retained_files import Pin, RetainedFiles
from accel_dask.connectors.database.write_files import Order, write_files
from accel_dask.connectors.describe import snapshots_of
from accel_dask.connectors.registry import open_source
from accel_dask.demo.servers.sail import SailServer
from accel_dask.demo.servers.seaweed import BUCKET
from accel_dask.errors import (
    AccessRefused,
    ColdReadFailed,
    ColdStoreUnavailable,
    ConfigError,
    NotAcceleratable,
    SnapshotGone,
    SourceUnavailable,
    UnsupportedQuery,
)
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.object_stores import objects
from accel_dask.object_stores.objects import Objects
from accel_dask.object_stores.options import SIGNER
from accel_dask.readers.linked_files import LinkedFiles
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards
from accel_dask.worker_plugin.loader.result import LoaderProgress
from accel_dask.worker_plugin.loader.run import run_loader

pytestmark = [pytest.mark.contract, pytest.mark.slow]

ROWS = 300_000


@pytest.fixture
def store(object_store: ObjectStore) -> ObjectStore:
    return object_store


@pytest.fixture(autouse=True)
def environment(store: ObjectStore, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in store.environment.items():
        monkeypatch.setenv(name, value)


def visits(rows: int = ROWS, seed: int = 1) -> pa.Table:
    random = np.random.default_rng(seed)
    return pa.table(
        {
            "id": np.arange(rows),
            "page": random.integers(0, 100, rows),
            "seconds": random.random(rows),
            "agent": [f"agent {number}" for number in random.integers(0, 10**9, rows)],
        }
    )


def test_a_directory_of_a_bucket_is_loaded_with_the_standard_environment_alone(
    store: ObjectStore, tmp_path: Path
) -> None:
    first, second = visits(), visits(500, seed=2)
    store.put("dir/year=2024/a.parquet", first, row_group_size=50_000)
    store.put("dir/year=2025/b.parquet", second)
    store.put("dir/_temporary/c.parquet", second)
    store.put("directory/d.parquet", second)
    declared = dataset("s3://lake/dir/")
    planned = plan(declared)
    assert [file.path for file in planned.files] == [
        "s3://lake/dir/year=2024/a.parquet",
        "s3://lake/dir/year=2025/b.parquet",
    ]
    loaded = load(declared, planned, tmp_path)
    for year, table in ((2024, first), (2025, second)):
        of_year = loaded.filter(pc.equal(loaded["year"], year))
        assert rows_of(of_year.drop_columns("year")) == rows_of(table)


@pytest.mark.parametrize(
    ("path", "found"),
    [
        ("s3://lake/many/*/a.parquet", ["x/a", "y/a"]),
        ("s3://lake/many/**/b*.parquet", ["x/b1", "x/z/b2"]),
        ("s3://lake/many/x/a.parquet", ["x/a"]),
        ("s3a://lake/many/x/[ab].parquet", ["x/a"]),
    ],
)
def test_patterns_and_single_objects(store: ObjectStore, path: str, found: list[str]) -> None:
    for key in ("x/a", "y/a", "x/b1", "x/z/b2"):
        store.put(f"many/{key}.parquet", visits(10))
    scheme = path.partition(":")[0]
    listed = [file.path for file in plan(dataset(path, hive="false")).files]
    assert listed == [f"{scheme}://lake/many/{key}.parquet" for key in found]


def test_only_selected_columns_are_downloaded(
    store: ObjectStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wide = visits()
    seen = {"page": wide["page"], "again": wide["page"]}
    parts = pa.StructArray.from_arrays([c.combine_chunks() for c in seen.values()], list(seen))
    wide = wide.append_column("seen", parts)
    size = store.put("wide/a.parquet", wide, row_group_size=100_000)
    with duckdb.connect() as engine:
        store_file = tmp_path / "copy.parquet"
        store_file.write_bytes(objects._library().get(store.bucket, "wide/a.parquet").bytes())
        needed = engine.execute(
            "SELECT sum(total_compressed_size) FROM parquet_metadata($1) "
            "WHERE path_in_schema IN ('id', 'seen, page', 'seen, again')",
            [str(store_file)],
        ).fetchall()[0][0]
    declared = Dataset(
        tenant=TenantId("shop"),
        name="visits",
        source=SourceSpec(connector="parquet", options=(("path", "s3://lake/wide"),)),
        columns=("seen", "id"),
    )
    planned = plan(declared)
    fetched = 0
    read = Objects.read

    def count(self: Objects, location: str, start: int, end: int, version: str = "") -> Any:
        nonlocal fetched
        fetched += end - start
        return read(self, location, start, end, version)

    monkeypatch.setattr(Objects, "read", count)
    loaded = load(declared, planned, tmp_path)
    assert rows_of(loaded) == rows_of(wide.select(["seen", "id"]))
    assert needed < fetched < 1.1 * needed + 64 * 1024 < size / 2


def test_adjacent_unselected_columns_are_skipped(
    store: ObjectStore, faulty: FaultyStore, tmp_path: Path
) -> None:
    """Each chunk is too small to skip alone, but adjacent chunks make up most of the file."""
    random = np.random.default_rng(3)
    names = ("id", *(f"c{number}" for number in range(1, 20)))
    wide = pa.table({name: random.integers(0, 2**62, 50_000) for name in names})
    file = tmp_path / "narrow.parquet"
    pq.write_table(wide, file, row_group_size=5000)
    store.put_bytes("narrow/a.parquet", file.read_bytes())
    declared = replace(dataset("s3://lake/narrow"), columns=names[::7])
    planned = plan(declared)
    sent: list[int] = []
    faulty.spoil = lambda _, __, body, ___: bool(sent.append(len(body)))
    assert rows_of(load(declared, planned, tmp_path)) == rows_of(wide.select(names[::7]))
    assert sum(sent) < 1.1 * file.stat().st_size * 3 / 20


def test_partial_write_of_copy_fails(store: ObjectStore, tmp_path: Path) -> None:
    store.put_bytes("full/a", b"x" * 100_000)
    script = f"""
import pathlib, resource
from accel_dask.object_stores.copies import Copies, Objects, ObjectRef
resource.setrlimit(resource.RLIMIT_FSIZE, (60_000, 60_000))
wanted = ObjectRef(location="s3://lake/full/a", size_bytes=100_000)
Copies(Objects({{}}), pathlib.Path({str(tmp_path)!r})).whole([wanted])
"""
    ended = subprocess.run([sys.executable, "-Bc", script], capture_output=True, check=False)
    assert re.search(b"s3://lake/full/a to .*: File too large", ended.stderr)


def test_an_object_that_is_replaced_or_removed_after_planning_is_never_read(
    store: ObjectStore, tmp_path: Path
) -> None:
    store.put("moving/a.parquet", visits(1000))
    declared = dataset("s3://lake/moving")
    planned = plan(declared)
    store.put("moving/a.parquet", visits(1000, seed=9))
    with pytest.raises(SnapshotGone, match=r"moving/a\.parquet"):
        load(declared, planned, tmp_path)
    again = plan(declared)
    assert again.snapshot_id != planned.snapshot_id
    assert again.sequence > planned.sequence
    store.delete("moving/a.parquet")
    with pytest.raises(SnapshotGone):
        load(declared, again, tmp_path)


def test_bucket_access_errors_are_reported(
    store: ObjectStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(ConfigError, match=r"shop\.visits: Bucket s3://nowhere"):
        plan(dataset("s3://nowhere/visits"))
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    with pytest.raises(ConfigError, match=r"shop\.visits: s3://lake.* credentials"):
        plan(dataset("s3://lake/dir"))


def test_missing_credentials_error_names_variables(
    store: ObjectStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in store.environment:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_ENDPOINT_URL", store.endpoint)
    with pytest.raises(ConfigError, match=r"s3://lake.*AWS_ACCESS_KEY_ID.*accel-dask up"):
        plan(dataset("s3://lake/dir"))


def test_keys_may_be_named_by_the_dataset(
    store: ObjectStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in store.environment:
        monkeypatch.delenv(name)
    store.put("own/a.parquet", visits(10))
    monkeypatch.setenv("ACCEL_SOURCE_LAKE_KEY", SECRET_KEY)
    declared = dataset(
        "s3://lake/own",
        **{
            "s3.endpoint": store.endpoint,
            "s3.access-key-id": ACCESS_KEY,
            "s3.secret-access-key_env": "ACCEL_SOURCE_LAKE_KEY",
        },
    )
    assert rows_of(load(declared, plan(declared), tmp_path)) == rows_of(visits(10))


# --- object store failures ---


@pytest.fixture
def faulty(store: ObjectStore, monkeypatch: pytest.MonkeyPatch) -> Iterator[FaultyStore]:
    found = FaultyStore(store.endpoint)
    monkeypatch.setenv("AWS_ENDPOINT_URL", found.endpoint)
    yield found
    found.close()


@pytest.mark.parametrize("spoil", [slow_down, cut_off])
def test_throttling_and_resets_are_retried(
    store: ObjectStore, faulty: FaultyStore, tmp_path: Path, spoil: Any
) -> None:
    store.put("busy/a.parquet", visits(), row_group_size=30_000)
    declared = dataset("s3://lake/busy")
    planned = plan(declared)
    faulty.spoil, before = spoil, faulty.requests
    assert rows_of(load(declared, planned, tmp_path)) == rows_of(visits())
    assert faulty.requests > before + 3


def test_persistently_short_responses_fail(store: ObjectStore, faulty: FaultyStore) -> None:
    objects._library().put(store.bucket, "less/a", b"0123456789")
    faulty.spoil = send_less
    with pytest.raises(SourceUnavailable, match=r"s3://lake/less/a: .*bytes"):
        Objects({}).read("s3://lake/less/a", 0, 10)


def test_loader_reports_throttling(store: ObjectStore, faulty: FaultyStore, tmp_path: Path) -> None:
    store.put("waits/a.parquet", visits(10))
    declared = dataset("s3://lake/waits")
    (task,) = cut_shards(declared, plan(declared))
    busy_until = faulty.requests + 15
    faulty.spoil = lambda number, *rest: number < busy_until and slow_down(0, *rest)
    told: list[LoaderProgress] = []
    manifest = run_loader(load_order(declared, task, tmp_path), on_progress=told.append)
    assert manifest.rows == 10
    assert re.search(r"s3://lake .*503 Service Unavailable, \w+ \d", repr(told))


@pytest.mark.parametrize(
    ("code", "status", "reason"),
    [
        ("ExpiredToken", 400, "credentials: ExpiredToken"),
        ("RequestTimeTooSkewed", 403, "RequestTimeTooSkewed.*NTP"),
    ],
)
def test_a_refusal_in_the_middle_of_a_load_fails_it_with_the_reason(
    store: ObjectStore, faulty: FaultyStore, tmp_path: Path, code: str, status: int, reason: str
) -> None:
    store.put("refused/a.parquet", visits())
    declared = dataset("s3://lake/refused")
    planned = plan(declared)
    faulty.spoil = refusing(code, status)
    with pytest.raises(ConfigError, match=reason):
        load(declared, planned, tmp_path)


def test_unreachable_store_fails_promptly(
    store: ObjectStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:9")
    monkeypatch.setattr(objects, "_RETRIES", 1)
    with pytest.raises(SourceUnavailable, match=r"shop\.visits: s3://lake.*127\.0\.0\.1"):
        plan(dataset("s3://lake/dir"))


def test_non_parquet_object_is_reported(store: ObjectStore) -> None:
    objects._library().put(store.bucket, "text/a.parquet", b"no Parquet at all, but some text")
    with pytest.raises(NotAcceleratable, match=r"text/a\.parquet"):
        plan(dataset("s3://lake/text"))


# --- Iceberg ---------------------------------------------------------------------------------


@pytest.fixture
def catalog(store: ObjectStore) -> Catalog:
    files = {
        "s3.endpoint": store.endpoint,
        "s3.access-key-id": ACCESS_KEY,
        "s3.secret-access-key": SECRET_KEY,
        "s3.region": "us-east-1",
    }
    found = load_catalog("lake", type="rest", **store.catalog, **files)
    found.create_namespace_if_not_exists("shop")
    return found


def test_a_table_of_a_rest_catalog_is_loaded_and_pinned(
    store: ObjectStore, catalog: Catalog, tmp_path: Path
) -> None:
    table = catalog.create_table("shop.visits", schema=visits(1).schema)
    table.append(visits())
    first = table.current_snapshot()
    assert first is not None
    table.append(visits(10, seed=3))
    options = store.catalog_options
    declared = dataset("", "iceberg", table="shop.visits", **options)
    planned = plan(declared, str(first.snapshot_id))
    assert rows_of(load(declared, planned, tmp_path)) == rows_of(visits())
    source = open_source(declared)
    source.pin(planned, "tests-1")
    assert source.pinned_labels("tests") == ("accel-tests-1",)
    source.unpin("tests-1")
    source.close()


def test_sail_fallback_reads_same_snapshot(catalog: Catalog) -> None:
    table = catalog.create_table("shop.behind", schema=visits(1).schema)
    table.append(visits(10))
    first = table.current_snapshot()
    assert first is not None
    table.append(visits(5))
    with closing(SailServer()) as sail:
        sail.register("behind", table.location())
        asked = f"SELECT count(*) AS n FROM behind VERSION AS OF {first.snapshot_id}"
        assert sail.execute(asked).to_pylist() == [{"n": 10}]


@pytest.fixture
def vending_catalog(
    store: ObjectStore, monkeypatch: pytest.MonkeyPatch
) -> Iterator[VendingCatalog]:
    """Provide a catalog that vends credentials, and remove all other credentials."""
    for name in store.environment:
        if name.startswith("AWS_"):
            monkeypatch.delenv(name)
    front = VendingCatalog(store)
    yield front
    front.close()


class VendingCatalog(FaultyStore):
    def __init__(self, store: ObjectStore) -> None:
        super().__init__(store.catalog["uri"])
        self.asked: list[Mapping[str, str]] = []
        """The headers of each request for a table."""
        self.config: dict[str, str] = {"s3.endpoint": store.endpoint, "client.region": "us-east-1"}
        login_at = f"{store.catalog_uri}/v1/oauth/tokens"
        self.options = store.catalog_options | {
            "catalog_uri": self.endpoint, "catalog.oauth2-server-uri": login_at
        }  # fmt: skip
        self.spoil = self._answer

    def _answer(self, number: int, request: Any, body: bytes, headers: Mapping[str, str]) -> bool:
        if "/tables/" not in request.path:
            return False
        self.asked.append(dict(request.headers))
        text = json.dumps(json.loads(body) | {"config": self.config}).encode()
        request.send_response(200)
        request.send_header("Content-Length", str(len(text)))
        request.end_headers()
        request.wfile.write(text)
        return True


def test_vended_credentials_are_used_and_renewed(
    catalog: Catalog, vending_catalog: VendingCatalog, tmp_path: Path
) -> None:
    catalog.create_table("shop.handed", schema=visits(1).schema).append(visits())
    vending_catalog.config |= {
        "s3.access-key-id": ACCESS_KEY,
        "s3.secret-access-key": SECRET_KEY,
        "s3.session-token-expires-at-ms": str(int(time.time() * 1000)),
        "s3.remote-signing-enabled": "true",  # vended credentials take precedence
    }
    declared = dataset("", "iceberg", table="shop.handed", **vending_catalog.options)
    planned = plan(declared)
    before = len(vending_catalog.asked)
    assert rows_of(load(declared, planned, tmp_path)) == rows_of(visits())
    assert len(vending_catalog.asked) > before + 1, "they are over at once"
    assert {asked["X-Iceberg-Access-Delegation"] for asked in vending_catalog.asked} == {
        "vended-credentials"
    }


@pytest.fixture
def signer() -> Iterator[RequestSigner]:
    found = RequestSigner(ACCESS_KEY, SECRET_KEY)
    yield found
    found.close()


def test_a_table_whose_catalog_signs_each_request_is_loaded(
    catalog: Catalog, vending_catalog: VendingCatalog, signer: RequestSigner, tmp_path: Path
) -> None:
    table = catalog.create_table("shop.signed", schema=visits(1).schema)
    with table.update_spec() as spec:
        spec.add_identity("agent")
    agents = pa.array([("a b", "c=d+e", "ü/%20")[row % 3] for row in range(1000)])
    with table.transaction() as change:  # table properties must not redirect our credentials
        change.set_properties({"s3.signer.uri": "http://127.0.0.1:9", "signer.uri": "http://h:9"})
    table.append(visits(1000).set_column(3, "agent", agents))
    vending_catalog.config |= {"s3.remote-signing-enabled": "true", "s3.signer.uri": signer.uri}
    declared = dataset("", "iceberg", table="shop.signed", **vending_catalog.options)
    signer.knows = lambda login: login in {a.get("Authorization") for a in vending_catalog.asked}
    planned = plan(declared)
    assert rows_of(load(declared, planned, tmp_path)) == rows_of(table.scan().to_arrow())
    signed = {unquote(url).partition("/warehouse/")[2] for url in signer.signed}
    assert {file.path.partition("/warehouse/")[2] for file in planned.files} < signed
    steps = {step.what: step.told for step in check_connectivity(declared).steps}
    assert steps["credentials"] == "none; the catalog signs each request"
    assert "footer" in steps


def test_remote_signing_errors_include_reason(
    store: ObjectStore, signer: RequestSigner, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in store.environment:
        if name.startswith("AWS_"):
            monkeypatch.delenv(name)
    told = {"s3.endpoint": store.endpoint}
    logins = iter(["first", "second", "third", "fourth"])
    signer.knows = lambda login: login == "second"

    def renew() -> Mapping[str, str]:
        login = {"Authorization": next(logins)}
        return {SIGNER: json.dumps({"url": signer.uri, "headers": login})}

    objects = Objects(told, renew)
    store.put_bytes("signed/a", b"0123456789")
    content, version = objects.read("s3://lake/signed/a", 2, 5)
    assert (bytes(content), version != "") == (b"234", True)
    assert bytes(objects.read("s3://lake/signed/a", 5, 7, version)[0]) == b"56"
    assert len(signer.signed) == 1, "one signature is for all ranges"
    store.put_bytes("signed/a", b"9876543210")
    with pytest.raises(SnapshotGone, match="replaced"):
        objects.read("s3://lake/signed/a", 2, 5, version)
    with pytest.raises(SnapshotGone, match="exist"):
        objects.read("s3://lake/signed/b", 2, 5)
    with pytest.raises(AccessRefused, match="cold=refuse"):
        objects.links(["s3://lake/signed/a"])
    signer.secret_key = "another"
    with pytest.raises(AccessRefused, match="SignatureDoesNotMatch"):
        objects.read("s3://lake/signed/c", 2, 5)
    signer.knows = lambda _: False
    with pytest.raises(AccessRefused, match=r"s3://lake: .*401 the token has expired"):
        objects.read("s3://lake/signed/d", 2, 5)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", ACCESS_KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET_KEY)
    assert bytes(Objects(told, renew).read("s3://lake/signed/a", 0, 2)[0]) == b"98", (
        "own ones are better"
    )


def test_deletes_apply_on_unselected_columns(
    store: ObjectStore, catalog: Catalog, tmp_path: Path
) -> None:
    table = catalog.create_table("shop.deleted", schema=visits(1).schema)
    table.append(visits())
    add_position_deletes(table, lambda position: position % 3 == 0)
    left = table.scan().to_arrow()
    add_equality_deletes(table, pa.table({"page": [1, 2, 3]}))
    left = left.filter(pc.invert(pc.is_in(left["page"], pa.array([1, 2, 3]))))
    options = store.catalog_options
    declared = dataset("", "iceberg", table="shop.deleted", **options)
    declared = replace(declared, columns=("id", "agent"))
    loaded = load(declared, plan(declared), tmp_path)
    assert rows_of(loaded) == rows_of(left.select(["id", "agent"]))


def test_a_delta_lake_table_and_its_deletion_vectors_are_loaded(
    store: ObjectStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    local, sail = tmp_path / "written", SailServer()
    try:
        sail.execute(
            f"CREATE TABLE t (id BIGINT, page STRING) USING delta LOCATION '{local}' "
            "TBLPROPERTIES ('delta.enableDeletionVectors'='true')"
        )
        sail.execute("INSERT INTO t SELECT id, concat('p', id) FROM range(0, 1000)")
        sail.execute("DELETE FROM t WHERE id % 3 = 0")
    finally:
        sail.close()
    for file in filter(Path.is_file, local.rglob("*")):
        obstore.put(store.bucket, f"delta/t/{file.relative_to(local)}", file.read_bytes())
    declared = dataset("s3://lake/delta/t", "delta")
    expected = [{"id": n, "page": f"p{n}"} for n in range(1000)]
    assert rows_of(load(declared, plan(declared, "1"), tmp_path / "1")) == expected
    left = [row for row in expected if row["id"] % 3]
    assert rows_of(load(declared, plan(declared), tmp_path / "2")) == left
    assert [kept.snapshot for kept in snapshots_of(declared)] == ["2", "1", "0"]
    tasks, links = linked_tasks(declared, plan(declared))
    assert_cold_reads_like_hot(tasks, tmp_path / "2" / "shards", links)
    for above in ("s3://lake/delta/t", "s3://lake/delta"):
        with pytest.raises(NotAcceleratable, match="--delta s3://lake/delta/t"):
            plan(dataset(above))
    with pytest.raises(ConfigError, match="_delta_log"):
        plan(dataset("s3://lake/delta/none", "delta"))
    with pytest.raises(ConfigError, match=r"Bucket s3://nobody"):
        plan(dataset("s3://nobody/t", "delta"))
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    with pytest.raises(ConfigError, match=r"credentials"):
        plan(declared)


def test_cold_shards_are_read_by_links_and_without_credentials(
    store: ObjectStore, catalog: Catalog, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = catalog.create_table("shop.cold", schema=visits(1).schema)
    table.append(visits())
    add_position_deletes(table, lambda position: position % 3 == 0)
    add_equality_deletes(table, pa.table({"page": [1, 2, 3]}))
    options = store.catalog_options
    declared = dataset("", "iceberg", table="shop.cold", **options)
    planned = plan(declared)
    load(declared, planned, tmp_path)
    tasks, links = linked_tasks(declared, planned)
    for name in store.environment:
        monkeypatch.delenv(name)
    assert_cold_reads_like_hot(tasks, tmp_path / "shards", links)


def test_concurrent_reads_of_one_object(store: ObjectStore) -> None:
    store.put("threads/a.parquet", visits(), row_group_size=20_000)
    declared = dataset("s3://lake/threads")
    tasks, links = linked_tasks(declared, plan(declared))
    expected = {"id": sum(range(ROWS)), "page": pc.sum(visits()["page"]).as_py(), "n": ROWS}
    sql = f"SELECT sum(id) AS id, sum(page) AS page, count(*) AS n FROM {table_of(tasks[0])}"
    with (
        cold_engine(tasks, links=links) as engine,
        ThreadPoolExecutor(4) as askers,
    ):
        for answer in askers.map(lambda _: query_engine(engine, sql, *tasks), range(40)):
            assert answer.to_pylist() == [expected]


def test_cold_query_makes_few_requests_per_row_group(
    store: ObjectStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.put("few/a.parquet", visits(), row_group_size=ROWS // 10)
    tasks, links = linked_tasks(dataset("s3://lake/few"), plan(dataset("s3://lake/few")))
    asked = []
    read = LinkedFiles.read

    def count(self: LinkedFiles, location: str, start: int, end: int) -> bytes:
        asked.append(end - start)
        return read(self, location, start, end)

    monkeypatch.setattr(LinkedFiles, "read", count)
    sql = f"SELECT sum(seconds) FROM {table_of(tasks[0])} WHERE id < {ROWS // 5} AND page > 7"
    with cold_engine(tasks, links=links) as engine:
        query_engine(engine, sql, *tasks)
    assert len(asked) <= 3 * 2 + 4, "two row groups, and the footer"


def test_expired_url_is_renewed_and_replaced_object_rejected(
    store: ObjectStore,
) -> None:
    store.put("links/a.parquet", visits(1000))
    declared = dataset("s3://lake/links")
    tasks, links = linked_tasks(declared, plan(declared))
    sql = f"SELECT count(*) AS n FROM {table_of(tasks[0])} WHERE page < 1000"
    over = tuple((location, url.replace("Signature=", "Signature=0")) for location, url in links)
    with cold_engine(tasks, links=over) as engine:
        assert engine.links is not None
        asked: list[str] = []

        def renew(location: str) -> None:
            asked.append(location)
            engine.links.update(location, dict(links)[location])

        engine.links.request_renewal = renew
        assert query_engine(engine, sql, *tasks).to_pylist() == [{"n": 1000}]
        assert asked == ["s3://lake/links/a.parquet"]
        store.put("links/a.parquet", visits(1000, seed=5))
        with pytest.raises(ColdReadFailed, match=r"tenant .*replaced"):
            query_engine(engine, sql, *tasks)
        assert "was replaced" in engine.read_failures.reasons()["sales@3"]
        assert not engine._is_readable(tasks[0].shard_id)


@pytest.mark.parametrize("failure", [ColdReadFailed, ColdStoreUnavailable])
def test_midstream_cold_failure_is_not_a_query_error(
    store: ObjectStore, faulty: FaultyStore, failure: type[ColdReadFailed]
) -> None:
    for number in range(12):
        store.put(f"midway/{number:02d}.parquet", visits(80_000))
    declared = dataset("s3://lake/midway")
    tasks, links = linked_tasks(declared, plan(declared))
    with cold_engine(tasks, links=links) as engine:
        ticket = make_ticket(f"SELECT * FROM {table_of(tasks[0])}", tasks[0].shard_id)
        with closing(engine.run(ticket)) as query:
            batches = iter(query)
            next(batches)
            if failure is ColdReadFailed:
                store.put("midway/11.parquet", visits(1000, seed=5))
            else:
                faulty.spoil = hang_up
                faulty.close()
            with pytest.raises(failure) as raised:
                list(batches)
    assert "Traceback" not in str(raised.value)


def hang_up(_: int, request: Any, *__: Any) -> bool:
    request.close_connection = True
    return False


@pytest.mark.parametrize("is_frozen", [False, True])
def test_dead_store_is_reported_before_deadline(
    store: ObjectStore, faulty: FaultyStore, caplog: pytest.LogCaptureFixture, is_frozen: bool
) -> None:
    store.put("dead/a.parquet", visits(1000))
    tasks, links = linked_tasks(dataset("s3://lake/dead"), plan(dataset("s3://lake/dead")))
    sql = f"SELECT sum(page) AS pages FROM {table_of(tasks[0])}"
    thaw = threading.Event()
    faulty.spoil = hang_up
    with cold_engine(tasks, links=links, quota=replace(COLD_QUOTA, deadline_ms=2000)) as engine:
        expected = query_engine(engine, sql, *tasks)
        assert engine.read_failures.reasons() == {}
        assert engine._is_readable(tasks[0].shard_id)
        if is_frozen:
            faulty.spoil = lambda *_: thaw.wait(20) and False
        else:
            faulty.close()
        host = faulty.endpoint.removeprefix("http://")
        told = f"acme.sales is not responding at {host}"
        with pytest.raises(ColdStoreUnavailable, match=re.escape(told)):
            query_engine(engine, sql, *tasks, timeout_ms=2000)
        assert told in engine.read_failures.reasons()["sales@3"]
        assert host in caplog.text
        assert "X-Amz" not in caplog.text, "the link"
        thaw.set()
        if is_frozen:
            assert query_engine(engine, sql, *tasks) == expected
            assert engine.read_failures.reasons() == {}
    if not is_frozen:
        with (
            cold_engine(tasks, links=links, needed=True) as engine,
            pytest.raises(ColdStoreUnavailable, match=re.escape(told)),
        ):
            engine.rehearse()


def test_tenants_cannot_name_the_objects_of_their_shards(store: ObjectStore) -> None:
    store.put("named/a.parquet", visits(10))
    declared = dataset("s3://lake/named")
    tasks, links = linked_tasks(declared, plan(declared))
    with cold_engine(tasks, links=links) as engine:
        for name in ("s3://lake/named/a.parquet", "s3://lake/wide/a.parquet"):
            with pytest.raises(UnsupportedQuery):
                query_engine(engine, f"SELECT * FROM '{name}'", *tasks)


# --- output of `source test` ---


def test_connectivity_reports_steps_and_credentials(
    store: ObjectStore, catalog: Catalog, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.put("reached/a.parquet", visits(10))
    reached = check_connectivity(dataset("s3://lake/reached"))
    assert [(step.what, step.is_ok) for step in reached.steps] == [
        ("store's server", True), ("credentials", True), ("files", True), ("footer", True)
    ]  # fmt: skip
    assert reached.steps[1].told == "AWS_ACCESS_KEY_ID in the environment"
    catalog.create_table("shop.reached", schema=visits(1).schema).append(visits(10))
    options = store.catalog_options
    by_catalog = check_connectivity(dataset("", "iceberg", table="shop.reached", **options))
    assert [step.what for step in by_catalog.steps[:3]] == [
        "catalog's server", "credentials", "table"
    ]  # fmt: skip
    assert by_catalog.is_ok
    assert by_catalog.file is not None
    monkeypatch.setenv("ACCEL_SOURCE_KEY", SECRET_KEY)
    keys = {"s3.access-key-id": ACCESS_KEY, "s3.secret-access-key_env": "ACCEL_SOURCE_KEY"}
    told = repr(check_connectivity(dataset("s3://lake/reached", **keys)).steps)
    assert "option s3.access-key-id" in told
    assert ACCESS_KEY not in told.replace("s3://lake/", "")
    assert SECRET_KEY not in told


@pytest.mark.parametrize(
    ("path", "variable", "value", "failed", "why"),
    [
        ("lake/none", "", "", "files", "s3://lake/none"),
        ("nowhere/a", "", "", "files", "Bucket s3://nowhere"),
        (
            "lake/a",
            "AWS_SECRET_ACCESS_KEY",
            "x",
            "credentials",
            "AWS_ACCESS_KEY_ID.*SignatureDoesNotMatch",
        ),
        ("lake/a", "AWS_ENDPOINT_URL", "http://127.0.0.1:9", "store's server", "127.0.0.1:9"),
        ("lake/a", "AWS_ENDPOINT_URL", "http://no.invalid", "store's name", "DNS"),
        (
            "lake/a",
            "AWS_ENDPOINT_URL",
            "http://store:port",
            "store's name",
            "store:port",
        ),
    ],
)
def test_connectivity_stops_at_failed_step(
    monkeypatch: pytest.MonkeyPatch, path: str, variable: str, value: str, failed: str, why: str
) -> None:
    if variable:
        monkeypatch.setenv(variable, value)
    *before, last = check_connectivity(dataset(f"s3://{path}")).steps
    assert all(step.is_ok for step in before)
    assert (last.what, last.is_ok) == (failed, False)
    assert re.search(why, last.told)


def test_database_extract_in_object_store(store: ObjectStore, tmp_path: Path) -> None:
    """Hosts without a shared disk need the extract in an object store."""
    files = file_store(f"s3://{BUCKET}/extracts/shop.visits", {})
    kept = RetainedFiles(files)
    rows = pa.table({"day": [1, 1, 2], "n": [1, 2, 3]})
    names = write_files(rows.schema, rows.to_batches(), Order("day", ()), tmp_path)
    files.adopt(tmp_path, names)
    before = files.place(names, 7).list()
    files.adopt(tmp_path, names)
    assert files.place(names, 7).list() == before
    assert (len(before.files), before.changed_ns) == (2, 7)
    kept.pin("accel-x-one", Pin(files=names, read_ns=7))
    kept.pin("accel-x-two", Pin(files=names[:1], read_ns=8))
    kept.renew(["accel-x-one"])
    assert kept.pinned("one") == Pin(files=names, read_ns=7)
    kept.unpin(["accel-x-one"])
    assert kept.labels() == ("accel-x-two",)
    assert len(files.place(names[:1], 8).list().files) == 1
    with pytest.raises(SnapshotGone):
        files.place(names, 7).list()
    kept.unpin(["accel-x-two"])
    assert files.ages() == {}
