"""Which cluster a command is for: that of `--config`, of `ACCEL_CONFIG`, else the local one."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from accel_dask.client.connection_file import find_current
from accel_dask.config import Settings, load_settings
from accel_dask.errors import ConfigError
from accel_dask.local.current import require_current
from accel_dask.metastore.base import StateStore


@contextmanager
def cluster_store(config: Path | None) -> Iterator[StateStore]:
    """The state store of the cluster of a settings file; of the local one, if none is given.

    Raises ConfigError: no cluster runs here, or the file cannot be read.
    """
    from accel_dask.metastore.connect import open_store

    with open_store(settings_of(config).store) as store:
        yield store


def settings_file(config: Path | None) -> Path | None:
    """The file that names the cluster; None: the local cluster is meant."""
    named = config or os.environ.get("ACCEL_CONFIG")
    return Path(named) if named else None


def is_local(config: Path | None) -> bool:
    """Whether the cluster that `accel-dask up` started is meant, also by its settings file."""
    named = settings_file(config)
    if named is None:
        return True
    current = find_current()
    return current is not None and named.resolve() == Path(current.config_file).resolve()


def settings_of(config: Path | None) -> Settings:
    """
    Raises ConfigError: no cluster runs here, or the file cannot be read.
    """
    return load_settings(settings_file(config) or require_current().config_file)


def find_gateway(config: Path | None) -> str:
    """The address of a gateway of the cluster.

    Raises ConfigError: it has none, or no cluster runs here.
    """
    if is_local(config):
        current = find_current()
        if current is None:
            raise ConfigError(
                "no local cluster runs (start one with `accel-dask up`); for another's gateway "
                "give --gateway, --user and --token-file, or ACCEL_URL, ACCEL_USER and ACCEL_TOKEN"
            )
        return current.gateways[0]
    from accel_dask.metastore.records import read_view
    from accel_dask.model.member import Gateway

    with cluster_store(config) as store:
        addresses = [g.address for g in read_view(store).records(Gateway)]
    if not addresses:
        raise ConfigError("the cluster has no gateway at the moment; start one, or name --gateway")
    return addresses[0]
