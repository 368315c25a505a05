"""Source secrets, which are referenced in the metastore and resolved when the source is opened."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest
from memory_store import MemoryStore
from simulated_world import make_dataset

from accel_dask import admin
from accel_dask.connectors import registry
from accel_dask.connectors.declaration import check_source
from accel_dask.connectors.secret_options import with_secrets
from accel_dask.errors import ConfigError
from accel_dask.metastore.records import put_record
from accel_dask.model.datasets.dataset import Dataset, SourceSpec

SECRETS = (
    "catalog.token",
    "catalog.credential",
    "catalog.password",
    "catalog.header.Authorization",
    "catalog.s3.secret-access-key",
    "catalog.s3.session-token",
    "catalog.gcs.oauth2.token",
    "catalog.adls.account-key",
    "catalog.adls.connection-string",
    "catalog.adls.client-secret",
    "catalog.adls.sas-token.account.dfs.core.windows.net",
)
PLAIN = (
    ("catalog_uri", "postgresql://reader@catalog:5432/lake"),
    ("catalog.oauth2-server-uri", "https://login.example/token"),
    ("catalog.gcs.oauth2.token-expires-at", "1760000000"),
    ("catalog.s3.endpoint", "http://127.0.0.1:9000"),
    ("table", "sales.token"),
)


def with_options(*options: tuple[str, str], connector: str = "iceberg") -> Dataset:
    source = SourceSpec(connector=connector, options=tuple(sorted(options)))
    return replace(make_dataset(), source=source)


@pytest.mark.parametrize("name", SECRETS)
def test_plain_secret_is_refused_with_remedy(name: str) -> None:
    with pytest.raises(ConfigError) as refused:
        check_source(with_options((name, "hunter2")))
    assert f"{name}_env=ACCEL_SOURCE_" in str(refused.value)
    assert "acme.flights" in str(refused.value)
    assert "hunter2" not in str(refused.value)
    check_source(with_options((f"{name}_env", "ACCEL_SOURCE_KEY")))
    check_source(with_options((f"{name}_file", "/run/secrets/key")))


def test_a_password_in_an_address_is_a_secret_too() -> None:
    with pytest.raises(ConfigError, match="catalog_uri_env=ACCEL_SOURCE_") as refused:
        check_source(with_options(("catalog_uri", "postgresql://u:hunter2@host/db")))
    assert "hunter2" not in str(refused.value)
    with pytest.raises(ConfigError, match="--option password_env=ACCEL_SOURCE_") as refused:
        check_source(with_options(("uri", "postgresql://u:hunter2@host/db"), connector="engine"))
    assert "hunter2" not in str(refused.value)


def test_ordinary_options_are_unchanged() -> None:
    check_source(with_options(*PLAIN, ("catalog.s3.access-key-id", "reader")))
    assert with_secrets(with_options(*PLAIN), {}) == with_options(*PLAIN)


def test_variable_requires_prefix() -> None:
    foreign = with_options(("catalog.token_env", "AWS_SECRET_ACCESS_KEY"))
    with pytest.raises(ConfigError, match=r"token_env.* ACCEL_SOURCE_"):
        check_source(foreign)
    with pytest.raises(ConfigError, match="AWS_SECRET_ACCESS_KEY"):
        with_secrets(foreign, {"AWS_SECRET_ACCESS_KEY": "hunter2"})


def test_source_receives_resolved_secrets(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    class Source:
        def __init__(self, dataset: Dataset) -> None:
            self.options = dict(dataset.source.options)

    file = tmp_path / "key"
    file.write_text("from a file\n")
    monkeypatch.setattr("accel_dask.connectors.iceberg.source.IcebergSource", Source)
    monkeypatch.setenv("ACCEL_SOURCE_TOKEN", "from the environment")
    declared = with_options(
        ("catalog.token_env", "ACCEL_SOURCE_TOKEN"),
        ("catalog.s3.secret-access-key_file", str(file)),
        ("table", "a.b"),
    )
    opened = registry.open_source(declared)
    assert isinstance(opened, Source)
    assert opened.options == {
        "catalog.token": "from the environment",
        "catalog.s3.secret-access-key": "from a file",
        "table": "a.b",
    }


def test_missing_secret_is_reported(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"ACCEL_SOURCE_TOKEN.*token_env"):
        with_secrets(with_options(("catalog.token_env", "ACCEL_SOURCE_TOKEN")), {})
    with pytest.raises(ConfigError, match=r"catalog.*No such file"):
        with_secrets(with_options(("catalog.token_file", str(tmp_path / "none"))), {})


def test_legacy_dataset_with_secret_supports_holds() -> None:
    old = with_options(("catalog.token", "hunter2"))
    with MemoryStore() as store:
        admin.create_tenant(store, old.tenant)
        put_record(store, old)
        admin.hold_dataset(store, old.dataset_id, "7")
        released = admin.release_dataset(store, old.dataset_id)
        assert released is not None
        assert released.snapshot == "7"
        with pytest.raises(ConfigError, match="token_env"):
            admin.create_dataset(store, with_options(("catalog.token", "another")))
