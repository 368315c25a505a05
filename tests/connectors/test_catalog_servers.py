"""Tests against catalogs and object stores with large dependencies. Run by `make catalogs`.

PyIceberg writes each table with its own file systems, and the connector reads it with ours.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

import catalog_servers as servers
import pyarrow as pa
import pytest
from cold_reading import assert_cold_reads_like_hot
from faulty_store import FaultyStore
from object_store import ACCESS_KEY, SECRET_KEY, ObjectStore
from pyiceberg.catalog import load_catalog
from request_signer import authorization
from source_loads import dataset, linked_tasks, load, plan, rows_of

from accel_dask.connectors.connectivity import check_connectivity
from accel_dask.connectors.discover import discover
from accel_dask.connectors.registry import open_source
from accel_dask.demo.servers.processes import ServerProcess
from accel_dask.errors import AccessRefused, ConfigError, SourceUnavailable

if not servers.is_wanted():
    pytest.skip("catalogs and stores of others: make catalogs", allow_module_level=True)

pytestmark = [pytest.mark.contract, pytest.mark.timeout(300)]

VISITS = pa.table({"id": range(1000), "page": [f"page {number % 7}" for number in range(1000)]})
AZURE = f"abfss://lake@{servers.AZURE_ACCOUNT}.dfs.core.windows.net"


@pytest.fixture(scope="module", autouse=True)
def clients() -> None:
    """Require the optional client packages: boto3, thrift and adlfs."""
    sys.path.append(servers.PYTHON)


@pytest.fixture(scope="module")
def started() -> Iterator[Callable[[Callable[[], ServerProcess]], ServerProcess]]:
    """Provide a function that starts each server only once."""
    known: dict[Any, ServerProcess] = {}
    with ExitStack() as stack:

        def once(start: Callable[[], ServerProcess]) -> ServerProcess:
            if start not in known:
                known[start] = start()
                stack.callback(known[start].stop)
            return known[start]

        yield once


Started = Callable[[Callable[[], ServerProcess]], ServerProcess]


@pytest.fixture
def s3(object_store: ObjectStore, monkeypatch: pytest.MonkeyPatch) -> Mapping[str, str]:
    """Return PyIceberg's options for the bucket. The connector uses the environment instead."""
    for name, value in (object_store.environment | {"AWS_REGION": "us-east-1"}).items():
        monkeypatch.setenv(name, value)
    return {
        "s3.endpoint": object_store.endpoint,
        "s3.access-key-id": ACCESS_KEY,
        "s3.secret-access-key": SECRET_KEY,
        "s3.region": "us-east-1",
    }


def write(place: str, **catalog: str) -> None:
    """Write a table with PyIceberg at `place`, or at the catalog's default location if empty."""
    writer = load_catalog("writer", **catalog)
    writer.create_namespace_if_not_exists("shop", {"location": place} if place else {})
    location = f"{place}/visits" if place else None
    writer.create_table("shop.visits", VISITS.schema, location=location).append(VISITS)


def check(tmp_path: Path, *, can_write: bool = True, **options: str) -> None:
    """Find the table, load it, pin it, and read it cold."""
    (found,) = discover(dataset("", "iceberg", **options))
    assert found.label == "shop.visits"
    declared = dataset("", "iceberg", table="shop.visits", **options)
    planned = plan(declared)
    assert rows_of(load(declared, planned, tmp_path)) == VISITS.to_pylist()
    source = open_source(declared)
    source.pin(planned, "tests-1")
    assert source.pinned_labels("tests") == (("accel-tests-1",) if can_write else ())
    source.unpin("tests-1")
    assert source.pinned_labels("tests") == ()
    source.close()
    tasks, links = linked_tasks(declared, planned)
    assert_cold_reads_like_hot(tasks, tmp_path / "shards", links)
    with pytest.raises(ConfigError, match=r"'shop\.visit'.*'visits'"):
        plan(dataset("", "iceberg", table="shop.visit", **options))
    with pytest.raises(ConfigError, match=r"namespace 'shoop'.*'shop'"):
        plan(dataset("", "iceberg", table="shoop.visits", **options))


def test_a_hive_metastore(started: Started, s3: Mapping[str, str], tmp_path: Path) -> None:
    uri = f"thrift://127.0.0.1:{started(servers.hive).port}"
    write("s3://lake/hive", type="hive", uri=uri, **s3)
    check(tmp_path, catalog_uri=uri)
    first_is_down = f"thrift://127.0.0.1:9,{uri}"
    assert plan(dataset("", "iceberg", table="shop.visits", catalog_uri=first_is_down)).files
    with pytest.raises(SourceUnavailable, match="thrift://"):
        plan(dataset("", "iceberg", table="shop.visits", catalog_uri="thrift://127.0.0.1:9"))


def test_glue(started: Started, s3: Mapping[str, str], tmp_path: Path) -> None:
    uri = f"http://127.0.0.1:{started(servers.glue).port}"
    write(
        "s3://lake/glue", type="glue", **{"glue.endpoint": uri, "client.region": "us-east-1"}, **s3
    )
    check(tmp_path, catalog_uri=uri, catalog_type="glue")


def test_azure(started: Started, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from azure.storage.blob import BlobServiceClient

    endpoint = f"http://127.0.0.1:{started(servers.azure).port}/{servers.AZURE_ACCOUNT}"
    reached = (
        f"DefaultEndpointsProtocol=http;AccountName={servers.AZURE_ACCOUNT};"
        f"AccountKey={servers.AZURE_KEY};BlobEndpoint={endpoint};"
    )
    BlobServiceClient.from_connection_string(reached).create_container("lake")
    uri = f"sqlite:///{tmp_path}/catalog.db"
    write(AZURE, type="sql", uri=uri, **{"adls.connection-string": reached})
    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", reached)
    check(tmp_path / "loaded", catalog_uri=uri)
    with pytest.raises(ConfigError, match="Bucket abfss://sea@"):
        plan(dataset(f"{AZURE.replace('lake', 'sea')}/visits"))
    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", reached.replace("Eby8", "Abcd"))
    with pytest.raises(AccessRefused):
        plan(dataset(f"{AZURE}/visits"))


def test_google(started: Started, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    host = f"http://127.0.0.1:{started(servers.google).port}"
    urlopen(Request(f"{host}/storage/v1/b?project=tests", data=b'{"name": "lake"}')).close()
    uri = f"sqlite:///{tmp_path}/catalog.db"
    token = {"gcs.oauth2.token": "any", "gcs.oauth2.token-expires-at": "4000000000000"}
    write("gs://lake", type="sql", uri=uri, **token, **{"gcs.service.host": host})
    account = servers.service_account(started(servers.tokens), tmp_path / "account.json")
    monkeypatch.setenv("GOOGLE_BASE_URL", host)
    monkeypatch.setenv("GOOGLE_SERVICE_ACCOUNT", str(account))
    # The emulator does not accept uploads through its S3-compatible API.
    check(tmp_path / "loaded", can_write=False, catalog_uri=uri)


def test_a_rest_catalog_with_a_token_server(
    started: Started, object_store: ObjectStore, s3: Mapping[str, str], tmp_path: Path
) -> None:
    write("", type="rest", **object_store.catalog, **s3)
    catalog = FaultyStore(object_store.catalog["uri"])

    def ask_for_token(number: int, request: Any, body: bytes, headers: Mapping[str, str]) -> bool:
        if request.headers.get("Authorization", "").count(".") == 2:
            return False
        text = json.dumps({"error": {"message": "who?", "type": "NotAuthorized", "code": 401}})
        request.send_response(401)
        request.send_header("Content-Length", str(len(text)))
        request.end_headers()
        request.wfile.write(text.encode())
        return True

    catalog.spoil = ask_for_token
    options = {"catalog_uri": catalog.endpoint, "warehouse": object_store.catalog["warehouse"]}
    with pytest.raises(AccessRefused, match=r"credentials.*who"):
        plan(dataset("", "iceberg", table="shop.visits", **options))
    token_server = f"http://127.0.0.1:{started(servers.tokens).port}/token"
    credential = {"catalog.credential": "id:secret", "catalog.oauth2-server-uri": token_server}
    declared = dataset("", "iceberg", table="shop.visits", **options, **credential)
    assert rows_of(load(declared, plan(declared), tmp_path)) == VISITS.to_pylist()
    catalog.close()


def test_rest_catalog_with_sigv4(
    object_store: ObjectStore,
    s3: Mapping[str, str],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    writer = load_catalog("writer", type="rest", **object_store.catalog, **s3)
    writer.create_namespace("signed")
    writer.create_table("signed.visits", VISITS.schema).append(VISITS)

    def verify(number: int, request: Any, body: bytes, headers: Mapping[str, str]) -> bool:
        shown = request.headers["Authorization"]
        (names,) = re.findall("SignedHeaders=([^,]+)", shown)
        signed = {name: request.headers[name] for name in names.split(";")}
        scope = "eu-west-1", "s3tables"
        if shown == authorization("GET", request.path, signed, scope, ACCESS_KEY, SECRET_KEY):
            return False
        text = json.dumps({"message": "The request signature we calculated does not match"})
        request.send_response(403)
        request.send_header("Content-Length", str(len(text)))
        request.end_headers()
        request.wfile.write(text.encode())
        return True

    with closing(FaultyStore(object_store.catalog_uri)) as catalog:
        catalog.spoil = verify
        options = {
            "catalog_uri": catalog.endpoint,
            "warehouse": object_store.warehouse,
            "catalog.rest.sigv4-enabled": "true",
            "catalog.rest.signing-name": "s3tables",
            "catalog.rest.signing-region": "eu-west-1",
        }
        declared = dataset("", "iceberg", table="signed.visits", **options)
        assert rows_of(load(declared, plan(declared), tmp_path)) == VISITS.to_pylist()
        assert (
            check_connectivity(declared).steps[1].told == "requests are signed with AWS credentials"
        )
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
        with pytest.raises(AccessRefused, match=r"credentials.*signature"):
            plan(declared)
