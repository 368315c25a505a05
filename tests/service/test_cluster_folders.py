"""`cluster init` writes folders that work wherever they are copied, and never overwrites keys."""

from __future__ import annotations

import shutil
import ssl
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from accel_dask.cli.main import app
from accel_dask.config import Role, Settings, load_settings
from accel_dask.errors import ConfigError
from accel_dask.service.certificates import Authority
from accel_dask.service.folders import add_hosts, create_cluster, renew_certificates
from accel_dask.service.launch import process_groups
from accel_dask.service.layout import Layout

LAYOUT = Layout(
    masters=("a.example", "10.0.0.2", "fd00::3"),
    workers=("a.example", "w"),
    gateways=("a.example", "g"),
    addresses=("sql.example",),
)


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    create_cluster(tmp_path / "prod", LAYOUT)
    return tmp_path / "prod"


def settings_in(folder: Path) -> Settings:
    return load_settings(folder / "accel.toml", {})


def contents(directory: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in directory.rglob("*") if file.is_file()}


def handshake(server: Path, client: Path, name: str) -> None:
    """Connect with mutual TLS. The paths name a certificate and its key, without the suffix."""
    ends = []
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    for stem, protocol, pipes, options in (
        (client, ssl.PROTOCOL_TLS_CLIENT, (to_client, to_server), {"server_hostname": name}),
        (server, ssl.PROTOCOL_TLS_SERVER, (to_server, to_client), {"server_side": True}),
    ):
        context = ssl.SSLContext(protocol)
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        context.load_verify_locations(stem.with_name("ca.pem"))
        context.load_cert_chain(f"{stem}.pem", f"{stem}.key")
        ends.append(context.wrap_bio(*pipes, **options))
    for end in ends * 2:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    assert all(end.getpeercert() for end in ends)


def test_a_copied_folder_refers_only_to_its_own_files(directory: Path, tmp_path: Path) -> None:
    copy = Path(shutil.move(directory / "a.example", tmp_path / "etc"))
    settings = settings_in(copy)
    files = [
        settings.store.key_file,
        settings.dask.ca_file,
        settings.web.token_file,
        settings.web.publish_token_file,
        settings.gateway.tls_key_file,
    ]
    assert {(Path(file).parent, Path(file).exists()) for file in files} == {(copy, True)}
    assert settings.store.endpoints == ("a.example:2379", "10.0.0.2:2379", "[fd00::3]:2379")
    assert settings.master.etcd_peers == ("a.example:2380", "10.0.0.2:2380", "[fd00::3]:2380")
    assert settings.gateway.public_url == "grpc+tls://sql.example:31337"


def test_each_machine_runs_its_own_roles(directory: Path) -> None:
    def processes(host: str) -> list[tuple[str, ...]]:
        settings = settings_in(directory / host)
        return process_groups(settings.serve.roles, settings)

    assert processes("a.example") == [("etcd",), ("master",), ("worker",), ("gateway-0",)]
    assert processes("w") == [("worker",)]
    assert processes("admin") == []


def test_files_are_private_and_the_ca_key_is_not_handed_out(directory: Path) -> None:
    assert [path for path in (directory, *directory.rglob("*")) if path.stat().st_mode & 0o77] == []
    key = (directory / "authority" / "ca.key").read_bytes()
    holders = [file.parent.name for file, data in contents(directory).items() if data == key]
    assert holders == ["authority"]
    assert not (directory / "w" / "publish-token").exists()


def test_certificates_are_valid_only_for_their_names(directory: Path) -> None:
    admin = directory / "admin" / "host"
    handshake(directory / "fd00::3" / "host", admin, "fd00::3")
    handshake(directory / "g" / "gateway", admin, "sql.example")
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(directory / "w" / "host", admin, "a.example")


@pytest.mark.parametrize("stem", ["gateway", "executor"])
def test_other_certificates_give_no_access_to_dask_or_etcd(directory: Path, stem: str) -> None:
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(directory / "a.example" / "host", directory / "g" / stem, "a.example")


def test_an_existing_cluster_is_never_overwritten(directory: Path) -> None:
    before = contents(directory)
    with pytest.raises(ConfigError):
        create_cluster(directory, LAYOUT)
    with pytest.raises(ConfigError):
        add_hosts(directory, masters=(), workers=("new", "g"), gateways=())
    with pytest.raises(ConfigError):
        add_hosts(directory, masters=("m4", "m5"), workers=(), gateways=())
    assert contents(directory) == before


def test_http_options_of_init_also_apply_to_an_added_gateway(tmp_path: Path) -> None:
    arguments = "--master m --worker m --gateway m --no-http --http-origin https://app.example"
    command = ["cluster", "init", str(tmp_path / "prod"), *arguments.split()]
    assert CliRunner().invoke(app, command, catch_exceptions=False).exit_code == 0
    add_hosts(tmp_path / "prod", masters=(), workers=(), gateways=("new",))
    for folder in ("m", "new"):
        gateway = settings_in(tmp_path / "prod" / folder).gateway
        assert (gateway.http, gateway.http_origins) == (False, ("https://app.example",))


def test_an_added_machine_is_trusted_by_the_others(directory: Path) -> None:
    before = contents(directory)
    add_hosts(directory, masters=(), workers=("new",), gateways=("new",))
    handshake(directory / "a.example" / "host", directory / "new" / "host", "a.example")
    assert settings_in(directory / "new").serve.roles == (Role.WORKER, Role.GATEWAY)
    assert (directory / "new" / "web-token").read_bytes() == before[directory / "w" / "web-token"]
    assert {file.name for file in before if file.read_bytes() != before[file]} == {"layout.json"}


def test_renewed_certificates_work_with_the_old_ones(directory: Path, tmp_path: Path) -> None:
    old, before = Path(shutil.copytree(directory / "w", tmp_path / "old")), contents(directory)
    renew_certificates(directory)
    handshake(directory / "a.example" / "host", old / "host", "a.example")
    changed = {file.name for file in before if file.read_bytes() != before[file]}
    assert {"host.pem", "host.key", "gateway.pem", "gateway.key"} <= changed
    assert not {"ca.pem", "ca.key", "accel.toml", "web-token"} & changed


def test_renewal_keeps_a_certificate_from_another_ca(directory: Path) -> None:
    files = directory / "g" / "gateway.pem", directory / "g" / "gateway.key"
    public = Authority.create().issue("sql.example", ("sql.example",))
    for file, content in zip(files, public, strict=True):
        file.write_bytes(content)
    member = (directory / "g" / "host.pem").read_bytes()
    _, kept = renew_certificates(directory)
    assert kept == (files[0],)
    assert tuple(file.read_bytes() for file in files) == public
    assert (directory / "g" / "host.pem").read_bytes() != member


def test_a_shared_folder_serves_every_role(tmp_path: Path) -> None:
    create_cluster(tmp_path, Layout(masters=("m-0.m", "m-1.m", "m-2.m"), is_shared=True))
    assert {path.name for path in tmp_path.iterdir()} == {"shared", "admin", "authority"}
    handshake(tmp_path / "shared" / "host", tmp_path / "admin" / "host", "m-2.m")
    settings = settings_in(tmp_path / "shared")
    assert (settings.serve.roles, settings.host.name, settings.host.host) == ((), "", "0.0.0.0")


def test_a_separate_etcd_gets_flags_and_no_tokens(tmp_path: Path) -> None:
    create_cluster(tmp_path, Layout(masters=("m1", "m2"), etcd=("10.0.0.7:3379",)))
    assert settings_in(tmp_path / "m1").master.etcd_peers == ()
    folder = tmp_path / "10.0.0.7"
    assert {f.name for f in folder.iterdir()} == {"ca.pem", "host.pem", "host.key", "etcd.flags"}
    assert {
        "--listen-client-urls=https://10.0.0.7:3379",
        "--initial-cluster=10.0.0.7-3380=https://10.0.0.7:3380",
        "--client-cert-auth=true",
        "--peer-client-cert-auth=true",
    } <= set((folder / "etcd.flags").read_text().split())


@pytest.mark.parametrize(
    "changes",
    [
        {"masters": ()},
        {"masters": ("a", "b")},
        {"masters": ("a", "a", "b")},
        {"workers": ("../elsewhere",)},
        {"workers": ("w:8786",)},
        {"workers": ("admin",)},
        {"gateways": ("0.0.0.0",)},
        {"etcd": ("no-port",)},
        {"name": "a/b"},
        {"http_origins": ("app.example",)},
    ],
    ids=str,
)
def test_an_invalid_layout_writes_nothing(tmp_path: Path, changes: dict[str, Any]) -> None:
    with pytest.raises(ConfigError):
        create_cluster(tmp_path / "prod", replace(LAYOUT, **changes))
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("storage", ["/srv/accel-dask", "s3://bucket/accel"])
def test_all_machines_use_the_shared_storage(tmp_path: Path, storage: str) -> None:
    create_cluster(tmp_path / "prod", replace(LAYOUT, storage=f"{storage}/"))
    add_hosts(tmp_path / "prod", masters=(), workers=("later",), gateways=())
    for folder in (*LAYOUT.folders, "later"):
        settings = settings_in(tmp_path / "prod" / folder)
        assert settings.shard_store.store_dir == f"{storage}/shard-store"
        assert settings.gateway.upload_dir == f"{storage}/uploads"
    assert settings_in(tmp_path / "prod/a.example").master.extract_dir == f"{storage}/extracts"
    with pytest.raises(ConfigError, match="relative"):
        replace(LAYOUT, storage="relative").check()
