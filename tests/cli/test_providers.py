"""The administration of identity providers and expiring tokens, against an in-memory metastore."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from contextlib import nullcontext
from datetime import datetime
from pathlib import Path
from typing import Any

import jsonschema
import pytest
import typer
import yaml
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from memory_store import MemoryStore
from typer.testing import CliRunner
from web_tokens import Signer, pem_of

from accel_dask import admin
from accel_dask.cli import connection, providers, tenants
from accel_dask.cli.apply import commands
from accel_dask.cli.apply.schema import json_schema
from accel_dask.errors import ConfigError, InvalidFiles
from accel_dask.metastore.records import read_view
from accel_dask.model.access.providers import IdentityProvider

PORTAL = Signer()
PRIVATE = PORTAL.key.private_bytes(
    serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
).decode()
APP = typer.Typer()
APP.add_typer(providers.providers, name="provider")
APP.add_typer(tenants.users, name="user")
for command in commands.apply, commands.export:
    APP.command()(command)


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[MemoryStore]:
    with MemoryStore() as opened:
        monkeypatch.setattr(connection, "cluster_store", lambda _: nullcontext(opened))
        monkeypatch.setenv("ACCEL_CONFIG", "elsewhere.toml")
        monkeypatch.chdir(tmp_path)
        admin.create_tenant(opened, "acme")
        admin.create_role(opened, "acme", "eu")
        yield opened


def run(line: str) -> str:
    done = CliRunner().invoke(APP, line.split(), catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done.stdout


def stored(store: MemoryStore) -> list[IdentityProvider]:
    return list(read_view(store).records(IdentityProvider))


def test_provider_is_created_exported_applied_and_dropped(store: MemoryStore) -> None:
    Path("public.pem").write_text(PORTAL.pem + "\n")
    create = (
        "provider create acme.app --issuer portal --audience accel --public-key public.pem "
        "--role reader --group cn=eu=eu --group cn=eu=admin --max-lifetime 15m --connections 3"
    )
    run(create)
    groups = (("cn=eu", "admin"), ("cn=eu", "eu"))
    expected = [PORTAL.provider(group_roles=groups, max_lifetime_seconds=900, connections=3)]
    assert stored(store) == expected
    with pytest.raises(ConfigError):
        run(create)
    run(f"{create} --replace")
    assert "acme.app" in run("provider list")
    assert json.loads(run("provider list --json"))[0]["issuer"] == "portal"

    Path("all.yaml").write_text(text := run("export"))
    jsonschema.validate(yaml.safe_load(text), json_schema())
    assert "No changes" in run("apply -f all.yaml")
    run("provider drop acme.app --yes")
    with pytest.raises(ConfigError):
        run("provider drop acme.app --yes")
    assert "group_roles.cn=eu: [admin, eu]" in run("apply -f all.yaml")
    assert stored(store) == expected
    Path("all.yaml").write_text("tenants: {acme: }")
    run("apply -f all.yaml --prune --yes")
    assert not stored(store)


@pytest.mark.parametrize(
    "changes",
    [
        {"name": "a:b"},
        {"tenant": "missing", "default_roles": ()},
        {"issuer": ""},
        {"audience": ""},
        {"audience": "taken"},
        {"issuer": "http://login.example.com", "public_keys": ()},
        {"issuer": "http://127.0.0.1.example.com", "public_keys": ()},
        {"public_keys": (PRIVATE,)},
        {"public_keys": (f"{PORTAL.pem}\n{PRIVATE}",)},
        {"public_keys": (pem_of(rsa.generate_private_key(65537, 1024)),)},
        {"public_keys": (pem_of(ec.generate_private_key(ec.SECP256K1())),)},
        {"default_roles": ("missing",)},
        {"group_roles": (("staff", "missing"),)},
        {"statements_per_second": -1},
        {"connections": 0},
    ],
    ids=lambda changes: next(iter(changes)),
)
def test_invalid_provider_is_rejected(store: MemoryStore, changes: dict[str, Any]) -> None:
    admin.create_tenant(store, "rival")
    admin.create_provider(store, PORTAL.provider(tenant="rival", audience="taken"))
    with pytest.raises(ConfigError):
        admin.create_provider(store, PORTAL.provider(**changes))
    assert len(stored(store)) == 1


def test_file_reports_each_invalid_field_of_a_provider(store: MemoryStore) -> None:
    Path("bad.yaml").write_text(
        "tenants:\n acme:\n  providers:\n   sso:\n    issuer: ftp://x\n    default_roles: [x]\n"
    )
    with pytest.raises(InvalidFiles) as raised:
        run("apply -f bad.yaml")
    places = [line.split(": ")[0] for line in str(raised.value).splitlines()[1:]]
    assert places == ["bad.yaml:4", "bad.yaml:5", "bad.yaml:6"]


def test_provider_keeps_its_roles_alive_and_is_deleted_with_its_tenant(store: MemoryStore) -> None:
    admin.create_provider(store, PORTAL.provider(group_roles=(("staff", "eu"),)))
    with pytest.raises(ConfigError):
        admin.drop_role(store, "acme", "eu")
    admin.delete_tenant(store, "acme")
    assert not stored(store)


@pytest.mark.parametrize("arguments", ["jwt", "app:ann", "ann --expires-in 0s"])
def test_invalid_user_is_rejected(store: MemoryStore, arguments: str) -> None:
    with pytest.raises(ConfigError):
        run(f"user create {arguments} --role admin")


def test_user_list_shows_when_a_token_expires(store: MemoryStore) -> None:
    def days_left() -> int | None:
        until = json.loads(run("user list --json"))[0]["token_until"]
        return until and round((datetime.fromisoformat(until).timestamp() - time.time()) / 86400)

    run("user create ann --role admin --expires-in 30d")
    run("user set ann --role reader")
    assert days_left() == 30
    run("user rotate-token ann --expires-in 7d --yes")
    assert days_left() == 7
    assert "ann" in run("user list")
    with pytest.raises(ConfigError, match="--expires-in"):
        run("user rotate-token ann --yes")
    assert days_left() == 7
    run("user rotate-token ann --expires-in never --yes")
    assert days_left() is None
