"""Which local cluster runs, so that `accel-dask status` and friends find it."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

import msgspec

from accel_dask.client.connection_file import Current, connection_path, find_current, home
from accel_dask.config import load_settings
from accel_dask.errors import ConfigError
from accel_dask.local.dask_security import connect_dask
from accel_dask.system.process_start import start_ticks

if TYPE_CHECKING:
    from distributed import Client

    from accel_dask.local.cluster import LocalAccelCluster


def remember(
    cluster: LocalAccelCluster, tokens: dict[str, str], tenants: dict[str, str] | None = None
) -> None:
    """Have `connect()` and the command line find `cluster`, which this process supervises.
    `tokens`, `tenants`: as in `Current`."""
    write_current(
        Current(
            pid=os.getpid(),
            start_ticks=start_ticks(os.getpid()) or 0,
            directory=str(cluster.directory),
            config_file=str(cluster.directory / "accel.toml"),
            gateways=cluster.gateway_urls,
            protocols=cluster.protocol_urls,
            dashboard=cluster.dashboard_url,
            scheduler=cluster.scheduler_address,
            tokens=tokens,
            tenants=tenants or {},
        )
    )


def write_current(current: Current) -> None:
    home().mkdir(parents=True, exist_ok=True, mode=0o700)
    temporary = connection_path().with_suffix(".tmp")
    temporary.touch(mode=0o600)
    temporary.write_bytes(msgspec.json.format(msgspec.json.encode(current)))
    temporary.replace(connection_path())


def forget_current(pid: int) -> None:
    """Forget the current cluster if process `pid` supervises it."""
    current = find_current()
    if current is not None and current.pid == pid:
        connection_path().unlink(missing_ok=True)


def require_current() -> Current:
    """The running local cluster.

    Raises:
        ConfigError: there is none.
    """
    current = find_current()
    if current is None:
        raise ConfigError(
            "no local cluster runs (start one with `accel-dask up`), and no --config or "
            "ACCEL_CONFIG names another"
        )
    return current


def dask_client(**options: Any) -> Client:
    """A client of the Dask scheduler of the running local cluster, which takes only those who
    can read its certificate. `options` are `distributed.Client`'s.

    Raises:
        ConfigError: no local cluster runs.
    """
    current = require_current()
    return connect_dask(current.scheduler, load_settings(current.config_file).dask, **options)
