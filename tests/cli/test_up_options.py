"""`accel-dask up` remembers its options."""

from __future__ import annotations

import shlex
import threading
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest
from typer.testing import CliRunner

from accel_dask.cli import local_cluster
from accel_dask.cli.main import app
from accel_dask.config import ServeSettings
from accel_dask.errors import ConfigError
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.local.ports import Ports, protocol_notices, save_ports

Up = Callable[[str], tuple[LocalOptions, str]]


@pytest.fixture
def up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Up:
    """Run the command without starting processes; return the cluster's options and the output."""
    started: list[LocalOptions] = []

    def start(cluster: LocalAccelCluster, _: object) -> None:
        cluster.directory.mkdir(exist_ok=True)
        cluster.gateway_urls = ("grpc://127.0.0.1:31337",)
        if cluster.options.http:
            cluster.protocol_urls["http"] = "http://127.0.0.1:18080"
        cluster.dashboard_url = "http://127.0.0.1:8787"
        # This option comes from the settings, not from the command line.
        assert cluster.options.frozen_seconds == ServeSettings().frozen_seconds
        started.append(replace(cluster.options, directory=None, frozen_seconds=0.0))

    monkeypatch.setenv("ACCEL_HOME", str(tmp_path))
    monkeypatch.setattr(LocalAccelCluster, "start", start)
    monkeypatch.setattr(LocalAccelCluster, "wait_served", lambda _: True)
    monkeypatch.setattr(local_cluster, "until_interrupted", lambda: nullcontext(threading.Event()))
    monkeypatch.setattr(local_cluster, "ignore_interrupts", lambda: None)
    monkeypatch.setattr(local_cluster, "wait_for_signal", lambda _: None)
    monkeypatch.setattr(local_cluster, "_serving_errors", lambda _: [])

    def run(arguments: str) -> tuple[LocalOptions, str]:
        result = CliRunner().invoke(app, ["up", *shlex.split(arguments)], catch_exceptions=False)
        return started[-1], " ".join(result.output.split())

    return run


def test_omitted_options_have_their_values_from_the_last_start(up: Up) -> None:
    assert up("")[0] == LocalOptions()
    arguments = "--workers 2 --masters 3 --gateways 4 --postgres --mysql --mysql-port 3307"
    expected = LocalOptions(
        workers=2, masters=3, gateways=4, postgres=True, mysql=True, mysql_port=3307
    )
    assert up(arguments)[0] == expected
    options, output = up("")
    assert options == expected
    assert arguments in output


def test_explicit_options_replace_remembered_ones(up: Up) -> None:
    up("--workers 2 --postgres --mysql-port 3307")
    expected = LocalOptions(mysql=True, mysql_port=0)
    assert up("--workers 1 --no-postgres --mysql-port 0")[0] == expected
    assert up("")[0] == LocalOptions(mysql=True)


def test_options_belong_to_their_directory(up: Up, tmp_path: Path) -> None:
    up(f"--postgres --directory {tmp_path / 'other'}")
    options, output = up("")
    assert options == LocalOptions()
    assert str(tmp_path / "cluster") in output


def test_http_is_on_by_default_and_its_options_are_remembered(up: Up) -> None:
    assert "console http://127.0.0.1:18080/ Sign in" in up("")[1]
    arguments = "--http --http-port 8080 --http-origin https://a.example --http-origin '*'"
    expected = LocalOptions(http_port=8080, http_origins=("https://a.example", "*"))
    assert up(arguments)[0] == expected
    options, output = up("")
    assert options == expected
    assert arguments in output
    up("--no-http --http-origin ''")
    options, output = up("")
    assert options == LocalOptions(http=False, http_port=8080)
    assert "Sign in" not in output


@pytest.mark.parametrize(
    "arguments",
    [
        "--masters 2",
        "--no-mysql --mysql-port 3307",
        "--no-http --http-port 8080",
        "--http-origin https://a.example/",
    ],
)
def test_refused_options_are_not_remembered(up: Up, arguments: str) -> None:
    up("--postgres")
    with pytest.raises(ConfigError):
        up(f"--no-postgres {arguments}")
    assert up("")[0] == LocalOptions(postgres=True)


def test_options_are_inferred_for_a_cluster_of_an_earlier_version(up: Up, tmp_path: Path) -> None:
    directory = tmp_path / "cluster"
    for name in ("etcd/m0/member", "etcd/m1/member", "etcd/m2/member", "logs"):
        (directory / name).mkdir(parents=True)
    for name in ("worker-0.log", "worker-1.log"):
        (directory / "logs" / name).touch()
    save_ports(directory, Ports(gateways=(1, 2), protocols={"postgres": 3}))
    assert up("")[0] == LocalOptions(workers=2, masters=3, gateways=2, postgres=True)


def test_missing_environment_setting_is_reported_and_its_value_is_not_stored(
    up: Up, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = "ACCEL_GATEWAY_TLS_CERT_FILE"
    monkeypatch.setenv(name, "private-value")
    assert name not in up("")[1]
    assert "private-value" not in (tmp_path / "cluster" / "options.json").read_text()
    monkeypatch.delenv(name)
    assert name in up("")[1]


def test_protocol_port_that_changed_is_reported() -> None:
    last = Ports(protocols={"postgres": 15432, "mysql": 13306})
    urls = {"postgres": "postgresql://127.0.0.1:40000", "mysql": "mysql://127.0.0.1:13306"}
    (notice,) = protocol_notices({}, last, urls)
    assert "15432" in notice
    assert "40000" in notice
    assert list(protocol_notices({"postgres": 40000}, last, urls)) == []


def test_default_protocol_port_that_is_in_use_is_reported_at_the_first_start() -> None:
    urls = {"http": "http://127.0.0.1:40000", "mysql": "mysql://127.0.0.1:13306"}
    assert list(protocol_notices({}, Ports(), urls)) == [
        "Port 18080 is in use, so the http protocol now uses port 40000."
    ]
    assert list(protocol_notices({"http": 0}, Ports(), urls)) == []
