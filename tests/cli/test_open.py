"""`accel-dask open`: detecting sources, declaring and refreshing them, and installing etcd."""

from __future__ import annotations

import hashlib
import io
import os
import re
import shutil
import sqlite3
import sys
import tarfile
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, nullcontext
from datetime import date
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import write_deltalake
from documented import Reader
from memory_store import MemoryStore
from pyiceberg.catalog.sql import SqlCatalog
from typer.testing import CliRunner

from accel_dask import admin
from accel_dask.cli import connection, downloads
from accel_dask.cli.dataset import publishing
from accel_dask.cli.main import app
from accel_dask.client.connection_file import Current, find_current
from accel_dask.config import Settings
from accel_dask.connectors.describe import describe_source
from accel_dask.connectors.detect import detect_tables
from accel_dask.errors import AccelError, ConfigError, SourceUnavailable
from accel_dask.local.current import write_current
from accel_dask.metastore.etcd.binary import usable_etcd
from accel_dask.metastore.records import ensure_meta, read_view
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.ids import TenantId
from accel_dask.system.process_start import start_ticks

ROWS = pa.table({"id": [1, 2], "day": [date(2025, 1, 2), date(2025, 1, 1)]})
CSV = "id,day\n1,2025-01-02\n2,2025-01-01\n"
Open = Callable[..., dict[str, Dataset]]


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Path:
    root = tmp_path_factory.mktemp("files")
    for name in ("lake/orders/month=1/a.parquet", "lake/shops/a.parquet", "Sales 2025.v2.pq"):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        pq.write_table(ROWS, root / name)
    (root / "days").mkdir()
    for name in ("rides.csv", "days/1.csv", "days/2.csv", "notes.txt"):
        (root / name).write_text(CSV)
    (root / "events.jsonl").write_text('{"id": 1, "day": "2025-01-01"}\n')
    with closing(sqlite3.connect(root / "shop.db")) as database:
        database.executescript(
            "CREATE TABLE a (id INT, day TEXT); CREATE TABLE b AS SELECT * FROM a"
        )
    write_deltalake(root / "visits", ROWS)
    catalog = SqlCatalog("c", uri=f"sqlite:///{root}/catalog.db", warehouse=f"file://{root}")
    catalog.create_namespace("ice")
    table = catalog.create_table("ice.trips", ROWS.schema, location=f"file://{root}/trips")
    table.append(ROWS)
    shutil.copy(
        table.metadata_location.removeprefix("file://"), root / "trips/metadata/v1.metadata.json"
    )
    (root / "trips/metadata/version-hint.text").write_text("1")
    catalog.create_table("ice.blank", ROWS.schema, location=f"file://{root}/blank")
    return root


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("Sales 2025.v2.pq", {"sales_2025_v2": "parquet"}),
        ("lake/orders", {"orders": "parquet"}),
        ("lake", {"orders": "parquet", "shops": "parquet"}),
        ("lake/shops/*.parquet", {"shops": "parquet"}),
        ("rides.csv", {"rides": "csv"}),
        ("days", {"days": "csv"}),
        ("days/*", {"days": "csv"}),
        ("events.jsonl", {"events": "jsonl"}),
        ("shop.db", {"a": "sqlite", "b": "sqlite"}),
        ("visits", {"visits": "delta"}),
        ("trips", {"trips": "iceberg"}),
        ("catalog.db", {"blank": "iceberg", "trips": "iceberg"}),
    ],
)
def test_sources_are_detected(files: Path, path: str, expected: dict[str, str]) -> None:
    tables = detect_tables(TenantId("t"), str(files / path), {}, pytest.fail)
    assert {table.name: table.source.connector for table in tables} == expected
    for table in tables:
        source = describe_source(Dataset(tenant=TenantId("t"), name="d", source=table.source))
        assert [column.name for column in source.columns][:2] == ["id", "day"]


def test_iceberg_metadata_is_not_mistaken_for_json_lines(files: Path) -> None:
    metadata = max((files / "trips" / "metadata").glob("*.metadata.json"))
    (table,) = detect_tables(TenantId("t"), str(metadata), {}, pytest.fail)
    assert (table.name, table.source.connector) == ("trips", "iceberg")
    with pytest.raises(ConfigError, match="blank"):
        detect_tables(TenantId("t"), str(files / "blank"), {}, pytest.fail)


@pytest.fixture
def store() -> MemoryStore:
    made = MemoryStore()
    ensure_meta(made)
    return made


@pytest.fixture
def open_(store: MemoryStore, files: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Open:
    """Run the command on a metastore without a cluster, and return the published datasets."""
    monkeypatch.setenv("ACCEL_HOME", str(tmp_path))
    monkeypatch.chdir(files)
    monkeypatch.setattr(connection, "cluster_store", lambda _: nullcontext(store))
    monkeypatch.setattr(connection, "cluster_settings", lambda _: Settings())
    write_current(
        Current(
            pid=os.getpid(), start_ticks=start_ticks(os.getpid()) or 0, directory=str(tmp_path),
            config_file="", gateways=("grpc://127.0.0.1:1",), dashboard="", scheduler="", tokens={},
        )
    )  # fmt: skip

    def run(*arguments: str) -> dict[str, Dataset]:
        published: list[Dataset] = []
        monkeypatch.setattr(publishing, "publish_all", lambda _, new, **__: published.extend(new))
        CliRunner().invoke(app, ["open", *arguments], catch_exceptions=False)
        return {str(dataset.dataset_id): dataset for dataset in published}

    return run


def test_time_column_is_the_sort_column_unless_the_source_has_one(open_: Open) -> None:
    sorts = {name: one.sort_by for name, one in open_("rides.csv", "lake").items()}
    assert sorts == {"local.rides": ("day",), "local.orders": (), "local.shops": ("day",)}


def test_brackets_in_a_file_name_are_not_a_pattern(open_: Open, tmp_path: Path) -> None:
    (tmp_path / "report[1].csv").write_text(CSV)
    assert list(open_(str(tmp_path / "report[1].csv"))) == ["local.report_1"]


def test_opening_again_keeps_the_settings_that_are_not_given(open_: Open) -> None:
    first = open_("rides.csv", "--sort-by", "id", "--option", "null_values=NA")
    assert open_("rides.csv") == first
    assert open_("rides.csv", "--sort-by", "")["local.rides"].sort_by == ()


def test_dataset_of_another_source_is_not_replaced(open_: Open, store: MemoryStore) -> None:
    first = open_("rides.csv")
    with pytest.raises(ConfigError, match=r"local\.rides.*--name"):
        open_("days", "--name", "rides")
    assert [*read_view(store).records(Dataset)] == [*first.values()]


def test_saved_login_selects_the_tenant(open_: Open) -> None:
    open_("days", "--tenant", "acme")
    assert [*open_("rides.csv")] == ["acme.rides"]
    open_("days", "--tenant", "other")
    with pytest.raises(ConfigError, match=r"acme, other.*--tenant"):
        open_("rides.csv")


def test_token_of_an_existing_user_is_not_replaced(open_: Open, store: MemoryStore) -> None:
    admin.create_tenant(store, "acme")
    admin.create_user(store, "acme", "acme", roles=[])
    with pytest.raises(ConfigError, match="rotate-token"):
        open_("days", "--tenant", "acme")


@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        (["rides.csv", "missing.csv"], "missing.csv"),
        (["rides.csv", "notes.txt"], "notes.txt"),
        (["ftp://ann:secret@host/a"], "the ftp:// URL"),
        (["lake", "--name", "one"], "--name"),
        (["rides.csv", "--sort-by", "dai"], "dai"),
    ],
)
def test_bad_arguments_change_nothing(
    open_: Open, store: MemoryStore, arguments: list[str], named: str
) -> None:
    before = read_view(store).revision
    with pytest.raises(AccelError, match=named):
        open_(*arguments)
    assert read_view(store).revision == before


class _Files(SimpleHTTPRequestHandler):
    def copyfile(self, source: io.BufferedReader, output: io.BufferedWriter) -> None:
        output.write(source.read(5 if self.path.endswith("?cut") else -1))


@pytest.fixture
def web(tmp_path: Path) -> Iterator[str]:
    """Serve `tmp_path` over HTTP. The query string `cut` makes a response end early."""
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(_Files, directory=tmp_path)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def test_truncated_download_keeps_the_previous_file(open_: Open, web: str, tmp_path: Path) -> None:
    (tmp_path / "remote.csv").write_text(CSV)
    file = Path(open_(f"{web}/remote.csv")["local.remote"].source.option("path") or "")
    with pytest.raises(SourceUnavailable):
        open_(f"{web}/remote.csv?cut")
    assert file.read_text() == CSV


def test_urls_with_other_query_strings_do_not_replace_each_other(
    open_: Open, web: str, tmp_path: Path
) -> None:
    urls = [f"{web}/export.csv?year={year}" for year in (2024, 2025)]
    (tmp_path / "export.csv").write_text(CSV)
    first = Path(open_(urls[0], "--name", "a")["local.a"].source.option("path") or "")
    (tmp_path / "export.csv").write_text(CSV + "3,2025-01-03\n")
    open_(urls[1], "--name", "b")
    assert first.read_text() == CSV
    with pytest.raises(ConfigError, match="--name"):
        open_(*urls)


@pytest.mark.parametrize(
    ("name", "server"), [("a.tar.gz", "etcd-v3.5.33-linux-amd64/etcd"), ("a.deb", "./usr/bin/etcd")]
)
def test_etcd_is_installed_only_from_an_archive_with_the_pinned_hash(
    name: str, server: str, web: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    packed, program = io.BytesIO(), b"#!/bin/sh\necho etcd Version: 3.5.33\n"
    with tarfile.open(fileobj=packed, mode="w:xz" if name.endswith("deb") else "w:gz") as archive:
        for path in ("./etc/init.d/etcd", server):
            member = tarfile.TarInfo(path)
            member.size = len(program) if path == server else 2
            archive.addfile(member, io.BytesIO(program))
    header = b"!<arch>\n" + b"data.tar.xz".ljust(60) if name.endswith("deb") else b""
    (tmp_path / name).write_bytes(header + packed.getvalue())
    good = downloads.Archive(
        f"{web}/{name}", hashlib.sha256(header + packed.getvalue()).hexdigest()
    )
    bad = (good._replace(url=f"{web}/missing"), good._replace(sha256="0" * 64))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("PATH", "")
    monkeypatch.delenv("ACCEL_ETCD_BIN", raising=False)
    monkeypatch.delenv("ACCEL_ETCD_ALLOW_FAULTY", raising=False)
    monkeypatch.setattr(sys, "prefix", str(tmp_path))

    monkeypatch.setattr(downloads, "ETCD_ARCHIVES", {os.uname().machine: bad})
    with pytest.raises(ConfigError, match=rf"404.*{good.sha256}.*ACCEL_ETCD_BIN"):
        downloads.ensure_etcd()
    assert usable_etcd() is None

    monkeypatch.setattr(downloads, "ETCD_ARCHIVES", {os.uname().machine: (*bad, good)})
    downloads.ensure_etcd()
    assert (found := usable_etcd())
    assert found.version == (3, 5, 33)


@pytest.mark.cluster
@pytest.mark.slow
@pytest.mark.needs("psql")
def test_open_serves_and_refreshes(
    files: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ACCEL_HOME", str(tmp_path / "home"))
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    shell = Reader(tmp_path, {**os.environ, "PATH": path}, {})
    assert "notes.txt" in shell.type(f"accel-dask open {files}/notes.txt", fails=True)
    assert find_current() is None
    (tmp_path / "rides.csv").write_text(CSV)
    try:
        shell.type(f"accel-dask open rides.csv {files}/trips {files}/lake/orders --no-browser")
        (tmp_path / "rides.csv").write_text(f"{CSV}3,2025-01-03\n")
        printed = shell.type("accel-dask open rides.csv --no-browser")
        lines = dict(re.findall(r"^(Browser|psql|Python) +(.*)", printed, re.MULTILINE))
        counts = ", ".join(f"(SELECT count(*) FROM {one})" for one in ("rides", "trips", "orders"))
        assert shell.type(f"{lines['psql']} -Atc 'SELECT {counts}'") == "3|2|2\n"
        shell.type(f"python -c '{lines['Python']}.compute()'")
        url, code = re.findall(r"(.*)/\?link=(.*)#/explore/rides$", lines["Browser"])[0]
        token = httpx.post(f"{url}/sign-in/redeem", headers={"x-sign-in-code": code}).json()[
            "token"
        ]
        assert token == shell.type("accel-dask token").strip()
        assert token not in printed
    finally:
        shell.type("accel-dask down --delete --yes")
