"""Record which local cluster is running, so that commands and clients can find it."""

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
    from pathlib import Path

    from distributed import Client

    from accel_dask.local.cluster import LocalAccelCluster


def remember(
    cluster: LocalAccelCluster, tokens: dict[str, str], tenants: dict[str, str] | None = None
) -> None:
    """Record `cluster` as the running local cluster, so that commands and clients can find it.

    The calling process must be the one that runs the cluster. `tokens` and `tenants` map each user
    name to the user's token and tenant.
    """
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
    """Remove the record of the running local cluster, but only if process `pid` runs it."""
    current = find_current()
    if current is not None and current.pid == pid:
        connection_path().unlink(missing_ok=True)


def require_current() -> Current:
    """Return the running local cluster.

    Raises:
        ConfigError: If no local cluster is running.
    """
    current = find_current()
    if current is None:
        raise ConfigError(
            "No local cluster is running. Start one with `accel-dask up`, or select another "
            "cluster with --config or ACCEL_CONFIG."
        )
    return current


def dask_client(config: str | Path | None = None, **options: Any) -> Client:
    """Connect to the Dask scheduler of the leading master, using the cluster's certificate.

    `config` is the cluster's settings file. By default, the local cluster is used. `options` are
    passed to `distributed.Client`. If the leader changes, call this function again.

    Raises:
        ConfigError: If no local cluster is running, or the cluster has no leading master.
        StoreError: If the metastore is unreachable.
    """
    from accel_dask.metastore.connect import open_store
    from accel_dask.metastore.records import get_record
    from accel_dask.model.member import LEADER_PATH, Leader

    settings = load_settings(config or require_current().config_file)
    with open_store(settings.store) as store:
        found = get_record(store, LEADER_PATH)
    if found is None or not isinstance(found.record, Leader):
        raise ConfigError("The cluster has no leading master. Run `accel-dask status` for details.")
    return connect_dask(found.record.address, settings.dask, **options)
