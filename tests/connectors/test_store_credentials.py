"""The credentials that are sent to object stores, and the translation of their errors."""

from __future__ import annotations

import base64
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, ClassVar

import pyarrow as pa
import pytest
from deltalake import write_deltalake
from object_store import ACCESS_KEY, SECRET_KEY, ObjectStore
from source_loads import dataset, plan

from accel_dask.connectors.delta import source as delta_source
from accel_dask.connectors.iceberg.file_io import ObjectsFileIO
from accel_dask.errors import (
    AccelError,
    AccessRefused,
    ConfigError,
    NotAcceleratable,
    SourceUnavailable,
)
from accel_dask.object_stores.errors import link_error, store_error
from accel_dask.object_stores.objects import Objects
from accel_dask.object_stores.options import connection

AZURE = "abfss://lake@acme.dfs.core.windows.net"
KEY = base64.b64encode(b"a key").decode()


@pytest.fixture
def recording_store() -> Iterator[tuple[str, list[Any]]]:
    """Provide the address of an empty object store, and the list of requests that it receives."""
    requests: list[Any] = []

    class Handler(BaseHTTPRequestHandler):
        def do_HEAD(self) -> None:
            requests.append((self.path, dict(self.headers)))
            self.send_error(404)

        do_GET = do_HEAD  # noqa: N815 - the server looks for this name

        def log_message(self, *_: Any) -> None:
            """Suppress request logs."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        yield f"http://127.0.0.1:{server.server_port}", requests
        server.shutdown()


def test_dataset_keys_ignore_environment_token(
    recording_store: tuple[str, list[Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    endpoint, requests = recording_store
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "environment")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "environment")
    monkeypatch.setenv("AWS_SESSION_TOKEN", "environment")
    own = {"s3.endpoint": endpoint, "s3.access-key-id": "own", "s3.secret-access-key": "own"}
    assert Objects(own).head("s3://lake/a") is None
    assert Objects({"s3.endpoint": endpoint}).head("s3://lake/a") is None
    (_, with_own), (_, with_environment) = requests
    assert "Credential=own/" in with_own["authorization"]
    assert "x-amz-security-token" not in with_own
    assert with_environment["x-amz-security-token"] == "environment"


def test_sas_token_overrides_environment_key(
    recording_store: tuple[str, list[Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    endpoint, requests = recording_store
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT_KEY", KEY)
    # as catalogs name it
    for name in ("adls.sas-token", "adls.sas-token.acme.dfs.core.windows.net"):
        own = {"adls.endpoint": endpoint, name: "sv=1&sig=own"}
        assert Objects(own).head(f"{AZURE}/a") is None
        path, headers = requests.pop()
        assert path == "/lake/a?sv=1&sig=own"
        assert "authorization" not in headers


def test_azure_is_reached_by_a_connection_string_too() -> None:
    text = f"DefaultEndpointsProtocol=http;AccountName=acme;AccountKey={KEY};BlobEndpoint=http://h/acme;"
    for options, environ in (
        ({"adls.connection-string": text}, {}),
        ({}, {"AZURE_STORAGE_CONNECTION_STRING": text}),
    ):
        reached = connection("az://lake/a", options, environ)
        assert reached.credential is not None
        assert reached.credential["access_key"] == KEY
        assert reached.config["account_name"] == "acme"
        assert reached.allows_http


@pytest.mark.parametrize(
    ("location", "text", "kind", "told"),
    [
        (
            "s3://lake/a",
            "<Code>InvalidAccessKeyId</Code><Message>no</Message>",
            AccessRefused,
            "credentials: InvalidAccessKeyId",
        ),
        (
            "s3://lake/a",
            "403 Forbidden <Code>AccessDenied</Code><Message>no</Message>",
            AccessRefused,
            "list and read s3://lake",
        ),
        (
            f"{AZURE}/a",
            "404 <Code>ContainerNotFound</Code><Message>no</Message>",
            ConfigError,
            "Bucket abfss://lake@acme",
        ),
        (
            "gs://lake/a",
            "GET http://169.254.169.254/computeMetadata",
            AccessRefused,
            "GOOGLE_APPLICATION_CREDENTIALS",
        ),
        (
            "s3://lake/a",
            "GET http://h:9/lake?prefix=a in 1s - error sending request",
            SourceUnavailable,
            "h:9",
        ),
        (
            "s3://lake/a",
            "500 Internal Server Error",
            SourceUnavailable,
            "500 Internal Server Error",
        ),
    ],
)
def test_store_errors_are_translated(
    location: str, text: str, kind: type[AccelError], told: str
) -> None:
    error = store_error(location, text)
    assert type(error) is kind
    assert told in str(error)


def test_invalid_endpoint_error_names_variable() -> None:
    with pytest.raises(
        ConfigError, match=r"http:// or https://, not 'ftp://h'.*AWS_ENDPOINT_URL\.$"
    ):
        connection("s3://lake", {}, {"AWS_ENDPOINT_URL": "ftp://h"})


def test_library_panic_becomes_config_error(monkeypatch: pytest.MonkeyPatch) -> None:
    def panic(*_: Any, **__: Any) -> None:
        raise type("PanicException", (BaseException,), {})("a secret")

    monkeypatch.setattr("obstore.head", panic)
    with pytest.raises(ConfigError, match=r"line breaks\.$"):
        Objects({"s3.anonymous": "true"}).head("s3://lake/a")


@pytest.mark.parametrize(
    ("has_credentials", "told"), [(True, "cold=refuse"), (False, "AWS_ACCESS_KEY_ID")]
)
def test_signing_error_distinguishes_missing_credentials(has_credentials: bool, told: str) -> None:
    text = "PUT http://169.254.169.254/latest/api/token - error sending request"
    assert told in str(link_error("s3://lake", text, has_credentials=has_credentials))


def test_unsupported_scheme_is_reported() -> None:
    with pytest.raises(NotAcceleratable, match=r"hdfs://lake/a"):
        ObjectsFileIO({}).new_input("hdfs://lake/a")


def test_the_log_of_a_delta_table_is_read_with_an_aws_profile(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Profile:
        config: ClassVar = {"region": "eu-west-1"}

        def __call__(self) -> dict[str, str]:
            return {"access_key_id": "own", "secret_access_key": "secret", "token": "own too"}

    monkeypatch.setenv("AWS_PROFILE", "lake")
    monkeypatch.setattr(delta_source, "profile_credentials", Profile)
    told = delta_source._storage("s3://lake/t", {}) or {}
    assert {"access_key_id": "own", "session_token": "own too"}.items() <= told.items()
    assert told["region"] == "eu-west-1"


def test_a_delta_source_renews_the_credentials_of_a_profile_without_a_foreign_token(
    object_store: ObjectStore, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    keys = {"access_key_id": ACCESS_KEY, "secret_access_key": SECRET_KEY}
    reach = keys | {"endpoint": object_store.endpoint, "allow_http": "true", "region": "us-east-1"}
    write_deltalake("s3://lake/profiled", pa.table({"n": [1]}), storage_options=reach)
    object_store.put_bytes("profiled/_delta_log/_last_checkpoint", b'{"version": 0, "size": 3}')

    class Profile:
        config: ClassVar = {"region": "us-east-1"}

        def __call__(self) -> dict[str, str | None]:
            return {**keys, "token": None}

    (tmp_path / "config").write_text("[default]\ncredential_process = fetch-keys\n")
    monkeypatch.delenv("AWS_ACCESS_KEY_ID", raising=False)
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_ENDPOINT_URL", object_store.endpoint)
    monkeypatch.setenv("AWS_SESSION_TOKEN", "of other keys")
    monkeypatch.setattr(delta_source, "profile_credentials", Profile)
    source = delta_source.DeltaSource(dataset("s3://lake/profiled", "delta"))
    assert len(source.plan(None).files) == 1
    keys["access_key_id"] = "revoked"
    with pytest.raises(AccessRefused):
        source.current_version()


@pytest.mark.parametrize("header", [None, "Basic own"])
def test_no_token_is_sent_if_none_is_configured(
    recording_store: tuple[str, list[Any]], header: str | None
) -> None:
    options = {"catalog.header.Authorization": header} if header else {}
    with pytest.raises(ConfigError, match="/v1/config"):
        plan(dataset("", "iceberg", table="shop.visits", catalog_uri=recording_store[0], **options))
    assert {headers.get("Authorization") for _, headers in recording_store[1]} == {header}
