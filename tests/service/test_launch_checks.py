"""`serve` rejects unsafe settings, and finds out which addresses are this machine's."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from accel_dask.config import HostSettings, MasterSettings, Role, Settings, TlsFiles, load_settings
from accel_dask.errors import ConfigError
from accel_dask.service.etcd_member import own_peer
from accel_dask.service.launch import check
from accel_dask.system.addresses import own_ip, source_ip

ELSEWHERE = "192.0.2.1"


def test_dask_never_listens_on_the_network_without_tls() -> None:
    check([Role.MASTER, Role.WORKER], Settings())
    exposed = Settings(host=HostSettings(host="0.0.0.0"))
    check([Role.MASTER], exposed)
    with pytest.raises(ConfigError):
        check([Role.WORKER], exposed)


@pytest.mark.parametrize(
    ("role", "section"), [(Role.MASTER, "master"), (Role.WORKER, "host"), (Role.GATEWAY, "gateway")]
)
def test_the_address_of_another_machine_is_rejected_before_any_process_starts(
    tmp_path: Path, role: Role, section: str
) -> None:
    def settings(host: str) -> Settings:
        tls = "".join(f'{name}_file = "accel.toml"\n' for name in ("ca", "cert", "key"))
        (tmp_path / "accel.toml").write_text(f'[dask]\n{tls}[{section}]\nhost = "{host}"')
        return load_settings(tmp_path / "accel.toml", {})

    with pytest.raises(ConfigError, match=f"{section}.host: {ELSEWHERE}"):
        check([role], settings(ELSEWHERE))
    check(set(Role) - {role}, settings(ELSEWHERE))
    check([role], settings("not-in-the-dns-yet.invalid"))


def test_an_etcd_member_needs_a_certificate() -> None:
    with pytest.raises(ConfigError):
        check([Role.MASTER], Settings(master=MasterSettings(etcd_peers=("127.0.0.1:2380",))))


def test_dask_needs_all_of_its_tls_files() -> None:
    with pytest.raises(ConfigError):
        check([Role.WORKER], Settings(dask=TlsFiles(cert_file=__file__, key_file=__file__)))


@pytest.mark.parametrize(
    "content",
    [
        b"serve = 1",
        b'log = ""',
        b"\xff",
        b"[master]\nhttp_port = 87870",
        b"[gateway]\nport = -1",
        b'[host]\ndask_ports = "8799-8790"',
        b'[master]\netcd_peers = ["no-port"]',
    ],
)
def test_a_malformed_settings_file_is_rejected_when_it_is_read(
    tmp_path: Path, content: bytes
) -> None:
    (tmp_path / "accel.toml").write_bytes(content)
    with pytest.raises(ConfigError):
        load_settings(tmp_path / "accel.toml", {})


def test_no_role_is_an_error() -> None:
    with pytest.raises(ConfigError):
        check([], Settings())


def test_a_master_finds_its_own_etcd_member(monkeypatch: pytest.MonkeyPatch) -> None:
    def found(host: str, *peers: str) -> str:
        return own_peer(MasterSettings(host=host, etcd_peers=peers))

    monkeypatch.setattr(socket, "gethostname", lambda: "master-1")
    assert found("127.0.0.3", "127.0.0.2:1", "127.0.0.3:1") == "127.0.0.3:1"
    assert found("0.0.0.0", "master-0.masters:1", "master-1.masters:1") == "master-1.masters:1"
    assert found("0.0.0.0", f"{ELSEWHERE}:1", "localhost:1") == "localhost:1"
    with pytest.raises(OSError, match=r"127\.0\.0\.2:1"):
        found("0.0.0.0", "127.0.0.2:1", "127.0.0.3:1")


def test_own_addresses() -> None:
    assert own_ip("localhost") == source_ip(["https://127.0.0.1:2379"]) == "127.0.0.1"
    with pytest.raises(OSError, match=ELSEWHERE):
        own_ip(ELSEWHERE)


def test_only_relative_paths_from_the_file_are_resolved(tmp_path: Path) -> None:
    file = tmp_path / "accel.toml"
    file.write_text(
        '[master]\ndata_dir = "data"\nextract_dir = "s3://bucket/x"\n'
        '[web]\ntoken_file = "/run/token"\n'
    )
    environ = {"ACCEL_HOST_SHARD_DIR": "shards", "ACCEL_SERVE_ROLES": "worker,gateway"}
    settings = load_settings(file, environ | {"ACCEL_MASTER_ETCD_PEERS": ""})
    assert settings.master.data_dir == str(tmp_path / "data")
    assert (settings.master.extract_dir, settings.master.etcd_peers) == ("s3://bucket/x", ())
    assert (settings.web.token_file, settings.host.shard_dir) == ("/run/token", "shards")
    assert settings.serve.roles == (Role.WORKER, Role.GATEWAY)
