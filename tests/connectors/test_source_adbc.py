"""Real ADBC drivers as sources: rows are exact, secrets stay hidden, and no path is loaded."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import adbc_driver_sqlite
import duckdb
import pyarrow as pa
import pytest
from access_site import ADMIN, access_site, token_of
from olap_world import Worlds
from source_loads import dataset, load, plan, rows_of

from accel_dask.connectors.connectivity import check_connectivity
from accel_dask.connectors.database.extract import extract
from accel_dask.connectors.declaration import check_required, check_source
from accel_dask.connectors.describe import describe_source
from accel_dask.connectors.discover import discover
from accel_dask.connectors.registry import load_connector
from accel_dask.errors import (
    AccelError,
    AccessRefused,
    ConfigError,
    MissingPart,
    SchemaUnsupported,
    SourceUnavailable,
)
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.descriptions import Descriptions

pytestmark = pytest.mark.contract

RUN_EXTRACT = "accel_dask.connectors.database.source.run_extract"
CREATE = 'CREATE TABLE "Odd one" (id BIGINT, "Zip code" TEXT, fee DOUBLE PRECISION)'
INSERT = """INSERT INTO "Odd one" VALUES (1, '007', 0.1), (9007199254740993, NULL, NULL)"""
ROWS = [
    {"id": 1, "Zip code": "007", "fee": 0.1},
    {"id": 9007199254740993, "Zip code": None, "fee": None},
]
SECRET = "hunter2"


@pytest.fixture(autouse=True)
def in_this_process(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Save the start of a child process, except in the slow tests."""
    if not request.node.get_closest_marker("slow"):
        monkeypatch.setattr(RUN_EXTRACT, extract)


def source(directory: Path, **options: str) -> Dataset:
    return dataset("", "engine", extract_dir=str(directory / "extracts"), **options)


def loaded(declared: Dataset, directory: Path) -> Any:
    return rows_of(load(declared, plan(declared), directory / "loaded"))


@pytest.fixture(params=["sqlite", "duckdb", "postgresql"])
def options(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[dict[str, str]]:
    """Yield the options that reach a database with the table `Odd one`."""
    driver, file = request.param, str(tmp_path / "shop.db")
    if driver == "postgresql":
        worlds: Worlds = request.getfixturevalue("worlds")
        server = worlds.start(driver).server
        server.execute(CREATE, INSERT)
        yield {"driver": driver, "uri": server.uri.replace("//", "//accel@")}
        server.execute('DROP TABLE "Odd one"')
        return
    with closing(sqlite3.connect(file) if driver == "sqlite" else duckdb.connect(file)) as database:
        database.execute(CREATE)
        database.execute(INSERT)
        database.commit()
    yield {"driver": driver, "uri" if driver == "sqlite" else "driver.path": file}


def test_discovered_table_is_previewed_and_loaded(options: dict[str, str], tmp_path: Path) -> None:
    check_required(load_connector("engine"), options)
    (found,) = (one for one in discover(source(tmp_path, **options)) if one.name == "odd_one")
    declared = replace(source(tmp_path), source=found.source)
    check_source(declared)
    assert [one.type for one in describe_source(declared).columns] == [
        "BIGINT",
        "VARCHAR",
        "DOUBLE",
    ]
    assert loaded(declared, tmp_path) == ROWS
    assert plan(declared).snapshot_id == plan(declared).snapshot_id


def test_query_with_listed_columns(options: dict[str, str], tmp_path: Path) -> None:
    query = 'SELECT * FROM "Odd one" WHERE id = 1 -- the first'
    declared = source(tmp_path, **options, query=query, partition_by="fee")
    assert loaded(replace(declared, columns=("Zip code", "id")), tmp_path) == [
        {"Zip code": "007", "id": 1}
    ]
    with pytest.raises(AccelError) as raised:  # SQLite reads an unknown "name" as a string.
        plan(replace(declared, columns=("zap",)))
    assert "zap" in str(raised.value)


def test_inexact_types_are_omitted(worlds: Worlds, tmp_path: Path) -> None:
    uri = worlds.start("postgresql").server.uri.replace("//", "//accel@")
    query = "SELECT 1 AS id, 1.5 AS n, ARRAY[interval '1 day'] AS i, 1 AS twice, 2 AS twice"
    planned = plan(source(tmp_path, driver="postgresql", uri=uri, query=query))
    assert [column.name for column in planned.columns] == ["id"]
    assert len(planned.notices) == 3


def test_nanoseconds_with_a_zone_are_exact_or_rejected(tmp_path: Path) -> None:
    query = "SELECT TIMESTAMPTZ_NS '2026-01-01 00:00:00.{}+00' AS id"
    (row,) = loaded(source(tmp_path, driver="duckdb", query=query.format("000001")), tmp_path)
    assert row["id"].microsecond == 1
    with pytest.raises(SchemaUnsupported):
        plan(source(tmp_path, driver="duckdb", query=query.format("000000001")))


def test_flight_sql_driver_reads_rows_and_descriptions(tmp_path: Path) -> None:
    with access_site(tmp_path / "site") as site:
        texts = (("fee", "In €"),)
        site.serve(
            "fees", [pa.Table.from_pylist(ROWS)], description="Fees", column_descriptions=texts
        )
        site.switch()
        login = {"driver": "flightsql", "uri": site.url, "user": ADMIN, "table": "acme.fees"}
        declared = source(tmp_path, **login, password=token_of(ADMIN))
        assert loaded(declared, tmp_path) == ROWS
        assert plan(declared).descriptions == Descriptions("Fees", texts)
        with pytest.raises(AccessRefused):
            plan(source(tmp_path, **login, password=SECRET))


def test_driver_is_found_by_its_manifest(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    declared = source(tmp_path, driver="shopdb", query="SELECT 1 AS id")
    with pytest.raises(MissingPart) as raised:
        plan(declared)
    assert "adbc-driver-shopdb" in str(raised.value)
    library = adbc_driver_sqlite._driver_path()
    (tmp_path / "shopdb.toml").write_text(f"manifest_version = 1\n[Driver]\nshared = '{library}'\n")
    monkeypatch.setenv("ADBC_DRIVER_PATH", str(tmp_path))
    assert loaded(declared, tmp_path) == [{"id": 1}]
    assert "shopdb" in plan(declared).notices[0]  # It is untested.


@pytest.mark.parametrize(
    "more",
    [
        {"driver": "/srv/evil.so"},
        {"driver": "evil.so"},
        {"driver": "evil://host"},
        {"driver.driver": "/srv/evil.so"},
        {"driver.driver\0": "/srv/evil.so"},
        {"driver.entrypoint": "system"},
        {"driver.profile": "/srv/evil.toml"},
        {"driver.additional_manifest_search_path_list": "/srv"},
        {"uri": "profile:///srv/evil.toml"},
        {"driver.uri": "profile:///srv/evil.toml"},
        {"tls_ca_file": "/ignored.pem"},
        {"quote": "'"},
        {"driver": "", "uri": "postgresql://db/shop", "driver.ignored": "1"},
    ],
    ids=repr,
)
def test_unsafe_or_ignored_option_is_rejected(tmp_path: Path, more: dict[str, str]) -> None:
    declared = source(tmp_path, **{"driver": "sqlite", "query": "SELECT 1", **more})
    for action in (check_source, plan, discover):
        with pytest.raises(ConfigError):
            action(declared)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("uri", f"ann:{SECRET}@account/shop"),
        ("uri", f"snowflake://ann:{SECRET}@account/shop"),
        ("uri", f"host=db password = '{SECRET}'"),
        ("driver.uri", f"Server=db;PWD={SECRET};"),
        ("driver.adbc.snowflake.sql.client_option.jwt_private_key_pkcs8_value", SECRET),
        ("driver.adbc.bigquery.sql.auth_credentials", SECRET),
        ("driver.adbc.flight.sql.authorization_header", SECRET),
    ],
)
def test_secret_is_neither_stored_nor_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, value: str
) -> None:
    with pytest.raises(ConfigError) as refused:
        check_source(source(tmp_path, driver="sqlite", table="t", **{name: value}))
    monkeypatch.setenv("ACCEL_SOURCE_X", value)
    monkeypatch.chdir(tmp_path)  # SQLite creates the file that the URI names.
    # The driver's error repeats the URI, the unknown option or the table's name.
    declared = source(tmp_path, driver="sqlite", table=SECRET, **{f"{name}_env": "ACCEL_SOURCE_X"})
    check_source(declared)
    with pytest.raises(SourceUnavailable) as failed:
        plan(declared)
    cause = str(failed.value).partition("Cause:")[2]
    assert "<" in cause
    assert SECRET not in f"{refused.value}{cause}{failed.value.__cause__}"


@pytest.mark.slow
def test_source_test_loads_the_driver_in_a_child_process(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr("adbc_driver_manager.dbapi.connect")
    assert check_connectivity(source(tmp_path, driver="sqlite", query="SELECT 1 AS id")).is_ok


@pytest.mark.slow
@pytest.mark.parametrize(
    "driver", [d for d in ("snowflake", "bigquery") if find_spec(f"adbc_driver_{d}")]
)
def test_warehouse_driver_loads_and_reports_missing_settings(tmp_path: Path, driver: str) -> None:
    """Run only if the driver is installed. The `test` extra omits these, which need 116 MB."""
    with pytest.raises(AccelError) as raised:
        describe_source(source(tmp_path, driver=driver, table="shop.orders"))
    assert {"snowflake": "account", "bigquery": "ProjectID"}[driver] in str(raised.value)
