"""`accel-dask status` on a real etcd cluster that loses one member and then its quorum."""

from __future__ import annotations

import json
import socket
import threading
from contextlib import suppress
from pathlib import Path

import pytest
from store_support import etcd_members, fresh_settings
from typer.testing import CliRunner
from waiting import wait_until

from accel_dask.cli.main import app
from accel_dask.config import Settings, settings_to_toml
from accel_dask.metastore.etcd.store import EtcdStore
from accel_dask.metastore.records import ensure_meta, put_record
from accel_dask.model.gateway_reports import KnownGateway
from accel_dask.model.ids import GatewayId, Revision, WorkerId
from accel_dask.model.member import Gateway, Leader, Worker

pytestmark = pytest.mark.chaos


def _close_connections(listener: socket.socket) -> None:
    """Show the status's probes that the gateway is running."""
    with suppress(OSError):
        while True:
            listener.accept()[0].close()


def test_status_follows_the_etcd_members(tmp_path: Path) -> None:
    config = tmp_path / "accel.toml"

    def check() -> tuple[int, set[str]]:
        done = CliRunner().invoke(app, ["status", "--check", "--json", "--config", str(config)])
        found = json.loads(done.stdout)["problems"] if done.stdout else ()
        return done.exit_code, {problem["code"] for problem in found}

    with etcd_members(3) as etcd, socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=_close_connections, args=(listener,), daemon=True).start()
        settings = fresh_settings(*etcd.endpoints)
        config.write_text(settings_to_toml(Settings(store=settings)))
        name, address = GatewayId("g"), f"grpc://127.0.0.1:{listener.getsockname()[1]}"
        with EtcdStore(settings) as store:
            ensure_meta(store)
            for record in (
                Leader(master="m", address="tcp://m", elected_at_ns=0),
                Gateway(gateway=name, address=address, applied_revision=Revision(1)),
                KnownGateway(gateway=name, address=address, http_port=0, report_token="t"),
                Worker(
                    worker=WorkerId("w"), host="w", memory_bytes=1, cores=1, shard_dir="",
                    in_memory=True, enforcement="", version="0",
                ),
            ):  # fmt: skip
                put_record(store, record)
        wait_until(lambda: check() == (0, set()), 60)
        etcd.kill(0, down_seconds=600)
        wait_until(lambda: check() == (1, {"ETCD_MEMBER_DOWN"}), 60)
        etcd.kill(1, down_seconds=600)
        assert check() == (1, {"ETCD_NO_QUORUM"})
        listener.shutdown(socket.SHUT_RDWR)
        assert check() == (2, {"ETCD_NO_QUORUM", "GATEWAY_LOST", "NO_GATEWAY"})
        etcd.kill(2, down_seconds=600)
        assert check() == (2, set())
